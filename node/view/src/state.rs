//! The status values of nodes, services, instances and other objects.
//!
//! Protobuf and JSON carry each value as a plain string. A newer agent may send a value that this version does not know;
//! the variant `Unknown` preserves it. Where "unknown" is itself a known value, its variant has another name.

use std::borrow::Cow;
use std::fmt;

use muster_core::promotion::Activity;
use muster_core::state::endpoint::Readiness;
use muster_core::state::job::RunOutcome;
use muster_core::state::slot;
use muster_proto::v1 as pb;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Serialize, Serializer};

/// A protobuf message with a field `state`.
pub trait HasState {
    /// The enum of that field.
    type State;

    /// Parses the field.
    fn state(&self) -> Self::State;
}

/// Defines enums that convert to and from strings. `in` lists the protobuf messages whose field `state` has that type.
macro_rules! status_enums {
    ($(
        #[doc = $about:literal]
        enum $name:ident $(in $($message:ident),+)? { $($variant:ident = $text:literal,)+ }
    )+) => {$(
        #[doc = $about]
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $name {
            $(#[doc = concat!("`", $text, "`")] $variant,)+
            /// A value that this version does not know.
            Unknown(String),
        }

        impl $name {
            /// The value in protobuf and JSON.
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$variant => $text,)+
                    Self::Unknown(text) => text,
                }
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                match text {
                    $($text => Self::$variant,)+
                    _ => Self::Unknown(text.to_owned()),
                }
            }
        }

        /// The value of a protobuf field that is not set.
        impl Default for $name {
            fn default() -> Self {
                Self::Unknown(String::new())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_generator: &mut SchemaGenerator) -> Schema {
                open_enum($about, &[$($text),+])
            }
        }

        $($(impl HasState for pb::$message {
            type State = $name;

            fn state(&self) -> $name {
                self.state.as_str().into()
            }
        })+)?
    )+};
}

/// The schema of a string with known values. The keyword `enum` would make clients reject the values of later versions.
fn open_enum(about: &str, known: &[&str]) -> Schema {
    let description = format!("{} Later versions may add values.", about.trim());
    json_schema!({ "type": "string", "description": description, "x-extensible-enum": known, "examples": known })
}

status_enums! {
    /// The state of a node.
    enum NodeState in NodeStatus {
        Joining = "joining",
        Alive = "alive",
        Suspect = "suspect",
        Lost = "lost",
        Left = "left",
    }

    /// The state of an agent in Raft. A worker is not a Raft member.
    enum RaftState in RaftView {
        Leader = "leader",
        Follower = "follower",
        Candidate = "candidate",
        Learner = "learner",
        Worker = "worker",
        Stopped = "stopped",
    }

    /// The current role of a node in the control plane.
    enum NodeRole {
        Voter = "voter",
        Standby = "standby",
        Worker = "worker",
        Witness = "witness",
    }

    /// The state of a node's agent.
    enum AgentState {
        Up = "up",
        Down = "down",
        Undetermined = "unknown",
    }

    /// Whether a node's guard holds the configured lease.
    enum LeaseState {
        Current = "current",
        Pending = "pending",
        OldGuard = "old-guard",
    }

    /// The lease of the responding agent's host.
    enum LocalLease {
        Valid = "valid",
        Suspended = "suspended",
        Ended = "ended",
    }

    /// The state of the link from a guard to one address of a voter.
    enum LinkState in LinkStatus {
        Up = "up",
        Down = "down",
        Undetermined = "unknown",
    }

    /// The state of a service or a job.
    enum ServiceState in ServiceStatus, GetJobReply {
        Running = "running",
        Ended = "ended",
        Degraded = "degraded",
        Starting = "starting",
        Down = "down",
        Stopped = "stopped",
        Unplaced = "unplaced",
        Crashing = "crashing",
        Idle = "idle",
        Queued = "queued",
    }

    /// The state of an instance.
    enum InstanceState in InstanceStatus {
        Placed = "placed",
        Starting = "starting",
        Running = "running",
        Unhealthy = "unhealthy",
        Stopping = "stopping",
        Stopped = "stopped",
        Failed = "failed",
        Lost = "lost",
    }

    /// The state of a rolling update or restart.
    enum RolloutState in RolloutStatus {
        Done = "done",
        Running = "running",
        Canary = "canary",
        Paused = "paused",
        Reverted = "reverted",
    }

    /// The state of a job's run, or of one of its attempts.
    enum RunState in RunStatus, AttemptStatus {
        Queued = "queued",
        Running = "running",
        Cancelling = "cancelling",
        Succeeded = "succeeded",
        Failed = "failed",
        TimedOut = "timed_out",
        Lost = "lost",
        Cancelled = "cancelled",
    }

    /// The state of the replica set of a promotable service.
    enum ReplicationState in ReplicationStatus {
        Serving = "serving",
        Opening = "opening",
        Electing = "electing",
    }

    /// Whether a promotable service would accept writes after the loss of its primary's host.
    enum FailoverReadiness {
        Ready = "ready",
        NotReady = "not_ready",
        Undetermined = "unknown",
    }

    /// The state of an instance of a promotable service.
    enum ReplicaState in ReplicaStatus {
        Starting = "starting",
        Detached = "detached",
        Copying = "copying",
        Connecting = "connecting",
        Streaming = "streaming",
        Replaying = "replaying",
        Promoting = "promoting",
        Primary = "primary",
        Down = "down",
    }

    /// The stage of a major upgrade of a database.
    enum UpgradeState in UpgradeStatus {
        Checking = "checking",
        Checked = "checked",
        Converting = "converting",
        Switching = "switching",
        Upgraded = "upgraded",
        Verifying = "verifying",
        Reverting = "reverting",
        RolledBack = "rolled_back",
        Finished = "finished",
        Failed = "failed",
    }

    /// The role of an instance of a promotable service.
    enum ReplicaRole {
        Primary = "primary",
        Standby = "standby",
        Undetermined = "unknown",
    }

    /// The state of the volumes of a service.
    enum VolumeSetState in VolumeSetStatus {
        Pending = "pending",
        Creating = "creating",
        Redundant = "redundant",
        Degraded = "degraded",
        Unavailable = "unavailable",
        Undetermined = "unknown",
    }

    /// Whether recent probes show that the volumes of a service can fail over.
    enum VolumeRedundancy {
        Confirmed = "confirmed",
        Missing = "missing",
        Undetermined = "unknown",
    }

    /// The state of one copy of a service's volumes.
    enum CopyState in VolumeCopyStatus {
        Current = "current",
        Copying = "copying",
        Stale = "stale",
        Failed = "failed",
        Creating = "creating",
        Undetermined = "unknown",
    }

    /// The role of one copy of a service's volumes.
    enum CopyRole {
        Primary = "primary",
        Secondary = "secondary",
        Undetermined = "unknown",
    }

    /// The state of a volume's snapshot.
    enum SnapshotState in VolumeSnapshotStatus {
        Pending = "pending",
        Ready = "ready",
        Failed = "failed",
        Undetermined = "unknown",
    }

    /// Whether an instance is ready for clients.
    enum EndpointState in Endpoint {
        Ready = "ready",
        Starting = "starting",
        Unhealthy = "unhealthy",
        Leaving = "leaving",
        Lost = "lost",
        NotServing = "not_serving",
        NoAddress = "no_address",
    }

    /// Whether the requests of a route are served.
    enum RouteState in RouteStatus {
        Ready = "ready",
        Pending = "pending",
        Down = "down",
        Stopped = "stopped",
        Undetermined = "unknown",
    }

    /// The state of a service with routes, as its visitors see it.
    enum SiteState in SiteStatus {
        Serving = "serving",
        Degraded = "degraded",
        Down = "down",
        Starting = "starting",
        Stopped = "stopped",
        Undetermined = "unknown",
    }

    /// The source of a routed host's certificate.
    enum CertificateSource {
        Acme = "acme",
        Secret = "secret",
    }

    /// The state of a routed host's certificate.
    enum CertificateState in RouteCertificate {
        Valid = "valid",
        Expiring = "expiring",
        Expired = "expired",
        Pending = "pending",
        Missing = "missing",
        Undetermined = "unknown",
    }

    /// The state of the HAProxy of an ingress node.
    enum IngressState in IngressNodeStatus {
        Up = "up",
        Starting = "starting",
        Failed = "failed",
        Lost = "lost",
        Undetermined = "unknown",
    }

    /// The state of a task's file on its host.
    enum FileState in FileStatus {
        Current = "current",
        Pending = "pending",
        Failed = "failed",
    }

    /// The state of a failover.
    enum RecoveryState in Recovery {
        InProgress = "in-progress",
        Recovered = "recovered",
        Returned = "returned",
        Abandoned = "abandoned",
    }

    /// The state of the cluster's backups.
    enum BackupState in BackupsView {
        None = "none",
        Manual = "manual",
        Pending = "pending",
        Ok = "ok",
        Failing = "failing",
        Stale = "stale",
        Held = "held",
    }

    /// The condition of a service's backups.
    enum BackupCondition {
        Ok = "ok",
        Pending = "pending",
        Untested = "untested",
        Stale = "stale",
        Failing = "failing",
        Gap = "gap",
        Disabled = "disabled",
        External = "external",
        Uncovered = "uncovered",
        Closed = "closed",
    }

    /// The stage of the restore of a service's data.
    enum DataRestoreStage {
        Preparing = "preparing",
        Stopping = "stopping",
        Restored = "restored",
        Reverting = "reverting",
        RolledBack = "rolled_back",
        Finished = "finished",
        Failed = "failed",
    }

    /// The state of a disaster recovery.
    enum RestoreState {
        None = "none",
        Held = "held",
        Finished = "finished",
        Copy = "copy",
    }

    /// The state of a former host during a disaster recovery.
    enum RestoreHostState {
        Undetermined = "unknown",
        Followed = "followed",
        ConfirmedOff = "confirmed-off",
    }

    /// The state of a fence device for one node.
    enum PlugState {
        Tested = "tested",
        Untested = "untested",
        Failed = "failed",
        Refuted = "refuted",
        NoSuchNode = "unknown",
    }

    /// The result of a fence.
    enum FenceResult {
        Succeeded = "succeeded",
        Failed = "failed",
        Refuted = "refuted",
    }

    /// The state of a hook's deliveries.
    enum HookState {
        Ok = "ok",
        Failing = "failing",
        Untested = "untested",
    }

    /// The effect of a command on a service's spec.
    enum ApplyResult {
        Created = "created",
        Changed = "changed",
        Unchanged = "unchanged",
        Removed = "removed",
    }

    /// The planned action for an instance or a service.
    enum PlanAction {
        Keep = "keep",
        Start = "start",
        Stop = "stop",
        Move = "move",
        Restart = "restart",
        Replace = "replace",
        Unplaced = "unplaced",
        Create = "create",
        Change = "change",
        Remove = "remove",
        Switchover = "switchover",
        Failover = "failover",
        Attention = "attention",
    }
}

impl From<slot::InstanceState> for InstanceState {
    fn from(value: slot::InstanceState) -> Self {
        match value {
            slot::InstanceState::Placed => Self::Placed,
            slot::InstanceState::Starting => Self::Starting,
            slot::InstanceState::Running => Self::Running,
            slot::InstanceState::Unhealthy => Self::Unhealthy,
            slot::InstanceState::Stopping => Self::Stopping,
            slot::InstanceState::Stopped => Self::Stopped,
            slot::InstanceState::Failed => Self::Failed,
            slot::InstanceState::Lost => Self::Lost,
        }
    }
}

impl From<RunOutcome> for RunState {
    fn from(value: RunOutcome) -> Self {
        match value {
            RunOutcome::Succeeded => Self::Succeeded,
            RunOutcome::Failed => Self::Failed,
            RunOutcome::TimedOut => Self::TimedOut,
            RunOutcome::Lost => Self::Lost,
            RunOutcome::Cancelled => Self::Cancelled,
        }
    }
}

impl From<Activity> for ReplicaState {
    fn from(value: Activity) -> Self {
        match value {
            Activity::Starting => Self::Starting,
            Activity::Detached => Self::Detached,
            Activity::Copying => Self::Copying,
            Activity::Connecting => Self::Connecting,
            Activity::Streaming => Self::Streaming,
            Activity::Promoting => Self::Promoting,
            Activity::Primary => Self::Primary,
        }
    }
}

impl From<Readiness> for EndpointState {
    fn from(value: Readiness) -> Self {
        match value {
            Readiness::Ready => Self::Ready,
            Readiness::Starting => Self::Starting,
            Readiness::Unhealthy => Self::Unhealthy,
            Readiness::Leaving => Self::Leaving,
            Readiness::Lost => Self::Lost,
            Readiness::NotServing => Self::NotServing,
            Readiness::NoAddress => Self::NoAddress,
        }
    }
}

impl InstanceState {
    /// Returns whether the instance no longer counts as running on its node.
    pub fn is_over(&self) -> bool {
        match self {
            Self::Stopped | Self::Failed | Self::Lost => true,
            Self::Placed
            | Self::Starting
            | Self::Running
            | Self::Unhealthy
            | Self::Stopping
            | Self::Unknown(_) => false,
        }
    }
}

impl NodeState {
    /// Returns whether the node should respond but does not.
    pub fn is_unresponsive(&self) -> bool {
        match self {
            Self::Suspect | Self::Lost => true,
            Self::Joining | Self::Alive | Self::Left | Self::Unknown(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_keep_their_text() {
        let cases = [
            ("up", AgentState::Up),
            ("unknown", AgentState::Undetermined),
            ("hibernating", AgentState::Unknown("hibernating".to_owned())),
            ("", AgentState::default()),
        ];
        for (text, state) in cases {
            assert_eq!(AgentState::from(text), state);
            assert_eq!(state.to_string(), text);
            assert_eq!(json!(state), json!(text));
        }
        let run = pb::RunStatus { state: "timed_out".to_owned(), ..Default::default() };
        assert_eq!(run.state(), RunState::TimedOut);
    }

    #[test]
    fn the_schema_lists_the_known_values_and_allows_others() {
        let schema = AgentState::json_schema(&mut SchemaGenerator::default()).to_value();
        assert_eq!(schema["type"], "string");
        assert_eq!(schema["x-extensible-enum"], json!(["up", "down", "unknown"]));
        assert!(schema.get("enum").is_none());
    }
}
