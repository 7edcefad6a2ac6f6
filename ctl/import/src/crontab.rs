//! Crontabs: those of users, `/etc/crontab` and the files in `/etc/cron.d`. Each entry becomes a job.

use std::collections::BTreeMap;
use std::path::Path;

use muster_commands::cli::crontab::CrontabOptions;
use muster_core::id::{SecretName, ServiceName};
use muster_core::spec::driver::exec::MAX_EXEC_BYTES;
use muster_core::spec::file::{EnvEntry, SecretEntry};
use muster_cron::crontab::{self, Line};

use super::draft::{self, Names};
use super::{ImportError, Imported, credential, mark, shell_quoted, source};
use job::Entry;
pub use origin::is_crontab;
use origin::{Origin, Owner};

mod job;
mod name;
mod origin;

/// The maximum number of entries in one file.
const MAX_ENTRIES: usize = 1000;

/// The differences that apply to every job.
const DIFFERENCES: [&str; 4] = [
    "changed: cron runs an entry on every host that has the file, but a job runs on one node, which can be any; \
     restrict it with placement.require",
    "changed: cron starts a command while its previous run continues, but a job skips that time; to delay the run \
     instead, set overlap = \"queue\"",
    "changed: output is not mailed; read it with 'musterctl job logs', and add a hook for the event job_failed",
    "changed: /etc/environment and the limits of PAM do not apply; set env and limits",
];

/// Converts one crontab.
pub fn import(path: &str, options: &CrontabOptions) -> Result<Imported, ImportError> {
    let invalid = |problem| ImportError::Invalid { source_name: path.to_owned(), problem };
    let text = source::read(Path::new(path))
        .map_err(|source| ImportError::Read { source_name: path.to_owned(), source })?;
    let lines: Vec<_> = crontab::lines(&text).collect();
    let mut notes = Vec::new();
    let origin = Origin::of(Path::new(path), &lines, options, &mut notes).map_err(invalid)?;
    notes.extend(DIFFERENCES.map(str::to_owned));
    let mut variables = BTreeMap::new();
    let mut names = Names::default();
    let mut drafts = Vec::new();
    let mut secrets = Names::default();
    let mut variable_bytes = 0;
    for (number, line) in &lines {
        let place = format!("{path}:{number}");
        match line {
            Line::Variable { name, value } => {
                notes.extend(variable_note(&place, name, value));
                let entry = if credential::is_in_parameter(name, value) {
                    as_secret(
                        &place,
                        name,
                        secrets.service(&format!("{}-{name}", origin.stem)).name,
                        &mut notes,
                    )
                } else {
                    EnvEntry::Text((*value).to_owned())
                };
                variables.insert((*name).to_owned(), entry);
                variable_bytes += name.len() + value.len();
            }
            Line::Entry { schedule, rest } => match (schedule.as_str(), origin.owner.split(rest)) {
                ("@reboot", _) => notes.push(not_converted(&place, &format!("@reboot {rest}"), AT_BOOT)),
                (_, None) => {
                    notes.push(not_converted(&place, rest, "a user and a command must follow the schedule"))
                }
                (_, Some((user, command))) => {
                    let entry = Entry { place, schedule, user, command, variables: &variables };
                    drafts.push(entry.convert(&origin, &mut names));
                }
            },
            Line::Invalid(line) => {
                notes.push(not_converted(&place, line, "it is neither a variable nor an entry"))
            }
        }
        if drafts.len() > MAX_ENTRIES || variable_bytes > MAX_EXEC_BYTES {
            return Err(invalid(format!(
                "line {number}: more than {MAX_ENTRIES} entries or 64 KiB of variables; import the file in parts"
            )));
        }
    }
    if drafts.is_empty() {
        notes.push("The file has no entry with a schedule.".to_owned());
    }
    let edit = match &origin.owner {
        Owner::Column => format!("sudoedit {}", shell_quoted(path)),
        Owner::User(user) => format!("sudo crontab -u {} -e", shell_quoted(user)),
    };
    let disable = format!("{edit}        # on every host: remove the converted entries");
    draft::finish(Imported { source: path.to_owned(), disable, notes, services: Vec::new() }, drafts)
}

const AT_BOOT: &str =
    "a job is not started when a host boots; leave the entry in cron, or run the program as a service";

fn not_converted(place: &str, quote: &str, reason: &str) -> String {
    mark::not_converted(place, if credential::is_in(quote) { credential::HIDDEN } else { quote }, reason)
}

/// Replaces the value of a variable with a reference to a secret.
fn as_secret(place: &str, variable: &str, name: Option<ServiceName>, notes: &mut Vec<String>) -> EnvEntry {
    let secret = name.and_then(|name| SecretName::new(name.as_str()).ok());
    notes.extend(secret.iter().map(|secret| {
        format!("changed: {place}: the value of {variable} is omitted; store it with 'musterctl secret create {secret}'")
    }));
    EnvEntry::Secret(SecretEntry { secret })
}

/// The comment for a variable that cron itself interprets.
fn variable_note(place: &str, name: &str, value: &str) -> Option<String> {
    let reason = match name {
        "MAILTO" | "MAILFROM" if !value.is_empty() => "Muster sends no mail",
        "RANDOM_DELAY" => "a job starts without a delay",
        "LOGNAME" => "as in cron, it is always the name of the user",
        "CRON_TZ" => {
            return Some(format!(
                "changed: {place}: CRON_TZ became the zone of the following jobs, as in cronie; Debian's cron ignores it"
            ));
        }
        "TZ" => {
            return Some(format!(
                "note: {place}: as in cron, TZ applies to the commands but not to the schedules"
            ));
        }
        _ if value.ends_with([' ', '\t']) => {
            return Some(format!(
                "changed: {place}: {name} keeps its trailing blanks, which Debian's cron removes"
            ));
        }
        _ => return None,
    };
    Some(not_converted(place, &format!("{name}={value}"), reason))
}
