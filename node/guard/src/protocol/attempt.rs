//! The guard's record of one attempt of a job (LEASES.md R23).

use muster_core::id::{Generation, SlotId, TaskName};
use serde::{Deserialize, Serialize};

use super::{ExitHow, Refusal};

/// Opens the record of an attempt unless it exists, and optionally ends the attempt. It may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptOrder {
    /// The job's slot.
    pub slot: SlotId,
    /// The placement.
    pub generation: Generation,
    /// The time limit, counted from the order that opened the record.
    pub timeout_ms: Option<u64>,
    /// Ends the attempt, unless it has a verdict already.
    pub verdict: Option<Verdict>,
}

/// The first event that ended an attempt. From then on the guard stops its tasks and starts no more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The agent ended it: all tasks had succeeded, or the placement was revoked.
    Closed,
    /// A task failed, or the holder of a mount exited.
    Exited {
        /// The task.
        task: TaskName,
        /// How it ended.
        how: ExitHow,
        /// Whether it had reported readiness, after which a runner's exit status is that of its program.
        was_ready: bool,
    },
    /// The guard could not execute the command of a task.
    Refused {
        /// The task.
        task: TaskName,
        /// The cause.
        refusal: Refusal,
    },
    /// The agent could not prepare the start of a task.
    NotStarted {
        /// The task.
        task: TaskName,
        /// The cause.
        why: String,
    },
    /// Its time limit has passed.
    TimedOut,
    /// A task was stopped or killed for another reason, such as the end of the lease or of the guard.
    Interrupted {
        /// The task.
        task: TaskName,
    },
}

/// The progress of an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptRecord {
    /// The tasks that were started. None of them can be started again.
    pub started: Vec<TaskName>,
    /// The running tasks that have reported readiness.
    pub ready: Vec<TaskName>,
    /// The tasks that exited with status 0 without having been asked to stop, and are cleaned up.
    pub succeeded: Vec<TaskName>,
    /// `None` while it is in progress.
    pub verdict: Option<Verdict>,
    /// Whether a task still runs or is being cleaned up.
    pub is_alive: bool,
    /// The time until its limit.
    pub remaining_ms: Option<u64>,
    /// Whether the guard has no valid lease, or is about to give it up.
    pub is_session_ending: bool,
}
