//! Converts one entry of a crontab to a job with the shell, environment, directory and input that cron would give it.

use std::collections::BTreeMap;

use muster_core::spec::file::{Choice, CommandEntry, EnvEntry, ExecEntry, ModeName, Paths, ServiceEntry};
use muster_core::spec::job::{DEFAULT_ZONE, Missed};
use muster_cron::crontab::Command;
use nix::unistd::User;

use super::name::{self, base_name};
use super::origin::Origin;
use crate::draft::{Draft, Names};
use crate::{credential, main_task, shell_quoted};

const DEFAULT_SHELL: &str = "/bin/sh";
const DEFAULT_PATH: &str = "/usr/bin:/bin";
/// Debian's cron reads the locale from this file.
const LOCALE_FILE: &str = "-/etc/default/locale";
/// Shells that understand [`ENTER_HOME`].
const POSIX_SHELLS: [&str; 6] = ["sh", "bash", "dash", "ash", "ksh", "zsh"];
/// The home directory is known only on the node that runs the job.
const ENTER_HOME: &str = "cd || exit; ";
/// Programs that look for processes, or commonly signal them.
const PROCESS_TOOLS: [&str; 8] =
    ["kill", "killall", "pkill", "pgrep", "pidof", "ps", "logrotate", "start-stop-daemon"];
/// The directories from which packages maintain their own host.
const MAINTENANCE: [&str; 4] =
    ["/etc/cron.hourly", "/etc/cron.daily", "/etc/cron.weekly", "/etc/cron.monthly"];

pub struct Entry<'a> {
    /// The file and the line.
    pub place: String,
    pub schedule: &'a str,
    pub user: &'a str,
    pub command: &'a str,
    /// The variables that the preceding lines set.
    pub variables: &'a BTreeMap<String, EnvEntry>,
}

impl Entry<'_> {
    pub fn convert(&self, origin: &Origin, names: &mut Names) -> Draft {
        let mut draft = Draft { notes: vec![format!("From {}", self.place)], ..Draft::default() };
        let mut command = Command::parse(self.command);
        review(&command, &mut draft);
        if self.command.contains(r"\\") {
            draft.notes.push(
                r"note: as in Debian's cron, \\ became one backslash; cronie passes both to the shell"
                    .to_owned(),
            );
        }
        let mut identity = self.command;
        if self.has_credential() {
            draft.blockers.push(format!(
                "the command seems to contain a password; copy it from {}, and pass the password as a secret in env",
                self.place
            ));
            command = Command { script: credential::HIDDEN.to_owned(), input: String::new() };
            // A digest of the command would allow the password to be guessed.
            identity = self.schedule;
        }

        let sets_locale =
            self.variables.keys().any(|name| name.starts_with("LANG") || name.starts_with("LC_"));
        let exec = ExecEntry {
            command: CommandEntry(self.arguments(&command, &mut draft.notes)),
            user: Some(self.user.to_owned()),
            env: self.environment(),
            // The file would override `env`.
            env_file: Paths((!sets_locale).then(|| LOCALE_FILE.to_owned()).into_iter().collect()),
            ..ExecEntry::default()
        };
        let zone = self.variable("CRON_TZ").filter(|zone| !zone.is_empty()).unwrap_or(&origin.zone);
        draft.entry = ServiceEntry {
            mode: Some(Choice(ModeName::Job)),
            schedule: Some(self.schedule.to_owned()),
            zone: (zone != DEFAULT_ZONE).then(|| zone.to_owned()),
            // cron does not catch up.
            missed: Some(Choice(Missed::Skip)),
            task: vec![main_task(exec, None)],
            ..names.service(&name::of(&origin.stem, &command.script, &format!("{} {identity}", self.user)))
        };
        draft
    }

    /// Checks each simple command by itself, and ignores words that take their value from a secret.
    fn has_credential(&self) -> bool {
        let uses_variable = |word: &str| {
            word.split('$').skip(1).any(|rest| {
                let name = rest
                    .trim_start_matches('{')
                    .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                    .next();
                name.is_some_and(|name| matches!(self.variables.get(name), Some(EnvEntry::Secret(_))))
            })
        };
        self.command.split([';', '&', '|']).any(|part| {
            credential::is_in(
                &part.split_whitespace().filter(|word| !uses_variable(word)).collect::<Vec<_>>().join(" "),
            )
        })
    }

    fn arguments(&self, command: &Command, notes: &mut Vec<String>) -> Vec<String> {
        let account = User::from_name(self.user).ok().flatten();
        let lacks_home =
            !self.variables.contains_key("HOME") && account.is_some_and(|account| !account.dir.is_dir());
        let enter = if lacks_home {
            notes.push(format!(
                "changed: the command runs in /, because {} has no home directory on this host",
                self.user
            ));
            ""
        } else {
            ENTER_HOME
        };

        let shell = self.variable("SHELL").unwrap_or(DEFAULT_SHELL);
        let (shell, script) = if command.input.is_empty() && POSIX_SHELLS.contains(&base_name(shell)) {
            (shell, command.script.clone())
        } else {
            let feed = match command.input.as_str() {
                "" => "exec".to_owned(),
                input => format!("printf %s {} |", shell_quoted(input)),
            };
            (DEFAULT_SHELL, format!("{feed} {} -c {}", shell_quoted(shell), shell_quoted(&command.script)))
        };
        vec![shell.to_owned(), "-c".to_owned(), format!("{enter}{script}")]
    }

    fn environment(&self) -> BTreeMap<String, EnvEntry> {
        let defaults = [("SHELL", DEFAULT_SHELL), ("PATH", DEFAULT_PATH)];
        let mut all: BTreeMap<_, _> =
            defaults.map(|(name, value)| (name.to_owned(), EnvEntry::Text(value.to_owned()))).into();
        all.extend(self.variables.clone());
        all.remove("LOGNAME");
        all
    }

    fn variable(&self, name: &str) -> Option<&str> {
        match self.variables.get(name)? {
            EnvEntry::Text(value) => Some(value),
            EnvEntry::Secret(_) | EnvEntry::Derived(_) => None,
        }
    }
}

/// Reports commands that work differently as a job.
fn review(command: &Command, draft: &mut Draft) {
    let script = &command.script;
    let uses = |tool: &str| name::commands(script).flatten().any(|word| base_name(word) == tool);
    if let Some(directory) = MAINTENANCE.iter().find(|directory| script.contains(*directory)) {
        draft
            .blockers
            .push(format!("{directory} maintains each host, but a job runs on one; leave the entry in cron"));
    }
    if let Some(tool) = PROCESS_TOOLS.iter().find(|tool| uses(tool)) {
        draft.notes.push(format!(
            "changed: a job cannot see or signal the host's other processes, which {tool} may need"
        ));
    }
    if uses("flock") {
        draft.notes.push(
            "changed: flock locks a file on one host, so it does not exclude other jobs that run on other nodes".to_owned(),
        );
    }
    if script.trim_end().ends_with('&') {
        draft
            .blockers
            .push("background processes are killed when the command exits; remove the final &".to_owned());
    }
    if !command.input.is_empty() {
        draft
            .notes
            .push("note: as in cron, the text after the first unescaped % is the standard input".to_owned());
    }
}
