//! The table of the kinds of problems. Their stable names are strings, so a new kind needs no feature level.
//!
//! `just reference` generates the tables of `docs/reference/problems.md` from the rows and their comments.

use serde::Serialize;

use self::Remedy::{InMessage, Step};
use super::runbook::Runbook::{
    self, Claim, DeadHost, FenceFailed, Ingress, LostQuorum, RestoredHost, StaleCopy, Volumes,
};

/// The urgency of a problem. The worst sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The cluster or a service is unavailable, or data is at risk.
    Critical,
    /// Redundancy or a function is impaired.
    Warning,
    /// Nothing is broken.
    Advice,
}

impl Severity {
    /// The value in JSON and in metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Advice => "advice",
        }
    }
}

/// The area to which a kind belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// The quorum, and the states of nodes and services.
    Cluster,
    /// Hosts and their components.
    Host,
    /// Promotable services.
    Promotable,
    /// Replicated volumes.
    Volumes,
    /// Routes, their certificates and the ingress.
    Routes,
}

/// The source of an operator's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Every message of the kind must end with its own remedy.
    InMessage,
    /// This text is shown with each message. `NODE` and `SERVICE` stand for the affected objects.
    Step(&'static str),
}

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    /// The stable name.
    pub name: &'static str,
    /// The description for the manual, in Markdown.
    pub meaning: &'static str,
    /// The area.
    pub group: Group,
    /// The severity, unless the description names an exception.
    pub severity: Severity,
    /// The runbook.
    pub runbook: Option<Runbook>,
    /// The next step.
    pub remedy: Remedy,
}

impl Kind {
    /// Returns `None` for a kind that only a newer release knows.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        ALL.iter().find(|kind| kind.name == name)
    }
}

macro_rules! problem_kinds {
    ($($(#[doc = $doc:literal])+ $constant:ident = $name:literal:
        $group:ident, $severity:ident, $runbook:expr, $remedy:expr;)*) => {
        $($(#[doc = $doc])+ pub const $constant: &str = $name;)*

        /// All kinds.
        pub static ALL: &[Kind] = &[$(Kind {
            name: $constant,
            meaning: concat!($($doc),+).trim_ascii_start(),
            group: Group::$group,
            severity: Severity::$severity,
            runbook: $runbook,
            remedy: $remedy,
        }),*];
    };
}

problem_kinds! {
    /// Fewer than a majority of the voters can commit, so nothing can fail over. The message names the missing voters, and says
    /// whether the responding host's lease is still renewed (services keep running), is suspended, has ended or is unknown. The
    /// affected services that it names get no entries of their own.
    QUORUM_LOST = "quorum_lost": Cluster, Critical, Some(LostQuorum),
        Step("start or reconnect the missing voters; if they are lost for good, follow the runbook");
    /// A majority is alive, but has not elected a leader.
    NO_LEADER = "no_leader": Cluster, Critical, None,
        Step("if no election succeeds within seconds, check the network between the voters");
    /// The loss of one more voter would lose the quorum.
    QUORUM_AT_RISK = "quorum_at_risk": Cluster, Warning, None, Step("restore or replace the missing voters");
    /// A node's heartbeats are overdue.
    NODE_SUSPECT = "node_suspect": Cluster, Warning, Some(DeadHost), Step("check the host and its network");
    /// A node's lease has expired.
    NODE_LOST = "node_lost": Cluster, Warning, Some(DeadHost),
        Step("start or reconnect the host; if it is dead, replace it");
    /// The guard runs, but the agent does not respond. A voter without its agent cannot take part in a failover.
    AGENT_DOWN = "agent_down": Cluster, Warning, None, Step("run 'systemctl status muster' on NODE");
    /// Less than a quarter of a lease was left within the last 10 minutes. A blackout of the network counts only while it lasts.
    LEASE_SHORT = "lease_short": Cluster, Warning, None, Step("check the host and its network");
    /// An instance cannot leave a draining node, for lack of capacity or of a current copy, or because of `min_ready`.
    DRAIN_BLOCKED = "drain_blocked": Cluster, Warning, None,
        Step("add capacity, or end the drain with 'musterctl undrain NODE'");
    /// An update, move or scale-down waits because of `min_ready`, or because a database needs the instance. Advisory while
    /// enough other instances are starting.
    STOP_BLOCKED = "stop_blocked": Cluster, Warning, None,
        Step("restore the other instances (see 'musterctl service show SERVICE'), or lower or remove min_ready");
    /// No instance of a service runs.
    SERVICE_DOWN = "service_down": Cluster, Critical, None,
        Step("see 'musterctl service show SERVICE' and 'musterctl service logs SERVICE'");
    /// The tasks of a service keep exiting.
    SERVICE_CRASHING = "service_crashing": Cluster, Warning, None,
        Step("see 'musterctl service show SERVICE' and 'musterctl service logs SERVICE'");
    /// A service has fewer healthy instances than desired.
    SERVICE_DEGRADED = "service_degraded": Cluster, Warning, None,
        Step("see 'musterctl service show SERVICE' and 'musterctl service logs SERVICE'");
    /// The instances of a service are not ready yet.
    SERVICE_STARTING = "service_starting": Cluster, Warning, None,
        Step("see 'musterctl service show SERVICE' and 'musterctl service logs SERVICE'");
    /// An instance or a run has no eligible node.
    SERVICE_UNPLACED = "service_unplaced": Cluster, Warning, None, Step("see 'musterctl service explain SERVICE'");
    /// A rolling update has failed.
    ROLLOUT_PAUSED = "rollout_paused": Cluster, Warning, None,
        Step("see 'musterctl service logs SERVICE', then apply a correction or run 'musterctl service rollout revert \
            SERVICE'; if the spec was not at fault, run 'musterctl service rollout resume SERVICE'");
    /// Another warning, such as an expiring certificate or a misplaced instance.
    OTHER = "other": Cluster, Warning, None, InMessage;

    /// A test write to the data directory has not completed for 5 s.
    DISK_HUNG = "disk_hung": Host, Critical, None, InMessage;
    /// The test write fails.
    DISK_FAILED = "disk_failed": Host, Critical, None, Step("repair or remount the file system");
    /// Less than 256 MiB are free there, or the log is using its [reserve](../concepts/failures.md#full-slow-or-broken-disk).
    DISK_LOW = "disk_low": Host, Warning, None, InMessage;
    /// The agent runs, but does not receive, store or apply log entries.
    LOG_STALLED = "log_stalled": Host, Warning, None, InMessage;
    /// A voter's disk was restored from an older copy, and its log is not complete again yet.
    LOG_ROLLED_BACK = "log_rolled_back": Host, Warning, Some(RestoredHost), InMessage;
    /// The wall clock differs from the voters' by more than 5 s. Found within 2 s after a step; otherwise 12 s, or 62 s on a
    /// worker.
    CLOCK_SKEW = "clock_skew": Host, Warning, None, InMessage;
    /// systemd runs the unit of a Muster service.
    SECOND_COPY = "second_copy": Host, Critical, None, InMessage;
    /// systemd would start the unit of a Muster service.
    UNIT_ENABLED = "unit_enabled": Host, Warning, None, InMessage;
    /// The [mount point](../how-to/mounts.md) of a service is not empty on the host.
    HIDDEN_DATA = "hidden_data": Host, Warning, None, InMessage;
    /// A task runs an executable that was replaced on disk.
    PROGRAM_REPLACED = "program_replaced": Host, Warning, None, InMessage;
    /// A task, the guard or the agent uses a shared library or an interpreter that was [replaced on
    /// disk](../how-to/install.md#needrestart). Usually found within 10 s after the update. Muster replaces its proxies and its
    /// voter process by itself.
    LIBRARY_REPLACED = "library_replaced": Host, Advice, None, InMessage;
    /// A task was started with a [previous value of a secret](../how-to/secrets.md#change-and-remove-secrets).
    SECRET_OUTDATED = "secret_outdated": Host, Advice, None, InMessage;
    /// A task was started with a previous [password of a declared database](../how-to/databases.md#rotate-a-password), so its new
    /// connections are refused.
    PASSWORD_OUTDATED = "password_outdated": Host, Warning, None, InMessage;
    /// The host's engine cannot start the [test container](drivers/container.md#the-container-probe), or a connection into it or out
    /// of it fails, and a service that may run on the host needs that.
    CONTAINER_PROBE = "container_probe": Host, Warning, None, InMessage;
    /// The host's containers reach no published port at `host.muster.internal`. No spec shows that a service needs one.
    CONTAINERS_ISOLATED = "containers_isolated": Host, Advice, None, InMessage;
    /// An instance runs on a host that cannot serve its virtual IP. It normally fails over by itself.
    VIP_UNREACHABLE = "vip_unreachable": Host, Critical, None, InMessage;
    /// The provider of a [`claim` task](drivers/claim.md) fails, or an eligible node has no entry in its `hosts`.
    CLAIM = "claim": Host, Warning, Some(Claim), InMessage;
    /// An instance runs, but the address of its `claim` task is not known to point at its host. Found within `start_wait` after
    /// a start.
    ADDRESS_UNCLAIMED = "address_unclaimed": Host, Critical, Some(Claim), InMessage;
    /// An agent or client of another cluster keeps connecting.
    FOREIGN_CALLER = "foreign_caller": Host, Warning, None, InMessage;
    /// A peer keeps failing because a certificate is expired or not yet valid.
    CERTIFICATE_REFUSED = "certificate_refused": Host, Warning, None, InMessage;
    /// There are several hosts but only one voter.
    SINGLE_VOTER = "single_voter": Host, Warning, None, InMessage;
    /// An instance keeps failing. While its service is `service_crashing`, only JSON and metrics list both.
    RESTART_LOOP = "restart_loop": Host, Warning, None, InMessage;
    /// After the worst loss of one host, an instance could not be placed, or a pinned service would have fewer than `min_ready`
    /// ready instances. Found within 12 s after the last change.
    NO_FAILOVER_TARGET = "no_failover_target": Host, Warning, None, InMessage;
    /// The voters differ from the [settings](../how-to/operations.md#voters-timing-and-network-maintenance). Advisory if the
    /// nodes have several zones, and one holds so many voters that its loss would lose the quorum.
    VOTERS = "voters": Host, Warning, None, Step("see 'musterctl cluster show'");
    /// The cluster [has started from an older release](../how-to/upgrade.md#from-an-older-release), and its feature level is not
    /// raised yet. Agents of this version start nothing, and a leader of this version replaces no lost host.
    UPGRADE_PENDING = "upgrade_pending": Host, Critical, None, InMessage;
    /// The cluster is paused, and lost hosts are not replaced.
    PAUSED = "paused": Host, Warning, None, InMessage;
    /// A host does not hold the configured lease, a host [has restarted during a
    /// pause](../runbooks/host-fails-in-pause.md#hosts-have-restarted), or a voter's Raft timeouts keep the lease from being
    /// shortened.
    LEASE_PENDING = "lease_pending": Host, Warning, None, InMessage;
    /// One address of a voter does not answer this host's heartbeats, while another does.
    LINK_DOWN = "link_down": Host, Warning, None, InMessage;
    /// A voter has answered none of this host's heartbeats for 10 s, although the other voters hear both hosts.
    LINK_BROKEN = "link_broken": Host, Warning, None, InMessage;
    /// The voter process of a voter or standby cannot be started or replaced, or keeps exiting. Without it, that host
    /// acknowledges heartbeats only while its agent runs.
    VOTER_PROCESS = "voter_process": Host, Warning, None,
        Step("correct the cause before you stop agents, because leases may depend on the agent of this host");
    /// An instance was started without suspension, so it is killed
    /// when its lease expires. A host names at most eight instances at a time.
    NOT_SUSPENDABLE = "not_suspendable": Host, Advice, None, InMessage;
    /// Within the last 10 minutes, the guard or one of its helpers [occupied a CPU](../decisions/0047-reaping.md) at real-time priority,
    /// and was demoted for a moment. Other processes on that CPU may have stalled for up to half a second.
    PROCESS_DEMOTED = "process_demoted": Host, Advice, None, InMessage;
    /// The round trip between two voters stays above the [limit of the timing](configuration.md#timing), or 20 % of the
    /// heartbeats between them are lost.
    VOTER_SLOW = "voter_slow": Host, Warning, None, InMessage;
    /// The same as `voter_slow`, where one of the two voters is a witness.
    WITNESS_SLOW = "witness_slow": Host, Warning, None, InMessage;
    /// The latest scheduled [snapshot](../how-to/backup.md) failed, or there has been no good one for two intervals plus a
    /// minute. With a repository: the recovery point of the cluster's state or of a service is too old.
    BACKUP_STALE = "backup_stale": Host, Warning, None, Step("see 'musterctl snapshot status'");
    /// The store, a WAL archive, the latest backup of a service or its latest restore test fails. That includes an archive
    /// without a base backup, or with a second writer.
    BACKUP_FAILING = "backup_failing": Host, Warning, None, Step("see 'musterctl backup status'");
    /// A service has a backup, but its restore test is overdue or cannot run.
    BACKUP_UNTESTED = "backup_untested": Host, Warning, None, Step("see 'musterctl backup status'");
    /// A WAL archive lacks a segment, and no base backup follows it.
    ARCHIVE_GAP = "archive_gap": Promotable, Warning, None, InMessage;
    /// Some hosts lack an image that they cannot pull, such as one that was [pushed](drivers/container.md#images-without-a-registry) while they were down.
    IMAGE_MISSING = "image_missing": Host, Warning, None, InMessage;
    /// The cluster has routes or backups, but nobody would learn of a [total outage](../how-to/monitoring.md#detect-a-total-outage).
    UNMONITORED = "unmonitored": Host, Advice, None, InMessage;
    /// A service has data that is not backed up. `backup = false` silences it.
    NO_BACKUP = "no_backup": Host, Advice, None, InMessage;
    /// A copy, or a service of a rebuilt cluster, stays stopped because its restore has failed.
    RESTORE_FAILED = "restore_failed": Host, Critical, None,
        Step("correct the cause and repeat 'musterctl service restore', or remove the service");
    /// A restore has prepared its data, and waits for a host that is drained, in maintenance or without its agent. The service
    /// keeps its present data meanwhile.
    RESTORE_BLOCKED = "restore_blocked": Host, Warning, None, InMessage;
    /// A database was restored to a time before the release command of a service that waits for it, so that service's version may
    /// lack its migration.
    RELEASE_UNDONE = "release_undone": Host, Warning, None, InMessage;
    /// The data that a restore or its rollback has replaced still takes space.
    RESTORE_KEEPS_DATA = "restore_keeps_data": Host, Advice, None,
        Step("check the data in use, and then delete the other with 'musterctl service restore SERVICE --finish'");
    /// A disaster recovery is not finished, so nothing is placed.
    RESTORE_PENDING = "restore_pending": Host, Critical, Some(LostQuorum), InMessage;
    /// During a recovery, a host runs an instance that the recovered state does not place there.
    UNKNOWN_INSTANCE = "unknown_instance": Host, Warning, None, Step("see 'musterctl recover status'");
    /// A failover in progress has exceeded the service's `rto`. Advisory if one exceeded it in the last 24 hours.
    RTO_MISSED = "rto_missed": Host, Warning, None, InMessage;
    /// An instance waits for the fence or watchdog of its previous host.
    FENCE_PENDING = "fence_pending": Host, Critical, Some(FenceFailed), InMessage;
    /// A fence device failed or was refuted. Advisory if a power device is only untested.
    FENCE_DEVICE = "fence_device": Host, Warning, None, InMessage;
    /// The configured watchdog is busy, missing or unsuitable, or the guard still uses earlier settings.
    WATCHDOG = "watchdog": Host, Warning, None, Step("check the device, and its settings in agent.toml on NODE");
    /// The latest delivery to a [hook](../how-to/notifications.md#repair-a-failing-hook) failed.
    HOOK_FAILING = "hook_failing": Host, Warning, None, InMessage;
    /// The agent's [dashboard](../how-to/dashboard.md#troubleshooting) cannot listen, has no usable certificate, or cannot use
    /// its OpenID Connect provider.
    DASHBOARD = "dashboard": Host, Warning, None, Step("check the ui settings in agent.toml on NODE");
    /// The agent cannot read its `traces` settings, or its last export of [traces](../how-to/logs.md#trace-failovers) failed
    /// within five minutes.
    TRACE_EXPORT = "trace_export": Host, Warning, None,
        Step("check the collector, and the traces settings in agent.toml on NODE");
    /// The agent cannot listen on an address of [`dns.listen`](../how-to/dns.md#port-53). It tries again every 2 s.
    DNS = "dns": Host, Warning, None, Step("free the address, or change dns.listen");
    /// The node's [load balancer](../how-to/load-balancing.md#troubleshoot) is not running or not responding, cannot open a
    /// published port, cannot connect to any ready instance, or has refused connections at its limit within the last minute.
    BALANCER = "balancer": Host, Warning, None, Step("see logs/balancer.log in the data directory of NODE");
    /// The node's load balancer [avoids an instance](../how-to/https.md#failing-instances) that passes its health check, because
    /// it fails requests or hangs while its siblings work, or cannot be reached from this node.
    INSTANCE_SET_ASIDE = "instance_set_aside": Host, Warning, None, InMessage;
    /// The leader cannot measure the load of an autoscaled service, so its count stays unchanged.
    AUTOSCALING = "autoscaling": Host, Warning, None,
        Step("repair the node, Prometheus server or query that the message names");
    /// A file of a running task cannot be rendered, validated or written, or the task cannot be reloaded; or the files of an
    /// ended task cannot be removed.
    FILE_FAILED = "file_failed": Host, Warning, None, Step("see 'musterctl service files SERVICE'");
    /// A service has [data on its host](../concepts/placement.md#local-data). Advisory if it is bound or pinned to its nodes.
    LOCAL_DATA = "local_data": Host, Warning, None, InMessage;
    /// A removed service has left a database or local data, which the cluster [keeps](../concepts/data.md).
    DATA_UNUSED = "data_unused": Host, Advice, None, InMessage;
    /// Hosts have not finished a `service delete-data` yet.
    DATA_DELETING = "data_deleting": Host, Advice, None, InMessage;
    /// The backend of a route, or a promotable service or its published port, listens on a public address of the host. Muster
    /// does not inspect firewalls. A host reports at most four such ports.
    PUBLIC_PORT = "public_port": Host, Advice, None, InMessage;
    /// The latest run of a started job failed, timed out or was lost.
    JOB_FAILED = "job_failed": Host, Warning, None, InMessage;
    /// Ticks were skipped, queued or replaced without a completed run: 10 over at least 30 s, or 3 over at least an hour.
    JOB_STALLED = "job_stalled": Host, Warning, None, InMessage;
    /// Ticks are not fired: the leader cannot interpret a schedule or determine the time of a majority of the voters, or a
    /// schedule is more than a minute ahead of that time.
    JOB_SCHEDULE = "job_schedule": Host, Warning, None,
        Step("check the clocks of the voters, and their versions of Muster and tzdata");
    /// A file system or mount point did not respond, the check of a path or unit has been timing out for 10 s, or the host has
    /// more than 32 problems.
    NOT_INSPECTED = "not_inspected": Host, Warning, None,
        Step("resolve the other problems of NODE, and check its disks and kernel log");

    /// No instance accepts clients.
    NO_PRIMARY = "no_primary": Promotable, Critical, Some(StaleCopy), Step("see 'musterctl service show SERVICE'");
    /// Fewer standbys replicate than a commit waits for.
    COMMITS_BLOCKED = "commits_blocked": Promotable, Critical, None, InMessage;
    /// The primary commits with fewer confirmations than declared: after an adoption or a forced promotion, or with `when_alone
    /// = "go-on"`.
    CONFIRMATIONS_REDUCED = "confirmations_reduced": Promotable, Warning, None, InMessage;
    /// No standby would be promoted if the primary's host failed now, or a standby has failed a probe. Advisory if `count` is 1.
    CANNOT_FAIL_OVER = "cannot_fail_over": Promotable, Warning, None, InMessage;
    /// A service has copies in several zones, and would accept no writes after the [loss of
    /// one](../concepts/promotable.md#zones): no standby would be promoted, or commits would wait. If the cause is the quorum,
    /// there is one entry for the cluster, in place of the advisory `voters`.
    ZONE_LOSS = "zone_loss": Promotable, Warning, None, InMessage;
    /// Automatic failover is paused.
    FAILOVER_PAUSED = "failover_paused": Promotable, Warning, None, InMessage;
    /// An instance reports a fault, such as failing WAL archiving or a full disk.
    REPLICA_FAULT = "replica_fault": Promotable, Warning, None, Step("see 'musterctl service logs SERVICE'");
    /// An instance's agent is not responding, so its report may be out of date and it could not respond to an election.
    REPLICA_STALE = "replica_stale": Promotable, Warning, None, InMessage;
    /// A [delayed standby](../how-to/read-only-standbys.md#the-delay) has data that is newer than its delay, because it is new,
    /// was copied or rewound, or its delay was raised.
    DELAY_REDUCED = "delay_reduced": Promotable, Advice, None, InMessage;
    /// A read-only standby [lags](../how-to/read-only-standbys.md#lag) by more than the service's `rpo`, or by an unknown time.
    RPO_MISSED = "rpo_missed": Promotable, Warning, None,
        Step("check its host and its link to the primary, and see 'musterctl service show SERVICE'");
    /// A change of the primary would lose a [logical replication slot](../how-to/postgres-logical-replication.md).
    SLOT_UNPROTECTED = "slot_unprotected": Promotable, Advice, None,
        Step("use PostgreSQL 17 or later and the failover option of the slot, and keep its consumer connected");
    /// A change of the primary has lost a logical replication slot within the last hour.
    SLOT_LOST = "slot_lost": Promotable, Warning, None, InMessage;
    /// A changed parameter needs a restart.
    PENDING_RESTART = "pending_restart": Promotable, Advice, None, InMessage;
    /// A [declared database](drivers/postgres.md#differences-from-the-declaration) was dropped or renamed.
    DATABASE_MISSING = "database_missing": Promotable, Critical, None, InMessage;
    /// A declared database has another owner, one of its roles cannot log in or use a table, or a repair has failed.
    DATABASE_DIFFERS = "database_differs": Promotable, Warning, None, InMessage;
    /// A failover or a restart would lose users or settings that were changed in a [running server](drivers/role.md#behaviour-and-limits).
    SETTINGS_UNSAVED = "settings_unsaved": Promotable, Warning, None, InMessage;
    /// The primary has repaired a role of a declared database within the last hour.
    DATABASE_REPAIRED = "database_repaired": Promotable, Advice, None, InMessage;

    /// The service waits, because no copy is known to be current and usable.
    VOLUME_UNAVAILABLE = "volume_unavailable": Volumes, Critical, Some(Volumes),
        Step("start the missing hosts, and see 'musterctl volume show SERVICE' before you accept a loss of writes");
    /// The primary has lost the other copy, and blocks writes.
    VOLUME_SUSPENDED = "volume_suspended": Volumes, Critical, Some(Volumes), InMessage;
    /// A mounted volume is full.
    VOLUME_FULL = "volume_full": Volumes, Critical, Some(Volumes), InMessage;
    /// A mounted volume is at least 90 % full.
    VOLUME_NEARLY_FULL = "volume_nearly_full": Volumes, Warning, None, InMessage;
    /// A copy is stale, resynchronising, failed, disconnected, or on a host that is lost or not responding. Or a
    /// further host cannot store the second copy.
    VOLUME_DEGRADED = "volume_degraded": Volumes, Warning, Some(Volumes), InMessage;
    /// A host cannot create, attach, connect or grow its copy.
    VOLUME_FAULT = "volume_fault": Volumes, Warning, Some(Volumes), Step("check the pool and the kernel log of that host");
    /// A host cannot store volumes, for example without `drbd-utils`. Reported only if it has a copy, or if a service that it
    /// could run lacks a host for one.
    VOLUME_POOL = "volume_pool": Volumes, Warning, None, Step("check the pool and the kernel log of that host");
    /// The latest `volume verify` found differences.
    VOLUME_DIFFERS = "volume_differs": Volumes, Warning, Some(Volumes), InMessage;
    /// A volume is smaller than its `size`. Advisory unless a copy has a problem.
    VOLUME_GROWING = "volume_growing": Volumes, Warning, None, InMessage;
    /// With `when_alone = "wait"`, the loss of either host stops the writes.
    VOLUME_NEEDS_BOTH = "volume_needs_both": Volumes, Advice, None, InMessage;
    /// The volumes have one copy, because only one host suits their service.
    VOLUME_SINGLE_COPY = "volume_single_copy": Volumes, Advice, None, InMessage;
    /// No service uses the volumes.
    VOLUME_UNUSED = "volume_unused": Volumes, Advice, None, InMessage;
    /// A pool contains data that belongs to no volume.
    VOLUME_UNKNOWN = "volume_unknown": Volumes, Advice, None, InMessage;

    /// The node's HAProxy is missing or not responding, cannot open its ports, or has rejected a configuration or a
    /// certificate.
    INGRESS = "ingress": Routes, Warning, Some(Ingress), Step("see 'musterctl route list'");
    /// No node satisfies `ingress.require`, or each one is lost or has failed to start HAProxy.
    NO_INGRESS = "no_ingress": Routes, Critical, Some(Ingress),
        Step("see 'musterctl route list' for the state of each ingress node");
    /// No ready instance has the routed port, although the service is in its desired state.
    ROUTE_DOWN = "route_down": Routes, Critical, Some(Ingress), Step("see 'musterctl service endpoints SERVICE --all'");
    /// Most requests of a route at one ingress node have had a status from 500 on, for at least 5 s and 10 requests. Or six
    /// requests wait, and no instance has answered for 60 s.
    ROUTE_FAILING = "route_failing": Routes, Critical, Some(Ingress),
        Step("see 'musterctl service logs SERVICE' and 'musterctl route list'");
    /// The first order has failed, the cluster orders no certificates, or a supplied one is unusable.
    CERTIFICATE_MISSING = "certificate_missing": Routes, Critical, Some(Ingress), Step("see 'musterctl route list'");
    /// The certificate of a host has expired.
    CERTIFICATE_EXPIRED = "certificate_expired": Routes, Critical, Some(Ingress), Step("see 'musterctl route list'");
    /// Less than a sixth of the lifetime of an ordered or supplied certificate is left.
    CERTIFICATE_EXPIRING = "certificate_expiring": Routes, Warning, Some(Ingress), Step("see 'musterctl route list'");
    /// An order has failed or a secret is unusable, and the previous certificate is still served. The message has the cause.
    CERTIFICATE_ORDER_FAILED = "certificate_order_failed": Routes, Warning, Some(Ingress), InMessage;
    /// The first order of a host has no result yet.
    CERTIFICATE_PENDING = "certificate_pending": Routes, Warning, Some(Ingress),
        Step("wait for the order, or see 'musterctl route list'");
}
