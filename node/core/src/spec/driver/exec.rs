//! The driver `exec`: a process of the host.

mod check;
pub(in crate::spec) mod file;
mod lint;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{DriverTable, LOG_REFERENCE, NOT_UP};
use crate::id::SecretName;
use crate::spec::file::TaskEntry;
use crate::spec::validate::SpecError;
use crate::spec::{Enforcement, Reload, SandboxSpec, delegate};
pub(super) use check::check_variables;
pub use check::{MAX_EXEC_BYTES, STOP_SIGNALS};

/// A process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExecSpec {
    /// The program (absolute, or found in PATH) and its arguments. Never empty.
    pub command: Vec<String>,
    /// Default: the guard's user.
    pub user: Option<String>,
    /// Default: the user's own group.
    pub group: Option<String>,
    /// Default: `/`.
    pub directory: Option<String>,
    /// A directory below `/run` that is owned by the task's user.
    pub runtime_directory: Option<String>,
    /// A directory below `/var/lib` that is owned by the task's user.
    pub state_directory: Option<String>,
    /// Added to a small base environment (PATH, LANG, HOME, USER and Muster's variables).
    pub env: BTreeMap<String, String>,
    /// Files on the host with further variables, which override `env`. A file with the prefix `-` may be missing.
    pub env_files: Vec<String>,
    /// Variables whose values are secrets. None of them is also in `env`.
    pub secrets: BTreeMap<String, SecretName>,
    /// Whether it may open ports below 1024 without being root.
    pub low_ports: bool,
    /// The file mode creation mask; `None` means the guard's.
    pub umask: Option<u32>,
    /// Resource limits.
    pub limits: Limits,
    /// The signal for a graceful stop, such as TERM (default), INT or QUIT.
    pub stop_signal: Option<String>,
    /// The processes that receive the stop signal.
    pub kill_mode: KillMode,
    /// The command that undoes the task's changes to the kernel, such as addresses, host mounts or a DRBD primary.
    pub clean_up: Option<CleanUp>,
    /// How the task is made to reload its configuration.
    pub reload: Option<Reload>,
    /// Its restrictions, if it has any.
    pub sandbox: Option<Box<SandboxSpec>>,
}

impl DriverTable for ExecSpec {
    fn name(&self) -> &'static str {
        "exec"
    }

    fn enforcement(&self) -> Enforcement {
        Enforcement::Kernel
    }

    fn print(&self, task: &mut TaskEntry) {
        task.exec = Some(self.into());
    }

    fn check(&self, at: &str) -> Result<(), SpecError> {
        check::check(self, at)
    }

    fn lint_errors(&self, at: &str) -> Result<(), SpecError> {
        lint::errors(self, at)
    }

    fn warning(&self, at: &str) -> Option<String> {
        lint::warning(self, at)
    }

    fn check_own_work(&self, at: &str) -> Result<(), SpecError> {
        delegate::check_command(&self.command, self.clean_up.is_some(), &format!("{at}.command"))
    }

    fn program(&self) -> Option<&str> {
        if self.is_backup_job() {
            return None;
        }
        self.command.first().map(String::as_str)
    }

    fn meaning(&self, status: i32) -> Option<String> {
        (self.sandbox.is_some() && status == NOT_UP)
            .then(|| format!("exited with status {NOT_UP}; see {LOG_REFERENCE} for the reason"))
    }

    fn secrets(&self) -> Vec<&SecretName> {
        self.secrets.values().collect()
    }

    fn clean_up(&self) -> Option<&CleanUp> {
        self.clean_up.as_ref()
    }

    fn reload(&self) -> Option<&Reload> {
        self.reload.as_ref()
    }
}

/// The processes that receive the signal for a graceful stop. In both modes, all processes have until the stop timeout. The
/// serialised form is part of the guard protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KillMode {
    /// All processes of the task.
    #[default]
    All,
    /// Only the main process, which stops the others.
    Main,
}

/// A command that runs after a task's last process has exited, for any reason. The instance counts as running until it succeeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CleanUp {
    /// The program and its arguments. Never empty.
    pub command: Vec<String>,
    /// After this time it is killed and retried.
    pub timeout: Duration,
}

/// Resource limits; `None` means the system's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Open files.
    pub open_files: Option<u64>,
    /// Processes of the user.
    pub processes: Option<u64>,
    /// Size of a core dump in bytes.
    pub core_bytes: Option<u64>,
    /// Address space in bytes.
    pub address_space_bytes: Option<u64>,
    /// Locked memory in bytes.
    pub locked_memory_bytes: Option<u64>,
    /// The memory limit of all its processes together, in bytes. This and the CPU limit apply only if the host has the cgroups.
    pub memory_max_bytes: Option<u64>,
    /// The CPU limit of all its processes together, in percent of one core.
    pub cpu_max_percent: Option<u32>,
}
