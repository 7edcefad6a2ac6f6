//! Probes: tests that a host repeats to show that it can do its present work, and its part in the next failover.
//!
//! A host reports the outcome of each recent probe. A probe that is missing from the report is unknown, never passed.

use crate::id::{NodeId, ServiceName};
use crate::problem::MAX_MESSAGE_BYTES;
use crate::state::State;

/// The maximum number of probes in one report. Further ones are unknown.
pub const MAX_PROBES: usize = 1024;

/// The stable names of the kinds of probes. They are strings, so a new kind needs no feature level.
pub mod kind {
    /// A new authenticated connection to the database instance on the peer, as a standby opens it to a new primary.
    pub const REPLICATION: &str = "replication";
    /// The archiving of WAL files.
    pub const ARCHIVE: &str = "archive";
    /// The contents of a WAL archive, and the store of the backup repository. All instances share them, so no decision depends on it.
    pub const ARCHIVE_READ: &str = "archive-read";
    /// The WAL that the replication slots of a primary retain.
    pub const SLOTS: &str = "slots";
    /// A standby replays the log that it has received. Only failures are reported.
    pub const REPLAY: &str = "replay";
    /// A write with `fsync` to the storage of an instance or of a copy of its volumes.
    pub const WRITE: &str = "write";
    /// The free space of a database instance. It fails if a disk is nearly full, and passes if all have clearly more room.
    pub const RESERVE: &str = "reserve";
    /// The programs and the connection that DRBD needs on this host when the peer fails or returns.
    pub const DRBD: &str = "drbd";
    /// A request through this host's ingress. It concerns no single service.
    pub const INGRESS: &str = "ingress";
    /// A connection to the HTTP port of the peer's ingress, and one to its HTTPS port.
    pub const INGRESS_PORTS: [&str; 2] = ["http-port", "https-port"];
    /// The prerequisites for starting a service on this host. Every host tests every service, so only failures are reported.
    pub const START: &str = "start";
    /// Docker starts a test container, and its connections work. A failure also fails [`START`] for the services that it concerns.
    pub const DOCKER: &str = "docker";
    /// The same for Podman.
    pub const PODMAN: &str = "podman";
    /// The programs that a database instance needs for an election and a restart can be loaded, and its extensions are
    /// installed. Only failures are reported.
    pub const PROGRAMS: &str = "programs";
    /// The write to a volume finds a free block and a free inode. Only failures are reported.
    pub const SPACE: &str = "space";
    /// A volume has a reserve of inodes. Only failures are reported.
    pub const INODES: &str = "inodes";
    /// A monitoring system has read this host's metrics. Only successes are reported.
    pub const SCRAPE: &str = "scrape";
    /// The guard can drop the packets of suspended tasks. Only failures are reported, and no decision depends on them.
    pub const PACKET_FILTER: &str = "packet-filter";
}

/// Identifies a probe of one host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Probe {
    /// The tested service, if any.
    pub service: Option<ServiceName>,
    /// One of [`kind`].
    pub kind: String,
    /// The other end of a tested connection.
    pub peer: Option<NodeId>,
}

impl Probe {
    /// A probe of the host as a whole.
    #[must_use]
    pub fn of_host(kind: &str) -> Self {
        Self { service: None, kind: kind.to_owned(), peer: None }
    }

    /// A probe of one service.
    #[must_use]
    pub fn of(kind: &str, service: &ServiceName) -> Self {
        Self { service: Some(service.clone()), ..Self::of_host(kind) }
    }

    /// Sets the other end of the connection.
    #[must_use]
    pub fn to(self, peer: NodeId) -> Self {
        Self { peer: Some(peer), ..self }
    }
}

/// The outcome of a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The test succeeded.
    Passed,
    /// The cause of the failure. It stays the same while the fault lasts, because each change is a log entry.
    Failed(String),
}

impl Outcome {
    /// Creates a failure, truncating a cause that is too long.
    #[must_use]
    pub fn failed(mut cause: String) -> Self {
        while cause.len() > MAX_MESSAGE_BYTES {
            cause.pop();
        }
        Self::Failed(cause)
    }

    /// The cause of a failure.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        match self {
            Self::Passed => None,
            Self::Failed(cause) => Some(cause),
        }
    }
}

impl State {
    /// The recent outcome of a probe on a node; `None` if it is unknown.
    #[must_use]
    pub fn probe(&self, node: NodeId, probe: &Probe) -> Option<&Outcome> {
        if !self.reports_probes(node) {
            return None;
        }
        self.nodes.get(&node)?.report.probes.get(probe)
    }

    /// The probes of a service that have recently failed on a node, with their causes.
    pub fn failed_probes<'a>(
        &'a self,
        node: NodeId,
        service: &'a ServiceName,
    ) -> impl Iterator<Item = (&'a Probe, &'a str)> + use<'a> {
        let node = if self.reports_probes(node) { self.nodes.get(&node) } else { None };
        let probes =
            node.into_iter().flat_map(move |node| node.report.probes.range(Probe::of("", service)..));
        let own = probes.take_while(move |(probe, _)| probe.service.as_ref() == Some(service));
        own.filter_map(|(probe, outcome)| Some((probe, outcome.failure()?)))
    }

    /// Whether a node's report is recent. Its agent withdraws old outcomes, which it can do only while it follows the log.
    #[must_use]
    pub fn reports_probes(&self, node: NodeId) -> bool {
        self.session_of(node).is_some_and(|session| session.agent_gone.is_none())
    }
}
