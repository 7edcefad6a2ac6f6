//! The cluster of a campaign, with its services and their observers.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_dev::demo_service::Run;
use muster_test_support::PATIENCE;

use super::counter::Counter;
use super::ledger::Ledger;
use super::limits::Limits;
use super::options::{HOSTS, Options};
use super::services::SERVICES;
use crate::history::Clients;
use crate::wait::{self, Moment};
use crate::{Cluster, HarnessError, Leases, Metronome};
use muster_sim::rng::Rng;

#[derive(Debug)]
pub struct Scene {
    /// Call the API continuously.
    pub clients: Clients,
    /// `None` if Redis is not installed.
    pub counter: Option<Counter>,
    /// All runs.
    pub ledger: Ledger,
    /// Tracks the leases of the hosts.
    pub leases: Leases,
    /// Records the machine's stalls.
    pub metronome: Metronome,
    /// The resource limits of the current round.
    pub limits: Limits,
    pub cluster: Cluster,
}

impl Scene {
    /// Starts a healthy cluster on which all services run.
    ///
    /// # Errors
    /// If it does not start.
    pub fn open(options: &Options) -> Result<Self, HarnessError> {
        let mut cluster = Cluster::prepare(HOSTS)?;
        if options.has_one_cpu_per_host {
            cluster = cluster.with_one_cpu_per_host()?;
        }
        cluster.form()?;
        // A fault that needs the quorum is skipped if another fault has taken it.
        cluster.api_mut().attempt_operations_once();
        let (muster, stamps) = (cluster.binaries().muster.clone(), cluster.stamps().clone());
        let files: String =
            SERVICES.iter().map(|service| service.file(&muster, stamps.directory())).collect();
        cluster.api().apply(&files)?;
        let counter = Counter::open(&cluster)?;
        cluster.wait_until_healthy()?;
        let clients = Clients::start(cluster.second_api()?, options.seed)?;
        let ledger = Ledger::new(stamps)?;
        let leases = cluster.watch_leases()?;
        let metronome = Metronome::start();
        let scene = Self { clients, counter, ledger, leases, metronome, limits: Limits::default(), cluster };
        scene.placed(PATIENCE)?;
        Ok(scene)
    }

    /// Waits until every service has the desired number of stamping instances. Returns the moment since which that holds.
    ///
    /// # Errors
    /// On a timeout.
    pub fn placed(&self, limit: Duration) -> Result<Moment, HarnessError> {
        let hosts = self.cluster.hosts().iter().filter(|host| host.has_agent()).count();
        let asked = Moment::now();
        wait::until(limit, "every service to run", || {
            let (mut missing, mut first) = (Vec::new(), 0);
            for service in &SERVICES {
                let runs = self.ledger.runs(service).map_err(|e| e.to_string())?;
                // Only a stamp written after this check began proves that an instance is running.
                let running = runs.iter().filter(|run| run.last_ns > asked.0).count();
                if running < service.wanted(hosts) {
                    missing.push(format!("{} {running}/{}", service.name, service.wanted(hosts)));
                }
                first = first.max(runs.iter().map(|run| run.first_ns).max().unwrap_or(0));
            }
            let since = Moment(first).max(asked);
            if missing.is_empty() { Ok(since) } else { Err(missing.join(", ")) }
        })
    }

    /// Like [`Scene::placed`], with the default timeout.
    ///
    /// # Errors
    /// On a timeout.
    pub fn placed_at_all(&self) -> Result<Moment, HarnessError> {
        self.placed(PATIENCE)
    }

    /// The runs of each service that are currently stamping.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn living(&self) -> Result<BTreeMap<&'static str, Vec<Run>>, HarnessError> {
        SERVICES.iter().map(|service| Ok((service.name, self.ledger.living(service)?))).collect()
    }

    /// A random host.
    ///
    /// # Panics
    /// Never: the cluster has hosts.
    pub fn any(&self, rng: &mut Rng) -> String {
        self.among(rng, &self.cluster.others(&[]))
    }

    /// A random host that runs an exclusive service, so that a fault there has an effect.
    ///
    /// # Errors
    /// If the runs cannot be read.
    pub fn busy(&self, rng: &mut Rng) -> Result<String, HarnessError> {
        let living = self.living()?;
        let exclusive = SERVICES.iter().filter(|service| service.is_exclusive());
        let mut hosts: Vec<String> =
            exclusive.flat_map(|service| &living[service.name]).map(|run| run.node.clone()).collect();
        hosts.sort();
        hosts.dedup();
        Ok(if hosts.is_empty() { self.any(rng) } else { self.among(rng, &hosts) })
    }

    /// The target of a fault: usually a host that runs an exclusive service, sometimes the leader.
    ///
    /// # Errors
    /// If there is no leader.
    pub fn victim(&self, rng: &mut Rng) -> Result<String, HarnessError> {
        if rng.percent(35) { self.cluster.api().leader() } else { self.busy(rng) }
    }

    /// A random one of `hosts`.
    ///
    /// # Panics
    /// If `hosts` is empty.
    pub fn among(&self, rng: &mut Rng, hosts: &[String]) -> String {
        let names: Vec<&str> = hosts.iter().map(String::as_str).collect();
        rng.pick(&names).expect("a cluster has hosts").to_owned()
    }

    /// Describes a host for the log: whether it is the leader, and which services it runs.
    #[must_use]
    pub fn describe(&self, host: &str) -> String {
        let leads = self.cluster.api().leader().is_ok_and(|leader| leader == host);
        let living = self.living().unwrap_or_default();
        let runs = living.iter().filter(|(_, runs)| runs.iter().any(|run| run.node == host));
        let names: Vec<&str> = runs.map(|(name, _)| *name).collect();
        format!("{host} ({}runs {})", if leads { "leads, " } else { "" }, names.join(" "))
    }
}
