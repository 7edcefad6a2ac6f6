//! The replicated commands. An agent that finds an unknown command in the log stops; it never skips one.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::audit::{Actor, RecordedCalls};
use crate::id::MembershipId;
use crate::id::{
    BootId, ClusterId, Generation, Incarnation, NodeId, NodeName, Reopens, RequestId, Revision, SecretKeyId,
    SecretName, ServiceName, SessionId, SlotId, UserName,
};
use crate::plan::Plan;
use crate::problem::HostReport;
use crate::spec::{Enforcement, HostPath, Labels, Resources, ServiceSpec};
use crate::state::backup::BackupCommand;
use crate::state::bearer::BearerCommand;
use crate::state::failover::DrillCommand;
use crate::state::fence::FenceCommand;
use crate::state::hook::HookCommand;
use crate::state::image::ImageCommand;
use crate::state::job::{JobCommand, RunResult};
use crate::state::pause::LeaseCommand;
use crate::state::replica_sets::PromotionCommand;
use crate::state::restore::RestoreCommand;
use crate::state::scaling::ScalingCommand;
use crate::state::slot::InstanceState;
use crate::state::voting::VotingCommand;
use crate::time::{Timestamp, Timing};

/// One write, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The proposing leader's wall clock. Only [`Command::CorrectClock`] makes time run backwards.
    pub stamp: Timestamp,
    /// Ensures that a retried request is applied only once.
    pub request: RequestId,
    /// The caller, for the audit trail.
    pub actor: Actor,
    pub command: Command,
}

/// A change to the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// First entry of a cluster: names it and adds its first node.
    Bootstrap(Bootstrap),
    /// A host joins with a token.
    AddNode(AddNode),
    /// Removes a node permanently. Refused while it has an open session or is a voter, and while it may still run instances,
    /// unless an operator confirms that its host is off.
    RemoveNode { node: NodeId, host_is_off: bool },
    /// An agent describes its host. Sent at start-up if the description has changed.
    DescribeNode { node: NodeId, description: NodeDescription },
    /// An operator's change to a node.
    ChangeNode { node: NodeId, change: NodeChange },

    /// A voter started (R8).
    VoterUp { voter: NodeId, boot: BootId, replaces: Option<BootId> },
    /// A guard requests a session (R11).
    OpenSession(OpenSession),
    /// The leader closes a session with the promises of a majority (R7), and reschedules its instances.
    CloseSession(CloseSession),
    /// The guard that held the session proved that none of the session's instances is still running (R4).
    Fenced { session: SessionId, plan: Plan, last_heartbeat: Option<Timestamp> },
    /// Reinstates a node whose lease expired by mistake on a minority of voters (R9).
    Reopen { session: SessionId, to: Reopens },
    /// The leader records that the agent of a session's host is down while its guard keeps running, or that it is available
    /// again. `not_replicating`: the agent is running but cannot replicate the log; effective from
    /// feature level 7 on.
    NoteAgent { session: SessionId, gone: bool, not_replicating: bool },
    /// An agent reports the paths that tasks require and its host lacks, and the newest service spec whose paths it has probed.
    /// `looked` is effective from feature level 7 on.
    NotePaths { node: NodeId, session: SessionId, missing: BTreeSet<HostPath>, looked: Revision },
    /// An agent replaces its report about its own host.
    ReportHost { node: NodeId, report: Arc<HostReport> },
    /// Sets the cluster time back after a wall clock was ahead.
    CorrectClock { to: Timestamp },
    /// Activates a feature level that every agent supports ([`crate::state::features`]).
    RaiseFeatures { to: u32 },
    /// Activates a feature level, whatever the lost nodes last reported, in a state below that of the previous release.
    ForceRaise { to: u32 },

    /// Placements and revocations as the scheduler planned them.
    ApplyPlan(Plan),
    /// The guard stopped an instance and remembers the generation as revoked (R10). Frees the slot, and places the target of a
    /// planned move in the same apply.
    Stopped(Stopped),
    /// An agent reports the observed state of an instance.
    Observe(Observation),

    /// Creates or updates services atomically.
    PutServices { services: Vec<ServiceSpec>, if_revision: Option<Revision> },
    /// Replaces a [`Command::PutServices`] that changes nothing. It records the request id without repeating the specs.
    KeepServices { services: Vec<ServiceName> },
    /// Removes a service once its instances are stopped.
    RemoveService { service: ServiceName },
    /// Starts or stops a service without removing it.
    SetServiceWanted { service: ServiceName, wanted: bool },
    /// Restarts all instances of a service.
    RestartService { service: ServiceName },
    /// Changes the count of a replicated service.
    ScaleService { service: ServiceName, count: u32 },
    /// Rolls back to the previous service spec.
    RollbackService { service: ServiceName },
    /// An operator resumes or reverts a rollout.
    DecideRollout { service: ServiceName, decision: RolloutDecision },
    /// Rolls back to the retained service spec that was created at revision `made`.
    RollbackTo { service: ServiceName, made: Revision },
    /// Changes only the tags or digests of the images of a service.
    Image { service: ServiceName, command: ImageCommand },
    /// Sets or (`None`) removes an annotation of a service.
    AnnotateService { service: ServiceName, key: String, value: Option<String> },
    /// An operator's request to move an instance. Revokes it with a target.
    MoveInstance { slot: SlotId, to: Option<NodeId> },
    /// Clears a service's failures, so that the nodes on which it failed are eligible again.
    ClearFailures { service: ServiceName },

    /// Adds a join token.
    CreateToken(TokenGrant),
    /// Removes a join token.
    RevokeToken { id: String },
    /// Changes the cluster's timing. [`LeaseCommand::Retime`] applies it to open sessions.
    SetTiming(Timing),

    /// The cluster's first CA, or one that replaces it; both are trusted until the old one is retired.
    AddAuthority(NewAuthority),
    /// Stops trusting the old CA. Refused while any holder lacks a certificate from the new CA, unless `forced`.
    RetireAuthority { forced: bool },
    /// Records that a certificate is issued; its id is this entry's index. Signing happens outside the state machine.
    IssueCertificate(NewCertificate),
    /// Revokes all certificates of a node or user.
    RevokeCertificates(CertificateHolder),
    /// Removes a user, with its certificates.
    RemoveUser { name: UserName },
    /// Creates a user without credentials, or changes the role of one, which revokes the user's certificates and tokens.
    PutUser { name: UserName, role: UserRole },

    /// A Raft member has generated a key for secrets, which the other members must fetch. It becomes active once a majority has
    /// it.
    OfferSecretKey { key: SecretKeyId },
    /// A member has stored the key on its disk.
    HoldSecretKey { node: NodeId, key: SecretKeyId },
    /// Creates or changes a secret.
    PutSecret(PutSecret),
    /// Removes a secret. Refused while a service uses it, unless `forced`.
    RemoveSecret { name: SecretName, forced: bool },

    /// An agent submits the calls that it handled without proposing a command, mainly refused ones.
    RecordCalls(RecordedCalls),

    /// Sets the number of voters, or pins a node (R14).
    Voting(VotingCommand),
    /// Changes the terms of open sessions (R15, R16).
    Lease(LeaseCommand),
    /// Sets the backup schedule, or records a result.
    Backup(BackupCommand),
    /// A step of a disaster recovery (R18, R19).
    Restore(RestoreCommand),
    /// Triggers a failover deliberately.
    Drill(DrillCommand),
    /// Configures fence devices, or records a step of a fence (R20 to R22).
    Fence(FenceCommand),
    /// A report or a request that concerns a promotable service (PROMOTION.md).
    Promotion { service: ServiceName, command: PromotionCommand },
    /// Creates, redeems or revokes an API token or a login.
    Bearer(BearerCommand),
    /// Configures a hook, or records its progress.
    Hook(HookCommand),
    /// Changes the count of an autoscaled service, or resumes its autoscaling.
    Scaling { service: ServiceName, command: ScalingCommand },
    /// An agent reports that a template with `on_change = "restart"` now produces a different file than this instance has.
    FilesChanged { node: NodeId, slot: SlotId, generation: Generation },
    /// An agent reports that a `claim` task found its address pointing elsewhere, and took it back.
    ClaimRepaired(ClaimRepair),
    /// Fires the ticks of a job, or requests or cancels a run (R23, R24).
    Job { service: ServiceName, command: JobCommand },
    /// Changes the record of replicated volumes (VOLUMES.md).
    Volume(crate::volume::VolumeCommand),
    /// Configures the ingress, or records a step of a certificate order (INGRESS.md).
    Ingress(crate::state::ingress::IngressCommand),
    /// Stores the ACME account or an ordered certificate. Like [`Self::PutSecret`], it reaches workers without its value.
    PutIngressSecret(crate::state::ingress::PutIngressSecret),
    /// Changes the backup repository, or restores a service from it.
    Repository(Box<crate::repository::RepositoryCommand>),
    /// Reports the data that an image or a unit declares, or deletes that of a removed service (DATA.md).
    Data(crate::data::DataCommand),
    /// Applies a command about one service or node only if that has not changed after the revision `since`.
    IfUnchanged { since: Revision, command: Box<Command> },
}

impl Command {
    /// Returns the command without its condition.
    #[must_use]
    pub fn unconditional(&self) -> &Self {
        if let Self::IfUnchanged { command, .. } = self { command } else { self }
    }
}

/// See [`Command::DecideRollout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloutDecision {
    /// The rollout continues.
    Resume,
    /// The service is rolled back to the previous spec.
    Revert,
}

/// See [`Command::PutSecret`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutSecret {
    pub name: SecretName,
    /// The key that the value is encrypted with: the newest active one.
    pub key: SecretKeyId,
    /// The encrypted value.
    pub sealed: SealedValue,
    pub how: SecretWrite,
}

/// The kind of write that a [`PutSecret`] performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretWrite {
    /// Creates the secret.
    Create,
    /// Changes the value of an existing secret.
    Set,
    /// Stores the value of this revision re-encrypted with another key. Has no effect if the value has changed in the meantime.
    Reseal {
        /// See [`crate::state::secret::Secret::revision`].
        of: Revision,
    },
}

impl SecretWrite {
    /// Sets a secret to the value that it has. No value has revision 0, so agents of every version only record the request.
    pub const KEEP: Self = Self::Reseal { of: Revision(0) };
}

/// An encrypted value. Only Raft members have it; it is empty elsewhere. The log, snapshots and the state never hold plaintext
/// values.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SealedValue(pub Arc<[u8]>);

impl std::fmt::Debug for SealedValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SealedValue(..)")
    }
}

/// See [`Command::AddAuthority`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewAuthority {
    /// Its certificate (DER).
    pub certificate: Arc<[u8]>,
    /// Signed by the CA that it replaces (DER).
    pub introduction: Option<Arc<[u8]>>,
    pub key: AuthorityKey,
}

/// The private key of a CA (PKCS#8). Never displayed. It is sent only to Raft members, because any of them may have to sign.
#[derive(Clone, PartialEq, Eq)]
pub struct AuthorityKey(pub Arc<[u8]>);

impl std::fmt::Debug for AuthorityKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AuthorityKey(..)")
    }
}

/// See [`Command::IssueCertificate`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewCertificate {
    /// A node renews its certificate, or rejoins with a token after the certificate has expired.
    Node {
        node: NodeId,
        /// The hash of the token that it presented.
        token_hash: Option<[u8; 32]>,
    },
    /// A certificate for a user, who is created if necessary.
    User {
        name: UserName,
        /// A change of role revokes the user's older certificates.
        role: UserRole,
        /// The validity period.
        life: Duration,
    },
}

/// A node or user that holds certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateHolder {
    /// An agent.
    Node(NodeId),
    /// A person or program.
    User(UserName),
}

/// See [`Command::Bootstrap`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    /// The cluster's identity.
    pub cluster: ClusterId,
    pub name: String,
    /// 1 for a new cluster.
    pub incarnation: Incarnation,
    /// The timing of the cluster.
    pub timing: Timing,
    /// The first node; its id is 1.
    pub node: NodeDescription,
    /// The name of the first node.
    pub node_name: NodeName,
}

/// See [`Command::AddNode`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddNode {
    /// The new node's name; refused while another node has it.
    pub name: NodeName,
    pub description: NodeDescription,
    /// The requested role.
    pub role: Role,
    /// The hash of the token that it presented.
    pub token_hash: [u8; 32],
}

/// An agent's description of its host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeDescription {
    /// HOST:PORT of its listeners; several are redundant links.
    pub addresses: Vec<String>,
    /// The labels from the agent's configuration.
    pub labels: Labels,
    /// The detected or configured capacity.
    pub capacity: Resources,
    /// The agent's version.
    pub version: String,
    /// The lowest and highest feature level that the agent supports.
    pub features: (u32, u32),
    /// The addresses at which clients reach its instances, at most one of each family.
    pub service_addresses: Vec<IpAddr>,
}

/// The part that a node may take in the control plane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Muster decides whether it votes.
    #[default]
    Auto,
    /// Never a Raft member.
    Worker,
    /// Votes, runs no services.
    Witness,
}

impl Role {
    /// The name in files and output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Worker => "worker",
            Self::Witness => "witness",
        }
    }
}

/// A user's permissions. Each role includes the preceding ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum UserRole {
    /// Reads everything except secrets.
    Viewer,
    /// Also manages services and nodes.
    Operator,
    /// Also manages access and configuration: tokens, users, certificates and the cluster's settings.
    Admin,
}

impl UserRole {
    /// All roles, ascending.
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Operator, Self::Admin];

    /// The name in certificates, commands and output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }

    /// Parses a role name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.as_str() == name)
    }
}

/// See [`Command::ChangeNode`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// Disables or re-enables new placements on the node.
    Cordon(bool),
    /// Leaves the node's instances running and changes nothing on it.
    Maintenance(bool),
    /// Moves all instances off the node.
    Drain(DrainOptions),
    /// Drains the node if it is its turn to reboot, and otherwise records that it waits ([`crate::state::reboot`]).
    DrainForReboot(DrainOptions),
    /// Ends the drain, and the node's reboot.
    Undrain,
    /// Sets or (`None`) removes a label. Labels set by an operator override configured ones.
    Label { key: String, value: Option<String> },
}

/// How a node is drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainOptions {
    /// After the deadline, instances that could not be moved are stopped. With `None` they keep running.
    pub deadline: Option<Duration>,
    /// The maximum number of instances that move concurrently; 0 means no limit.
    pub max_parallel: u32,
    /// Whether the node's instances may be stopped regardless of `min_ready`.
    pub force: bool,
}

/// See [`Command::OpenSession`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenSession {
    pub node: NodeId,
    /// The guard's boot id.
    pub guard_boot: BootId,
    /// Generated by the guard in memory; voters authenticate datagrams with it.
    pub key: SessionKey,
    /// The instances that the guard already runs (R13).
    pub inventory: Vec<(SlotId, Generation)>,
    /// The strongest enforcement that this guard supports.
    pub enforcement: Enforcement,
}

/// The secret of a session. Never displayed.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct SessionKey(pub [u8; 32]);

impl std::fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SessionKey(..)")
    }
}

/// See [`Command::CloseSession`] and LEASES.md R7.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CloseSession {
    /// E in R7.
    pub session: SessionId,
    /// C in R7: the membership under which the promises were made.
    pub membership: MembershipId,
    /// gen in R7.
    pub reopens: Reopens,
    /// The voters that promised, each with its boot id.
    pub promises: Vec<(NodeId, BootId)>,
    /// The new placements of the session's instances, planned on the state with E closed.
    pub plan: Plan,
    /// When a majority last acked E, by the leader's wall clock. Used only in failover records.
    pub last_heartbeat: Option<Timestamp>,
}

impl CloseSession {
    /// The part that R7 validates: the command without its plan.
    #[must_use]
    pub fn proof(&self) -> crate::lease::close::CloseSession {
        crate::lease::close::CloseSession {
            session: self.session,
            membership: self.membership,
            reopens: self.reopens,
            promises: self.promises.clone(),
        }
    }
}

/// See [`Command::Stopped`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stopped {
    pub slot: SlotId,
    /// The node that stopped the instance.
    pub node: NodeId,
    /// The placement's session, for exclusive slots.
    pub session: Option<SessionId>,
    /// Identifies the placement.
    pub generation: Generation,
    /// The boot id of the guard that stopped the instance and remembers the generation (R10). `None` if reported by an agent of
    /// feature level 2 or lower.
    pub guard_boot: Option<BootId>,
    pub why: StopCause,
}

/// The reason why an instance stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopCause {
    /// It stopped after being revoked.
    Revoked,
    /// It was revoked, but some of its tasks did not stop in time.
    Killed {
        /// Describes the tasks that were killed.
        message: String,
    },
    /// It failed too often on this node, or could not be started.
    Failed {
        /// Describes the cause: exit status, signal or missing program.
        message: String,
        /// Restarts on this node under this placement. Effective from feature level 15 on.
        restarts: u32,
    },
    /// The attempt of a job's run has exited or timed out, or its result is unknown to the host (R23).
    Finished(RunResult),
}

/// See [`Command::Observe`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    pub slot: SlotId,
    /// The reporting node.
    pub node: NodeId,
    /// Identifies the placement.
    pub generation: Generation,
    pub state: InstanceState,
    /// Restarts on this node under this placement.
    pub restarts: u32,
    /// Optional human-readable details.
    pub message: Option<String>,
    /// The cause of the last restart. Effective from feature level 7 on.
    pub restarted_for: Option<String>,
    /// The [update](crate::state::slot::Placement::updated) whose tasks the host has stopped; 0 if there is none.
    pub updated: Revision,
}

/// A join token's terms. The token itself is never stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenGrant {
    /// The public half of the token, by which it is listed and revoked.
    pub id: String,
    /// BLAKE3 of the whole token.
    pub hash: [u8; 32],
    /// The role of the nodes that join with the token.
    pub role: Role,
    /// The token is rejected after this time.
    pub expires: Timestamp,
    /// The number of remaining uses.
    pub uses: u32,
}

/// The task that has repaired the target of its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimRepair {
    /// The reporting node.
    pub node: NodeId,
    pub slot: SlotId,
    /// Its placement.
    pub generation: Generation,
    /// The `claim` task.
    pub task: crate::id::TaskName,
}
