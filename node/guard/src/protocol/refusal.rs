//! The errors that the guard returns to clients.

use muster_core::id::{BootId, Generation, SessionId};
use serde::{Deserialize, Serialize};

/// The reason why a request was refused. A refused request changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The client and the guard have no protocol version in common.
    #[error("the guard supports protocol versions {lowest} to {highest}")]
    Version {
        /// The lowest version that the guard supports.
        lowest: u32,
        /// The highest version that the guard supports.
        highest: u32,
    },
    /// The first request was not `Hello`.
    #[error("the first request must be Hello")]
    NoHello,
    /// The request requires the agent role.
    #[error("only the agent may do this")]
    NotAgent,
    /// This build does not know the request, or its content is malformed.
    #[error("unknown or malformed request: {reason}")]
    UnknownRequest {
        /// The decoder's error message.
        reason: String,
    },
    /// There is no valid lease.
    #[error("there is no valid lease")]
    NoValidLease,
    /// The request names a session that the guard does not hold.
    #[error("the guard's session is {}", held.map_or("none".to_owned(), |s| s.to_string()))]
    WrongSession {
        /// The guard's session, if any.
        held: Option<SessionId>,
    },
    /// The session was opened for another start of the guard.
    #[error("this is guard boot {boot}")]
    WrongBoot {
        /// This guard's boot ID.
        boot: BootId,
    },
    /// The previous session is still closing. The client should retry.
    #[error("session {session} is still closing")]
    SessionEnding {
        /// The old session.
        session: SessionId,
    },
    /// The session grant is invalid.
    #[error("the session grant is invalid: {reason}")]
    BadGrant {
        /// The cause.
        reason: String,
    },
    /// The generation, or a higher one, was revoked.
    #[error("generations up to {revoked} of this slot were revoked")]
    GenerationRevoked {
        /// The highest revoked generation.
        revoked: Generation,
    },
    /// R23: the attempt of a job has started this task before, or has ended.
    #[error("generation {generation} of this job has already run the task, or has ended")]
    Spent {
        /// The generation of the attempt.
        generation: Generation,
    },
    /// This task, or another generation of the slot, is still running.
    #[error("generation {running} of this slot is still running")]
    SlotBusy {
        /// The running generation.
        running: Generation,
    },
    /// No such task is running.
    #[error("no such task is running")]
    NoSuchTask,
    /// The task cannot be bound to the lease, because it was not started as promotable.
    #[error("the task was not started as promotable")]
    NotPromotable,
    /// An internal limit of the guard was reached.
    #[error("the guard has reached its limit of {limit} {what}")]
    TooMany {
        /// The limited resource.
        what: String,
        /// The limit.
        limit: u64,
    },
    /// A field of the request is invalid, such as a command that is empty or contains a NUL byte.
    #[error("the task's {field} is invalid: {reason}")]
    BadSpec {
        /// The name of the field.
        field: String,
        /// The cause.
        reason: String,
    },
    /// The command does not exist.
    #[error("command '{path}' not found")]
    CommandNotFound {
        /// The command.
        path: String,
    },
    /// The command is not executable.
    #[error("'{path}' is not executable")]
    CommandNotExecutable {
        /// The command.
        path: String,
    },
    /// The user does not exist.
    #[error("user '{user}' does not exist")]
    NoSuchUser {
        /// The user.
        user: String,
    },
    /// The group does not exist.
    #[error("group '{group}' does not exist")]
    NoSuchGroup {
        /// The group.
        group: String,
    },
    /// The working directory does not exist or can't be entered.
    #[error("cannot change to directory '{path}'")]
    NoSuchDirectory {
        /// The directory.
        path: String,
    },
    /// The guard lacks the privilege to switch users.
    #[error("the guard lacks the privilege to switch to user '{user}'")]
    MayNotBecome {
        /// The user.
        user: String,
    },
    /// Any other step of the start failed.
    #[error("cannot {step}: errno {errno}")]
    StartFailed {
        /// The step, as a verb phrase.
        step: String,
        /// The errno.
        errno: i32,
    },
    /// The task was killed while it was being started.
    #[error("killed during start-up")]
    KilledAtStart,
    /// The new binary did not pass `--check-handover`, or can't be executed.
    #[error("'{exe}' cannot take over: {reason}")]
    CannotTakeOver {
        /// The binary.
        exe: String,
        /// The cause.
        reason: String,
    },
    /// The watchdog cannot be armed, or a task needs one and none is armed.
    #[error("the watchdog cannot be used: {reason}")]
    Watchdog {
        /// The cause and the remedy.
        reason: String,
    },
    /// The guard is shutting down.
    #[error("the guard is stopping")]
    Stopping,
}
