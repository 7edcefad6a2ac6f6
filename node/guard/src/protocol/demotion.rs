//! The report that a real-time process occupied a CPU and was demoted.

use std::fmt;

use muster_core::id::{SlotId, TaskName};
use serde::{Deserialize, Serialize};

/// A process had ordinary priority for a moment, because it had used a CPU for too long at real-time priority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demotion {
    /// The process.
    pub process: DemotedProcess,
    /// The time since then.
    pub ago_ms: u64,
}

/// One of the guard's real-time processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DemotedProcess {
    /// The guard itself.
    Guard,
    /// A shim.
    Shim,
    /// The init of a task.
    Init {
        /// The slot.
        slot: SlotId,
        /// The task.
        task: TaskName,
        /// Unused. An agent of 0.6.0 requires the field.
        #[serde(default)]
        is_outdated: bool,
    },
}

impl fmt::Display for DemotedProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Guard => f.write_str("the guard"),
            Self::Shim => f.write_str("a shim"),
            Self::Init { slot, task, .. } => write!(f, "the init of task {task} of {slot}"),
        }
    }
}
