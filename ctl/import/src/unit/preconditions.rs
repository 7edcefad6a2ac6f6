//! Imports a unit's path conditions and `ExecStartPre` commands.

use std::collections::BTreeMap;

use muster_core::id::TaskName;
use muster_core::spec::SandboxSpec;
use muster_core::spec::file::{CommandEntry, ExecEntry, Paths, TaskEntry};
use muster_unit_ocf::unit::command::prefixes;

use super::{Reader, syntax, values};

/// The kinds of path condition that systemd checks, and whether each requires a mount point.
const CONDITIONS: [(&str, bool); 7] = [
    ("PathExists", false),
    ("PathIsDirectory", false),
    ("DirectoryNotEmpty", false),
    ("FileNotEmpty", false),
    ("FileIsExecutable", false),
    ("PathIsReadWrite", false),
    ("PathIsMountPoint", true),
];

/// The paths that every task of a service waits for.
#[derive(Clone, Default)]
pub(super) struct Needs {
    pub paths: Vec<String>,
    pub mounts: Vec<String>,
}

impl Needs {
    pub(super) fn of(&self, task: TaskEntry) -> TaskEntry {
        let requires_path = Paths(self.paths.clone());
        let requires_mount = Paths(self.mounts.clone());
        TaskEntry { requires_path, requires_mount, ..task }
    }
}

impl Reader {
    /// `RequiresMountsFor`, and the conditions that name a path.
    pub(super) fn needs(&mut self) -> Result<Needs, String> {
        let mut needs = Needs::default();
        for value in self.settings.all("Unit", "RequiresMountsFor") {
            let words = syntax::words(&value).map_err(|why| format!("RequiresMountsFor={value}: {why}"))?;
            for word in words {
                let path = self.expanded("RequiresMountsFor", &word.text);
                let why = "requires_path waits until the path exists; if the path is a mount point, use requires_mount";
                self.note("RequiresMountsFor", &path, why);
                needs.paths.push(path);
            }
        }
        for begin in ["Condition", "Assert"] {
            for (condition, is_mount) in CONDITIONS {
                let key = format!("{begin}{condition}");
                for value in self.settings.all("Unit", &key) {
                    if value.starts_with(['!', '|']) {
                        self.note(
                            &key,
                            &value,
                            "negated and alternative conditions are not supported; every path in requires_path \
                             and requires_mount must be present",
                        );
                        continue;
                    }
                    let path = self.expanded(&key, &value);
                    if is_mount { needs.mounts.push(path) } else { needs.paths.push(path) }
                }
            }
        }
        Ok(needs)
    }

    /// Converts `ExecStartPre` to tasks that run once, in the environment of the program.
    pub(super) fn before(
        &mut self,
        commands: Vec<(String, Vec<String>)>,
        exec: &ExecEntry,
    ) -> Vec<TaskEntry> {
        if !commands.is_empty() {
            let why = "ExecStartPre: runs when an instance starts on a host, but not when only the main program \
                 restarts";
            self.notes.push(why.to_owned());
            if exec.sandbox.private_tmp {
                self.note("PrivateTmp", "yes", "each task has its own /tmp; pass files in runtime_directory");
            }
        }

        let is_only = commands.len() == 1;
        // With this setting, the unit's user applies only to the main program.
        let start_only =
            !commands.is_empty() && self.one("PermissionsStartOnly").is_some_and(|text| values::truth(&text));

        let task = |(at, (prefixes, command)): (usize, (String, Vec<String>))| {
            let name = if is_only { "before".to_owned() } else { format!("before-{}", at + 1) };
            let as_root = start_only || prefixes.contains(['+', '!']);
            let exec = ExecEntry {
                command: CommandEntry(if prefixes.contains('-') { may_fail(command) } else { command }),
                user: if as_root { None } else { exec.user.clone() },
                group: if as_root { None } else { exec.group.clone() },
                directory: exec.directory.clone(),
                runtime_directory: exec.runtime_directory.clone(),
                state_directory: exec.state_directory.clone(),
                umask: exec.umask.clone(),
                env: exec.env.clone(),
                env_file: exec.env_file.clone(),
                sandbox: if start_only || prefixes.contains('+') {
                    SandboxSpec::default()
                } else {
                    exec.sandbox.clone()
                },
                ..ExecEntry::default()
            };
            TaskEntry {
                name: TaskName::new(&name).ok(),
                once: true,
                exec: Some(exec),
                ..TaskEntry::default()
            }
        };
        commands.into_iter().enumerate().map(task).collect()
    }

    /// Each command of `ExecStartPre` with its prefixes. Must be called before the environment settings are consumed.
    pub(super) fn commands_before(
        &mut self,
        env: &BTreeMap<String, String>,
    ) -> Result<Vec<(String, Vec<String>)>, String> {
        let commands = self.commands("ExecStartPre")?;
        let line = |words: &Vec<syntax::Word>| {
            let prefixes = prefixes(words).to_owned();
            (prefixes, self.line("ExecStartPre", words, env))
        };
        Ok(commands.iter().map(line).collect())
    }
}

/// Wraps a command so that its exit status is ignored.
fn may_fail(command: Vec<String>) -> Vec<String> {
    let shell = ["/bin/sh", "-c", "\"$@\"; :", "sh"].map(str::to_owned);
    shell.into_iter().chain(command).collect()
}
