//! Why a command was refused: typed, with a stable code and a remedy.
//!
//! `apply` stores the text of a refusal in the audit trail and in the client table. Replicas of different versions must
//! stay equal, so the text of a refusal that `apply` can return must not change without a feature level.

use crate::id::{NodeId, NodeName, Revision, SecretName, ServiceName, SessionId, SlotId, UserName};
use crate::lease::close::{CloseRefusal, ReopenRefusal, VoterUpRefusal};
use crate::time::TimingError;

/// The reason why a command was refused. A refused command changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// `Bootstrap` on a cluster that exists.
    #[error("this cluster is already initialized")]
    ClusterExists,
    /// Any other command before `Bootstrap`.
    #[error("there is no cluster yet")]
    NoCluster,
    #[error("there is no node {0}")]
    NoSuchNode(String),
    #[error("there is no service {0}")]
    NoSuchService(ServiceName),
    #[error("there is no instance {0}")]
    NoSuchInstance(SlotId),
    #[error("there is no user {0}")]
    NoSuchUser(UserName),
    /// `AddAuthority` while two CAs are trusted.
    #[error("the CA is already being replaced")]
    RotationUnderWay,
    /// `RetireAuthority` while only one CA is trusted.
    #[error("the CA is not being replaced")]
    NoRotation,
    /// `RetireAuthority` while certificates of the old CA are still in use.
    #[error("certificates of the old CA are still in use by: {holders}")]
    OldCertificates {
        /// The nodes and users that hold them.
        holders: String,
    },
    #[error("there is no token {0}")]
    NoSuchToken(String),
    /// Another node has that name.
    #[error("a node named {0} is in the cluster already")]
    NodeNameTaken(NodeName),
    /// The token is unknown: it was revoked, has expired and been removed, or belongs to another cluster.
    #[error(
        "the join token is not known here: it was revoked, expired some time ago, or is another cluster's"
    )]
    TokenUnknown,
    /// The token has expired.
    #[error("the join token {0} has expired")]
    TokenExpired(String),
    /// The token has no uses left.
    #[error("the join token {0} is used up")]
    TokenUsedUp(String),
    /// A token with that id exists.
    #[error("a token with the ID {0} already exists")]
    TokenExists(String),
    /// The node still has a session.
    #[error("node {0} is still alive; stop its agent and guard, or drain it and run 'muster leave' there")]
    NodeAlive(NodeName),
    /// A node without a session that may still run instances.
    #[error(
        "node {node} was cut off, not stopped: these may still run there: {instances}; if its host is off or will never \
         come back, say so with --host-is-off"
    )]
    MayStillRun {
        node: NodeName,
        /// The instances that may still run.
        instances: String,
    },
    /// A node whose removal would release instances that wait for its fence.
    #[error(
        "node {node} cannot be removed while these instances wait for its fence: {instances}; if its host is not off, \
         starting them elsewhere can corrupt shared data"
    )]
    AwaitsFence {
        node: NodeName,
        /// The held instances.
        instances: String,
    },
    /// An agent that does not support the required feature level.
    #[error(
        "the agent of node {node} speaks feature level {spoken}, and {needed} is needed; install the newer version"
    )]
    AgentTooOld {
        node: NodeName,
        /// The level that its agent supports.
        spoken: u32,
        /// The required level.
        needed: u32,
    },
    /// The node still votes or is a standby.
    #[error("node {0} is still part of the control plane")]
    NodeVotes(NodeName),
    /// It is the last voter.
    #[error("node {0} is the last voter: without it there is no cluster")]
    LastVoter(NodeName),
    /// R8: `replaces` is not the voter's current boot.
    #[error("VoterUp of node {voter} was refused: {why}")]
    StaleVoterUp {
        voter: NodeId,
        /// The condition that failed.
        why: VoterUpRefusal,
    },
    /// R9 was not satisfied.
    #[error("session {session} was not taken back: {why}")]
    ReopenRefused {
        session: SessionId,
        /// The condition that failed.
        why: ReopenRefusal,
    },
    /// R11: the old session is not closed yet.
    #[error("session {session} of node {node} is still open")]
    SessionOpen { node: NodeId, session: SessionId },
    /// The session is not open.
    #[error("session {0} is not open")]
    NoSuchSession(SessionId),
    /// R7 was not satisfied.
    #[error("the close of session {session} was refused: {why}")]
    CloseRefused {
        session: SessionId,
        /// The condition of R7 that failed.
        why: CloseRefusal,
    },
    /// The plan was computed from another topology.
    #[error("the plan was computed from revision {base}, but the cluster is at {topology}")]
    StalePlan {
        /// The plan's base.
        base: Revision,
        /// The state's topology revision.
        topology: Revision,
    },
    /// The report names a placement that does not exist.
    #[error("instance {slot} has no such placement on node {node}")]
    StaleReport {
        slot: SlotId,
        /// The reporting node.
        node: NodeId,
    },
    /// Compare-and-set failed.
    #[error("the services changed since revision {expected}: {service} is at {actual}")]
    RevisionMismatch {
        /// The expected revision.
        expected: Revision,
        /// The revision of the newest spec among those to be changed.
        actual: Revision,
        /// The service that changed.
        service: ServiceName,
    },
    /// The same service twice in one file.
    #[error("service {0} is declared twice")]
    DuplicateService(ServiceName),
    /// Only replicated services have a count.
    #[error("service {0} is not replicated: only a replicated or promotable service can be scaled")]
    NotReplicated(ServiceName),
    /// There is no previous version.
    #[error("service {0} has no previous version")]
    NothingToRollBack(ServiceName),
    /// The service's instances were not restarted for a new spec, or the previous spec is no longer retained.
    #[error("service {0} has no rolling update to revert")]
    NothingToRevert(ServiceName),
    /// The service is being removed.
    #[error("service {0} is being removed")]
    BeingRemoved(ServiceName),
    /// An annotation is too large, or there are too many.
    #[error("annotation {key} of service {service} is over the limit ({limit})")]
    AnnotationLimit {
        service: ServiceName,
        /// The annotation's key.
        key: String,
        /// The limit that was exceeded.
        limit: &'static str,
    },
    /// The node is not eligible for the instance.
    #[error("instance {slot} cannot run on node {node}: {why}")]
    NotEligible {
        slot: SlotId,
        node: NodeName,
        /// The scheduler's first reason for rejecting the node.
        why: String,
    },
    /// The timing violates LEASES.md's inequality.
    #[error(transparent)]
    Timing(#[from] TimingError),
    /// A limit on the number of objects is reached.
    #[error("the limit of {limit} {resource} is reached")]
    Limit {
        /// The kind of object.
        resource: &'static str,
        /// The maximum number.
        limit: usize,
    },
    /// A refusal in text form, returned by another replica or stored for an earlier attempt of the same write.
    #[error("{}", .0.message)]
    Rendered(RefusalText),
    /// An older write of the same client was retried after a newer one.
    #[error("this write was superseded by a later one of the same client")]
    SupersededRequest,
    /// The mode of a service cannot change while it has instances.
    #[error(
        "service {0} has instances: its mode cannot change; stop it, wait until it is stopped, and apply again"
    )]
    ModeOfPlaced(ServiceName),
    /// The service spec is invalid.
    #[error("service {service}: {why}")]
    InvalidService {
        service: ServiceName,
        /// The error and its location.
        why: String,
    },
    #[error("there is no secret {0}")]
    NoSuchSecret(SecretName),
    /// A service references a secret that does not exist.
    #[error("service {service} uses the secret {secret}, which does not exist")]
    UnknownSecret {
        service: ServiceName,
        /// The missing secret.
        secret: SecretName,
    },
    /// A secret with that name exists.
    #[error("a secret named {0} already exists")]
    SecretExists(SecretName),
    /// Services need the secret to start.
    #[error("secret {secret} is used by: {services}")]
    SecretInUse {
        secret: SecretName,
        /// The services that use it.
        services: String,
    },
    /// The value was encrypted with a key that has since been replaced.
    #[error("the encryption key of the secrets has just been replaced")]
    StaleSecretKey,
    /// `OfferSecretKey` while values are still encrypted with the previous key.
    #[error("the secrets are already being re-encrypted with a new key")]
    SecretRotationUnderWay,
    /// A node requests the secrets of a task that is not assigned to it.
    #[error("node {node} is not assigned this placement of {slot} and may not read its secrets")]
    NotForThisNode {
        /// The requesting node.
        node: String,
        /// The instance whose secrets were requested.
        slot: SlotId,
    },
    /// Every agent supports the level, but the leader has not raised it yet.
    #[error("feature level {0} is not active yet")]
    LevelNotActive(u32),
    /// A change of the number of voters or of a pin.
    #[error("cannot change the voters: {0}")]
    Voting(String),
    /// A pause.
    #[error("cannot pause the cluster: {0}")]
    Pause(String),
    /// A step of a fence.
    #[error("cannot fence node {node}: {why}")]
    Fence {
        /// The node to be fenced.
        node: NodeName,
        /// The cause.
        why: String,
    },
    #[error("there is no fence device {0}")]
    NoSuchFenceDevice(String),
    /// A step of a disaster recovery, or a change that has to wait for its end.
    #[error("disaster recovery: {0}")]
    Restore(String),
    /// A request that concerns the backup repository, or the restore of a service.
    #[error("{0}")]
    Backup(String),
    /// A drill.
    #[error("cannot start the drill: {0}")]
    Drill(String),
    /// A request that a promotable service cannot carry out in its present state.
    #[error("service {service}: {why}")]
    Promotion {
        service: ServiceName,
        /// The cause and the remedy.
        why: String,
    },
    /// A request that a job cannot carry out in its present state, or that needs a job.
    #[error("service {service}: {why}")]
    Job {
        service: ServiceName,
        /// The cause and the remedy.
        why: String,
    },
    /// A request that the volumes of a service cannot carry out in their present state.
    #[error("volumes of service {service}: {why}")]
    Volume {
        service: ServiceName,
        /// The cause and the remedy.
        why: String,
    },
    /// There is no volume `SERVICE/VOLUME`, or `SERVICE` has none.
    #[error("there is no volume {0}")]
    NoSuchVolume(String),
    /// The data of a service cannot be deleted now.
    #[error("service {service}: {why}")]
    Data { service: ServiceName, why: String },
    /// A change would separate tasks from their data, and the request does not confirm that.
    #[error("{0}")]
    ReplacesData(String),
    /// No API token or login has this ID.
    #[error("there is no API token or login with the ID {0}")]
    NoSuchBearerToken(String),
    /// A login code that is unknown, expired or used.
    #[error("the login link has expired or was already used")]
    InvalidLoginCode,
    /// A scoped token was used for this service, action or operation.
    #[error("permission denied: the scope of the token does not include {0}")]
    OutOfScope(String),

    /// An idempotency key that belongs to another request.
    #[error("the idempotency key was already used for a different request")]
    KeyReused,
    /// No hook has this name.
    #[error("there is no hook {0}")]
    NoSuchHook(String),
    /// The condition of an operation on a service or node failed.
    #[error("{object} has changed since revision {since}")]
    ChangedSince {
        /// The kind and name of the object.
        object: String,
        /// The revision in the condition.
        since: Revision,
    },
    /// A backup schedule, fence device, token or hook with an invalid value.
    #[error("invalid {object}: {why}")]
    InvalidSetting {
        /// The kind of setting.
        object: &'static str,
        /// The cause.
        why: String,
    },
}

/// A refusal without its typed fields, as sent over the network and stored in snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusalText {
    /// The stable code.
    pub code: std::sync::Arc<str>,
    /// The message.
    pub message: std::sync::Arc<str>,
    pub class: RefusalClass,
}

/// The category of a refusal. The shell maps it to gRPC codes and exit statuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalClass {
    /// No such item (exit 105).
    NotFound,
    /// Exists already (exit 108).
    Exists,
    /// Unsafe or in conflict (exit 107).
    Conflict,
    /// Wrong input (exit 78).
    Invalid,
    /// Not allowed (exit 77).
    Denied,
}

impl Refusal {
    /// The stable code; `docs/errors/README.md` describes each.
    #[must_use]
    pub fn code(&self) -> &str {
        self.facts().0
    }

    /// The refusal as text.
    #[must_use]
    pub fn to_text(&self) -> RefusalText {
        let (code, class) = self.facts();
        RefusalText { code: code.into(), message: self.to_string().into(), class }
    }

    #[must_use]
    pub fn class(&self) -> RefusalClass {
        self.facts().1
    }

    fn facts(&self) -> (&str, RefusalClass) {
        use RefusalClass::{Conflict, Denied, Exists, Invalid, NotFound};
        match self {
            Self::ClusterExists => ("MU1001", Exists),
            Self::NoCluster => ("MU1002", Conflict),
            Self::NoSuchNode(_) => ("MU1003", NotFound),
            Self::NoSuchService(_) => ("MU1004", NotFound),
            Self::NoSuchInstance(_) => ("MU1005", NotFound),
            Self::NoSuchToken(_) => ("MU1006", NotFound),
            Self::NodeNameTaken(_) => ("MU1007", Exists),
            Self::TokenUnknown => ("MU1008", Denied),
            Self::TokenExpired(_) => ("MU1009", Denied),
            Self::TokenUsedUp(_) => ("MU1010", Denied),
            Self::TokenExists(_) => ("MU1011", Exists),
            Self::NodeAlive(_) => ("MU1012", Conflict),
            Self::NodeVotes(_) => ("MU1013", Conflict),
            Self::LastVoter(_) => ("MU1014", Conflict),
            Self::StaleVoterUp { .. } => ("MU1015", Conflict),
            Self::SessionOpen { .. } => ("MU1016", Conflict),
            Self::NoSuchSession(_) => ("MU1017", NotFound),
            Self::CloseRefused { .. } => ("MU1018", Conflict),
            Self::StalePlan { .. } => ("MU1019", Conflict),
            Self::StaleReport { .. } => ("MU1020", Conflict),
            Self::RevisionMismatch { .. } | Self::ChangedSince { .. } => ("MU1021", Conflict),
            Self::DuplicateService(_) => ("MU1022", Invalid),
            Self::NotReplicated(_) => ("MU1023", Conflict),
            Self::NothingToRollBack(_) | Self::NothingToRevert(_) => ("MU1024", Conflict),
            Self::BeingRemoved(_) => ("MU1025", Conflict),
            Self::AnnotationLimit { .. } => ("MU1026", Invalid),
            Self::NotEligible { .. } => ("MU1027", Conflict),
            Self::Timing(_) => ("MU1028", Invalid),
            Self::Limit { .. } => ("MU1029", Conflict),
            Self::Rendered(text) => (&text.code, text.class),
            Self::SupersededRequest => ("MU1030", Conflict),
            Self::ReopenRefused { .. } => ("MU1032", Conflict),
            Self::InvalidService { .. } => ("MU1031", Invalid),
            Self::ModeOfPlaced(_) => ("MU1033", Conflict),
            Self::MayStillRun { .. } | Self::AwaitsFence { .. } => ("MU1034", Conflict),
            Self::AgentTooOld { .. } => ("MU1035", Conflict),
            Self::NoSuchUser(_) => ("MU1040", NotFound),
            Self::RotationUnderWay => ("MU1041", Conflict),
            Self::NoRotation => ("MU1042", Conflict),
            Self::OldCertificates { .. } => ("MU1043", Conflict),
            Self::NoSuchSecret(_) => ("MU1060", NotFound),
            Self::UnknownSecret { .. } => ("MU1061", Invalid),
            Self::SecretExists(_) => ("MU1062", Exists),
            Self::SecretInUse { .. } => ("MU1063", Conflict),
            Self::StaleSecretKey => ("MU1064", Conflict),
            Self::SecretRotationUnderWay => ("MU1065", Conflict),
            Self::NotForThisNode { .. } => ("MU1066", Denied),
            Self::LevelNotActive(_) => ("MU1070", Conflict),
            Self::Voting(_) => ("MU1071", Conflict),
            Self::Pause(_) => ("MU1072", Conflict),
            Self::Fence { .. } => ("MU1073", Conflict),
            Self::NoSuchFenceDevice(_) => ("MU1074", NotFound),
            Self::Restore(_) => ("MU1075", Conflict),
            Self::Drill(_) => ("MU1076", Conflict),
            Self::InvalidSetting { .. } => ("MU1077", Invalid),
            Self::Promotion { .. } => ("MU1078", Conflict),
            Self::NoSuchBearerToken(_) => ("MU1080", NotFound),
            Self::InvalidLoginCode => ("MU1081", Denied),
            Self::NoSuchHook(_) => ("MU1082", NotFound),
            Self::KeyReused => ("MU1083", Conflict),
            Self::Job { .. } => ("MU1084", Conflict),
            Self::Volume { .. } => ("MU1085", Conflict),
            Self::NoSuchVolume(_) => ("MU1086", NotFound),
            Self::OutOfScope(_) => ("MU1087", Denied),

            Self::Backup(_) => ("MU1089", Conflict),
            Self::ReplacesData(_) => ("MU1090", Conflict),
            Self::Data { .. } => ("MU1091", Conflict),
        }
    }
}
