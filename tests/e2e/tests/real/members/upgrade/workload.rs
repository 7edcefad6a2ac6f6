//! The services that an upgrade must not affect, and a client of one of them.

use std::net::SocketAddr;

use muster_dev::demo_service::Run;
use muster_harness::client::{Client, Protocol, RedisWatch};
use muster_harness::wait::{self, Moment, millis};
use muster_harness::{Cluster, HarnessError, stamps};
use muster_test_support::PATIENCE;

use crate::stage::TestResult;

pub const REDIS: &str = "/usr/bin/redis-server";
const REDIS_PORT: u16 = 6379;
/// The service that has a task under every guard.
const EVERYWHERE: &str = "on-every-host";

/// An exclusive Redis server with a client, and a task on every host.
pub struct Workload {
    client: Client,
    watch: RedisWatch,
    runs: Vec<Run>,
}

impl Workload {
    /// Applies the services, and waits until all of them run.
    pub fn start(cluster: &Cluster, muster: &std::path::Path) -> Result<Self, HarnessError> {
        let redis = format!(
            "[[service]]\nname = \"redis\"\nstop_timeout = \"5s\"\n[[service.task]]\nname = \"server\"\n\
             [service.task.exec]\ncommand = [{REDIS:?}, \"--port\", \"{REDIS_PORT}\", \"--bind\", \"0.0.0.0\", \
             \"--protected-mode\", \"no\", \"--save\", \"\", \"--dir\", {:?}]\n",
            cluster.dir().display().to_string()
        );
        let everywhere =
            stamps::service(muster, cluster.stamps().directory(), EVERYWHERE, "mode = \"everywhere\"");
        cluster.api().apply(&(redis + &everywhere))?;
        let hosts = cluster.hosts();
        let servers: Result<Vec<SocketAddr>, _> =
            hosts.iter().map(|host| format!("{}:{REDIS_PORT}", host.address()).parse()).collect();
        let servers = servers.map_err(|error| HarnessError::broken(format!("an address: {error}")))?;
        let client = Client::start(&cluster.network().switch(), Protocol::Redis, servers);
        client.answered(PATIENCE)?;
        client.reset();
        let inside = hosts.iter().map(|host| (host.name().to_owned(), host.namespace().to_owned()));
        let watch = RedisWatch::start(inside.collect(), REDIS_PORT);
        let runs = wait::try_until(PATIENCE, "a task on every host", || {
            let runs = cluster.stamps().runs(EVERYWHERE)?;
            Ok(if runs.len() == hosts.len() { Ok(runs) } else { Err(format!("there are {}", runs.len())) })
        })?;
        Ok(Self { client, watch, runs })
    }

    /// Checks that the original processes, and no others, have run since the start and are still running.
    pub fn verify(&self, cluster: &Cluster) -> TestResult {
        self.client.answered(PATIENCE)?;
        // A busy machine can delay a response, and the client then tries the hosts that do not run the server.
        let tally = self.client.tally();
        let others = u64::try_from(cluster.hosts().len()).unwrap_or(u64::MAX);
        if tally.failed > tally.late.saturating_mul(others) {
            return Err(HarnessError::broken(format!("requests to Redis failed: {tally:?}")));
        }
        let sightings = self.watch.sightings();
        if sightings.len() != 1 {
            return Err(HarnessError::broken(format!("expected one Redis process, saw {sightings:?}")));
        }
        let asked = Moment::now();
        wait::try_until(PATIENCE, "the task on every host to write a stamp", || {
            cluster.stamps().only(EVERYWHERE, &self.runs.iter().collect::<Vec<_>>())?;
            let silent = cluster.stamps().runs(EVERYWHERE)?.into_iter().find(|run| run.last_ns < asked.0);
            Ok(silent.map_or(Ok(()), |run| Err(format!("the task on {} does not", run.node))))
        })
    }

    pub fn summary(&self) -> String {
        let tally = self.client.tally();
        let (answered, failed, longest) = (tally.answered, tally.failed, millis(tally.longest_outage));
        format!("{answered} Redis requests answered, {failed} failed, longest pause {longest:.1} ms")
    }
}
