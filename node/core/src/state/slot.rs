//! Slots and their placements.

use std::time::Duration;

use super::crash_loop::Crashes;
use super::task_update::TaskUpdate;
use crate::id::{Generation, NodeId, Revision, SessionId};
use crate::plan::Target;
use crate::spec::port::AssignedPorts;
use crate::time::Timestamp;

/// One slot of a service. It holds at most one placement if the service is exclusive; otherwise the newest one
/// counts and older ones are superseded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slot {
    /// Its placements, oldest first.
    pub placements: Vec<Placement>,
    /// Failures by node, newest last, at most [`KEPT_FAILURES`].
    pub failures: Vec<Failure>,
    /// The node that an operator requested. The next placement clears it, so that no constraint remains.
    pub requested_node: Option<NodeId>,
    /// The time since which it has had no placement although it should have one.
    pub vacant_since: Option<Timestamp>,
    /// Its latest consecutive crashes, on any node. They are stored from feature level 15 on.
    pub crashes: Option<Box<Crashes>>,
}

/// The number of failures that a slot retains.
pub const KEPT_FAILURES: usize = 16;

/// The assignment of an instance to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub node: NodeId,
    /// Its session; `None` for an instance that runs without one (R13).
    pub session: Option<SessionId>,
    /// The fencing token.
    pub generation: Generation,
    pub phase: Phase,
    /// The latest report from its agent.
    pub observed: Observed,
    /// The reason for the placement.
    pub reason: String,
    /// When it was placed.
    pub since: Timestamp,
    /// It replaced an instance in a rollout, and has not yet been healthy for long enough.
    pub on_trial: bool,
    /// The revision that created the spec which it runs ([`Service::made`](super::service::Service::made)); 0 if placed by older
    /// agents, which do not record it.
    pub made: Revision,
    /// The numbers of its automatic ports.
    pub ports: AssignedPorts,
    /// An update has placed it beyond the service's count, and stops it when the other instances have been restarted.
    pub is_extra: bool,
    /// The latest update that has restarted only some of its tasks.
    pub update: Option<Box<TaskUpdate>>,
}

/// The desired state of a placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The instance should run.
    Active,
    /// The instance must stop, and the stop must be reported. With a target, the slot is placed there in the same apply.
    Revoking {
        /// The slot's next location.
        target: Option<Target>,
        /// When it was revoked.
        since: Timestamp,
    },
    /// Its node's session was closed; a non-exclusive instance may still run there (R13).
    Orphaned {
        /// When the session was closed.
        since: Timestamp,
    },
}

/// An agent's report on an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    pub state: InstanceState,
    /// When the instance entered this state.
    pub since: Timestamp,
    /// Restarts on this node under this placement.
    pub restarts: u32,
    /// Optional human-readable details.
    pub message: Option<String>,
}

/// The state of an instance, as users see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InstanceState {
    /// Assigned, but its agent has not started it yet.
    Placed,
    /// Its tasks are being started.
    Starting,
    /// All tasks run, and are healthy where that is checked.
    Running,
    /// It runs, but a health check fails.
    Unhealthy,
    /// It is being stopped.
    Stopping,
    /// It was stopped.
    Stopped,
    /// A task exited or could not be started.
    Failed,
    /// Its node is lost; it may still run if it is not exclusive.
    Lost,
}

impl InstanceState {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Placed => "placed",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Unhealthy => "unhealthy",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
            Self::Lost => "lost",
        }
    }
}

/// One failure of an instance on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub node: NodeId,
    pub at: Timestamp,
    /// Describes the failure.
    pub message: String,
    /// Whether the node has recovered since: the instance has run there again, or a requirement that the host lacked is met
    /// again.
    pub is_resolved: bool,
    /// The restarts that preceded it on that node. `None` for a job, and if it was recorded below feature level 15.
    pub restarts: Option<u32>,
}

impl Failure {
    /// The number of restarts that preceded it on its node.
    #[must_use]
    pub fn restart_count(&self) -> u32 {
        self.restarts.unwrap_or_else(|| crate::lifecycle::restarts_in_old_message(&self.message))
    }
}

impl Slot {
    /// The current placement: the newest one, unless a plan has chosen to keep an older one.
    #[must_use]
    pub fn current(&self) -> Option<&Placement> {
        self.placements.last()
    }

    /// The placement of that generation.
    #[must_use]
    pub fn placement(&self, generation: Generation) -> Option<&Placement> {
        self.placements.iter().find(|p| p.generation == generation)
    }

    /// The latest failure on a node, unless the node has recovered since.
    #[must_use]
    pub fn unresolved_failure(&self, node: NodeId) -> Option<&Failure> {
        self.failures.iter().rfind(|failure| failure.node == node).filter(|failure| !failure.is_resolved)
    }

    /// Whether the slot has no state worth storing.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.placements.is_empty()
            && self.failures.is_empty()
            && self.requested_node.is_none()
            && self.vacant_since.is_none()
    }
}

impl Placement {
    /// The revision of its latest [`TaskUpdate`]; 0 if it has had none.
    #[must_use]
    pub fn updated(&self) -> Revision {
        self.update.as_ref().map_or(Revision(0), |update| update.revision)
    }

    /// The revision at which it got the version that it runs.
    #[must_use]
    pub fn started(&self) -> Revision {
        self.updated().max(Revision(self.generation.0))
    }

    /// Whether it runs and is healthy.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.observed.state == InstanceState::Running && matches!(self.phase, Phase::Active)
    }

    /// Whether it has been running for at least `time`.
    #[must_use]
    pub fn has_run_for(&self, time: Duration, now: Timestamp) -> bool {
        self.is_running() && now >= self.observed.since.plus(time)
    }

    /// Whether a task has failed, and has not come up since.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.observed.state == InstanceState::Failed
            || (self.observed.state == InstanceState::Starting && self.observed.restarts > 0)
    }

    /// Whether it is being stopped.
    #[must_use]
    pub fn is_revoking(&self) -> bool {
        matches!(self.phase, Phase::Revoking { .. })
    }

    /// Whether its node's session was closed while it was placed.
    #[must_use]
    pub fn is_orphaned(&self) -> bool {
        matches!(self.phase, Phase::Orphaned { .. })
    }
}
