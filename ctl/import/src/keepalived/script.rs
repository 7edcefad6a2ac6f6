//! Track scripts, which become health checks, and notify scripts, which become tasks with clean-up commands.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::spec::duration::Time;
use muster_core::spec::file::{Choice, CleanUpEntry, CommandEntry, ExecEntry, HealthEntry, TaskEntry};
use muster_core::spec::{OnTaskFailure, delegate};

use super::syntax::{self, Statement};
use crate::draft::{self, Draft, Names};

/// Programs that search the process table, which in a task shows only the task's own processes.
const PROCESS_SEARCHES: [&str; 6] = ["killall", "pidof", "pgrep", "pkill", "kill", "ps"];
/// Words that have a meaning only to a shell.
const OPERATORS: [&str; 5] = ["|", "||", "&&", ";", "&"];
/// Runs its arguments and stays, so that the task's clean-up command runs when the address leaves.
const RUN_AND_STAY: &str = "\"$@\"; exec sleep infinity";
/// Ignores the exit status as keepalived does. A failing clean-up command would block the failover.
const RUN_AND_SUCCEED: &str = "\"$@\" || true";

/// The `vrrp_script` blocks and the default user of scripts.
pub struct Scripts<'a> {
    definitions: BTreeMap<&'a str, &'a Statement>,
    default_user: Option<&'a Statement>,
}

/// A command with its user and group.
struct Script {
    command: Vec<String>,
    owner: Vec<String>,
}

impl<'a> Scripts<'a> {
    /// Collects the definitions of a configuration.
    pub fn new(root: &'a Statement) -> Self {
        Self {
            definitions: root.all("vrrp_script", 1).map(|script| (script.word(1), script)).collect(),
            default_user: root.entries("global_defs").fold(None, |found, setting| {
                if setting.word(0) == "script_user" { Some(setting) } else { found }
            }),
        }
    }

    /// The user and group in `words`, or else the default ones.
    fn owner(&self, words: &[String]) -> Vec<String> {
        match self.default_user {
            Some(setting) if words.is_empty() => {
                setting.mark.convert();
                setting.words.iter().skip(1).cloned().collect()
            }
            _ => words.to_vec(),
        }
    }

    /// Adds a task for each tracked script. It precedes the addresses, so they are added only on a healthy host.
    pub fn add_checks(&self, blocks: &[&Statement], names: &mut Names, draft: &mut Draft) {
        let mut added = BTreeSet::new();
        for entry in blocks.iter().flat_map(|block| block.entries("track_script")) {
            if added.contains(&entry.words) {
                entry.mark.convert();
                continue;
            }
            match self.check(entry, names) {
                Ok((task, notes)) => {
                    entry.mark.convert();
                    added.insert(&entry.words);
                    draft.entry.task.push(task);
                    draft.notes.extend(notes);
                }
                Err(reason) => entry.mark.reject(format!("the address does NOT follow this check: {reason}")),
            }
        }
    }

    fn check(&self, entry: &Statement, names: &mut Names) -> Result<(TaskEntry, Vec<String>), String> {
        let name = entry.word(0);
        let definition = *self.definitions.get(name).ok_or("there is no vrrp_script of this name")?;
        let line = definition.last("script").filter(|line| line.words.len() == 2);
        let line = line.ok_or("its script is missing, or has arguments outside the quotes")?;
        let command = command(line)?;
        let mut words = command.iter().flat_map(|word| word.split([' ', ';', '|', '&', '(', '`']));
        if words.any(|word| PROCESS_SEARCHES.contains(&word.rsplit('/').next().unwrap_or(word))) {
            return Err(
                "a check cannot see the host's processes; run the server as a task before the address, or \
                        check its port"
                    .to_owned(),
            );
        }
        let weight = weight(entry, definition)?;
        let user = definition.last("user").filter(|user| user.words.len() <= 3);
        let owner = self.owner(user.map_or(&[], |user| &user.words[1..]));
        let task = TaskEntry {
            on_failure: Some(Choice(OnTaskFailure::Move)),
            exec: Some(exec(vec!["sleep".to_owned(), "infinity".to_owned()], &owner)),
            health: Some(health(definition, command)),
            ..names.task(name)
        };
        if let Some(problem) = draft::task_problem(&task) {
            return Err(problem);
        }
        let settings = [Some(definition), Some(line), user, definition.last("weight")];
        settings.into_iter().flatten().for_each(|setting| setting.mark.convert());
        let mut notes = vec![format!(
            "changed: {name} runs {}only on the host of the address, and cannot see that host's processes",
            if owner.is_empty() { "as root, " } else { "" }
        )];
        notes.extend((weight != 0).then(|| {
            format!(
                "changed: {name} has weight {weight}, but now any failure moves the address, and the address is down \
                 while the check fails on all hosts"
            )
        }));
        Ok((task, notes))
    }

    /// Adds a task for `notify_master` and `notify_backup`, and one for `notify`.
    pub fn add_notifications(&self, block: &Statement, priority: u8, names: &mut Names, draft: &mut Draft) {
        let kind = if block.word(0) == "vrrp_sync_group" { "GROUP" } else { "INSTANCE" };
        for (name, keywords) in
            [("notify-master", ["notify_master", "notify_backup"]), ("notify", ["notify"; 2])]
        {
            let lines = keywords.map(|keyword| block.last(keyword));
            if lines.iter().all(Option::is_none) {
                continue;
            }
            let script = |line: Option<&Statement>, state: &str| {
                let arguments = [kind, block.word(1), state, &priority.to_string()].map(str::to_owned);
                line.map(|line| self.notification(line, if name == "notify" { &arguments } else { &[] }))
                    .transpose()
            };
            let task = script(lines[0], "MASTER").and_then(|start| {
                let task = TaskEntry {
                    exec: Some(notifier(start, script(lines[1], "BACKUP")?)),
                    ..names.task(name)
                };
                draft::task_problem(&task).map_or(Ok(task), Err)
            });
            // One script usually undoes the other, so both are converted or neither.
            for line in lines.into_iter().flatten() {
                task.as_ref().map_or_else(|reason| line.mark.reject(reason), |_| line.mark.convert());
            }
            if let Ok(task) = task {
                draft.entry.task.push(task);
                draft.notes.push(
                    "changed: the MASTER script runs in a task after the addresses are added, and the BACKUP script is \
                     that task's clean-up command; both run as root unless they name a user. Anything that they start \
                     through systemd is not protected by the lease"
                        .to_owned(),
                );
            }
        }
    }

    fn notification(&self, line: &Statement, arguments: &[String]) -> Result<Script, String> {
        let mut command = command(line)?;
        if let Some((call, to)) = delegate::delegated_call(&command) {
            return Err(format!(
                "'{call}' delegates its work to {to}; run the program as a task of this service"
            ));
        }
        let owner = line.words.get(2..).filter(|owner| owner.len() <= 2);
        let owner = self.owner(owner.ok_or("a script has arguments outside its quotes")?);
        command.extend_from_slice(arguments);
        Ok(Script { command, owner })
    }
}

/// The command in the first argument of a statement.
fn command(line: &Statement) -> Result<Vec<String>, String> {
    if line.is_sensitive {
        return Err("the command appears to contain a credential; move it to a file or a secret".to_owned());
    }
    let is_code = |rest: &str| rest.starts_with(|c: char| c.is_ascii_alphanumeric());
    if line.text.split('\\').skip(1).any(is_code) || line.text.contains("${_") {
        return Err(
            "the command has an escape sequence or a predefined parameter; move it to a file".to_owned()
        );
    }
    let text = line.word(1);
    let words = syntax::words(text);
    let needs_shell = |word: &String| {
        OPERATORS.contains(&word.as_str()) || word.trim_start_matches(['1', '2', '&']).starts_with(['<', '>'])
    };
    let is_shell =
        words.first().is_some_and(|program| program.ends_with("sh")) && words.iter().any(|word| word == "-c");
    if words.is_empty() {
        Err("the command is empty".to_owned())
    } else if !is_shell && words.iter().any(needs_shell) {
        Err("the command has shell operators; move it to a file".to_owned())
    } else {
        Ok(words)
    }
}

/// The weight of a `track_script` entry, which overrides that of the definition.
fn weight(entry: &Statement, definition: &Statement) -> Result<i32, &'static str> {
    let own = entry.words.get(1..).unwrap_or_default();
    let inherited = definition.last("weight").map_or(&[][..], |weight| &weight.words);
    let mut weight = 0;
    let mut is_reversed = false;
    let mut words = inherited.iter().chain(own).map(String::as_str);
    while let Some(word) = words.next() {
        match word {
            "weight" => {
                weight = words.next().and_then(|text| text.parse().ok()).ok_or("its weight is invalid")?
            }
            "reverse" | "noreverse" | "no_reverse" => is_reversed = word == "reverse",
            _ => return Err("it has an unknown option"),
        }
    }
    if is_reversed {
        Err("a health check cannot be reversed; invert the script's exit status")
    } else {
        Ok(weight)
    }
}

fn health(definition: &Statement, command: Vec<String>) -> HealthEntry {
    let seconds = |keyword| {
        let time = definition
            .value::<String>(keyword)
            .map(|text| Duration::try_from_secs_f64(text.parse().ok()?).ok());
        let valid =
            time.flatten().and_then(|time| u32::try_from(time.as_millis()).ok()).filter(|millis| *millis > 0);
        if valid.is_none()
            && let Some(setting) = definition.last(keyword)
        {
            setting.mark.reject("it is not a positive number of seconds; the default applies");
        }
        valid.map(|millis| Duration::from_millis(millis.into()))
    };

    let interval = seconds("interval").unwrap_or(Duration::from_secs(1));
    let timeout = seconds("timeout").unwrap_or(interval);
    let failures = definition.value("fall").unwrap_or(1);
    HealthEntry {
        exec: Some(CommandEntry(command)),
        interval: Some(Time(interval)),
        timeout: Some(Time(timeout)),
        failures: Some(failures),
        // A host on which the check fails from the start gives up as quickly as one on which it fails later.
        start_timeout: Some(Time(interval.saturating_mul(failures).saturating_add(timeout))),
        ..HealthEntry::default()
    }
}

fn exec(command: Vec<String>, owner: &[String]) -> ExecEntry {
    let user = owner.first().cloned();
    let group = owner.get(1).cloned();
    ExecEntry { command: CommandEntry(command), user, group, ..ExecEntry::default() }
}

fn notifier(start: Option<Script>, end: Option<Script>) -> ExecEntry {
    let in_shell = |line: &str, command: Vec<String>| {
        ["/bin/sh", "-c", line, "notify"].map(str::to_owned).into_iter().chain(command).collect()
    };

    let clean_up = end.map(|Script { command, owner }| {
        // A clean-up command runs as root, so it changes the user itself.
        let as_owner = if owner.is_empty() {
            command
        } else {
            let options = ["-u", "-g"].into_iter().zip(&owner).flat_map(|(option, name)| [option, name]);
            let runuser = ["runuser"].into_iter().chain(options).chain(["--"]);
            runuser.map(str::to_owned).chain(command).collect()
        };
        let command = in_shell(RUN_AND_SUCCEED, as_owner);
        CleanUpEntry { command: CommandEntry(command), ..CleanUpEntry::default() }
    });

    let task = match start {
        Some(script) => exec(in_shell(RUN_AND_STAY, script.command), &script.owner),
        None => exec(vec!["sleep".to_owned(), "infinity".to_owned()], &[]),
    };
    ExecEntry { clean_up, ..task }
}
