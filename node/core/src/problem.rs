//! Problems that an agent finds on its own host and reports to the cluster.

pub mod local_data;
pub mod replication;
pub mod volume;
pub mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::id::{NodeId, Revision, ServiceName};
use crate::lease::message::{MAX_ADDRESSES, MAX_LISTED};
use crate::probe::{MAX_PROBES, Outcome, Probe};

/// The maximum number of problems in one report.
pub const MAX_PROBLEMS: usize = 32;
/// The maximum length of a message.
pub const MAX_MESSAGE_BYTES: usize = 512;
/// The maximum length of a kind or a version.
const MAX_WORD_BYTES: usize = 64;

/// The stable names of the kinds of problems. They are strings, so a new kind needs no feature level.
pub mod kind {
    /// Writes to the data directory do not complete.
    pub const DISK_HUNG: &str = "disk_hung";
    /// Writes to the data directory fail.
    pub const DISK_FAILED: &str = "disk_failed";
    /// The file system of the data directory is nearly full.
    pub const DISK_LOW: &str = "disk_low";
    /// The agent is running, but its copy of the log does not advance.
    pub const LOG_STALLED: &str = "log_stalled";
    /// A voter's disk has returned to an earlier time, and its log is not complete again yet.
    pub const LOG_ROLLED_BACK: &str = "log_rolled_back";
    /// The wall clock differs from that of the voters.
    pub const CLOCK_SKEW: &str = "clock_skew";
    /// systemd runs a unit that belongs to a Muster service.
    pub const SECOND_COPY: &str = "second_copy";
    /// systemd would start a unit that belongs to a Muster service.
    pub const UNIT_ENABLED: &str = "unit_enabled";
    /// A mount point of a service contains files of the host.
    pub const HIDDEN_DATA: &str = "hidden_data";
    /// A task runs an executable that has since been replaced.
    pub const PROGRAM_REPLACED: &str = "program_replaced";
    /// A running instance has a virtual IP that its host cannot serve.
    pub const VIP_UNREACHABLE: &str = "vip_unreachable";
    /// A check of the host could not be completed.
    pub const NOT_INSPECTED: &str = "not_inspected";
    /// An agent or client of another cluster keeps connecting.
    pub const FOREIGN_CALLER: &str = "foreign_caller";
    /// A peer keeps connecting with a certificate outside its validity period.
    pub const CERTIFICATE_REFUSED: &str = "certificate_refused";
    /// The cluster has several hosts but only one voter.
    pub const SINGLE_VOTER: &str = "single_voter";
    /// An instance keeps being restarted.
    pub const RESTART_LOOP: &str = "restart_loop";
    /// An instance could not be placed after the loss of one host.
    pub const NO_FAILOVER_TARGET: &str = "no_failover_target";
    /// A promotable service with copies in several zones would accept no writes after the loss of one zone.
    pub const ZONE_LOSS: &str = "zone_loss";
    /// A service has data on its host that does not move with it.
    pub const LOCAL_DATA: &str = "local_data";
    /// One of several links to a voter does not carry heartbeats.
    pub const LINK_DOWN: &str = "link_down";
    /// The voters are fewer or more than configured, or one zone holds too many of them.
    pub const VOTERS: &str = "voters";
    /// The link between two voters is too slow or lossy for the timing.
    pub const VOTER_SLOW: &str = "voter_slow";
    /// The same as [`VOTER_SLOW`], where one of the two is a witness.
    pub const WITNESS_SLOW: &str = "witness_slow";
    /// The cluster is paused.
    pub const PAUSED: &str = "paused";
    /// A host does not hold the configured lease yet.
    pub const LEASE_PENDING: &str = "lease_pending";
    /// The last good backup is too old, or the last attempt failed.
    pub const BACKUP_STALE: &str = "backup_stale";
    /// A disaster recovery is not finished.
    pub const RESTORE_PENDING: &str = "restore_pending";
    /// A host runs an instance that the recovered state does not have.
    pub const UNKNOWN_INSTANCE: &str = "unknown_instance";
    /// A failover took, or is taking, longer than the service's `rto`.
    pub const RTO_MISSED: &str = "rto_missed";
    /// An instance waits for the fence of its previous host.
    pub const FENCE_PENDING: &str = "fence_pending";
    /// A fence device is untested, has failed or was refuted.
    pub const FENCE_DEVICE: &str = "fence_device";
    /// The configured watchdog cannot be used.
    pub const WATCHDOG: &str = "watchdog";
    /// A promotable service has no primary that accepts writes.
    pub const NO_PRIMARY: &str = "no_primary";
    /// A primary has fewer standbys than a commit waits for.
    pub const COMMITS_BLOCKED: &str = "commits_blocked";
    /// A primary commits with fewer confirmations than the service spec declares.
    pub const CONFIRMATIONS_REDUCED: &str = "confirmations_reduced";
    /// No standby would be promoted if the primary failed now.
    pub const CANNOT_FAIL_OVER: &str = "cannot_fail_over";
    /// Automatic failover of a promotable service is paused.
    pub const FAILOVER_PAUSED: &str = "failover_paused";
    /// An instance of a promotable service reports a fault.
    pub const REPLICA_FAULT: &str = "replica_fault";
    /// The report of an instance of a promotable service may be out of date.
    pub const REPLICA_STALE: &str = "replica_stale";
    /// A changed parameter of a database takes effect at the next restart.
    pub const PENDING_RESTART: &str = "pending_restart";
    /// A delayed standby has data that is newer than its delay.
    pub const DELAY_REDUCED: &str = "delay_reduced";
    /// A change of the primary would lose a logical replication slot.
    pub const SLOT_UNPROTECTED: &str = "slot_unprotected";
    /// A change of the primary has lost a logical replication slot.
    pub const SLOT_LOST: &str = "slot_lost";
    /// A service waits because no copy of its volumes is known to be current and usable.
    pub const VOLUME_UNAVAILABLE: &str = "volume_unavailable";
    /// Writes to the volumes of a service are suspended.
    pub const VOLUME_SUSPENDED: &str = "volume_suspended";
    /// The volumes of a service do not have two current, connected copies.
    pub const VOLUME_DEGRADED: &str = "volume_degraded";
    /// A host cannot create, attach, connect or grow its copy.
    pub const VOLUME_FAULT: &str = "volume_fault";
    /// A host that has a copy, or is needed for one, cannot store volumes.
    pub const VOLUME_POOL: &str = "volume_pool";
    /// The file system of a volume is full.
    pub const VOLUME_FULL: &str = "volume_full";
    /// The file system of a volume is nearly full.
    pub const VOLUME_NEARLY_FULL: &str = "volume_nearly_full";
    /// A volume is smaller than its declared size.
    pub const VOLUME_GROWING: &str = "volume_growing";
    /// The latest comparison found differences between the two copies.
    pub const VOLUME_DIFFERS: &str = "volume_differs";
    /// A service accepts writes only while both hosts of its volumes are up.
    pub const VOLUME_NEEDS_BOTH: &str = "volume_needs_both";
    /// No service uses the volumes.
    pub const VOLUME_UNUSED: &str = "volume_unused";
    /// A pool contains data that belongs to no volume.
    pub const VOLUME_UNKNOWN: &str = "volume_unknown";
    /// Deliveries to a hook fail.
    pub const HOOK_FAILING: &str = "hook_failing";
    /// An agent cannot serve the dashboard, or cannot use its OIDC provider.
    pub const DASHBOARD: &str = "dashboard";
    /// An agent cannot export traces.
    pub const TRACE_EXPORT: &str = "trace_export";
    /// An agent cannot serve DNS.
    pub const DNS: &str = "dns";
    /// A node's load balancer is not running, cannot listen on a published port, or is refusing connections.
    pub const BALANCER: &str = "balancer";
    /// A voter process cannot be started or does not respond, so leases depend on that voter's agent or on other voters.
    pub const VOTER_PROCESS: &str = "voter_process";
    /// A node's HAProxy is missing, is not running, cannot listen or has rejected its configuration.
    pub const INGRESS: &str = "ingress";
    /// There are routes, and no node can serve them.
    pub const NO_INGRESS: &str = "no_ingress";
    /// A route has no ready instance, although its service is in its desired state.
    pub const ROUTE_DOWN: &str = "route_down";
    /// The first certificate of a host is being ordered.
    pub const CERTIFICATE_PENDING: &str = "certificate_pending";
    /// A host has no usable certificate, and none is about to be issued.
    pub const CERTIFICATE_MISSING: &str = "certificate_missing";
    /// The certificate of a host could not be renewed.
    pub const CERTIFICATE_ORDER_FAILED: &str = "certificate_order_failed";
    /// The certificate of a host has less than a sixth of its lifetime left.
    pub const CERTIFICATE_EXPIRING: &str = "certificate_expiring";
    /// The certificate of a host has expired.
    pub const CERTIFICATE_EXPIRED: &str = "certificate_expired";
    /// The provider of a claimed address fails, or does not assign the address to the instance's host.
    pub const CLAIM: &str = "claim";
    /// An instance runs, but the address of its `claim` task is not known to point at its host.
    pub const ADDRESS_UNCLAIMED: &str = "address_unclaimed";
    /// The load of an autoscaled service cannot be measured.
    pub const AUTOSCALING: &str = "autoscaling";
    /// A file of a task cannot be rendered, validated, written or reloaded.
    pub const FILE_FAILED: &str = "file_failed";
    /// The latest run of a job failed, timed out or was lost.
    pub const JOB_FAILED: &str = "job_failed";
    /// The ticks of a job's schedule cannot be computed or fired.
    pub const JOB_SCHEDULE: &str = "job_schedule";
    /// A scheduled job has completed no run for several ticks.
    pub const JOB_STALLED: &str = "job_stalled";
    /// Fewer than a majority of the voters can commit.
    pub const QUORUM_LOST: &str = "quorum_lost";
    /// The voters have not elected a leader.
    pub const NO_LEADER: &str = "no_leader";
    /// The loss of one more voter would lose the quorum.
    pub const QUORUM_AT_RISK: &str = "quorum_at_risk";
    /// A node's lease has expired.
    pub const NODE_LOST: &str = "node_lost";
    /// A node's heartbeats are overdue.
    pub const NODE_SUSPECT: &str = "node_suspect";
    /// A node's guard runs, but its agent does not respond.
    pub const AGENT_DOWN: &str = "agent_down";
    /// A node's lease nearly expired.
    pub const LEASE_SHORT: &str = "lease_short";
    /// An instance cannot leave a draining node.
    pub const DRAIN_BLOCKED: &str = "drain_blocked";
    /// An update, a move or a scale-down cannot stop an instance because of `min_ready`.
    pub const STOP_BLOCKED: &str = "stop_blocked";
    /// No instance of a service runs.
    pub const SERVICE_DOWN: &str = "service_down";
    /// The tasks of a service keep exiting.
    pub const SERVICE_CRASHING: &str = "service_crashing";
    /// An instance has no eligible node.
    pub const SERVICE_UNPLACED: &str = "service_unplaced";
    /// A service has fewer healthy instances than desired.
    pub const SERVICE_DEGRADED: &str = "service_degraded";
    /// The instances of a service are not ready yet.
    pub const SERVICE_STARTING: &str = "service_starting";
    /// A rolling update has failed and is paused.
    pub const ROLLOUT_PAUSED: &str = "rollout_paused";
    /// A warning that has no kind of its own.
    pub const OTHER: &str = "other";
}

/// One problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// One of [`kind`].
    pub kind: String,
    /// The affected service, if any.
    pub service: Option<ServiceName>,
    /// The object, the cause and the remedy. It stays the same while the problem lasts, because each change is a log entry.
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

    /// Returns whether nothing is broken yet, and only a further failure would cause an outage.
    #[must_use]
    pub fn is_advisory(&self) -> bool {
        self.kind == kind::NO_FAILOVER_TARGET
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
