//! Planned operations: drains, moves and reboots.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::{Cluster, HarnessError, wait};
use muster_test_support::PATIENCE;

use crate::expect::check_output;
use crate::scene::Scene;
use crate::stage::{Stage, TestResult};

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.shared("planned::drain_of_the_leader", drain_of_the_leader),
        stage.shared("planned::move_there_and_failover_back", move_and_failover),
        stage.shared("planned::a_reboot_hands_over_first", reboot),
        stage.own("planned::a_site_keeps_its_quorum_until_its_tasks_have_stopped", 3, site_shuts_down),
    ]
}

/// A drained leader transfers its leadership before its services move. They do not move back when the drain is cancelled.
fn drain_of_the_leader(cluster: &mut Cluster) -> TestResult {
    let scene = Scene::open(cluster, "drained")?;
    let old = scene.run()?;
    scene.lead(&old.node, true)?;
    scene.cluster.api().drain(&old.node)?;
    let new = scene.moved(&old, "host drained")?;
    if scene.cluster.api().leader()? == old.node {
        return Err(HarnessError::broken("the service moved before the leader had handed over"));
    }
    let drained = scene.cluster.api().until(PATIENCE, "the host to be drained", |status| {
        let node = status.nodes.iter().find(|n| n.name == old.node);
        let drain = node.and_then(|n| n.drain.as_ref()).ok_or("no drain is shown")?;
        let blocked: Vec<_> = drain.blocked.iter().map(|b| format!("{}: {}", b.instance, b.reason)).collect();
        if drain.remaining > 0 {
            return Err(format!("{} left; {}", drain.remaining, blocked.join(", ")));
        }
        if status.leader == old.node {
            return Err("it still leads".to_owned());
        }
        Ok(())
    });
    scene.cluster.api().undrain(&old.node)?;
    drained?;
    scene.cluster.wait_until_healthy()?;
    wait::pass(Duration::from_millis(500));
    scene.cluster.uninterrupted("drained", &new)?;
    scene.close()
}

fn move_and_failover(cluster: &mut Cluster) -> TestResult {
    let scene = Scene::open(cluster, "moved")?;
    let old = scene.run()?;
    let to = scene.cluster.others(&[&old.node]).swap_remove(0);
    scene.cluster.api().move_service("moved", &to, false)?;
    let there = scene.moved(&old, "moved")?;
    if there.node != to {
        return Err(HarnessError::broken(format!("it was moved to {} and not to {to}", there.node)));
    }
    scene.cluster.api().move_service("moved", "", true)?;
    let back = scene.moved(&there, "failed over")?;
    if back.node == there.node {
        return Err(HarnessError::broken("failover left it where it was"));
    }
    scene.close()
}

/// The leader's host is rebooted with the commands that systemd runs. The service moves before anything on the host stops. The
/// reboot's drain is cancelled when the host is back, but an operator's drain is not.
fn reboot(cluster: &mut Cluster) -> TestResult {
    let unit = Unit::read()?;
    let scene = Scene::open(cluster, "rebooted")?;
    let old = scene.run()?;
    scene.lead(&old.node, true)?;

    unit.run(scene.cluster, &old.node, "ExecStop")?;
    let new = scene.moved(&old, "host shuts down")?;
    let host = scene.cluster.host(&old.node)?;
    host.stop_agent()?;
    host.stop_guard()?;
    host.crash()?;
    scene.cluster.uninterrupted("rebooted", &new)?;

    scene.cluster.host(&old.node)?.start()?;
    scene.cluster.wait_until_healthy()?;
    is_drained(scene.cluster, &old.node, true)?;
    unit.run(scene.cluster, &old.node, "ExecStart")?;
    is_drained(scene.cluster, &old.node, false)?;

    scene.cluster.api().drain(&old.node)?;
    unit.run(scene.cluster, &old.node, "ExecStop")?;
    unit.run(scene.cluster, &old.node, "ExecStart")?;
    is_drained(scene.cluster, &old.node, true)?;
    scene.cluster.api().undrain(&old.node)?;
    scene.cluster.uninterrupted("rebooted", &new)?;
    scene.close()
}

/// Three hosts shut down, and the task on one of them needs several leases to stop. The other two have no tasks to wait for. Each
/// agent is stopped as soon as its hand-over has finished, as under systemd.
fn site_shuts_down(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let unit = Unit::read()?;
    let [first, second, busy] = [0, 1, 2].map(|index| cluster.hosts()[index].name().to_owned());
    let stopped = cluster.dir().join("stopped-cleanly");
    let script = format!(
        "trap 'sleep 3; : > {}; exit' TERM; echo ready; while :; do sleep 1 & wait; done",
        stopped.display()
    );
    cluster.api().apply(&format!(
        "[[service]]\nname = \"slow\"\nstop_timeout = \"60s\"\n[service.placement]\nrequire = [\"node == {busy}\"]\n\
         [[service.task]]\nname = \"main\"\n[service.task.exec]\ncommand = [\"/bin/sh\", \"-c\", {script:?}]\n"
    ))?;
    cluster.ctl(&["service", "logs", "slow"]).eventually_prints(&["ready"])?;
    for host in cluster.hosts() {
        // These hosts have no systemd to queue the guard's stop.
        let path = host.write(
            "systemctl",
            "#!/bin/sh\n[ $1 = list-jobs ] && echo 1 muster-guard.service stop waiting\n",
        )?;
        std::fs::set_permissions(path, Permissions::from_mode(0o755))
            .map_err(HarnessError::io("systemctl"))?;
    }
    let leave = |cluster: &mut Cluster, host: &str| {
        let line = unit.command(cluster, host, "ExecStop")?;
        let host = cluster.host(host)?;
        let done =
            host.machine().run(Path::new("env"), &line.iter().map(String::as_str).collect::<Vec<_>>())?;
        host.stop_agent().map(|_| done)
    };

    let done = leave(cluster, &first)?.success()?.text();
    if done.contains("quorum") {
        return Err(HarnessError::broken(format!("two voters stay, but: {done}")));
    }
    cluster.api().until(PATIENCE, "the first agent to be missed", |status| {
        let is_down = status.nodes.iter().any(|node| node.name == first && node.agent == "down");
        if is_down { Ok(()) } else { Err("it is not down".into()) }
    })?;
    let line = unit.command(cluster, &busy, "ExecStop")?;
    let line: Vec<_> = line.iter().map(String::as_str).collect();
    let host = cluster.host(&busy)?;
    let _leaving = host.machine().spawn(Path::new("env"), &line, &host.dir().join("handoff.log"))?;
    let warning = format!("warning: the cluster loses its quorum without {second} (1 of 3 voters remain)");
    check_output(&leave(cluster, &second)?, 0, &[&warning, "stays up for the quorum"])?;
    if stopped.exists() { Ok(()) } else { Err(HarnessError::broken("the quorum ended before the task")) }
}

fn is_drained(cluster: &Cluster, host: &str, expected: bool) -> TestResult {
    let status = cluster.api().wait_for_status()?;
    let drained = status.nodes.iter().any(|node| node.name == host && node.drain.is_some());
    if drained == expected {
        return Ok(());
    }
    Err(HarnessError::broken(format!("{host} is drained: {drained}")))
}

/// The unit that hands over at shutdown.
struct Unit(String);

impl Unit {
    /// Reads the unit, and checks that systemd stops it before its dependencies. Units stop in the reverse of their start order.
    fn read() -> Result<Self, HarnessError> {
        let path = directory().join("muster-handoff.service");
        let text = std::fs::read_to_string(&path).map_err(HarnessError::io(path.display().to_string()))?;
        let unit = Self(text);
        let after = unit.value("After")?;
        let needs = ["muster.service", "muster-guard.service", "network.target"];
        match needs.iter().find(|need| !after.split_whitespace().any(|word| word == **need)) {
            None => Ok(unit),
            Some(need) => Err(HarnessError::broken(format!("it does not stop before {need}: After={after}"))),
        }
    }

    fn value(&self, key: &str) -> Result<&str, HarnessError> {
        let found = self.0.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        found.ok_or_else(|| HarnessError::broken(format!("the unit has no {key}")))
    }

    /// The `env` arguments that run one of the unit's commands on a host. The script is taken from the repository, and uses this
    /// build's `musterctl`, the host's own agent, and the programs in the host's directory.
    fn command(&self, cluster: &mut Cluster, host: &str, key: &str) -> Result<Vec<String>, HarnessError> {
        let installed = self.value(key)?.strip_prefix("/usr/lib/muster/");
        let words = installed.map(|line| line.split_whitespace().collect::<Vec<_>>()).unwrap_or_default();
        let Some((script, arguments)) = words.split_first() else {
            return Err(HarnessError::broken(format!("{key} runs nothing that is installed: {words:?}")));
        };
        let tools = cluster.binaries().musterctl.parent().map(|path| path.display().to_string());
        let host = cluster.host(host)?;
        let socket = host.run_dir().join("api.sock").display().to_string();
        let context = host.write("handoff.toml", &format!("endpoints = [\"unix:{socket}\"]\n"))?;
        let path = std::env::var("PATH").unwrap_or_default();
        let line = [
            format!("PATH={}:{}:{path}", host.dir().display(), tools.unwrap_or_default()),
            format!("MUSTER_CONTEXT={}", context.display()),
            format!("MUSTER_NODE__DATA_DIR={}", host.data_dir().display()),
            directory().join(script).display().to_string(),
        ];
        Ok(line.into_iter().chain(arguments.iter().map(|word| (*word).to_owned())).collect())
    }

    /// Runs one of its commands on a host.
    fn run(&self, cluster: &mut Cluster, host: &str, key: &str) -> TestResult {
        let line = self.command(cluster, host, key)?;
        let line: Vec<_> = line.iter().map(String::as_str).collect();
        let done = cluster.host(host)?.machine().run(Path::new("env"), &line)?;
        // The script never blocks a shutdown, so its failures show only in its output.
        for excuse in ["nothing to do", "cannot be reached", "could not be moved in time"] {
            if done.text().contains(excuse) {
                return Err(HarnessError::broken(done.text()));
            }
        }
        check_output(&done, 0, &[])
    }
}

/// The directory with the units, and with the script that `install.sh` puts into `/usr/lib/muster`.
fn directory() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/systemd")
}
