//! Task specs and task status in the guard protocol.

use std::collections::BTreeMap;

use muster_core::id::{Generation, SlotId, TaskName};
pub use muster_core::spec::KillMode;
use serde::{Deserialize, Serialize};

use super::{Enforcement, EnvText};

/// How a task is bound to the lease (LEASES.md R4, R13).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Binding {
    /// Needs a valid lease to start, and is killed before the lease expires.
    Exclusive,
    /// Runs with or without a lease.
    Free,
    /// Free until `SetPrimary` binds it to the lease.
    Promotable,
}

/// A command and its execution environment. Guards with an older protocol version ignore the fields marked with a later one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSpec {
    /// The command and its arguments. A name without a slash is looked up in the PATH of `env`.
    pub argv: Vec<String>,
    /// User name or number; `None`: the guard's.
    #[serde(default)]
    pub user: Option<String>,
    /// Group name or number; `None`: the user's.
    #[serde(default)]
    pub group: Option<String>,
    /// Working directory; `None`: `/`.
    #[serde(default)]
    pub directory: Option<String>,
    /// The name of a directory under `/run` that is created for the task's user. Its path is passed in `RUNTIME_DIRECTORY`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime_directory: Option<String>,
    /// The name of such a directory under `/var/lib`. Its path is passed in `STATE_DIRECTORY`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_directory: Option<String>,
    /// Mount points that are kept busy, so that they are not unmounted while the task runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<String>,
    /// For a command that holds a resource that SIGKILL would not release in time, such as a file system. The command receives this
    /// signal shortly before SIGKILL; the kernel also sends it if the guard exits. The task therefore has no PID namespace, and
    /// must exit by itself without leaving processes behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release_signal: Option<i32>,
    /// Whether to start the task in the mount namespace of the slot's newest task with a `release_signal`. The start is refused if
    /// no such task is running.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub among_held: bool,
    /// The complete environment. PATH has a default, and HOME, USER, LOGNAME and SHELL default to the user's. `MUSTER_GUARD` lets
    /// the next guard find the processes that a killed guard left running.
    #[serde(default)]
    pub env: BTreeMap<String, EnvText>,
    /// Files with further variables, which override `env`. A path prefixed with `-` is optional.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env_files: Vec<String>,
    /// Whether the task may bind ports below 1024 as a non-root user.
    #[serde(default)]
    pub low_ports: bool,
    /// The file mode creation mask; `None`: the guard's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub umask: Option<u32>,
    /// Resource limits.
    #[serde(default)]
    pub limits: Limits,
    /// The signal for a graceful stop; `None`: SIGTERM.
    #[serde(default)]
    pub stop_signal: Option<i32>,
    /// Which processes receive the stop signal.
    #[serde(default, skip_serializing_if = "is_usual")]
    pub kill_mode: KillMode,
    /// The grace period for a stop that the guard initiates, in milliseconds. It does so when it shuts down, and when the
    /// controller requests a release while no agent is connected.
    #[serde(default)]
    pub stop_grace_ms: u64,
    /// The log file for the task's output; `None` discards the output.
    #[serde(default)]
    pub log: Option<LogSpec>,
    /// The processing applied to each line of output.
    #[serde(default)]
    pub log_lines: LogLines,
    /// Whether the agent will send `RunCheck`. If so, the health check process is started before the command.
    #[serde(default)]
    pub checks: bool,
    /// The secrets that are removed from the logged output of failed checks. Guards that ignore this field log no such output.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hidden: Vec<EnvText>,
    /// Whether the task reports readiness through `NOTIFY_SOCKET`, as under systemd.
    #[serde(default)]
    pub notify: bool,
    /// The command that removes the kernel state that the task leaves behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_up: Option<CleanUp>,
    /// R22: the watchdog resets the host if the task or its clean-up outlasts the lease. The task is refused without an armed
    /// watchdog.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub watchdog: bool,
    /// Whether a guard that shuts down keeps the task until its other tasks have stopped and its session has ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stops_last: bool,
    /// R29: how long the task may stay suspended after the lease has expired, in milliseconds. With 0 it is killed instead. A slot
    /// is suspended only if all of its tasks that are bound to the lease can be. A task with `notify` can be once it is ready.
    ///
    /// A task with a `release_signal` keeps running once it is ready, and a task with `among_held` may stay blocked in a system call.
    /// The value must therefore be 0 unless the held resource is safe without a lease, as a replicated volume is.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub suspend_ms: u64,
    /// R29: the command is not frozen, but withdraws its resource on request; see [`crate::withdrawal`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withdraws: bool,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn is_usual(mode: &KillMode) -> bool {
    *mode == KillMode::default()
}

/// A command that removes kernel state that outlives a task, such as an address, a mount or the role of a disk.
///
/// It runs as the guard's user in the host's namespaces after all processes of the task have exited, for whatever reason. It runs
/// only if the task's command was executed and, for a task with a [`TaskSpec::release_signal`], has reported readiness.
///
/// The task counts as alive until the clean-up exits with status 0, and a failure is retried after 1 to 30 seconds. The command
/// must therefore also exit with status 0 when there is nothing to remove.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CleanUp {
    /// The command and its arguments, as in [`TaskSpec::argv`].
    pub argv: Vec<String>,
    /// The complete environment; PATH has a default. It must not contain secrets, because it is stored in the guard's run directory
    /// for crash recovery.
    #[serde(default)]
    pub env: BTreeMap<String, EnvText>,
    /// The time after which an attempt and all its descendants are killed.
    pub timeout_ms: u64,
    /// A digest of the task with which this clean-up was declared, excluding the clean-up; see [`super::Request::MendCleanUp`].
    #[serde(default)]
    pub of: u32,
}

/// Resource limits, applied as both soft and hard limits. `None` keeps the limit that the guard started with. The field names
/// differ from those in a service file and must not change, because released guards depend on them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Open files.
    #[serde(default)]
    pub nofile: Option<u64>,
    /// Processes of the user.
    #[serde(default)]
    pub nproc: Option<u64>,
    /// Size of a core file, in bytes.
    #[serde(default)]
    pub core_bytes: Option<u64>,
    /// Locked memory, in bytes.
    #[serde(default)]
    pub memlock_bytes: Option<u64>,
    /// Address space, in bytes.
    #[serde(default)]
    pub address_space_bytes: Option<u64>,
    /// File size, in bytes.
    #[serde(default)]
    pub file_bytes: Option<u64>,
    /// Stack, in bytes.
    #[serde(default)]
    pub stack_bytes: Option<u64>,
    /// Total memory of the task's processes, in bytes. Enforced only where the guard can use cgroups for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_max_bytes: Option<u64>,
    /// Total CPU time of the task's processes, in percent of one core. Also requires cgroups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_max_percent: Option<u32>,
}

/// The processing applied to log lines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLines {
    /// Whether each line is prefixed with a timestamp, such as `2026-01-31T12:00:00.000Z`, and a space.
    #[serde(default)]
    pub times: bool,
    /// If not empty, each line is also sent to the systemd journal with these fields.
    #[serde(default)]
    pub journal: BTreeMap<String, String>,
}

/// A log file that is rotated by size: `path`, `path.1` … `path.N`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSpec {
    /// The path of the file. Its directory is created if necessary.
    pub path: String,
    /// The file is rotated before a line that would make it exceed this size, in bytes.
    pub max_bytes: u64,
    /// How many rotated files are kept.
    pub keep: u32,
}

/// The exit status of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExitHow {
    /// It exited with this code.
    Code(i32),
    /// It was terminated by this signal. A kill at lease expiry or on the guard's order is reported as SIGKILL.
    Signal(i32),
}

/// The state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// Its command has not been executed yet.
    Starting,
    /// Its command is running.
    Running {
        /// The host PID of its command.
        pid: i32,
    },
    /// It is being stopped, killed or cleaned up ([`TaskSpec::clean_up`]).
    Stopping {
        /// The host PID of its command; 0 if the command had not started or has exited.
        pid: i32,
    },
    /// It has exited, and none of its processes remain.
    Exited {
        /// Its exit status.
        how: ExitHow,
        /// When the guard observed the exit, on `CLOCK_BOOTTIME`.
        at_boottime_ns: u64,
    },
}

/// The status of a task, as returned by `ListTasks`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReport {
    /// Its slot.
    pub slot: SlotId,
    /// Its name.
    pub task: TaskName,
    /// Its generation.
    pub generation: Generation,
    /// How it is bound to the lease.
    pub binding: Binding,
    /// Whether it holds the primary role (promotable only).
    pub primary: bool,
    /// How its kill at lease expiry is enforced.
    pub enforcement: Enforcement,
    /// Its state.
    pub state: TaskState,
    /// Bytes of output that were dropped because the log could not be written fast enough.
    #[serde(default)]
    pub log_dropped_bytes: u64,
    /// A human-readable cause of the last clean-up failure; `None` if the clean-up has not failed, or has succeeded since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_up_failure: Option<String>,
    /// A human-readable list of the programs that were killed because they outlasted the grace period, or because the command
    /// exited with status 0 and left them running. A generic phrase if their names are unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub killed: Option<String>,
    /// R29: whether it was killed for lack of a lease during a suspension. If the session resumes, its exit is no failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lapsed: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_kill_mode_is_not_serialized() {
        let is_sent = |kill_mode| {
            serde_json::json!(TaskSpec { kill_mode, ..Default::default() }).get("kill_mode").is_some()
        };
        assert_eq!([KillMode::All, KillMode::Main].map(is_sent), [false, true]);
    }
}
