//! Feature levels: gate the behaviour that agents of older versions do not support.
//!
//! A log entry must have the same effect on every replica and in every version, including when an old log is replayed. A new
//! rule therefore applies only from the entry that raises the *active level* ([`State::features`]). The leader proposes that
//! entry once every node's agent supports the level. After that, older agents cannot join.
//!
//! | level | adds |
//! |---|---|
//! | 1 | |
//! | 2 | [`Command::NoteAgent`] |
//! | 3 | [`Command::RaiseFeatures`]; the rules gated by [`LEVEL_3_STRICT_APPLY`] |
//! | 4 | service spec options for programs, updates and ports: [`LEVEL_4_TASK_OPTIONS`] |
//! | 5 | an update waits for hosts to probe its requirements, and skips up-to-date instances: [`LEVEL_5_HOST_PROBES`] |
//! | 6 | drivers other than `exec`; late plans are applied in part: [`LEVEL_6_DRIVERS`] |
//! | 7 | containers may have mounts: [`LEVEL_7_CONTAINER_MOUNTS`] |
//! | 8 | [`LEVEL_8_VIP_CHECKS`], [`LEVEL_8_SAFE_ROLLOUTS`], [`LEVEL_8_NODE_PROBLEMS`], [`LEVEL_8_CLOCK_CORRECTION`], [`LEVEL_8_KEEP_SERVICES`] |
//! | 9 | [`LEVEL_9_VOTER_COUNT`], [`LEVEL_9_LEASE_EPOCHS`], [`LEVEL_9_BACKUPS`], [`LEVEL_9_FAILOVER_RECORDS`], [`LEVEL_9_FENCING`], [`LEVEL_9_LINK_REPORTS`] |
//! | 10 | [`LEVEL_10_PROMOTABLE`] |
//! | 11 | [`LEVEL_11_BEARER_TOKENS`], [`LEVEL_11_HOOKS`], [`LEVEL_11_CONDITIONS`] |
//! | 12 | [`LEVEL_12_ENDPOINTS`], [`LEVEL_12_AUTOSCALING`], [`LEVEL_12_FILES`], [`LEVEL_12_CONTAINER_OPTIONS`] |
//! | 13 | [`LEVEL_13_SANDBOX`], [`LEVEL_13_MONITOR_TIMEOUT`], [`LEVEL_13_CONTAINER_GROUPS`], [`LEVEL_13_JOBS`] |
//! | 14 | [`LEVEL_14_VERIFIED_POSITIONS`], [`LEVEL_14_SAFE_PLACEMENT`], [`LEVEL_14_SAFE_OPERATIONS`], [`LEVEL_14_AWAITED_HOSTS`], [`LEVEL_14_PORTABLE_DATA`], [`LEVEL_14_STABLE_RECOVERIES`], [`LEVEL_14_PUT_USER`], [`LEVEL_14_VOLUMES`], [`LEVEL_14_INGRESS`], [`LEVEL_14_CLAIMS`], [`LEVEL_14_READ_ONLY_STANDBYS`], [`LEVEL_14_POSTGRES_STORAGE`], [`LEVEL_14_MAJOR_UPGRADES`], [`LEVEL_14_POSTGRES_SLOTS`], [`LEVEL_14_POSTGRES_ROTATION`], [`LEVEL_14_SERVICE_LABELS`], [`LEVEL_14_SCOPED_TOKENS`], [`LEVEL_14_NEAR`], [`LEVEL_14_PINNED`], [`LEVEL_14_MIN_READY`], [`LEVEL_14_PRIMARY_FAILBACK`] |
//! | 15 | [`LEVEL_15_PINNED_MIN_READY`], [`LEVEL_15_ALLOWED_SETTINGS`], [`LEVEL_15_DISK_MARKS`], [`LEVEL_15_CONFIRMED_FORKS`], [`LEVEL_15_CONTAINER_KEYS`], [`LEVEL_15_DATABASES`], [`LEVEL_15_PUBLIC_PORTS`], [`LEVEL_15_LOST_COPIES`], [`LEVEL_15_VOLUME_CHECKS`], [`LEVEL_15_VOTER_PROCESS`], [`LEVEL_15_SUSPENSION`], [`LEVEL_15_ROUTE_RULES`], [`LEVEL_15_PROBES`], [`LEVEL_15_ROLE_PROBE`], [`LEVEL_15_REGIONS`], [`LEVEL_15_CERTIFICATES`] |
//! | 16 | [`LEVEL_16_IMAGE_FALLBACK`], [`LEVEL_16_DEFERRED_CLOSE`], [`LEVEL_16_SOCKET_NAMES`], [`LEVEL_16_LEASE_REPORTS`], [`LEVEL_16_HEALTH_KEYS`], [`LEVEL_16_FAILING_INSTANCES`], [`LEVEL_16_LOG_BOUNDS`] |
//! | 17 | [`LEVEL_17_REPOSITORY`] |
//! | 18 | [`LEVEL_18_REBOOT_TURNS`], [`LEVEL_18_REVOCATION`], [`LEVEL_18_HOST_UPDATES`], [`LEVEL_18_RELEASES`], [`LEVEL_18_AUTOMATIC_PORTS`], [`LEVEL_18_DATABASE_WATCH`], [`LEVEL_18_ROUTE_OPTIONS`] |
//! | 19 | [`LEVEL_19_DERIVED_DEFAULTS`], [`LEVEL_19_NEEDED_MEMBERS`], [`LEVEL_19_SAFE_RESTORES`], [`LEVEL_19_SAFE_RELEASES`], [`LEVEL_19_PROVEN_UPDATES`], [`LEVEL_19_SHORT_FILES`], [`LEVEL_19_SINGLE_COPIES`], [`LEVEL_19_ADDED_VOLUMES`], [`LEVEL_19_TASK_UPDATES`], [`LEVEL_19_LINKS`], [`LEVEL_19_HTTP2_ROUTES`], [`LEVEL_19_DISK_RESERVE`], [`LEVEL_19_CLIENT_LISTS`] |
//! | 20 | [`LEVEL_20_DATA_RECORDS`] |

use super::State;
use super::bearer::BearerCommand;
use super::replica_sets::PromotionCommand;
use crate::command::{Command, NodeChange};
use crate::refusal::Refusal;
use crate::repository::{RepositoryCommand, RestoreRequest};
use crate::state::pause::LeaseCommand;
use crate::volume::{OperatorCommand, VolumeCommand};

/// The lowest level that this version supports.
pub const LOWEST: u32 = 1;
/// The highest level that this version supports.
pub const HIGHEST: u32 = 20;
/// Agents support [`Command::NoteAgent`]; an older agent would stop at it.
pub const LEVEL_2_AGENT_NOTES: u32 = 2;
/// `Stopped` is accepted only from the guard that holds the session. An assignment must respect `apart`, `with` and the node's
/// capacity. A node that may still run instances is removed only if its host is confirmed to be off.
pub const LEVEL_3_STRICT_APPLY: u32 = 3;
/// Agents support the spec keys for starting, stopping and updating programs, and for their ports.
pub const LEVEL_4_TASK_OPTIONS: u32 = 4;
/// Agents report which specs they have probed, whether an agent replicates the log, and the cause of a restart, and `apply` uses
/// these reports. Instances that already run a new spec are not restarted for it, and the removal of a service also finishes when
/// its last instance is lost.
pub const LEVEL_5_HOST_PROBES: u32 = 5;
/// Agents support the drivers `ocf`, `unit` and `vip`; an older agent would stop at a spec with them. A late plan is applied in
/// part: the steps whose inputs have not changed.
pub const LEVEL_6_DRIVERS: u32 = 6;
/// Agents pass the mounts of a container to its engine; an older agent would refuse the spec.
pub const LEVEL_7_CONTAINER_MOUNTS: u32 = 7;
/// Agents report virtual IPs that their host cannot serve, and know the `vip` keys for a prefix length and a gateway.
pub const LEVEL_8_VIP_CHECKS: u32 = 8;
/// A waiting or paused rollout does not spread to other instances, and image digests are pinned per revision.
pub const LEVEL_8_SAFE_ROLLOUTS: u32 = 8;
/// Agents report problems of their host, such as a hung disk, through the log.
pub const LEVEL_8_NODE_PROBLEMS: u32 = 8;
/// The leader may set the cluster time back after a wall clock was ahead.
pub const LEVEL_8_CLOCK_CORRECTION: u32 = 8;
/// Agents know [`Command::KeepServices`].
pub const LEVEL_8_KEEP_SERVICES: u32 = 8;
/// The number of voters can be set, and outgoing voters vouch for the new membership (LEASES.md R14).
pub const LEVEL_9_VOTER_COUNT: u32 = 9;
/// Timing changes and pauses apply to open sessions (R15, R16).
pub const LEVEL_9_LEASE_EPOCHS: u32 = 9;
/// The state holds the backup schedule and the progress of a disaster recovery (R17 to R19).
pub const LEVEL_9_BACKUPS: u32 = 9;
/// Failovers are recorded with their phases, and can be caused by a drill.
pub const LEVEL_9_FAILOVER_RECORDS: u32 = 9;
/// Fence devices, watchdogs and the `fence` key of a service (R20 to R22).
pub const LEVEL_9_FENCING: u32 = 9;
/// A host's report lists its redundant links that are down.
pub const LEVEL_9_LINK_REPORTS: u32 = 9;
/// Promotable services, with the `postgres` driver and `role` commands (PROMOTION.md).
pub const LEVEL_10_PROMOTABLE: u32 = 10;
/// API tokens, and logins of the dashboard.
pub const LEVEL_11_BEARER_TOKENS: u32 = 11;
/// Webhooks and commands that receive events.
pub const LEVEL_11_HOOKS: u32 = 11;
/// Operations on services and nodes can be dry runs, or depend on a revision.
pub const LEVEL_11_CONDITIONS: u32 = 11;
/// Named and published ports, connection draining, and the service addresses of nodes.
pub const LEVEL_12_ENDPOINTS: u32 = 12;
/// The count of a replicated service can follow its load.
pub const LEVEL_12_AUTOSCALING: u32 = 12;
/// Tasks can have configuration files.
pub const LEVEL_12_FILES: u32 = 12;
/// Containers can have capabilities, kernel parameters, resource limits, devices, labels and aliases.
pub const LEVEL_12_CONTAINER_OPTIONS: u32 = 12;
/// An `exec` task can have a sandbox, and a `unit` task can disable that of its unit.
pub const LEVEL_13_SANDBOX: u32 = 13;
/// An `ocf` task can set the timeout of its monitor action.
pub const LEVEL_13_MONITOR_TIMEOUT: u32 = 13;
/// The containers of an instance can have a network of their own and start together, and an image can run as PID 1.
pub const LEVEL_13_CONTAINER_GROUPS: u32 = 13;
/// Batch and scheduled jobs (LEASES.md R23, R24).
pub const LEVEL_13_JOBS: u32 = 13;
/// Elections ignore positions outside the recorded history (PROMOTION.md P12), and each primary has its own fencing token.
pub const LEVEL_14_VERIFIED_POSITIONS: u32 = 14;
/// Nothing is placed on a host that is not known to be running, and a failback needs a host that has recovered.
pub const LEVEL_14_SAFE_PLACEMENT: u32 = 14;
/// A node that a fence holds is removed only with an administrator's confirmation, and a retried write gets its original result.
pub const LEVEL_14_SAFE_OPERATIONS: u32 = 14;
/// Instances that kept running stay ready while their hosts open new sessions after a loss of the quorum (LEASES.md R13).
pub const LEVEL_14_AWAITED_HOSTS: u32 = 14;
/// A service can declare which of its data does not bind it to a host.
pub const LEVEL_14_PORTABLE_DATA: u32 = 14;
/// The failover of an instance that has crashed ends only when the instance stays up.
pub const LEVEL_14_STABLE_RECOVERIES: u32 = 14;
/// A user can be created, and given another role, without a new credential.
pub const LEVEL_14_PUT_USER: u32 = 14;
/// Replicated volumes (VOLUMES.md).
pub const LEVEL_14_VOLUMES: u32 = 14;
/// Routes and their certificates (INGRESS.md).
pub const LEVEL_14_INGRESS: u32 = 14;
/// The `claim` driver, and virtual IPs that are not announced (INGRESS.md).
pub const LEVEL_14_CLAIMS: u32 = 14;
/// Standbys that win no election and confirm nothing (PROMOTION.md P14).
pub const LEVEL_14_READ_ONLY_STANDBYS: u32 = 14;
/// PostgreSQL: a WAL directory, tablespaces, and copies from pgBackRest or with a rate limit.
pub const LEVEL_14_POSTGRES_STORAGE: u32 = 14;
/// Major upgrades of PostgreSQL (PROMOTION.md P15).
pub const LEVEL_14_MAJOR_UPGRADES: u32 = 14;
/// PostgreSQL: logical replication slots are recorded and synchronized (PROMOTION.md P16).
pub const LEVEL_14_POSTGRES_SLOTS: u32 = 14;
/// PostgreSQL: a changed secret changes the password of its role.
pub const LEVEL_14_POSTGRES_ROTATION: u32 = 14;
/// The primary of a promotable service can fail back to a preferred standby.
pub const LEVEL_14_PRIMARY_FAILBACK: u32 = 14;
/// Services can have labels.
pub const LEVEL_14_SERVICE_LABELS: u32 = 14;
/// API tokens can have a scope, and the image of a service can be changed alone.
pub const LEVEL_14_SCOPED_TOKENS: u32 = 14;
/// A port can prefer the instances that are near the client's node.
pub const LEVEL_14_NEAR: u32 = 14;
/// The instances of a replicated service can be pinned to their nodes, and templates can list the members of a service.
pub const LEVEL_14_PINNED: u32 = 14;
/// A service can limit planned stops with `min_ready`.
pub const LEVEL_14_MIN_READY: u32 = 14;
/// `min_ready` also protects a pinned instance that is not healthy.
pub const LEVEL_15_PINNED_MIN_READY: u32 = 15;
/// A scoped token changes an image only if all settings of its task are on a list of allowed ones.
pub const LEVEL_15_ALLOWED_SETTINGS: u32 = 15;
/// The state records a counter on the disk of each database copy, which shows a rollback of that disk (PROMOTION.md P7).
pub const LEVEL_15_DISK_MARKS: u32 = 15;
/// The ports of a PostgreSQL primary accept clients once enough standbys have the log that it inherited (PROMOTION.md P9).
pub const LEVEL_15_CONFIRMED_FORKS: u32 = 15;
/// A container can have secrets in its environment, a registry login, and ports on the service address.
pub const LEVEL_15_CONTAINER_KEYS: u32 = 15;
/// PostgreSQL: the primary creates the declared databases and their roles.
pub const LEVEL_15_DATABASES: u32 = 15;
/// Hosts report ports that are open on a public address. An older agent would show this advice as a warning.
pub const LEVEL_15_PUBLIC_PORTS: u32 = 15;
/// A copy of a volume whose files are lost is replaced on the same host, if no other host can store it.
pub const LEVEL_15_LOST_COPIES: u32 = 15;
/// Hosts report sector sizes, unknown data, rollbacks, differences and mounted snapshots of volumes, and `apply` acts on them.
/// A volume can be restored from its snapshot.
pub const LEVEL_15_VOLUME_CHECKS: u32 = 15;
/// A voter process holds the heartbeat port (LEASES.md R28). An older agent could not start beside it.
pub const LEVEL_15_VOTER_PROCESS: u32 = 15;
/// Voters answer probes, and hosts suspend tasks instead of killing them (LEASES.md R29).
pub const LEVEL_15_SUSPENSION: u32 = 15;
/// Routes can have redirects, headers, access rules and the other keys of INGRESS.md I20. An older agent would serve them unprotected.
pub const LEVEL_15_ROUTE_RULES: u32 = 15;
/// Hosts report the outcomes of probes, and placement and planned moves depend on them.
pub const LEVEL_15_PROBES: u32 = 15;
/// The key `role.probe`.
pub const LEVEL_15_ROLE_PROBE: u32 = 15;
/// An operator can promote a read-only standby (PROMOTION.md P14), its lag is recorded in seconds, and services can have an `rpo`.
pub const LEVEL_15_REGIONS: u32 = 15;
/// Certificates are kept across changes of their source, can be revoked, and can be ordered with DNS-01 or a bound account.
pub const LEVEL_15_CERTIFICATES: u32 = 15;
/// While no host has the images of an update, a failover or a drain places the previous version.
pub const LEVEL_16_IMAGE_FALLBACK: u32 = 16;
/// A node can be reported as lost while its session stays open (LEASES.md R29).
pub const LEVEL_16_DEFERRED_CLOSE: u32 = 16;
/// The names of the runners' sockets include the cluster.
pub const LEVEL_16_SOCKET_NAMES: u32 = 16;
/// Agents know the hook filter `NodeLost:unplanned`, and the advice `not_suspendable`.
pub const LEVEL_16_LEASE_REPORTS: u32 = 16;
/// The keys `health.path` and `health.restart_after`.
pub const LEVEL_16_HEALTH_KEYS: u32 = 16;
/// An update halts if an ingress reports that a new instance fails requests (INGRESS.md O6).
pub const LEVEL_16_FAILING_INSTANCES: u32 = 16;
/// A standby that cannot replay its log takes part in an election with the end of that log (PROMOTION.md P17).
pub const LEVEL_16_LOG_BOUNDS: u32 = 16;
/// The backup repository, restores, gaps in WAL archives, and their keys in service files (BACKUPS.md).
pub const LEVEL_17_REPOSITORY: u32 = 17;
/// Hosts take turns to reboot.
pub const LEVEL_18_REBOOT_TURNS: u32 = 18;
/// A certificate is revoked with its own key, also at a CA that is no longer `acme.directory`.
pub const LEVEL_18_REVOCATION: u32 = 18;
/// Hosts report tasks that run with replaced files. An older agent would show this advice as a warning.
pub const LEVEL_18_HOST_UPDATES: u32 = 18;
/// A release command runs once before the instances of each new version.
pub const LEVEL_18_RELEASES: u32 = 18;
/// `apply` assigns host ports to placements.
pub const LEVEL_18_AUTOMATIC_PORTS: u32 = 18;
/// PostgreSQL: declared databases are compared with the real ones, and can have a second login role.
pub const LEVEL_18_DATABASE_WATCH: u32 = 18;
/// Routes can withhold the password of basic authentication, and keep the query in a redirect.
pub const LEVEL_18_ROUTE_OPTIONS: u32 = 18;
/// The state records whether a file has set `confirmed_by`, and the default follows the count.
pub const LEVEL_19_DERIVED_DEFAULTS: u32 = 19;
/// Planned stops spare the members that a database needs, and a needed member starts on a drained node (PROMOTION.md P19).
pub const LEVEL_19_NEEDED_MEMBERS: u32 = 19;
/// A restore stops a service only if it can start it again (BACKUPS.md B18), and reboots wait for it. It can be finished
/// without a primary, and a release command that it has undone can be repeated.
pub const LEVEL_19_SAFE_RESTORES: u32 = 19;
/// A release command has a time limit, and waits for new databases and for the statements of a lost run. Reboots wait for it.
pub const LEVEL_19_SAFE_RELEASES: u32 = 19;
/// The trial of a new version lasts until it has served, and the services that wait for it follow its outcome.
pub const LEVEL_19_PROVEN_UPDATES: u32 = 19;
/// The keys of [`crate::spec::shorthand`].
pub const LEVEL_19_SHORT_FILES: u32 = 19;
/// Volumes can begin with one copy, which gets a second one when a host joins (VOLUMES.md V16).
pub const LEVEL_19_SINGLE_COPIES: u32 = 19;
/// A volume can be added to the existing ones of a service (VOLUMES.md V17).
pub const LEVEL_19_ADDED_VOLUMES: u32 = 19;
/// An update restarts only the changed containers of an exclusive instance.
pub const LEVEL_19_TASK_UPDATES: u32 = 19;
/// The key `links` of containers.
pub const LEVEL_19_LINKS: u32 = 19;
/// The key `http2` of routes.
pub const LEVEL_19_HTTP2_ROUTES: u32 = 19;
/// A primary is switched over before its disk is full.
pub const LEVEL_19_DISK_RESERVE: u32 = 19;
/// Agents store the connections of other hosts' virtual IPs.
pub const LEVEL_19_CLIENT_LISTS: u32 = 19;
/// Data binds instances and outlives its service (DATA.md), and volumes need no DRBD (VOLUMES.md V18).
pub const LEVEL_20_DATA_RECORDS: u32 = 20;

impl Command {
    /// The level that must be active before this command is proposed, because older agents stop at a command that they do not
    /// know. Commands of levels up to 8 are checked by their proposers.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other commands are older than level 9")]
    pub fn required_level(&self) -> Option<u32> {
        match self {
            Self::Voting(_) => Some(LEVEL_9_VOTER_COUNT),
            Self::Lease(LeaseCommand::NoteContact { .. } | LeaseCommand::NoteRestart { .. }) => {
                Some(LEVEL_14_SAFE_PLACEMENT)
            }
            Self::Lease(LeaseCommand::AwaitHosts(_)) => Some(LEVEL_14_AWAITED_HOSTS),
            Self::Lease(LeaseCommand::NoteSuspension { .. }) => Some(LEVEL_15_SUSPENSION),
            Self::Lease(LeaseCommand::DeferClose { .. } | LeaseCommand::CancelDeferral(_)) => {
                Some(LEVEL_16_DEFERRED_CLOSE)
            }
            Self::Lease(_) => Some(LEVEL_9_LEASE_EPOCHS),
            Self::Backup(_) | Self::Restore(_) => Some(LEVEL_9_BACKUPS),
            Self::Repository(command) => match **command {
                RepositoryCommand::Restore { request: RestoreRequest::FinishAcceptingLoss, .. } => {
                    Some(LEVEL_19_SAFE_RESTORES)
                }
                _ => Some(LEVEL_17_REPOSITORY),
            },
            Self::ChangeNode { change: NodeChange::DrainForReboot(_), .. } => Some(LEVEL_18_REBOOT_TURNS),
            Self::Drill(_) => Some(LEVEL_9_FAILOVER_RECORDS),
            Self::Fence(_) => Some(LEVEL_9_FENCING),
            Self::Promotion { command: PromotionCommand::Upgrade(_), .. } => Some(LEVEL_14_MAJOR_UPGRADES),
            Self::Promotion { .. } => Some(LEVEL_10_PROMOTABLE),
            Self::Bearer(BearerCommand::Create { grant, .. }) if grant.scope.is_some() => {
                Some(LEVEL_14_SCOPED_TOKENS)
            }
            Self::Image { .. } => Some(LEVEL_14_SCOPED_TOKENS),
            Self::Bearer(_) => Some(LEVEL_11_BEARER_TOKENS),
            Self::Hook(_) => Some(LEVEL_11_HOOKS),
            Self::IfUnchanged { command, .. }
                if matches!(**command, Self::Image { .. } | Self::ChangeNode { .. }) =>
            {
                command.required_level().or(Some(LEVEL_11_CONDITIONS))
            }
            Self::IfUnchanged { .. } => Some(LEVEL_11_CONDITIONS),
            Self::Scaling { .. } => Some(LEVEL_12_AUTOSCALING),
            Self::FilesChanged { .. } => Some(LEVEL_12_FILES),
            Self::Job { .. } => Some(LEVEL_13_JOBS),
            Self::ClaimRepaired(_) => Some(LEVEL_14_CLAIMS),
            Self::PutUser { .. } => Some(LEVEL_14_PUT_USER),
            Self::Volume(VolumeCommand::Operator {
                command: OperatorCommand::Restore(..) | OperatorCommand::ForgetDifferences,
                ..
            }) => Some(LEVEL_15_VOLUME_CHECKS),
            Self::Data(_) => Some(LEVEL_20_DATA_RECORDS),
            Self::Volume(_) => Some(LEVEL_14_VOLUMES),
            Self::Ingress(command) if command.needs_level_15() => Some(LEVEL_15_CERTIFICATES),
            Self::Ingress(_) | Self::PutIngressSecret(_) => Some(LEVEL_14_INGRESS),
            _ => None,
        }
    }
}

impl State {
    /// Whether this feature level is active.
    #[must_use]
    pub fn has_features(&self, level: u32) -> bool {
        self.features >= level
    }

    /// Checks that a level is active.
    ///
    /// # Errors
    /// [`Refusal::AgentTooOld`] names an agent to upgrade; [`Refusal::LevelNotActive`] if the leader is about to raise it.
    pub fn require_features(&self, level: u32) -> Result<(), Refusal> {
        if self.has_features(level) {
            return Ok(());
        }
        self.check_supported(level)?;
        Err(Refusal::LevelNotActive(level))
    }

    /// The highest level that every node's agent supports.
    #[must_use]
    pub fn supported_features(&self) -> u32 {
        self.nodes.values().map(|node| node.description.features.1).min().unwrap_or(LOWEST)
    }

    /// The new level that can be activated now, if any. Agents that do not support [`LEVEL_3_STRICT_APPLY`] would stop at the
    /// command.
    #[must_use]
    pub fn features_to_raise(&self) -> Option<u32> {
        Some(self.supported_features().min(HIGHEST))
            .filter(|level| *level >= LEVEL_3_STRICT_APPLY && *level > self.features)
    }
}
