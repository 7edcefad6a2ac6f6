//! A container that writes stamps, run by a real engine.

pub mod options;
pub mod restarts;

use std::fs;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use muster_dev::demo_service::Run;
use muster_harness::engines::{self, Brand, IMAGE, Installed};
use muster_harness::wait::{Moment, millis};
use muster_harness::{Cluster, HarnessError, Host, processes, stamping, wait};
use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;

use super::{DriverUnderTest, ObservedRun, equip_all, exec, play};
use crate::stage::TestResult;

/// Container limits: the required controller, the line in the service file, and the engine's field name and value.
const LIMITS: [(&str, &str, &str, u64); 2] = [
    ("memory", "memory_max = \"64M\"\n", "Memory", 64 << 20),
    ("cpu", "cpu_max = \"50%\"\n", "NanoCpus", 500_000_000),
];
/// The lease of these clusters. Lease-bound tasks are dead before it expires.
const LEASE: Duration = Duration::from_secs(1);

pub struct Container {
    brand: Brand,
    engines: Mutex<Vec<Installed>>,
}

impl Container {
    fn new(brand: Brand) -> Self {
        Self { brand, engines: Mutex::default() }
    }

    /// Later cases on these hosts do not need the engines.
    fn remove_engines(&self) -> TestResult {
        let mut engines = self.engines.lock().unwrap_or_else(PoisonError::into_inner);
        // One of them has already died with its host.
        engines.drain(..).try_for_each(|mut engine| engine.kill())?;
        engines::remove_groups();
        Ok(())
    }
}

impl DriverUnderTest for Container {
    fn driver(&self) -> &'static str {
        "container"
    }

    fn called(&self) -> &'static str {
        self.brand.name()
    }

    fn equip(&self, cluster: &Cluster, host: &Host) -> TestResult {
        let engine = Installed::on(host, self.brand, &cluster.binaries().muster, true)?;
        self.engines.lock().unwrap_or_else(PoisonError::into_inner).push(engine);
        Ok(())
    }

    fn keys(&self, cluster: &Cluster) -> String {
        stamping::container(self.brand, cluster)
    }

    fn program(&self) -> &'static str {
        "stamp"
    }

    fn greeting(&self) -> &'static str {
        "begins"
    }

    /// Its image has to be found first.
    fn time_to_be_known(&self) -> Duration {
        PATIENCE
    }

    fn look(&self, cluster: &Cluster, service: &str) -> Result<ObservedRun, String> {
        exec::Process.look(cluster, service)
    }

    fn check_no_overlap(&self, cluster: &Cluster, service: &str) -> TestResult {
        cluster.stamps().check_no_overlap(service)
    }
}

pub fn with(brand: Brand, cluster: &mut Cluster, case: fn(&mut Cluster, Brand) -> TestResult) -> TestResult {
    if let Some(skip_reason) = brand.skip_reason() {
        return muster_test_support::skip(&skip_reason).map_err(HarnessError::broken);
    }
    let engines = Container::new(brand);
    equip_all(cluster, &engines)?;
    case(cluster, brand)?;
    engines.remove_engines()
}

pub fn lives(cluster: &mut Cluster, brand: Brand) -> TestResult {
    if let Some(skip_reason) = brand.skip_reason() {
        return muster_test_support::skip(&skip_reason).map_err(HarnessError::broken);
    }
    let container = Container::new(brand);
    play(cluster, &container)?;
    container.remove_engines()
}

/// The container dies in time even if both the guard and the engine, which could stop it gracefully, are frozen.
pub fn ends_in_time(cluster: &mut Cluster, brand: Brand) -> TestResult {
    with(brand, cluster, freeze)
}

fn freeze(cluster: &mut Cluster, brand: Brand) -> TestResult {
    const SERVICE: &str = "frozen";
    let table = stamping::container(brand, cluster);
    cluster.api().apply(&format!(
        "[[service]]\nname = {SERVICE:?}\n[[service.task]]\nname = \"main\"\n[service.task.container]\n{table}"
    ))?;
    let old = cluster.stamps().running(SERVICE, PATIENCE)?;
    let host = cluster.host(&old.node)?;
    let guard = host.guard_pid().ok_or_else(|| HarnessError::broken("there is no guard"))?;
    let mut frozen = engines::processes(host)?;
    frozen.push(guard);
    frozen.iter().for_each(|pid| processes::signal(*pid, Signal::SIGSTOP));
    let fault = Moment::now();
    // This fails if the two runs overlap.
    let next = cluster.stamps().next_run(SERVICE, &old, PATIENCE);
    frozen.iter().for_each(|pid| processes::signal(*pid, Signal::SIGCONT));
    next?;
    let runs = cluster.stamps().runs(SERVICE)?;
    let last = runs.iter().find(|run| run.path == old.path).map_or(fault.0, |run| run.last_ns);
    let lived = Duration::from_nanos(last.saturating_sub(fault.0));
    println!("    {} and guard frozen: last sign of life after {:.1} ms", brand.name(), millis(lived));
    if lived > LEASE {
        return Err(HarnessError::safety(format!("it outlived its lease: {:.1} ms", millis(lived))));
    }
    cluster.wait_until_healthy()?;
    cluster.api().remove_service(SERVICE)
}

/// Two containers of an instance resolve each other by name, one is reachable from outside, and only they see their secrets.
pub fn shares_network(cluster: &mut Cluster, brand: Brand) -> TestResult {
    with(brand, cluster, company)
}

fn company(cluster: &mut Cluster, brand: Brand) -> TestResult {
    const PORT: u16 = 8099;
    // The logs of a removed service remain, and both engines may run this case in one cluster.
    let service = &format!("company-{}", brand.name());
    let word = cluster.dir().join("company-word");
    fs::write(&word, "s3cret").map_err(HarnessError::io("writing a secret"))?;
    let word = word.display().to_string();
    cluster.ctl(&["secret", "create", "company-word", "--from-file", &word]).succeeds()?;
    let task = |name: &str, script: &str, more: &str| {
        format!(
            "[[service.task]]\nname = {name:?}\n[service.task.container]\nimage = {IMAGE:?}\nengine = {:?}\npull = \"never\"\n\
             command = [\"/bin/sh\", \"-c\", {script:?}]\n{more}",
            brand.name()
        )
    };
    let server =
        "mkdir /tmp/www; cat /run/secrets/word > /tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www";
    let client = "until wget -q -O - http://db:8080/ > /tmp/heard; do sleep 0.1; done; echo heard $(cat /tmp/heard) as $(id -u); \
                  exec httpd -f -p 8081 -h /tmp";
    // All hosts have this machine's controllers. If one is missing, Podman drops the limit, and Docker may reject the container.
    let controllers = engines::controllers(&cluster.hosts()[0])?;
    let limits: Vec<_> = LIMITS.into_iter().filter(|(needed, ..)| controllers.contains(needed)).collect();
    println!("    {} is told limits of: {controllers:?}", brand.name());
    let lines: String = limits.iter().map(|(_, line, ..)| *line).collect();
    let file = format!(
        "[[service]]\nname = {service:?}\nstop_timeout = \"2s\"\n{}{}",
        task("db", server, &format!("secrets = {{ word = \"company-word\" }}\n{lines}")),
        task("web", client, &format!("user = \"app\"\nports = [\"{PORT}:8081\"]\n")),
    );
    cluster.api().apply(&file)?;
    cluster.ctl(&["service", "logs", service]).eventually_prints(&["heard s3cret as 1000"])?;
    let (host, known) = cluster
        .hosts()
        .iter()
        .find_map(|host| {
            let name = format!("http://engine/containers/muster-{service}-0-db/json");
            let known = engines::ask(host, brand, &[&name]).ok()?;
            Some((host, serde_json::from_str::<serde_json::Value>(&known).ok()?))
        })
        .ok_or_else(|| HarnessError::broken("no engine knows the container"))?;
    let text = known.to_string();
    let is_limited = limits.iter().all(|(.., key, value)| known["HostConfig"][*key] == *value);
    if !is_limited || text.contains("s3cret") {
        return Err(HarnessError::broken(format!("the engine knows it as {text}")));
    }
    let answer = |host: &Host| {
        let url = format!("http://127.0.0.1:{PORT}/heard");
        host.machine()
            .run(std::path::Path::new("curl"), &["-sf", "-m", "2", &url])
            .map_err(|error| error.to_string())
    };
    wait::until(PATIENCE, "the published port to answer", || {
        let reply = answer(host)?;
        if reply.stdout.trim() == "s3cret" { Ok(()) } else { Err(reply.text()) }
    })?;
    let left =
        host.machine().run(std::path::Path::new("sh"), &["-c", "ls -d /run/*.secrets /dev/shm/*.secrets"])?;
    if !left.stdout.is_empty() {
        return Err(HarnessError::broken(format!("secrets lie around: {}", left.stdout)));
    }
    cluster.api().remove_service(service)?;
    // Podman 5 writes nftables rules that iptables does not list.
    let list_rules = "iptables -w -t nat -S; nft --stateless list table inet netavark";
    wait::until_with_backoff(PATIENCE, "its port to be free again", || {
        let rules = host.machine().run(std::path::Path::new("sh"), &["-c", list_rules]);
        let rules = rules.map_err(|error| error.to_string())?.text();
        if rules.contains(&PORT.to_string()) { Err(rules) } else { Ok(()) }
    })?;
    cluster.ctl(&["secret", "remove", "company-word"]).succeeds()
}

/// A hung engine does not stop running tasks, starts no new ones, and is reported.
pub fn engine_hangs(cluster: &mut Cluster, brand: Brand) -> TestResult {
    with(brand, cluster, hang)
}

fn hang(cluster: &mut Cluster, brand: Brand) -> TestResult {
    const SERVICE: &str = "hanging";
    let table = stamping::container(brand, cluster);
    let file = |node: &str| {
        format!(
            "[[service]]\nname = {SERVICE:?}\nstop_timeout = \"1s\"\n[service.placement]\nrequire = [\"zone == {node}\"]\n\
             [[service.task]]\nname = \"main\"\n[service.task.container]\n{table}"
        )
    };
    let node = cluster.hosts()[0].name().to_owned();
    cluster.api().apply(&file(&node))?;
    let run = cluster.stamps().running(SERVICE, PATIENCE)?;
    let host = cluster.host(&node)?;
    let engine: Vec<_> = processes::inside(host.namespace())?
        .into_iter()
        .filter(|pid| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            name.starts_with(if brand == Brand::Podman { "podman" } else { "dockerd" })
        })
        .collect();
    engine.iter().for_each(|pid| processes::signal(*pid, Signal::SIGSTOP));
    let named = is_named(cluster, SERVICE, &run);
    engine.iter().for_each(|pid| processes::signal(*pid, Signal::SIGCONT));
    named?;
    cluster.stamps().next_run(SERVICE, &run, PATIENCE)?;
    cluster.api().remove_service(SERVICE)
}

fn is_named(cluster: &Cluster, service: &str, run: &Run) -> TestResult {
    cluster.uninterrupted(service, run)?;
    // Stopping the task does not need the engine, but starting it does.
    cluster.ctl(&["service", "restart", service, "--detach"]).succeeds()?;
    // JSON output is not wrapped.
    cluster.ctl(&["--output", "json", "service", "explain", service]).eventually_prints(&["does not respond"])
}
