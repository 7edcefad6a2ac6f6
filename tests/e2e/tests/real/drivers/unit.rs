//! systemd units: a test unit that writes stamps, and units that Debian ships.

use std::path::Path;
use std::time::Duration;

use muster_harness::{Cluster, HarnessError, Host, stamping, tool, wait};
use muster_test_support::PATIENCE;

use super::exec::Process;
use super::{DriverUnderTest, ObservedRun};
use crate::scene::NEVER_SUSPENDED;
use crate::stage::TestResult;

/// The prerequisites of Debian's units.
pub const PROGRAMS: [&str; 5] =
    ["/usr/bin/redis-server", "/usr/bin/redis-cli", "/usr/sbin/nginx", "/usr/sbin/haproxy", "/usr/bin/curl"];
pub const RABBITMQ: &str = "/usr/sbin/rabbitmq-server";
/// The time limit for a move. It is below the default `stop_timeout` of 30 s, so a server that has to be killed fails the case.
const MOVE_LIMIT: Duration = Duration::from_secs(10);
/// Erlang needs seconds of CPU time for each start.
const BROKER_LIMIT: Duration = Duration::from_secs(90);

pub struct Unit;

impl DriverUnderTest for Unit {
    fn driver(&self) -> &'static str {
        "unit"
    }

    fn keys(&self, cluster: &Cluster) -> String {
        stamping::unit(cluster, "NoNewPrivileges=yes\nProtectSystem=yes\n").expect("the unit can be written")
    }

    fn program(&self) -> &'static str {
        "stamp"
    }

    fn greeting(&self) -> &'static str {
        "it begins"
    }

    fn look(&self, cluster: &Cluster, service: &str) -> Result<ObservedRun, String> {
        Process.look(cluster, service)
    }

    fn check_no_overlap(&self, cluster: &Cluster, service: &str) -> TestResult {
        Process.check_no_overlap(cluster, service)
    }
}

/// A host without the unit is not chosen, and the reason is reported. The service starts once the unit exists.
pub fn is_missing(cluster: &mut Cluster) -> TestResult {
    const SERVICE: &str = "missing-unit";
    let path = cluster.dir().join("late.service");
    cluster.api().apply(&service(SERVICE, &path.display().to_string()))?;
    let missing = format!("has no unit {}", path.display());
    cluster.ctl(&["service", "explain", SERVICE]).eventually_prints(&[&missing])?;
    write(&path, "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/echo here it is\n")?;
    cluster.ctl(&["service", "logs", SERVICE, "--all-hosts"]).eventually_prints(&["here it is"])?;
    write(&path, "[Service]\nType=dbus\nBusName=a.b\nExecStart=/bin/a\nPrivateTmp=yes\n")?;
    let file = cluster.dir().join("late.toml");
    write(&file, &service(SERVICE, &path.display().to_string()))?;
    cluster
        .ctl(&["service", "validate", "-f", &file.display().to_string()])
        .exits(78, &["late.toml:", "Type=dbus: the unit is ready once"])?;
    cluster.api().remove_service(SERVICE)
}

/// Prints the contents of its runtime directory, and requests more start-up time than its unit allows.
const SLOW: &str = r#"
import os, socket, time
print("finds", os.listdir(os.environ["RUNTIME_DIRECTORY"]), flush=True)
notify = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
notify.connect("\0" + os.environ["NOTIFY_SOCKET"][1:])
notify.send(b"EXTEND_TIMEOUT_USEC=60000000")
time.sleep(1.5)
print("is up at last", flush=True)
notify.send(b"READY=1")
time.sleep(1000)
"#;

/// The unit starts with an empty runtime directory, and gets the additional time that it requests.
pub fn is_slow(cluster: &mut Cluster) -> TestResult {
    const SERVICE: &str = "slow-unit";
    const DIRECTORY: &str = "muster-test-slow";
    let (script, unit) = (cluster.dir().join("slow.py"), cluster.dir().join("slow.service"));
    write(&script, SLOW)?;
    let text = format!(
        "[Service]\nType=notify\nTimeoutStartSec=1\nRuntimeDirectory={DIRECTORY}\nExecStart=/usr/bin/python3 {}\n",
        script.display()
    );
    write(&unit, &text)?;
    let directory = Path::new("/run").join(DIRECTORY);
    std::fs::create_dir_all(directory.join("old/older")).map_err(HarnessError::io("leaving something"))?;
    cluster.api().apply(&service(SERVICE, &unit.display().to_string()))?;
    cluster
        .ctl(&["service", "logs", SERVICE, "--all-hosts"])
        .eventually_prints(&["finds []", "is up at last"])?;
    cluster.ctl(&["service", "show", SERVICE]).eventually_prints(&["1 healthy"])?;
    cluster.api().remove_service(SERVICE)?;
    std::fs::remove_dir_all(directory).map_err(HarnessError::io("removing what was left"))
}

/// Debian's Redis, nginx and HAProxy with their own units: they respond, move, reload, and restart when they are killed.
pub fn of_debian(cluster: &mut Cluster) -> TestResult {
    let servers = [
        REDIS,
        Server {
            name: "nginx",
            ask: &["/usr/bin/curl", "-sSI", "http://127.0.0.1/"],
            check_output: "Server: nginx",
            reload: (0, "reloaded"),
        },
        Server {
            name: "haproxy",
            ask: &["/usr/bin/curl", "-sS", "http://127.0.0.1:8404/"],
            check_output: "balanced",
            reload: (0, "reloaded"),
        },
    ];
    let config =
        "listen it\n mode http\n bind :8404\n http-request return content-type text/plain string balanced\n";
    for host in cluster.hosts() {
        cover(host, &host.write("haproxy.cfg", config)?, "/etc/haproxy/haproxy.cfg")?;
    }
    // HAProxy's unit binds /dev/log, which a machine without a journal does not have.
    let opt_out =
        |name| if name == "haproxy" && !Path::new("/dev/log").exists() { "sandbox = false\n" } else { "" };
    let files: String =
        servers.iter().map(|server| service(server.name, server.name) + opt_out(server.name)).collect();
    let path = cluster.dir().join("debian.toml");
    write(&path, &files)?;
    cluster
        .ctl(&["service", "validate", "-f", &path.display().to_string()])
        .prints(&["redis-server.service runs without these settings", "RemoveIPC"])?;
    cluster.api().apply(&files)?;
    for server in &servers {
        let here = server.answers(cluster)?;
        // A server answers before its unit has finished starting.
        cluster.ctl(&["service", "show", server.name]).eventually_prints(&["1 healthy"])?;
        let (status, expected) = server.reload;
        cluster.ctl(&["service", "reload", server.name]).exits(status, &[expected])?;
        if status == 0 {
            // Wait for the reload to finish, because a stop would not.
            cluster.ctl(&["service", "logs", server.name]).eventually_prints(&["  reloaded"])?;
        }
        let to = cluster.others(&[&here]).swap_remove(0);
        cluster.api().move_service(server.name, &to, false)?;
        wait::until_with_backoff(MOVE_LIMIT, &format!("{} to answer on {to}", server.name), || {
            let there = server.answering_host(cluster)?;
            if there == to { Ok(()) } else { Err(format!("{there} answers")) }
        })?;
        cluster.host(&to)?.kill_guard()?;
        server.answers(cluster)?;
        cluster.wait_until_healthy()?;
    }
    cluster.ctl(&["service", "logs", "nginx", "--all-hosts"]).eventually_prints(&["reloaded"])?;
    servers.iter().try_for_each(|server| cluster.api().remove_service(server.name))
}

/// Debian's RabbitMQ with its own unit. Its data survives a move, and all its processes die with the lease, including the port
/// mapper that Erlang starts as a daemon.
pub fn of_rabbitmq(cluster: &mut Cluster) -> TestResult {
    const SERVICE: &str = "rabbitmq-server";
    let data = cluster.dir().join("rabbitmq");
    tool::run("install", &["-d", "-o", "rabbitmq", "-g", "rabbitmq", &data.display().to_string()])?
        .success()?;
    for host in cluster.hosts() {
        cover(host, &data, "/var/lib/rabbitmq")?;
        // Its data is stored under its node name, which must be the same on all hosts.
        cover(
            host,
            &host.write("rabbitmq-env.conf", "NODENAME=rabbit@localhost\n")?,
            "/etc/rabbitmq/rabbitmq-env.conf",
        )?;
    }
    let is_up_on = |cluster: &Cluster, is_it: &dyn Fn(&str) -> bool| {
        cluster.api().until(BROKER_LIMIT, "RabbitMQ to be ready", |status| {
            let found =
                status.services.iter().find(|service| service.name == SERVICE && service.healthy == 1);
            let node =
                found.and_then(|service| service.instances.first()).map(|instance| instance.node.clone());
            node.filter(|node| is_it(node)).ok_or_else(|| format!("{:?}", status.services))
        })
    };
    let rabbitmqctl = |words: &[&'static str]| {
        [&["service", "exec", SERVICE, "--", "/usr/sbin/rabbitmqctl"], words].concat()
    };
    let tasks = format!("{NEVER_SUSPENDED}\n[[service.task]]");
    cluster.api().apply(&service(SERVICE, SERVICE).replace("[[service.task]]", &tasks))?;
    let first = is_up_on(cluster, &|_| true)?;
    cluster.ctl(&rabbitmqctl(&["add_vhost", "orders"])).succeeds()?;
    cluster.api().move_service(SERVICE, &cluster.others(&[&first])[0], false)?;
    let second = is_up_on(cluster, &|node| node != first)?;
    cluster.network().cut(&second)?;
    is_up_on(cluster, &|node| node != second)?;
    let left =
        tool::run_inside(cluster.host(&second)?.namespace(), Path::new("ss"), &["-ltnp"])?.success()?.stdout;
    if left.contains("beam") || left.contains("epmd") {
        return Err(HarnessError::safety(format!("it goes on without a lease: {left}")));
    }
    cluster.network().heal(&second)?;
    cluster.wait_until_healthy()?;
    cluster.ctl(&rabbitmqctl(&["list_vhosts"])).prints(&["orders"])?;
    cluster.api().remove_service(SERVICE)
}

/// Bind-mounts `with` over a file or directory of the machine, on this host only.
fn cover(host: &Host, with: &Path, place: &str) -> TestResult {
    host.machine()
        .run(Path::new("mount"), &["--bind", &with.display().to_string(), place])?
        .success()
        .map(drop)
}

/// A server, and the command that checks whether it responds.
pub struct Server {
    pub name: &'static str,
    pub ask: &'static [&'static str],
    pub check_output: &'static str,
    /// The expected exit status and output of its reload.
    pub reload: (i32, &'static str),
}

pub const REDIS: Server = Server {
    name: "redis-server",
    ask: &["/usr/bin/redis-cli", "ping"],
    check_output: "PONG",
    reload: (1, "ExecReload"),
};

impl Server {
    /// Waits until the server responds on exactly one host, and returns that host.
    pub fn answers(&self, cluster: &Cluster) -> Result<String, HarnessError> {
        wait::until_with_backoff(PATIENCE, &format!("{} to answer", self.name), || {
            self.answering_host(cluster)
        })
    }

    fn answering_host(&self, cluster: &Cluster) -> Result<String, String> {
        let answering: Vec<&Host> = cluster.hosts().iter().filter(|host| self.answers_on(host)).collect();
        match answering[..] {
            [host] => Ok(host.name().to_owned()),
            _ => Err(format!("{} hosts answer", answering.len())),
        }
    }

    fn answers_on(&self, host: &Host) -> bool {
        let [program, arguments @ ..] = self.ask else { return false };
        tool::run_inside(host.namespace(), Path::new(program), arguments)
            .is_ok_and(|finished| finished.stdout.contains(self.check_output))
    }
}

fn service(name: &str, unit: &str) -> String {
    format!(
        "[[service]]\nname = {name:?}\n[[service.task]]\nname = \"main\"\n[service.task.unit]\nname = {unit:?}\n"
    )
}

pub fn write(path: &Path, text: &str) -> TestResult {
    std::fs::write(path, text).map_err(HarnessError::io("writing a file"))
}
