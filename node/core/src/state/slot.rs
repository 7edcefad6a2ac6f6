//! Slots and their placements.

use std::time::Duration;

use crate::id::{Generation, NodeId, Revision, SessionId};
use crate::plan::Target;
use crate::time::Timestamp;

/// One slot of a service. It holds at most one placement if the service is exclusive; otherwise the newest one
/// counts and older ones are superseded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slot {
    /// Its placements, oldest first.
    pub placements: Vec<Placement>,
    /// Failures by node, newest last, at most [`KEPT_FAILURES`].
    pub failures: Vec<Failure>,
    /// Where an operator wishes it next; used up by the next placement, so that no constraint stays behind.
    pub requested_node: Option<NodeId>,
    /// Since when it has no placement although it should have one.
    pub vacant_since: Option<Timestamp>,
}

/// How many failures a slot remembers.
pub const KEPT_FAILURES: usize = 16;

/// An instance's place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// Where.
    pub node: NodeId,
    /// Under which session; none for an instance that runs without one (R13).
    pub session: Option<SessionId>,
    /// The fencing token.
    pub generation: Generation,
    /// What should happen to it.
    pub phase: Phase,
    /// What its agent said last.
    pub observed: Observed,
    /// Why it is here.
    pub reason: String,
    /// When it was placed.
    pub since: Timestamp,
    /// It took the place of an instance that was started anew, and has not been healthy for long enough since.
    pub on_trial: bool,
    /// The revision that made the declaration which it runs ([`Service::made`](super::service::Service::made)). 0: placed by
    /// agents that don't know.
    pub made: Revision,
}

/// What should happen to a placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Run.
    Active,
    /// Stop, then tell. With a target, the slot goes there in the same apply.
    Revoking {
        /// Where next.
        target: Option<Target>,
        /// Since when.
        since: Timestamp,
    },
    /// Its node's session was closed; a non-exclusive instance may still run there (R13).
    Orphaned {
        /// Since when.
        since: Timestamp,
    },
}

/// What an agent said about an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    /// Its state.
    pub state: InstanceState,
    /// Since when.
    pub since: Timestamp,
    /// Restarts on this node under this placement.
    pub restarts: u32,
    /// In words.
    pub message: Option<String>,
}

/// The state of an instance, as users see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InstanceState {
    /// Assigned; its agent has not begun.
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
    /// A task ended or could not be started.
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
    /// Where.
    pub node: NodeId,
    /// When.
    pub at: Timestamp,
    /// In words.
    pub message: String,
    /// Whether the node has recovered since: the instance has run there again, or a need that the host lacked is back.
    pub is_resolved: bool,
}

impl Slot {
    /// The placement that counts: the newest that is not adrift, or else the newest.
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

    /// Whether nothing needs to be remembered about it.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.placements.is_empty()
            && self.failures.is_empty()
            && self.requested_node.is_none()
            && self.vacant_since.is_none()
    }
}

impl Placement {
    /// Whether it runs and is healthy.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.observed.state == InstanceState::Running && matches!(self.phase, Phase::Active)
    }

    /// Whether it has been running for so long.
    #[must_use]
    pub fn has_run_for(&self, time: Duration, now: Timestamp) -> bool {
        self.is_running() && now >= self.observed.since.plus(time)
    }

    /// Whether it is on its way out.
    #[must_use]
    pub fn is_revoking(&self) -> bool {
        matches!(self.phase, Phase::Revoking { .. })
    }

    /// Whether its node's session was closed under it.
    #[must_use]
    pub fn is_orphaned(&self) -> bool {
        matches!(self.phase, Phase::Orphaned { .. })
    }
}
