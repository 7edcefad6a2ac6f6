//! OCF resource agents: a test agent that writes stamps, and Debian's agent for Redis.

pub use muster_harness::stamping::Agent;
use muster_harness::{Cluster, processes};

use super::exec::Process;
use super::unit::{REDIS, write};
use super::{DriverUnderTest, ObservedRun};
use crate::stage::TestResult;

/// The prerequisites of Debian's agent.
pub const PROGRAMS: [&str; 3] =
    ["/usr/lib/ocf/resource.d/heartbeat/redis", "/usr/bin/redis-server", "/usr/bin/redis-cli"];

impl DriverUnderTest for Agent {
    fn driver(&self) -> &'static str {
        "ocf"
    }

    fn keys(&self, cluster: &Cluster) -> String {
        self.install(cluster).expect("the agent can be written")
    }

    fn program(&self) -> &'static str {
        "stamp"
    }

    fn greeting(&self) -> &'static str {
        "the agent begins"
    }

    fn look(&self, cluster: &Cluster, service: &str) -> Result<ObservedRun, String> {
        Process.look(cluster, service)
    }

    fn check_no_overlap(&self, cluster: &Cluster, service: &str) -> TestResult {
        Process.check_no_overlap(cluster, service)
    }
}

/// Debian's agent for Redis: its parameters are validated, and it starts, is monitored, and stops.
pub fn redis(cluster: &mut Cluster) -> TestResult {
    let file = |parameters: &str| {
        format!(
            "[[service]]\nname = \"redis-server\"\n[[service.task]]\nname = \"main\"\n[service.task.ocf]\n\
             agent = \"heartbeat:redis\"\nparameters = {{ {parameters} }}\ninterval = \"1s\"\n"
        )
    };
    let path = cluster.dir().join("agent.toml");
    write(&path, &file("confg = \"/etc/redis/redis.conf\""))?;
    cluster
        .ctl(&["service", "validate", "-f", &path.display().to_string()])
        .exits(78, &["it has no parameter 'confg'; its parameters are: bin, client_bin, config"])?;
    cluster.api().apply(&file("config = \"/etc/redis/redis.conf\""))?;
    let here = REDIS.answers(cluster)?;
    let is_redis = |pid: &nix::unistd::Pid| {
        processes::arguments(*pid).next().is_some_and(|name| name.contains("redis-server"))
    };
    let inside = processes::inside(cluster.host(&here)?.namespace())?;
    inside
        .into_iter()
        .filter(is_redis)
        .for_each(|pid| processes::signal(pid, nix::sys::signal::Signal::SIGKILL));
    REDIS.answers(cluster)?;
    cluster.wait_until_healthy()?;
    cluster.api().remove_service("redis-server")
}
