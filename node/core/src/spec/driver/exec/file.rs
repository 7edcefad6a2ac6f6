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

/// The longest time of a clean-up, where none is declared.
pub const DEFAULT_CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(10);

table!(
    /// `[service.task.exec]`.
    ExecEntry, "exec" {
        /// Program and arguments; must be there.
        command: CommandEntry,
        /// Default: the guard's user.
        user: Option<String>,
        /// Default: the user's group.
        group: Option<String>,
        /// Default: `/`.
        directory: Option<String>,
        /// The name of a directory below `/run` that is the user's own.
        runtime_directory: Option<String>,
        /// The same below `/var/lib`.
        state_directory: Option<String>,
        /// Whether it may open ports below 1024 as another user than root.
        low_ports: bool,
        /// In octal digits; default: the guard's.
        umask: Option<String>,
        /// Default: TERM.
        stop_signal: Option<String>,
        /// Default: all.
        kill_mode: Option<Choice<KillMode>>,
        /// What `service reload` does: a signal or a command.
        reload: Option<Reload>,
        /// Environment variables: texts, or `{ secret = "NAME" }`.
        env: BTreeMap<String, EnvEntry>,
        /// Files of the host with more of them.
        env_file: Paths,
        /// `clean_up` of `[service.task.exec]`.
        clean_up: Option<CleanUpEntry>,
        /// Resource limits.
        limits: LimitsEntry,
        /// Restrictions.
        sandbox: SandboxSpec,
    }
);

table!(
    /// `[service.task.exec.clean_up]`.
    CleanUpEntry, "clean_up" {
        /// Program and arguments; must be there.
        command: CommandEntry,
        /// Default: 10s.
        timeout: Option<Time>,
    }
);

table!(
    /// `limits` of a driver; default: the system's.
    LimitsEntry, "limits" {
        /// Open files.
        open_files: Option<u64>,
        /// Processes of the user.
        processes: Option<u64>,
        /// Size of a core dump.
        core_bytes: Option<u64>,
        /// Address space.
        address_space_bytes: Option<u64>,
        /// Locked memory.
        locked_memory_bytes: Option<u64>,
        /// Memory of all its processes.
        memory_max: Option<Size>,
        /// Processor time of all its processes.
        cpu_max: Option<Percent>,
    }
);

impl Named for KillMode {
    const KEY: &'static str = "kill_mode";
    const NAMES: &'static [&'static str] = &["all", "main"];
    const VALUES: &'static [Self] = &[Self::All, Self::Main];
}

impl ExecEntry {
    /// What it declares; `path`: where it stands.
    pub(in crate::spec) fn read(self, path: &str) -> Result<ExecSpec, SpecError> {
        let (mut env, mut secrets) = (BTreeMap::new(), BTreeMap::new());
        for (variable, value) in self.env {
            match value {
                EnvEntry::Text(text) => drop(env.insert(variable, text)),
                EnvEntry::Secret(SecretEntry { secret: Some(name) }) => drop(secrets.insert(variable, name)),
                EnvEntry::Secret(SecretEntry { secret: None }) => {
                    return Err(missing(
                        format!("{path}.env.{variable}.secret"),
                        "write { secret = \"NAME\" }",
                    ));
                }
            }
        }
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
            // People write it in either case.
            stop_signal: self.stop_signal.map(|name| name.to_ascii_uppercase()),
            kill_mode: self.kill_mode.map_or_else(KillMode::default, |c| c.0),
            clean_up: self.clean_up.map(clean_up),
            reload: self.reload,
            sandbox: (!self.sandbox.is_empty()).then(|| Box::new(self.sandbox)),
        })
    }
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
    let umask = u32::from_str_radix(text, 8).ok().filter(|_| is_octal);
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
        let texts = exec.env.iter().map(|(name, text)| (name.clone(), EnvEntry::Text(text.clone())));
        let secret = |name: &SecretName| EnvEntry::Secret(SecretEntry { secret: Some(name.clone()) });
        let secrets = exec.secrets.iter().map(|(name, used)| (name.clone(), secret(used)));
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
            env: texts.chain(secrets).collect(),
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
