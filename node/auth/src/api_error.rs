//! API errors: a gRPC status code, plus metadata with the stable error code, a hint and the exit status for the
//! command.

pub mod remedy;

use muster_core::id::NodeId;
use muster_core::refusal::{Refusal, RefusalClass};
use muster_proto::error_reason::{ErrorReason, REASON_KEY};
use tonic::metadata::{AsciiMetadataValue, MetadataMap, MetadataValue};
use tonic::{Code, Status};

/// The metadata key of the stable code.
pub const CODE_KEY: &str = "muster-code";
/// The metadata key of the remedy: printable ASCII.
pub const HINT_KEY: &str = "muster-hint";
/// The metadata key of the exit status that a command should exit with.
pub const EXIT_KEY: &str = "muster-exit";
/// The metadata key under which an agent that is not the leader names the one that is, by its node id.
pub const LEADER_KEY: &str = "muster-leader";

/// The metadata key that marks a refusal as already recorded in the log, so that it is not recorded again.
pub const JUDGED_KEY: &str = "muster-judged";

const NO_LEADER: &str = "MU2001";
const NO_QUORUM: &str = "MU2002";

/// Why an API call failed, including refusals by the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// The replicated state refuses it, or would.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The replicated state has refused it, and the refusal is recorded in the log.
    #[error(transparent)]
    Judged(Refusal),
    /// There is no leader yet; an election takes less than a second.
    #[error("there is no leader yet, try again: {0}")]
    NoLeader(String),
    /// Fewer than a majority of voters can be reached from here.
    #[error("no quorum: {reachable} of {voters} voters reachable from {from}")]
    NoQuorum {
        /// Voters that responded, this node included if it is one.
        reachable: usize,
        /// All voters.
        voters: usize,
        /// The node that reports the error.
        from: String,
    },
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// This version does not have the gRPC method. It shares the code of [`Self::Invalid`].
    #[error("there is no method {0}")]
    UnknownMethod(String),
    /// The service spec needs a feature that all agents now support, but whose feature level is not active yet.
    #[error("service {0} needs a feature that is not active yet: the last agent has just been upgraded")]
    NotInForce(String),
    /// The service spec is invalid.
    #[error("{0}")]
    BadDeclaration(String),
    /// No node is in that zone.
    #[error("no node has the label zone = {0}")]
    NoSuchZone(String),
    /// An agent of another cluster or of another incarnation.
    #[error("{0}")]
    OtherCluster(String),
    /// Only the leader can do this, and this node is not it.
    #[error("node {me} is not the leader")]
    NotLeader {
        /// This node's name.
        me: String,
        /// The leader's id, if it is known.
        leader: Option<u64>,
    },
    /// A service has several instances and the call names none.
    #[error("service {service} has {instances} instances: specify one of them")]
    WhichInstance { service: String, instances: usize },
    /// A voter can't be taken out of the control plane safely now.
    #[error("node {node} cannot be removed from the control plane now: {why}")]
    UnsafeRemoval {
        /// The voter.
        node: String,
        why: String,
    },
    /// No voter can take over the leadership.
    #[error("cannot transfer the leadership: {0}")]
    NoSuccessor(String),
    /// A host tries to join under the name of a lost node. It is most likely the same host, reinstalled.
    #[error("a node named {0} is in the cluster already and is lost")]
    NameOfLostNode(String),
    /// A move needs a running instance.
    #[error("instance {0} is not running on a live node")]
    NothingToMove(String),
    /// An instance is to be moved to any other node, but none can take it.
    #[error("no other node can take instance {0}")]
    NowhereToGo(String),
    /// A call to a running task failed.
    #[error("{0}")]
    NotCalled(String),
    /// The operation is allowed only from this host.
    #[error("{0} is accepted on the local socket only")]
    LocalOnly(&'static str),
    /// Too many streams are open.
    #[error("this agent has reached its limit of {limit} open streams")]
    TooManyStreams { limit: usize },
    /// Dry runs are processed one at a time.
    #[error("this agent is busy with another dry run")]
    Busy,
    /// This agent's copy of the state is old, and may stay so for a while.
    #[error("{0} has not caught up with the cluster yet")]
    LagsBehind(String),
    /// It took longer than the caller or this agent allows.
    #[error("timed out waiting for {0}")]
    TimedOut(String),
    /// Another agent could not be reached.
    #[error("node {node} could not be reached: {why}")]
    Unreachable { node: String, why: String },
    /// The caller may not do this.
    #[error("permission denied for {caller}: this operation requires {needs}")]
    NotAllowed {
        /// The caller.
        caller: String,
        /// The required privilege.
        needs: &'static str,
    },
    /// The caller's certificate is no longer accepted.
    #[error("access denied for {caller}: {why}")]
    NotAdmitted {
        /// The caller.
        caller: String,
        why: String,
    },
    /// The caller is a node that was removed from the cluster. It shares the code of [`Self::NotAdmitted`].
    #[error("access denied for node #{0}: it was removed from the cluster")]
    NodeRemoved(NodeId),
    /// The caller's certificate is newer than this agent's state.
    #[error("the certificate of {0} has not been replicated to this agent yet, try again")]
    NotYetKnown(String),
    /// A node sent a request that only another node may send.
    #[error("node {caller} cannot act on behalf of {subject}")]
    SpeaksForAnother {
        /// The calling node.
        caller: String,
        /// The node on whose behalf it tried to act.
        subject: String,
    },
    /// A worker is not trusted to forward its callers' changes.
    #[error("node {0} is a worker and does not forward changes: use an agent that is not a worker")]
    WorkerPassesNothingOn(String),
    /// Users and agents have separate listeners.
    #[error("{0} is not served on this address")]
    WrongDoor(String),
    /// Too many hosts are trying to join.
    #[error("too many concurrent join requests, try again")]
    TooManyJoins,
    /// A caller has too many calls in progress.
    #[error("{caller} has reached the limit of {limit} concurrent requests on this agent")]
    TooManyCalls {
        /// The caller.
        caller: String,
        limit: usize,
    },
    /// A host cannot rejoin as the node that it claims to have been.
    #[error("this host cannot rejoin as node {name}: {why}")]
    NotReturned { name: String, why: String },
    /// An HTTP request has no valid credentials.
    #[error("authentication failed: {0}")]
    Unauthenticated(&'static str),
    /// An address has sent too many invalid bearer tokens.
    #[error("too many failed authentication attempts from this address")]
    TooManyFailedAttempts,
    /// An HTTP request may have been sent by a web page.
    #[error("the request was refused as a possible cross-site request: {0}")]
    CrossSite(&'static str),
    /// The agent has reached its limit of authenticated connections.
    #[error("this agent has reached its limit of {limit} connections")]
    TooManyConnections { limit: usize },
    /// No dashboard listener is configured.
    #[error("node {0} does not serve a dashboard")]
    NoDashboard(String),
    /// This agent can't read or write secrets now.
    #[error("{0}")]
    NoSecretKey(String),
    /// An internal error in this agent.
    #[error("{0}")]
    Internal(String),
}

/// The properties that are reported for one kind of error.
pub struct Facts {
    /// The stable error code.
    pub code: String,
    /// The gRPC status code.
    pub grpc: Code,
    /// The exit status of the CLI.
    pub exit: u8,
    /// The remedy.
    pub hint: String,
}

impl ApiError {
    /// The stable code; `docs/errors/README.md` describes each.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Refused(refusal) | Self::Judged(refusal) => refusal.code(),
            Self::NoLeader(_) => NO_LEADER,
            Self::NoQuorum { .. } => NO_QUORUM,
            Self::Invalid(_) | Self::UnknownMethod(_) => "MU2003",
            Self::OtherCluster(_) => "MU2004",
            Self::NotLeader { .. } => "MU2005",
            Self::WhichInstance { .. } => "MU2006",
            Self::UnsafeRemoval { .. } => "MU2007",
            Self::NoSuccessor(_) => "MU2008",
            Self::TooManyStreams { .. } => "MU2009",
            Self::TimedOut(_) => "MU2010",
            Self::Unreachable { .. } => "MU2011",
            Self::Internal(_) => "MU2012",
            Self::NothingToMove(_) => "MU2013",
            Self::NameOfLostNode(_) => "MU1007",
            Self::LocalOnly(_) => "MU2014",
            Self::NowhereToGo(_) => "MU2015",
            Self::NoSuchZone(_) => "MU2016",
            Self::Busy => "MU2017",
            Self::BadDeclaration(_) => "MU1031",
            Self::NotAllowed { .. } => "MU2030",
            Self::NotAdmitted { .. } | Self::NodeRemoved(_) => "MU2031",
            Self::NotYetKnown(_) => "MU2032",
            Self::SpeaksForAnother { .. } => "MU2033",
            Self::WorkerPassesNothingOn(_) => "MU2034",
            Self::WrongDoor(_) => "MU2035",
            Self::TooManyJoins => "MU2036",
            Self::TooManyCalls { .. } => "MU2037",
            Self::NotReturned { .. } => "MU2038",
            Self::NotInForce(_) => "MU2039",
            Self::NotCalled(_) => "MU2040",
            Self::LagsBehind(_) => "MU2041",
            Self::Unauthenticated(_) => "MU2042",
            Self::TooManyFailedAttempts => "MU2043",
            Self::CrossSite(_) => "MU2044",
            Self::TooManyConnections { .. } => "MU2045",
            Self::NoDashboard(_) => "MU2050",
            Self::NoSecretKey(_) => "MU2060",
        }
    }

    /// The cause, if clients distinguish it from others with the same code.
    #[must_use]
    pub fn reason(&self) -> Option<ErrorReason> {
        match self {
            Self::UnknownMethod(_) => Some(ErrorReason::UnknownMethod),
            Self::NotAllowed { .. } => Some(ErrorReason::NotAllowed),
            Self::NodeRemoved(_) => Some(ErrorReason::NodeRemoved),
            _ => None,
        }
    }

    /// The error's code, gRPC status, exit status and hint.
    pub fn facts(&self) -> Facts {
        let (grpc, exit) = match self {
            // An agent that has an identity will have its cluster shortly.
            Self::Refused(Refusal::NoCluster) => (Code::Unavailable, 75),
            Self::Refused(refusal) | Self::Judged(refusal) => of_class(refusal.class()),
            Self::NoLeader(_)
            | Self::NotLeader { .. }
            | Self::NotYetKnown(_)
            | Self::LagsBehind(_)
            | Self::NoSecretKey(_)
            | Self::NotInForce(_) => (Code::Unavailable, 75),
            Self::NoQuorum { .. } => (Code::Unavailable, 106),
            Self::Invalid(_) | Self::UnknownMethod(_) | Self::WhichInstance { .. } => {
                (Code::InvalidArgument, 64)
            }
            Self::NoSuchZone(_) => (Code::NotFound, 105),
            Self::BadDeclaration(_) => (Code::InvalidArgument, 78),
            Self::OtherCluster(_)
            | Self::UnsafeRemoval { .. }
            | Self::NoSuccessor(_)
            | Self::NothingToMove(_)
            | Self::NotCalled(_)
            | Self::NoDashboard(_)
            | Self::NowhereToGo(_) => (Code::FailedPrecondition, 107),
            Self::LocalOnly(_)
            | Self::NotAllowed { .. }
            | Self::NotAdmitted { .. }
            | Self::NodeRemoved(_)
            | Self::SpeaksForAnother { .. }
            | Self::WorkerPassesNothingOn(_)
            | Self::WrongDoor(_)
            | Self::CrossSite(_)
            | Self::NotReturned { .. } => (Code::PermissionDenied, 77),
            Self::Unauthenticated(_) => (Code::Unauthenticated, 77),
            Self::NameOfLostNode(_) => (Code::AlreadyExists, 108),
            Self::Busy
            | Self::TooManyStreams { .. }
            | Self::TooManyJoins
            | Self::TooManyCalls { .. }
            | Self::TooManyFailedAttempts
            | Self::TooManyConnections { .. } => (Code::ResourceExhausted, 75),
            Self::TimedOut(_) => (Code::DeadlineExceeded, 124),
            Self::Unreachable { .. } => (Code::Unavailable, 69),
            Self::Internal(_) => (Code::Internal, 1),
        };
        let hint = match self {
            Self::Refused(refusal) | Self::Judged(refusal) => remedy::of_refusal(refusal),
            Self::NameOfLostNode(name) => format!(
                "if this is the same host, reinstalled, run 'musterctl node remove {name}' first; \
                 otherwise set a different [node] name"
            ),
            other => remedy::of_code(other.code()).to_owned(),
        };
        Facts { code: self.code().to_owned(), grpc, exit, hint }
    }
}

/// The gRPC code and the exit status of a class of refusals.
fn of_class(class: RefusalClass) -> (Code, u8) {
    match class {
        RefusalClass::NotFound => (Code::NotFound, 105),
        RefusalClass::Exists => (Code::AlreadyExists, 108),
        RefusalClass::Conflict => (Code::FailedPrecondition, 107),
        RefusalClass::Invalid => (Code::InvalidArgument, 78),
        RefusalClass::Denied => (Code::PermissionDenied, 77),
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        let facts = error.facts();
        let mut metadata = MetadataMap::new();
        let mut put = |key: &'static str, value: &str| {
            if let Ok(value) = ascii(value) {
                metadata.insert(key, value);
            }
        };
        put(CODE_KEY, &facts.code);
        put(HINT_KEY, &facts.hint);
        put(EXIT_KEY, &facts.exit.to_string());
        if matches!(error, ApiError::Judged(_) | ApiError::NameOfLostNode(_)) {
            put(JUDGED_KEY, "1");
        }
        if let Some(reason) = error.reason() {
            put(REASON_KEY, reason.as_str());
        }
        if let ApiError::NotLeader { leader: Some(leader), .. } = &error {
            put(LEADER_KEY, &leader.to_string());
        }
        Self::with_metadata(facts.grpc, error.to_string(), metadata)
    }
}

impl From<muster_wire::DecodeError> for ApiError {
    fn from(error: muster_wire::DecodeError) -> Self {
        Self::Invalid(with_causes(&error))
    }
}

impl ApiError {
    /// The error for a service spec that cannot be decoded.
    pub fn of_invalid_spec(error: &muster_wire::DecodeError) -> Self {
        Self::BadDeclaration(with_causes(error))
    }
}

/// The text of an error, followed by those of its causes.
pub fn with_causes(error: &impl std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

/// Metadata must be printable ASCII. Other characters are replaced, so that the value is never dropped.
fn ascii(text: &str) -> Result<AsciiMetadataValue, tonic::metadata::errors::InvalidMetadataValue> {
    let printable = |c: char| if c == ' ' || c.is_ascii_graphic() { c } else { '?' };
    MetadataValue::try_from(text.chars().map(printable).collect::<String>())
}

/// The leader that a status names.
pub fn leader_of(status: &Status) -> Option<u64> {
    status.metadata().get(LEADER_KEY)?.to_str().ok()?.parse().ok()
}

/// Whether the calling node was refused because it was removed from the cluster.
pub fn is_node_removed(status: &Status) -> bool {
    ErrorReason::of(status) == Some(ErrorReason::NodeRemoved)
}

/// Whether the status comes from a Muster agent, rather than from the transport.
pub fn is_ours(status: &Status) -> bool {
    status.metadata().contains_key(CODE_KEY)
}

/// Whether no leader with a quorum could be found.
pub fn is_without_leader(status: &Status) -> bool {
    let code = status.metadata().get(CODE_KEY);
    [NO_LEADER, NO_QUORUM].into_iter().any(|none| code.is_some_and(|code| code == none))
}

#[cfg(test)]
mod tests {
    use muster_core::time::Timing;

    use super::*;

    fn meta(status: &Status, key: &str) -> String {
        status.metadata().get(key).unwrap().to_str().unwrap().to_owned()
    }

    #[test]
    fn a_refusal_carries_code_hint_and_exit_status() {
        let status = Status::from(ApiError::from(Refusal::NoSuchNode("n9".into())));
        assert_eq!(status.code(), Code::NotFound);
        assert_eq!(meta(&status, CODE_KEY), "MU1003");
        assert_eq!(meta(&status, EXIT_KEY), "105");
        assert!(meta(&status, HINT_KEY).contains("node list"));
        assert_eq!(status.message(), "there is no node n9");
    }

    #[test]
    fn unsafe_timing_is_a_configuration_error_not_a_usage_error() {
        let unsafe_timing = Timing { lease_ttl_ms: 500, ..Timing::LAN }.validated().unwrap_err();
        let status = Status::from(ApiError::from(Refusal::from(unsafe_timing)));
        assert_eq!((meta(&status, CODE_KEY), meta(&status, EXIT_KEY)), ("MU1028".into(), "78".into()));
    }

    #[test]
    fn quorum_loss_is_distinguished_from_an_election() {
        let lost = ApiError::NoQuorum { reachable: 1, voters: 3, from: "n1".into() };
        let status = Status::from(lost);
        assert_eq!((status.code(), meta(&status, EXIT_KEY)), (Code::Unavailable, "106".into()));
        assert_eq!(status.message(), "no quorum: 1 of 3 voters reachable from n1");
        let none = Status::from(ApiError::NoLeader("an election is under way".into()));
        assert_eq!((none.code(), meta(&none, EXIT_KEY)), (Code::Unavailable, "75".into()));
        assert!(is_without_leader(&status) && is_without_leader(&none));
        let node = Status::from(ApiError::Unreachable { node: "n1".into(), why: "no answer".into() });
        assert!(!is_without_leader(&node) && !is_without_leader(&Status::unavailable("connect")));
    }

    #[test]
    fn removed_node_is_recognised_by_the_reason_not_the_message() {
        let status = Status::from(ApiError::NodeRemoved(NodeId(7)));
        assert_eq!(meta(&status, REASON_KEY), "node-removed");
        assert!(is_node_removed(&Status::with_metadata(
            status.code(),
            "reworded",
            status.metadata().clone()
        )));
        let mut other = status.clone();
        other.metadata_mut().insert(REASON_KEY, MetadataValue::from_static("another-reason"));
        assert!(!is_node_removed(&other));
    }

    #[test]
    fn a_removed_node_keeps_its_code_and_exit_status() {
        let status = Status::from(ApiError::NodeRemoved(NodeId(7)));
        assert!(status.message().ends_with("it was removed from the cluster"));
        assert_eq!(status.code(), Code::PermissionDenied);
        assert_eq!((meta(&status, CODE_KEY), meta(&status, EXIT_KEY)), ("MU2031".into(), "77".into()));
    }

    #[test]
    fn errors_that_share_a_code_carry_their_reason() {
        let unknown = Status::from(ApiError::UnknownMethod("/a".into()));
        assert_eq!(meta(&unknown, CODE_KEY), "MU2003");
        assert_eq!(meta(&unknown, REASON_KEY), "unknown-method");

        let denied =
            Status::from(ApiError::NotAllowed { caller: "user bob".into(), needs: "the role admin" });
        assert_eq!(meta(&denied, REASON_KEY), "not-allowed");
    }

    #[test]
    fn refusal_of_a_follower_names_the_leader() {
        let status = Status::from(ApiError::NotLeader { me: "n1".into(), leader: Some(7) });
        assert_eq!(leader_of(&status), Some(7));
        assert!(is_ours(&status) && !is_ours(&Status::unavailable("connect")));
    }

    #[test]
    fn spec_decode_error_includes_its_cause() {
        let error = muster_wire::spec_from_proto(muster_proto::v1::ServiceSpec::default()).unwrap_err();
        let cause = std::error::Error::source(&error).unwrap();
        assert_eq!(ApiError::of_invalid_spec(&error), ApiError::BadDeclaration(format!("{error}: {cause}")));
    }
}
