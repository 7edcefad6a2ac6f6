//! The human-readable events that `apply` emits, in log order.

use crate::id::ServiceName;
use crate::id::{NodeName, Revision, SlotId};
use crate::time::Timestamp;

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The entry that caused it.
    pub revision: Revision,
    /// The entry's timestamp.
    pub time: Timestamp,
    pub kind: EventKind,
    /// The affected node.
    pub node: Option<NodeName>,
    /// The affected service.
    pub service: Option<ServiceName>,
    /// The affected instance.
    pub instance: Option<SlotId>,
    /// A one-sentence description.
    pub message: String,
    /// Machine-readable details, under stable names.
    pub fields: Vec<(&'static str, String)>,
}

impl Event {
    /// Adds a structured field.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.fields.push((name, value.to_string()));
        self
    }
}

macro_rules! event_kinds {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// The stable kinds of events.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum EventKind { $($(#[$doc])* $name),* }

        impl EventKind {
            /// All kinds.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The stable name.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => stringify!($name)),* }
            }
        }
    };
}

event_kinds! {
    /// The cluster was created.
    ClusterCreated,
    /// The control plane's membership changed.
    MembershipChanged,
    /// The cluster's timing changed.
    TimingChanged,
    /// A higher feature level is now active.
    FeaturesRaised,
    /// A host joined.
    NodeJoined,
    /// A node left the cluster permanently.
    NodeLeft,
    /// A node opened a session, or a lost node resumed its session.
    NodeAlive,
    /// A node's session expired or was closed.
    NodeLost,
    /// A node whose lease had expired on only a minority of voters was reinstated.
    NodeTakenBack,
    /// A node regained its lease and resumed its suspended tasks.
    NodeResumed,
    /// A node's agent is down or not replicating the log, while its guard keeps running.
    AgentGone,
    /// A node's agent is available again.
    AgentBack,
    /// An agent reported a change of its host, or an operator changed the node.
    NodeChanged,
    /// A node is being drained.
    DrainStarted,
    /// A node is no longer being drained.
    DrainEnded,
    /// A service was created or changed.
    ServiceApplied,
    /// A service was removed, or is being removed.
    ServiceRemoved,
    /// A service was set to run.
    ServiceStarted,
    /// A service was set to stop.
    ServiceStopped,
    /// A service's instances are being restarted.
    ServiceRestarted,
    /// A new instance failed; the others stay unchanged until an operator resumes or reverts the rollout.
    RolloutPaused,
    /// An operator resumed a rollout.
    RolloutResumed,
    /// A service's count changed.
    ServiceScaled,
    /// Autoscaling of a service was paused by a manual count, or resumed.
    AutoscalingChanged,
    /// A service was rolled back to a previous version.
    ServiceRolledBack,
    /// An operator requested that an instance move.
    MoveRequested,
    /// An instance was placed.
    InstancePlaced,
    /// An instance is being stopped or moved.
    InstanceRevoked,
    /// An instance is running.
    InstanceRunning,
    /// An instance changed to any other state.
    InstanceChanged,
    /// An instance stopped as requested.
    InstanceStopped,
    /// An instance failed.
    InstanceFailed,
    /// An instance was lost with its node.
    InstanceLost,
    /// A join token was created.
    TokenCreated,
    /// A join token was revoked.
    TokenRevoked,
    /// The cluster's first CA or a replacement CA was added.
    AuthorityAdded,
    /// An old CA is no longer trusted.
    AuthorityRetired,
    /// A certificate was issued to a node or user.
    CertificateIssued,
    /// Certificates were revoked.
    CertificatesRevoked,
    /// A user was created without credentials, or was given another role.
    UserChanged,
    /// A user was removed.
    UserRemoved,
    /// A step of a plan was rejected when the plan was applied.
    PlanRefused,
    /// A secret was created.
    SecretCreated,
    /// A secret's value was changed.
    SecretChanged,
    /// A secret was removed.
    SecretRemoved,
    /// Secrets are now encrypted with a new key.
    SecretKeyChanged,
    /// An agent found a problem on its host. The message starts with the kind of problem.
    ProblemFound,
    /// A reported problem no longer exists.
    ProblemResolved,
    /// The cluster time was set back after a wall clock had been ahead.
    ClockCorrected,
    /// An operator changed the number of voters, or pinned a node.
    VotingChanged,
    /// Open sessions received new lease timing.
    LeasesChanged,
    /// The cluster was paused, or its pause was extended.
    ClusterPaused,
    /// A pause was ended by an operator or expired.
    ClusterResumed,
    /// The snapshot schedule was set or removed.
    BackupScheduleChanged,
    /// A snapshot was written.
    BackupSaved,
    /// A scheduled snapshot failed.
    BackupFailed,
    /// Backups to a repository were enabled or disabled.
    BackupRepositoryChanged,
    /// The WAL archive of a database lacks a segment.
    ArchiveGapFound,
    /// The restore of a service has entered another stage.
    ServiceRestoreChanged,
    /// A host followed the recovered cluster, or was confirmed to be off.
    RestoreProgressed,
    /// A disaster recovery was finished, and services are placed again.
    RestoreFinished,
    /// An instance is healthy again after a failover.
    InstanceRecovered,
    /// An operator started a drill.
    DrillStarted,
    /// A fence device was added, changed or removed.
    FenceDeviceChanged,
    /// A fence of a node began.
    FenceStarted,
    /// A fence of a node succeeded, failed or was refuted.
    FenceFinished,
    /// An exclusive instance is not placed until its previous host is fenced.
    FenceAwaited,
    /// An exclusive instance no longer waits for a fence.
    FenceReleased,
    /// The primary of a promotable service has stopped or failed, and an election has begun.
    PrimaryLost,
    /// An instance has won an election, or an operator has promoted it.
    PrimaryPromoted,
    /// A new primary accepts writes, and enough standbys follow it.
    PrimaryReady,
    /// A switchover has begun.
    SwitchoverStarted,
    /// The target of a switchover did not catch up.
    SwitchoverAbandoned,
    /// The members, the confirmations or the failover pause of a promotable service have changed.
    ReplicationChanged,
    /// A major upgrade of a database has entered another stage.
    DatabaseUpgradeChanged,
    /// A new primary lacks a logical replication slot of its predecessor.
    ReplicationSlotLost,
    /// A run of a job was queued, for a tick of its schedule or on request.
    JobQueued,
    /// An attempt of a run did not succeed, and the run is attempted again.
    JobRetried,
    /// A run of a job succeeded.
    JobSucceeded,
    /// A run of a job failed, timed out or was lost.
    JobFailed,
    /// A run of a job was cancelled or replaced.
    JobCancelled,
    /// Ticks of a job's schedule got no run.
    JobSkipped,
    /// An operator set a job's schedule back.
    JobRewound,
    /// An API token was created.
    ApiTokenCreated,
    /// An API token was revoked.
    ApiTokenRevoked,
    /// A hook was added, changed or removed.
    HookChanged,
    /// Events were not delivered to a hook, and will not be tried again.
    HookAbandoned,
    /// Volumes are being created, formatted or imported, a copy is being replaced, or the copies were compared.
    VolumeChanged,
    /// A copy of a service's volumes is stale, so the service cannot fail over to it.
    VolumeCopyStale,
    /// A copy of a service's volumes is current.
    VolumeCopyCurrent,
    /// An operator made a copy current that may lack acknowledged writes.
    VolumeLossAccepted,
    /// The volumes of a service were removed, and their data is being deleted.
    VolumeRemoved,
    /// An instance was bound to the node that has its local data.
    InstanceBound,
    /// An operator has deleted the data of a removed service.
    DataDeleted,
    /// The settings `acme.*` or `ingress.*` were changed.
    IngressChanged,
    /// The certificate of a route's host was issued or renewed.
    CertificateOrdered,
    /// A certificate order for a route's host failed. It is repeated after a pause.
    CertificateOrderFailed,
    /// A `claim` task found its address pointing elsewhere, and took it back.
    ClaimRepaired,
}
