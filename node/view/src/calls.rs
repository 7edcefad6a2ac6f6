//! Results of signaling or reloading tasks.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::some;

/// The results of a signal or a reload.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Called {
    /// One entry for each task.
    pub tasks: Vec<CalledTask>,
}

/// The result for one task.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CalledTask {
    /// SERVICE/INDEX.
    pub instance: String,
    /// The node that runs the task.
    pub node: String,
    /// Task name; null if the host could not be reached.
    pub task: Option<String>,
    /// The reason for the failure; null on success.
    pub problem: Option<String>,
}

impl From<pb::CallReply> for Called {
    fn from(wire: pb::CallReply) -> Self {
        let task = |task: pb::CalledTask| CalledTask {
            instance: task.instance,
            node: task.node,
            task: some(&task.task),
            problem: some(&task.problem),
        };
        Self { tasks: wire.tasks.into_iter().map(task).collect() }
    }
}

impl Called {
    /// Returns whether every call succeeded.
    pub fn is_done(&self) -> bool {
        self.tasks.iter().all(|task| task.problem.is_none())
    }
}
