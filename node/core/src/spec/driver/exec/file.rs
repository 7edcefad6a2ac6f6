//! `[service.task.exec]` of a service file.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CleanUp, ExecSpec, KillMode, Limits};
use crate::id::SecretName;
use crate::spec::duration::Time;
use crate::spec::file::print::unless;
use crate::spec::file::read::missing;
use crate::spec::file::table::table;
use crate::spec::file::{Choice, CommandEntry, EnvEntry, Named, Paths, Percent, SecretEntry, Size};
use crate::spec::validate::{SpecError, wrong};
use crate::spec::{Reload, SandboxSpec};

/// The default timeout of a clean-up command.
pub const DEFAULT_CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(10);

table!(
    /// The `exec` driver, which runs a program.
    ExecEntry, "exec" {
        /// The program and its arguments. There is no shell, and the program must stay in the foreground. Required.
        command: CommandEntry,
        /// The name or ID of the user. Default: the guard's.
        user: Option<String>,
        /// The name or ID of the group. Default: the user's.
        group: Option<String>,
        /// The working directory. Default: `/`.
        directory: Option<String>,
        /// The name of a directory that is created for the user under `/run`.
        runtime_directory: Option<String>,
        /// The name of a directory that is created for the user under `/var/lib`.
        state_directory: Option<String>,
        /// Allows a user other than root to bind ports below 1024.
        low_ports: bool,
        /// The file mode creation mask in octal, such as `"0027"`. Default: the guard's.
        umask: Option<String>,
        /// The signal for a graceful stop. Default: `TERM`.
        stop_signal: Option<String>,
        /// Whether `all` processes of the task receive the stop signal, or only the `main` one. Default: `all`.
        kill_mode: Option<Choice<KillMode>>,
        /// The action of `service reload`: a signal, such as `HUP`, or a command.
        reload: Option<Reload>,
        /// Environment variables: strings, or `{ secret = "NAME" }`.
        env: BTreeMap<String, EnvEntry>,
        /// One or more files on the host with variables that override `env`. With the prefix `-`, a file may be missing.
        env_file: Paths,
        /// A command that undoes the task's changes to its host, after the task has exited.
        clean_up: Option<CleanUpEntry>,
        /// Resource limits of the task's processes.
        limits: LimitsEntry,
        /// Restrictions of file access, capabilities and system calls.
        sandbox: SandboxSpec,
    }
);

table!(
    /// A command that runs after the last process of a task has exited.
    CleanUpEntry, "clean_up" {
        /// The program and its arguments. It must succeed when there is nothing to undo. Required.
        command: CommandEntry,
        /// The time limit of one attempt. Default: `10s`.
        timeout: Option<Time>,
    }
);

table!(
    /// Resource limits. The defaults are those of the system.
    LimitsEntry, "limits" {
        /// The maximum number of open files of each process.
        open_files: Option<u64>,
        /// The maximum number of processes of the user.
        processes: Option<u64>,
        /// The maximum size of a core dump, in bytes.
        core_bytes: Option<u64>,
        /// The maximum address space of each process, in bytes.
        address_space_bytes: Option<u64>,
        /// The maximum locked memory of each process, in bytes.
        locked_memory_bytes: Option<u64>,
        /// The memory limit of all processes together, such as `512M`.
        memory_max: Option<Size>,
        /// The CPU limit of all processes together in percent of one core, such as `150%`.
        cpu_max: Option<Percent>,
    }
);

impl Named for KillMode {
    const KEY: &'static str = "kill_mode";
    const NAMES: &'static [&'static str] = &["all", "main"];
    const VALUES: &'static [Self] = &[Self::All, Self::Main];
}

impl ExecEntry {
    /// Converts the entry to a spec. `path` is its key path, for errors.
    pub(in crate::spec) fn read(self, path: &str) -> Result<ExecSpec, SpecError> {
        let (env, secrets) = split_env(self.env, path)?;
        Ok(ExecSpec {
            command: self.command.0,
            user: self.user,
            group: self.group,
            directory: self.directory,
            runtime_directory: self.runtime_directory,
            state_directory: self.state_directory,
            env,
            env_files: self.env_file.0,
            secrets,
            limits: limits(&self.limits),
            low_ports: self.low_ports,
            umask: self.umask.map(|text| umask(path, &text)).transpose()?,
            // Signal names are case-insensitive.
            stop_signal: self.stop_signal.map(|name| name.to_ascii_uppercase()),
            kill_mode: self.kill_mode.map_or_else(KillMode::default, |c| c.0),
            clean_up: self.clean_up.map(clean_up),
            reload: self.reload,
            sandbox: (!self.sandbox.is_empty()).then(|| Box::new(self.sandbox)),
        })
    }
}

/// The variables with literal values, and those with secrets.
type Variables = (BTreeMap<String, String>, BTreeMap<String, SecretName>);

/// Splits the `env` of the driver table at `path`.
pub(in crate::spec) fn split_env(
    entries: BTreeMap<String, EnvEntry>,
    path: &str,
) -> Result<Variables, SpecError> {
    let mut env = BTreeMap::new();
    let mut secrets = BTreeMap::new();
    for (variable, value) in entries {
        match value {
            EnvEntry::Text(text) => drop(env.insert(variable, text)),
            EnvEntry::Secret(SecretEntry { secret: Some(name) }) => drop(secrets.insert(variable, name)),
            EnvEntry::Derived(_) => {
                let problem = "is derived, which only exec and container tasks support";
                return Err(wrong(format!("{path}.env.{variable}"), problem, "write { secret = \"NAME\" }"));
            }
            EnvEntry::Secret(SecretEntry { secret: None }) => {
                return Err(missing(format!("{path}.env.{variable}.secret"), "write { secret = \"NAME\" }"));
            }
        }
    }
    Ok((env, secrets))
}

/// The inverse of [`split_env`].
pub(in crate::spec) fn env_entries(
    env: &BTreeMap<String, String>,
    secrets: &BTreeMap<String, SecretName>,
) -> BTreeMap<String, EnvEntry> {
    let texts = env.iter().map(|(name, text)| (name.clone(), EnvEntry::Text(text.clone())));
    let secret = |name: &SecretName| EnvEntry::Secret(SecretEntry { secret: Some(name.clone()) });
    let secrets = secrets.iter().map(|(name, used)| (name.clone(), secret(used)));
    texts.chain(secrets).collect()
}

fn limits(entry: &LimitsEntry) -> Limits {
    Limits {
        open_files: entry.open_files,
        processes: entry.processes,
        core_bytes: entry.core_bytes,
        address_space_bytes: entry.address_space_bytes,
        locked_memory_bytes: entry.locked_memory_bytes,
        memory_max_bytes: entry.memory_max.map(|size| size.0),
        cpu_max_percent: entry.cpu_max.map(|share| share.0),
    }
}

fn umask(path: &str, text: &str) -> Result<u32, SpecError> {
    let is_octal = (1..=4).contains(&text.len()) && text.bytes().all(|digit| (b'0'..=b'7').contains(&digit));
    let umask = if is_octal { u32::from_str_radix(text, 8).ok() } else { None };
    umask.ok_or_else(|| {
        wrong(
            format!("{path}.umask"),
            format!("'{text}' is not a valid umask"),
            "write octal digits, such as \"0027\"",
        )
    })
}

fn clean_up(entry: CleanUpEntry) -> CleanUp {
    CleanUp { command: entry.command.0, timeout: entry.timeout.map_or(DEFAULT_CLEAN_UP_TIMEOUT, |t| t.0) }
}

impl From<&ExecSpec> for ExecEntry {
    fn from(exec: &ExecSpec) -> Self {
        Self {
            command: CommandEntry(exec.command.clone()),
            user: exec.user.clone(),
            group: exec.group.clone(),
            directory: exec.directory.clone(),
            runtime_directory: exec.runtime_directory.clone(),
            state_directory: exec.state_directory.clone(),
            low_ports: exec.low_ports,
            umask: exec.umask.map(|umask| format!("{umask:04o}")),
            stop_signal: exec.stop_signal.clone(),
            kill_mode: unless(exec.kill_mode, &KillMode::default()).map(Choice),
            clean_up: exec.clean_up.as_ref().map(|clean_up| CleanUpEntry {
                command: CommandEntry(clean_up.command.clone()),
                timeout: unless(clean_up.timeout, &DEFAULT_CLEAN_UP_TIMEOUT).map(Time),
            }),
            reload: exec.reload.clone(),
            sandbox: exec.sandbox.as_deref().cloned().unwrap_or_default(),
            env: env_entries(&exec.env, &exec.secrets),
            env_file: Paths(exec.env_files.clone()),
            limits: LimitsEntry {
                open_files: exec.limits.open_files,
                processes: exec.limits.processes,
                core_bytes: exec.limits.core_bytes,
                address_space_bytes: exec.limits.address_space_bytes,
                locked_memory_bytes: exec.limits.locked_memory_bytes,
                memory_max: exec.limits.memory_max_bytes.map(Size),
                cpu_max: exec.limits.cpu_max_percent.map(Percent),
            },
        }
    }
}
