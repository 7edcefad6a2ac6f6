//! What a task is to the guard: a command with its surroundings, and what became of it.

use std::collections::BTreeMap;

use muster_core::id::{Generation, SlotId, TaskName};
pub use muster_core::spec::KillMode;
use serde::{Deserialize, Serialize};

use super::{Enforcement, EnvText};

/// How a task hangs on the lease (LEASES.md R4, R13).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Binding {
    /// Needs a valid lease to start, and dies with it.
    Exclusive,
    /// Runs with or without a lease.
    Free,
    /// Free until `SetPrimary` binds it to the lease.
    Promotable,
}

/// A command and its surroundings.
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
    /// The name of a directory below `/run` that is made for the user; the task sees its path as `RUNTIME_DIRECTORY`. Version 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime_directory: Option<String>,
    /// The same below `/var/lib`, as `STATE_DIRECTORY`. Version 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_directory: Option<String>,
    /// Mount points that are kept from being unmounted while the task runs. Version 3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<String>,
    /// Version 4. The command holds something of which a kill would not let go in time, such as a file system. It gets this signal
    /// instead, a moment before its own kill, also from the kernel when the guard ends. So it has no PID namespace: it has to end by
    /// itself, and leave nothing running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release_signal: Option<i32>,
    /// Version 4. It is started in the mount namespace of the newest task of its slot that has a `release_signal`, and refused while
    /// none runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub among_held: bool,
    /// The whole environment. Without PATH a usual one is added; HOME, USER, LOGNAME and SHELL follow the user; by `MUSTER_GUARD`
    /// the next guard finds what a killed one left running.
    #[serde(default)]
    pub env: BTreeMap<String, EnvText>,
    /// Files with more variables, which win over `env`; with `-` before it a file may be missing. This and what
    /// says 'version 3' below is not heeded by guards of earlier protocol versions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env_files: Vec<String>,
    /// Whether it may open ports below 1024 as another user than root. Version 3.
    #[serde(default)]
    pub low_ports: bool,
    /// Which permissions its new files don't get; `None`: as the guard's. Version 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub umask: Option<u32>,
    /// Resource limits.
    #[serde(default)]
    pub limits: Limits,
    /// The signal of an orderly stop; `None`: SIGTERM.
    #[serde(default)]
    pub stop_signal: Option<i32>,
    /// Whom that signal reaches. Older guards send it to the main process alone, and kill all others when that has ended.
    #[serde(default, skip_serializing_if = "is_usual")]
    pub kill_mode: KillMode,
    /// How long an orderly stop by the guard itself waits for the task, in milliseconds (the guard is told to
    /// end, or the controller asks for a release while no agent is there).
    #[serde(default)]
    pub stop_grace_ms: u64,
    /// Where its output goes; `None`: nowhere.
    #[serde(default)]
    pub log: Option<LogSpec>,
    /// What becomes of each line of it.
    #[serde(default)]
    pub log_lines: LogLines,
    /// Whether `RunCheck` will be asked for: what runs the checks is then started before the task.
    #[serde(default)]
    pub checks: bool,
    /// Whether it says itself when it is ready: it finds `NOTIFY_SOCKET` in its environment, as under systemd. Version 3.
    #[serde(default)]
    pub notify: bool,
    /// What takes away what the task leaves in the kernel. A guard of protocol 1 does not do it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_up: Option<CleanUp>,
    /// R22: the watchdog resets the host if the task or its clean-up outlasts the lease. The task is refused without an armed
    /// watchdog. Older guards ignore this field, but they cannot take over a session that has a watchdog.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub watchdog: bool,
}

fn is_usual(mode: &KillMode) -> bool {
    *mode == KillMode::default()
}

/// A command that takes away what a task has set in the kernel, which its death does not: an address, a mount, the role
/// of a disk.
///
/// It runs as the guard's user in the host's own namespaces after all processes of a task are gone, whatever ended them,
/// if the task's command was executed, and has said that it is ready if it has a [`TaskSpec::release_signal`]. Until it
/// exits with 0 the task counts as alive: it is tried again after 1 to 30 seconds. So it has to exit with 0 when nothing is
/// left to take away.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CleanUp {
    /// The command and its arguments, as in [`TaskSpec::argv`].
    pub argv: Vec<String>,
    /// Its whole environment; without PATH a usual one is added. It stands in the guard's run directory, for a guard that
    /// has to clean up after this one: no place for secrets.
    #[serde(default)]
    pub env: BTreeMap<String, EnvText>,
    /// An attempt that takes longer is killed, with all that it started.
    pub timeout_ms: u64,
    /// A digest of the task that it was declared with, without itself: see [`super::Request::MendCleanUp`].
    #[serde(default)]
    pub of: u32,
}

/// Resource limits (soft and hard alike); `None` leaves the guard's own as it found it. Not those of a service file: released
/// guards know them by these names.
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
    /// Memory of all processes of the task, in bytes: where the guard has cgroups that can hold them to it. Version 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_max_bytes: Option<u64>,
    /// Processor time of all of them, in percent of one core; likewise. Version 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_max_percent: Option<u32>,
}

/// What is done with the lines of a log. A guard of an earlier version leaves them as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLines {
    /// Whether each begins with its time, as in `2026-01-31T12:00:00.000Z`, and a space.
    #[serde(default)]
    pub times: bool,
    /// The fields with which each goes to the host's journal, too; none: it does not.
    #[serde(default)]
    pub journal: BTreeMap<String, String>,
}

/// A log file that is rotated by size: `path`, `path.1` … `path.N`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSpec {
    /// The file; its directory is made if needed.
    pub path: String,
    /// Rotated before a line that would make it grow beyond this, in bytes.
    pub max_bytes: u64,
    /// How many rotated files are kept.
    pub keep: u32,
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExitHow {
    /// It exited with this code.
    Code(i32),
    /// It was ended by this signal. SIGKILL is also reported for what the lease's end or a guard's order killed.
    Signal(i32),
}

/// Where a task stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// Its command was not executed yet.
    Starting,
    /// It runs.
    Running {
        /// Process id of its command, as the host sees it.
        pid: i32,
    },
    /// It was told to stop, is being killed, or is being cleaned up after ([`TaskSpec::clean_up`]).
    Stopping {
        /// Process id of its command, as the host sees it; 0 when it had not started yet, or is gone.
        pid: i32,
    },
    /// It ended and nothing of it is left.
    Exited {
        /// How.
        how: ExitHow,
        /// When the guard saw it, by `CLOCK_BOOTTIME`.
        at_boottime_ns: u64,
    },
}

/// A task as `ListTasks` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReport {
    /// Its slot.
    pub slot: SlotId,
    /// Its name.
    pub task: TaskName,
    /// Its generation.
    pub generation: Generation,
    /// How it hangs on the lease.
    pub binding: Binding,
    /// Whether it holds the primary role (promotable only).
    pub primary: bool,
    /// What enforces its end.
    pub enforcement: Enforcement,
    /// Where it stands.
    pub state: TaskState,
    /// Bytes of output that were dropped because the log could not be written fast enough.
    #[serde(default)]
    pub log_dropped_bytes: u64,
    /// Why its clean-up failed last, for people to read; `None` when it did not, or has succeeded since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_up_failure: Option<String>,
    /// The programs of it that an orderly stop did not end in time, so that they were killed, for people to read; empty where
    /// they can't be named. Of one that was not stopped: what it left running when it ended with status 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub killed: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_kill_mode_is_not_sent() {
        let is_sent = |kill_mode| {
            serde_json::json!(TaskSpec { kill_mode, ..Default::default() }).get("kill_mode").is_some()
        };
        assert_eq!([KillMode::All, KillMode::Main].map(is_sent), [false, true]);
    }
}
