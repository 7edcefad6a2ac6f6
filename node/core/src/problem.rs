//! Problems that an agent finds on its own host and reports to the cluster.

pub mod images;
pub mod kind;
pub mod local_data;
pub mod monitoring;
pub mod public_ports;
pub mod replication;
pub mod runbook;
pub mod suspension;
pub mod volume;
pub mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::id::{Generation, NodeId, Revision, ServiceName, SlotId};
use crate::lease::message::{MAX_ADDRESSES, MAX_LISTED};
use crate::probe::{MAX_PROBES, Outcome, Probe};

/// The maximum number of problems in one report.
pub const MAX_PROBLEMS: usize = 32;
/// The maximum length of a message.
pub const MAX_MESSAGE_BYTES: usize = 512;
/// The maximum length of a kind or a version.
const MAX_WORD_BYTES: usize = 64;

/// One problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// One of [`kind`].
    pub kind: String,
    /// The affected service, if any.
    pub service: Option<ServiceName>,
    /// The object and the cause, and the remedy if the kind has [`kind::Remedy::InMessage`]. It stays the same while the problem
    /// lasts, because each change is a log entry.
    pub message: String,
}

impl Problem {
    /// Creates a problem, truncating a message that is too long.
    #[must_use]
    pub fn new(kind: &str, mut message: String) -> Self {
        while message.len() > MAX_MESSAGE_BYTES {
            message.pop();
        }
        Self { kind: kind.to_owned(), service: None, message }
    }

    /// Sets the affected service.
    #[must_use]
    pub fn of(self, service: &ServiceName) -> Self {
        Self { service: Some(service.clone()), ..self }
    }

    /// Returns whether the host cannot be relied on to store or apply log entries.
    #[must_use]
    pub fn stops_the_log(&self) -> bool {
        [kind::DISK_HUNG, kind::LOG_STALLED].contains(&self.kind.as_str())
    }

    /// Returns whether nothing is broken yet, and only a further failure or an attack would cause harm.
    #[must_use]
    pub fn is_advisory(&self) -> bool {
        [
            kind::NO_FAILOVER_TARGET,
            kind::PUBLIC_PORT,
            kind::NOT_SUSPENDABLE,
            kind::PROCESS_DEMOTED,
            kind::LIBRARY_REPLACED,
            kind::SECRET_OUTDATED,
            kind::DATABASE_REPAIRED,
            kind::CONTAINERS_ISOLATED,
            kind::NO_BACKUP,
            kind::UNMONITORED,
            kind::RESTORE_KEEPS_DATA,
        ]
        .contains(&self.kind.as_str())
    }
}

/// An agent's report about its own host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostReport {
    /// The version of the running guard; empty if unknown.
    pub guard_version: String,
    /// The current problems.
    pub problems: BTreeSet<Problem>,
    /// The addresses of voters that do not answer this host's heartbeats although another address of the same voter does.
    /// `None`: not checked.
    pub down_links: Option<BTreeSet<SocketAddr>>,
    /// The voters to which this voter's link is too slow or lossy for the timing. Stored from feature level 14.
    pub slow_voters: BTreeSet<NodeId>,
    /// While this host serves routes: the newest revision among the routed services (`declared`), the certificates and the ACME
    /// account that its proxy has loaded. Stored from feature level 14.
    pub ingress: Option<Revision>,
    /// The outcomes of recent probes. Stored from feature level 15.
    pub probes: BTreeMap<Probe, Outcome>,
    /// The new instances of updates that fail requests of this host's ingress. Stored from feature level 16.
    pub failing_instances: BTreeSet<FailingInstance>,
    /// The first requests of new instances at this host's ingress. Stored from feature level 19.
    pub trials: BTreeSet<crate::state::trial::TrialReport>,
}

/// An instance that fails clearly more requests than its siblings or its predecessor (INGRESS.md O6).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FailingInstance {
    /// The instance.
    pub slot: SlotId,
    /// Its placement.
    pub generation: Generation,
    /// Its errors while they may still be chance; `None` once the failure is confirmed. Only the logs of 0.5.0 have a number.
    pub suspect_errors: Option<u32>,
}

impl FailingInstance {
    /// Returns whether it adds evidence to an earlier report about the same placement.
    #[must_use]
    pub fn is_worse_than(&self, earlier: &Self) -> bool {
        self.suspect_errors.unwrap_or(u32::MAX) > earlier.suspect_errors.unwrap_or(u32::MAX)
    }
}

impl HostReport {
    /// Returns whether the report may be stored in the replicated state.
    #[must_use]
    pub fn is_within_limits(&self) -> bool {
        let fits = |p: &Problem| p.kind.len() <= MAX_WORD_BYTES && p.message.len() <= MAX_MESSAGE_BYTES;
        let probe_fits = |(probe, outcome): (&Probe, &Outcome)| {
            probe.kind.len() <= MAX_WORD_BYTES
                && outcome.failure().is_none_or(|cause| cause.len() <= MAX_MESSAGE_BYTES)
        };
        self.guard_version.len() <= MAX_WORD_BYTES
            && self.probes.len() <= MAX_PROBES
            && self.probes.iter().all(probe_fits)
            && self.problems.len() <= MAX_PROBLEMS
            && self.failing_instances.len() <= MAX_PROBLEMS
            && self.trials.len() <= MAX_PROBES
            && self.problems.iter().all(fits)
            && self.slow_voters.len() <= MAX_LISTED
            && self.down_links.as_ref().is_none_or(|links| links.len() <= MAX_LISTED * MAX_ADDRESSES)
    }

    /// Returns whether any problem [stops the log](Problem::stops_the_log).
    #[must_use]
    pub fn stops_the_log(&self) -> bool {
        self.problems.iter().any(Problem::stops_the_log)
    }
}
