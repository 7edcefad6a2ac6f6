//! Operator requests to a running task.

use muster_core::id::{SlotId, TaskName};
use serde::{Deserialize, Serialize};

use super::ExitHow;
#[cfg(doc)]
use super::{Refusal, Reply};

/// An operator's request to one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskCall {
    /// The slot.
    pub slot: SlotId,
    /// The task.
    pub task: TaskName,
    /// The operation.
    pub call: Call,
}

/// An operation on a running task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    /// Sends one signal to all processes of the task. Returns [`Reply::Ok`] once the request has been sent to the task's init.
    SignalAll {
        /// The signal's number.
        signal: i32,
    },
    /// Runs a command inside the task, with its namespaces, cgroup, user, working directory and environment. Returns [`Reply::Ok`]
    /// once the request has been sent to the task's init. The rest of the exchange uses the agent's own socket, so that neither the
    /// guard nor the init handles the command's input and output:
    ///
    /// ```text
    ///   command's watcher ──connects──▶ agent
    ///                     ◀── one byte, with standard input, output and error ── agent
    ///                     ◀── a frame: RunOrder ── agent
    ///                     ── a frame: RunOutcome ──▶ agent
    /// ```
    /// If the agent sends one descriptor instead of three, it is a terminal for the command. The watcher acknowledges it with one
    /// byte before reading the order; an older watcher disconnects.
    ///
    /// The command's descendants are killed when it exits. It is killed with them when the agent disconnects or the task ends.
    Run {
        /// The path of the socket.
        socket: String,
    },
}

/// The command of an exec session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOrder {
    /// The command and its arguments. A name without a slash is looked up in the task's PATH.
    pub argv: Vec<String>,
    /// The terminal type, passed in `TERM`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<String>,
}

/// The result of an exec session, sent after its remaining processes have been killed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunOutcome {
    /// The command exited.
    Ended(ExitHow),
    /// The command could not be executed.
    Failed {
        /// A human-readable cause.
        reason: String,
        /// The exit status that a shell would return.
        status: i32,
    },
}
