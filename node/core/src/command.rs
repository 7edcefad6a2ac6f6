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

/// One write as it stands in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The proposing leader's wall clock. Only [`Command::CorrectClock`] makes time run backwards.
    pub stamp: Timestamp,
    /// For applying a retry once.
    pub request: RequestId,
    /// Who asked, for the audit trail.
    pub actor: Actor,
    /// What to do.
    pub command: Command,
}

/// What can be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// First entry of a cluster: names it and adds its first node.
    Bootstrap(Bootstrap),
    /// A host joins with a token.
    AddNode(AddNode),
    /// A node leaves for good. Refused while it has an open session or votes, and while it may still run something, unless
    /// an operator says that its host is off.
    RemoveNode { node: NodeId, host_is_off: bool },
    /// An agent tells what its host has; sent at its start when it changed.
    DescribeNode { node: NodeId, description: NodeDescription },
    /// An operator's change to a node.
    ChangeNode { node: NodeId, change: NodeChange },

    /// A voter started (R8).
    VoterUp { voter: NodeId, boot: BootId, replaces: Option<BootId> },
    /// A guard asks for a session (R11).
    OpenSession(OpenSession),
    /// The leader closes a session with the promises of a majority (R7), and re-places what it held.
    CloseSession(CloseSession),
    /// The guard that held the session proved that nothing of it is left (R4).
    Fenced { session: SessionId, plan: Plan, last_heartbeat: Option<Timestamp> },
    /// Takes a node back that a minority gave up by mistake (R9).
    Reopen { session: SessionId, to: Reopens },
    /// The leader has heard that the agent of a session's host is gone while its guard goes on, or is back. `not_replicating`: it is there,
    /// and can't follow the log; counts from [`crate::state::features::LEVEL_5_HOST_PROBES`] on.
    NoteAgent { session: SessionId, gone: bool, not_replicating: bool },
    /// An agent tells what of that which tasks need is not on its host, and which is the newest declaration whose needs it has
    /// looked for. Known from [`crate::state::features::LEVEL_4_TASK_OPTIONS`] on, and `looked` from [`crate::state::features::LEVEL_5_HOST_PROBES`] on.
    NotePaths { node: NodeId, session: SessionId, missing: BTreeSet<HostPath>, looked: Revision },
    /// An agent replaces its report about its own host. Known from [`crate::state::features::LEVEL_8_NODE_PROBLEMS`] on.
    ReportHost { node: NodeId, report: Arc<HostReport> },
    /// Sets the cluster time back after a wall clock was ahead. Known from [`crate::state::features::LEVEL_8_CLOCK_CORRECTION`] on.
    CorrectClock { to: Timestamp },
    /// Every agent speaks this feature level: its rules hold from here on ([`crate::state::features`]).
    RaiseFeatures { to: u32 },

    /// Placements and revocations as the scheduler planned them.
    ApplyPlan(Plan),
    /// The guard ended an instance and remembers the generation as revoked (R10). Frees the slot, and places the
    /// target of a planned move in the same apply.
    Stopped(Stopped),
    /// What an agent observed of an instance.
    Observe(Observation),

    /// Declares services; all or none.
    PutServices { services: Vec<ServiceSpec>, if_revision: Option<Revision> },
    /// Stands in for a [`Command::PutServices`] that changes nothing. It records the request id without repeating the specs.
    KeepServices { services: Vec<ServiceName> },
    /// Removes a service once its instances are stopped.
    RemoveService { service: ServiceName },
    /// Starts or stops a service without removing it.
    SetServiceWanted { service: ServiceName, wanted: bool },
    /// Starts all instances of a service anew.
    RestartService { service: ServiceName },
    /// Changes the count of a replicated service.
    ScaleService { service: ServiceName, count: u32 },
    /// Goes back to the declaration before the current one.
    RollbackService { service: ServiceName },
    /// An operator decides on a rollout that waits, or takes one back.
    DecideRollout { service: ServiceName, decision: RolloutDecision },
    /// Goes to a certain declaration that is kept: the one that revision `made` made. Only where every agent speaks
    /// [`features::LEVEL_4_TASK_OPTIONS`](crate::state::features::LEVEL_4_TASK_OPTIONS).
    RollbackTo { service: ServiceName, made: Revision },
    /// Changes only the tags or digests of the images of a service.
    Image { service: ServiceName, command: ImageCommand },
    /// Sets or (`None`) removes an annotation of a service.
    AnnotateService { service: ServiceName, key: String, value: Option<String> },
    /// An operator's wish to have an instance elsewhere: revokes it with a target.
    MoveInstance { slot: SlotId, to: Option<NodeId> },
    /// Forgets a service's failures, so that nodes that it failed on are eligible again.
    ClearFailures { service: ServiceName },

    /// Adds a join token.
    CreateToken(TokenGrant),
    /// Removes a join token.
    RevokeToken { id: String },
    /// Changes the cluster's timing. [`LeaseCommand::Retime`] applies it to open sessions.
    SetTiming(Timing),

    /// The cluster's first CA, or one that replaces it; both are trusted until the old one is retired.
    AddAuthority(NewAuthority),
    /// Ends the trust in the old CA. Refused while somebody has no certificate of the new one, unless `forced`.
    RetireAuthority { forced: bool },
    /// Notes that a certificate is issued; its id is this entry's index. The signature is made outside.
    IssueCertificate(NewCertificate),
    /// Ends all certificates that somebody has.
    RevokeCertificates(CertificateHolder),
    /// Removes a user, with its certificates.
    RemoveUser { name: UserName },
    /// Creates a user without credentials, or changes the role of one, which revokes the user's certificates and tokens.
    PutUser { name: UserName, role: UserRole },

    /// A member of Raft has made a key for secrets, which the others are to fetch. It counts once a majority has it.
    OfferSecretKey { key: SecretKeyId },
    /// A member has that key on its disk.
    HoldSecretKey { node: NodeId, key: SecretKeyId },
    /// Makes or changes a secret.
    PutSecret(PutSecret),
    /// Removes a secret. Refused while a service uses it, unless `forced`.
    RemoveSecret { name: SecretName, forced: bool },

    /// An agent hands in what it answered without a command: calls that it refused, above all.
    RecordCalls(RecordedCalls),

    /// Sets the number of voters, or pins a node (R14).
    Voting(VotingCommand),
    /// Changes the terms of open sessions (R15, R16).
    Lease(LeaseCommand),
    /// Sets the backup schedule, or records a result.
    Backup(BackupCommand),
    /// A step of a disaster recovery (R18, R19).
    Restore(RestoreCommand),
    /// Causes a failover on purpose.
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
    /// It goes on.
    Resume,
    /// The service goes back to the declaration before.
    Revert,
}

/// See [`Command::PutSecret`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutSecret {
    /// Its name.
    pub name: SecretName,
    /// The key that the value is encrypted with: the newest one that counts.
    pub key: SecretKeyId,
    /// The encrypted value.
    pub sealed: SealedValue,
    /// What it is to do.
    pub how: SecretWrite,
}

/// What a [`PutSecret`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretWrite {
    /// Makes it.
    Create,
    /// Gives one that exists another value.
    Set,
    /// The value of this revision with another key. Does nothing when the value has changed meanwhile.
    Reseal {
        /// See [`crate::state::secret::Secret::revision`].
        of: Revision,
    },
}

impl SecretWrite {
    /// Sets a secret to the value that it has. No value has revision 0, so agents of every version only record the request.
    pub const KEEP: Self = Self::Reseal { of: Revision(0) };
}

/// An encrypted value: for members of Raft only, empty elsewhere. The log, snapshots and the state hold no other.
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
    /// Its key.
    pub key: AuthorityKey,
}

/// The private key of a CA (PKCS#8). Never shown; reaches members of Raft only, as any of them may have to sign.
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
    /// A node renews its own, or comes back with a token after it has expired.
    Node {
        /// Whose.
        node: NodeId,
        /// The hash of the token that it showed.
        token_hash: Option<[u8; 32]>,
    },
    /// A user, who is made if there is none of that name.
    User {
        /// Whose.
        name: UserName,
        /// What it may do. Another role than before ends the older certificates.
        role: UserRole,
        /// How long it holds.
        life: Duration,
    },
}

/// Somebody who has certificates.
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
    /// The cluster's name.
    pub name: String,
    /// 1 for a new cluster.
    pub incarnation: Incarnation,
    /// The timing of the cluster.
    pub timing: Timing,
    /// The first node; its id is 1.
    pub node: NodeDescription,
    /// Its name.
    pub node_name: NodeName,
}

/// See [`Command::AddNode`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddNode {
    /// The new node's name; refused while another node has it.
    pub name: NodeName,
    /// What the host has.
    pub description: NodeDescription,
    /// The role it asks for.
    pub role: Role,
    /// The hash of the token it showed.
    pub token_hash: [u8; 32],
}

/// What an agent says about its host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeDescription {
    /// HOST:PORT of its listeners; several are redundant links.
    pub addresses: Vec<String>,
    /// From its configuration.
    pub labels: Labels,
    /// What it has, or what its configuration says.
    pub capacity: Resources,
    /// The agent's version.
    pub version: String,
    /// The lowest and highest feature level it speaks.
    pub features: (u32, u32),
    /// The addresses at which clients reach its instances, at most one of each family. Empty below
    /// [`LEVEL_12_ENDPOINTS`](crate::state::features::LEVEL_12_ENDPOINTS), because older agents would not store them.
    pub service_addresses: Vec<IpAddr>,
}

/// What a node may become in the control plane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Muster decides whether it votes.
    #[default]
    Auto,
    /// Never in Raft.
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

/// What a user may do; each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum UserRole {
    /// Looks at everything that is no secret.
    Viewer,
    /// Runs services and looks after nodes.
    Operator,
    /// Also decides who belongs: tokens, users, certificates, the cluster's settings.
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

    /// The role of that name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.as_str() == name)
    }
}

/// See [`Command::ChangeNode`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// Place nothing new there, or again.
    Cordon(bool),
    /// Leave running what runs, touch nothing.
    Maintenance(bool),
    /// Move everything away.
    Drain(DrainOptions),
    /// End of the drain.
    Undrain,
    /// Sets or (`None`) removes a label; operators' labels win over the configuration's.
    Label { key: String, value: Option<String> },
}

/// How a node is drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainOptions {
    /// After that, what could not be moved is stopped. None: it keeps running.
    pub deadline: Option<Duration>,
    /// At most so many instances move at once; 0: no limit.
    pub max_parallel: u32,
    /// Whether the node's instances may be stopped regardless of `min_ready`.
    pub force: bool,
}

/// See [`Command::OpenSession`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenSession {
    /// Whose.
    pub node: NodeId,
    /// The guard's start.
    pub guard_boot: BootId,
    /// Made by the guard in memory; voters check datagrams with it.
    pub key: SessionKey,
    /// What the guard runs already (R13).
    pub inventory: Vec<(SlotId, Generation)>,
    /// The best that this guard can give.
    pub enforcement: Enforcement,
}

/// The secret of a session. Never shown.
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
    /// E.
    pub session: SessionId,
    /// C: the membership under which the promises were made.
    pub membership: MembershipId,
    /// gen.
    pub reopens: Reopens,
    /// Who promised, in which boot.
    pub promises: Vec<(NodeId, BootId)>,
    /// Where its instances go, as planned on the state with E closed.
    pub plan: Plan,
    /// When a majority last acked E, by the leader's wall clock. Used only in failover records.
    pub last_heartbeat: Option<Timestamp>,
}

impl CloseSession {
    /// What R7 judges: the close without its plan.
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
    /// The slot.
    pub slot: SlotId,
    /// The node that ended it.
    pub node: NodeId,
    /// Under which session (exclusive slots).
    pub session: Option<SessionId>,
    /// Which placement.
    pub generation: Generation,
    /// The boot of the guard that ended it and remembers the generation (R10). `None`: told by an agent of feature
    /// level 2 or lower.
    pub guard_boot: Option<BootId>,
    /// Why it ended.
    pub why: StopCause,
}

/// Why an instance ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopCause {
    /// As revoked.
    Revoked,
    /// As revoked, but some of it did not stop in time.
    Killed {
        /// What, in words.
        message: String,
    },
    /// It failed too often here, or could not be started.
    Failed {
        /// In words, with the cause: exit status, signal, missing program.
        message: String,
    },
    /// The attempt of a job's run has ended by itself or at its timeout, or the host does not know how it ended (R23).
    Finished(RunResult),
}

/// See [`Command::Observe`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The slot.
    pub slot: SlotId,
    /// Who observed it.
    pub node: NodeId,
    /// Which placement.
    pub generation: Generation,
    /// Its state.
    pub state: InstanceState,
    /// Restarts on this node under this placement.
    pub restarts: u32,
    /// In words, when there is something to say.
    pub message: Option<String>,
    /// What led to the last restart, in words. Counts from [`crate::state::features::LEVEL_5_HOST_PROBES`] on.
    pub restarted_for: Option<String>,
}

/// A join token's terms. The token itself is never stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenGrant {
    /// The public half of the token, by which it is listed and revoked.
    pub id: String,
    /// BLAKE3 of the whole token.
    pub hash: [u8; 32],
    /// What joins with it.
    pub role: Role,
    /// No use after that.
    pub expires: Timestamp,
    /// How often it can still be used.
    pub uses: u32,
}

/// The task that has repaired the target of its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimRepair {
    /// The reporting node.
    pub node: NodeId,
    /// The instance.
    pub slot: SlotId,
    /// Its placement.
    pub generation: Generation,
    /// The `claim` task.
    pub task: crate::id::TaskName,
}
