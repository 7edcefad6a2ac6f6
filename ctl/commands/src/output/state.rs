//! The colours of status values.

use std::fmt::Display;

use muster_view::state::{
    AgentState, ApplyResult, BackupCondition, CertificateState, CopyState, EndpointState, FenceResult,
    FileState, HookState, IngressState, InstanceState, NodeState, PlanAction, PlugState, RouteState,
    RunState, ServiceState, SiteState, VolumeSetState,
};

use super::Paint;

/// A status value that is shown in a colour.
pub trait Painted: Display {
    /// The colour of this value.
    fn paint(&self) -> Paint;
}

impl Painted for NodeState {
    fn paint(&self) -> Paint {
        match self {
            Self::Alive => Paint::Good,
            Self::Joining | Self::Suspect => Paint::Warn,
            Self::Lost => Paint::Bad,
            Self::Left => Paint::Dim,
            Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for AgentState {
    fn paint(&self) -> Paint {
        match self {
            Self::Up => Paint::Good,
            Self::Down => Paint::Bad,
            Self::Undetermined | Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for ServiceState {
    fn paint(&self) -> Paint {
        match self {
            Self::Running | Self::Idle => Paint::Good,
            Self::Degraded | Self::Starting | Self::Queued => Paint::Warn,
            Self::Unplaced | Self::Crashing | Self::Down => Paint::Bad,
            Self::Ended | Self::Stopped => Paint::Dim,
            Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for InstanceState {
    fn paint(&self) -> Paint {
        match self {
            Self::Running => Paint::Good,
            Self::Placed | Self::Starting | Self::Unhealthy | Self::Stopping => Paint::Warn,
            Self::Failed | Self::Lost => Paint::Bad,
            Self::Stopped => Paint::Dim,
            Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for VolumeSetState {
    fn paint(&self) -> Paint {
        match self {
            Self::Redundant => Paint::Good,
            Self::Pending | Self::Creating | Self::Degraded | Self::Undetermined => Paint::Warn,
            Self::Unavailable => Paint::Bad,
            Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for CopyState {
    fn paint(&self) -> Paint {
        match self {
            Self::Current => Paint::Good,
            Self::Creating | Self::Copying | Self::Undetermined => Paint::Warn,
            Self::Stale | Self::Failed => Paint::Bad,
            Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for RunState {
    fn paint(&self) -> Paint {
        match self {
            Self::Running | Self::Succeeded => Paint::Good,
            Self::Queued | Self::Cancelling => Paint::Warn,
            Self::Failed | Self::TimedOut | Self::Lost => Paint::Bad,
            Self::Cancelled => Paint::Dim,
            Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for EndpointState {
    fn paint(&self) -> Paint {
        match self {
            Self::Ready => Paint::Good,
            Self::Lost | Self::NoAddress => Paint::Bad,
            Self::Starting | Self::Unhealthy | Self::Leaving | Self::NotServing | Self::Unknown(_) => {
                Paint::Warn
            }
        }
    }
}

impl Painted for SiteState {
    fn paint(&self) -> Paint {
        match self {
            Self::Serving => Paint::Good,
            Self::Degraded | Self::Starting | Self::Undetermined => Paint::Warn,
            Self::Down => Paint::Bad,
            Self::Stopped => Paint::Dim,
            Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for RouteState {
    fn paint(&self) -> Paint {
        match self {
            Self::Ready => Paint::Good,
            Self::Pending | Self::Undetermined => Paint::Warn,
            Self::Down => Paint::Bad,
            Self::Stopped => Paint::Dim,
            Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for CertificateState {
    fn paint(&self) -> Paint {
        match self {
            Self::Valid => Paint::Good,
            Self::Expiring | Self::Pending | Self::Undetermined => Paint::Warn,
            Self::Expired | Self::Missing => Paint::Bad,
            Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for IngressState {
    fn paint(&self) -> Paint {
        match self {
            Self::Up => Paint::Good,
            Self::Starting | Self::Undetermined => Paint::Warn,
            Self::Failed | Self::Lost => Paint::Bad,
            Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for FileState {
    fn paint(&self) -> Paint {
        match self {
            Self::Current => Paint::Good,
            Self::Failed => Paint::Bad,
            Self::Pending | Self::Unknown(_) => Paint::Warn,
        }
    }
}

impl Painted for PlugState {
    fn paint(&self) -> Paint {
        match self {
            Self::Tested => Paint::Good,
            Self::Failed | Self::Refuted => Paint::Bad,
            Self::Untested | Self::NoSuchNode | Self::Unknown(_) => Paint::Warn,
        }
    }
}

impl Painted for FenceResult {
    fn paint(&self) -> Paint {
        match self {
            Self::Succeeded => Paint::Good,
            Self::Failed | Self::Refuted => Paint::Bad,
            Self::Unknown(_) => Paint::Warn,
        }
    }
}

impl Painted for BackupCondition {
    fn paint(&self) -> Paint {
        match self {
            Self::Ok => Paint::Good,
            Self::Pending | Self::Untested | Self::Uncovered => Paint::Warn,
            Self::Stale | Self::Failing | Self::Gap => Paint::Bad,
            Self::Disabled | Self::Closed => Paint::Dim,
            Self::External | Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for HookState {
    fn paint(&self) -> Paint {
        match self {
            Self::Ok => Paint::Good,
            Self::Failing => Paint::Bad,
            Self::Untested | Self::Unknown(_) => Paint::Warn,
        }
    }
}

impl Painted for ApplyResult {
    fn paint(&self) -> Paint {
        match self {
            Self::Created => Paint::Good,
            Self::Changed => Paint::Warn,
            Self::Removed => Paint::Bad,
            Self::Unchanged => Paint::Dim,
            Self::Unknown(_) => Paint::Plain,
        }
    }
}

impl Painted for PlanAction {
    fn paint(&self) -> Paint {
        match self {
            Self::Start | Self::Create => Paint::Good,
            Self::Unplaced | Self::Remove | Self::Stop => Paint::Bad,
            Self::Keep => Paint::Dim,
            Self::Move
            | Self::Restart
            | Self::Replace
            | Self::Change
            | Self::Switchover
            | Self::Failover
            | Self::Attention
            | Self::Unknown(_) => Paint::Warn,
        }
    }
}
