//! The facts that a crontab does not state: its format, its user and its time zone.

use std::path::{Path, PathBuf};

use muster_commands::cli::crontab::{CrontabFormat, CrontabOptions};
use muster_core::spec::job::{DEFAULT_ZONE, Missed, ScheduleSpec};
use muster_cron::Schedule;
use muster_cron::crontab::{Line, first_word};
use nix::unistd::{Uid, User};

/// Files with these extensions belong to other importers, wherever they are.
const OTHER_EXTENSIONS: [&str; 6] = ["yaml", "yml", "xml", "cib", "conf", "service"];

/// Where the user of an entry comes from.
pub enum Owner {
    /// Each entry names one.
    Column,
    /// All entries belong to this one.
    User(String),
}

impl Owner {
    /// Returns the user and the command of an entry.
    pub fn split<'a>(&'a self, rest: &'a str) -> Option<(&'a str, &'a str)> {
        match self {
            Self::Column => first_word(rest).filter(|(user, _)| is_user_name(user)),
            Self::User(user) => Some((user, rest)),
        }
    }
}

pub struct Origin {
    pub owner: Owner,
    /// The beginning of the names of the jobs.
    pub stem: String,
    /// The zone of entries without `CRON_TZ`.
    pub zone: String,
}

/// Recognizes a crontab by its name or its directory.
pub fn is_crontab(argument: &str) -> bool {
    let path = absolute(Path::new(argument));
    let stem = text(path.file_stem());
    let extension = text(path.extension());
    let is_named = stem == "crontab" || ["cron", "crontab"].contains(&extension.as_str());
    (is_named || format_by_location(&path).is_some()) && !OTHER_EXTENSIONS.contains(&extension.as_str())
}

impl Origin {
    /// Adds a note for each assumption.
    pub fn of(
        path: &Path,
        lines: &[(usize, Line<'_>)],
        options: &CrontabOptions,
        notes: &mut Vec<String>,
    ) -> Result<Self, String> {
        let path = absolute(path);
        let located = format_by_location(&path);
        let implied = options.run_as.as_ref().map(|_| located.unwrap_or(CrontabFormat::User));
        let chosen = options.crontab.or(implied);
        let format = chosen.or(located).unwrap_or_else(|| format_by_content(lines));
        if chosen.is_none() {
            notes.push(
                match format {
                    CrontabFormat::System => {
                        "assumed: each entry names a user; if not, import with --crontab user"
                    }
                    CrontabFormat::User => {
                        "assumed: the entries name no user; if they do, import with --crontab system"
                    }
                }
                .to_owned(),
            );
        }
        let owner = match (format, &options.run_as) {
            (CrontabFormat::System, None) => Owner::Column,
            (CrontabFormat::System, Some(_)) => {
                return Err(
                    "--run-as does not apply to a system crontab, whose entries name their users".to_owned()
                );
            }
            (CrontabFormat::User, Some(user)) => Owner::User(user.clone()),
            (CrontabFormat::User, None) => {
                let user = if located == Some(CrontabFormat::User) {
                    text(path.file_name())
                } else {
                    current_user()
                };
                notes.push(format!(
                    "assumed: the commands run as {user}; to choose the user, import with --run-as"
                ));
                Owner::User(user)
            }
        };
        let stem = match &owner {
            Owner::Column => text(path.file_stem()),
            Owner::User(user) => user.clone(),
        };
        let zone = options.zone.clone().unwrap_or_else(|| assume_zone(notes));
        check_zone(&zone)?;
        Ok(Self { owner, stem, zone })
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn text(name: Option<&std::ffi::OsStr>) -> String {
    name.unwrap_or_default().to_string_lossy().into_owned()
}

fn format_by_location(path: &Path) -> Option<CrontabFormat> {
    let directory = path.parent()?;
    if directory.ends_with("cron.d") || path.ends_with("etc/crontab") {
        return Some(CrontabFormat::System);
    }
    let is_spool = ["cron/crontabs", "etc/crontabs", "cron/tabs", "spool/cron"]
        .iter()
        .any(|end| directory.ends_with(end));
    is_spool.then_some(CrontabFormat::User)
}

/// Entries name users if all their first words could be user names, and one is `root` or all are accounts on this host.
fn format_by_content(lines: &[(usize, Line<'_>)]) -> CrontabFormat {
    let users = lines.iter().filter_map(|(_, line)| match line {
        Line::Entry { rest, .. } => {
            Some(Owner::Column.split(rest).filter(|(_, command)| !command.starts_with('-')))
        }
        Line::Variable { .. } | Line::Invalid(_) => None,
    });
    let is_account = |name| User::from_name(name).is_ok_and(|user| user.is_some());
    match users.collect::<Option<Vec<_>>>() {
        Some(users)
            if users.iter().any(|(user, _)| *user == "root")
                || users.iter().all(|(user, _)| is_account(user)) =>
        {
            CrontabFormat::System
        }
        _ => CrontabFormat::User,
    }
}

fn is_user_name(word: &str) -> bool {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "_-.@".contains(c);
    word.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_') && word.chars().all(is_legal)
}

fn current_user() -> String {
    User::from_uid(Uid::current()).ok().flatten().map_or_else(|| Uid::current().to_string(), |user| user.name)
}

fn assume_zone(notes: &mut Vec<String>) -> String {
    let linked = std::fs::read_link("/etc/localtime").ok().and_then(|target| {
        Some(target.to_str()?.split_once("zoneinfo/")?.1.trim_start_matches("posix/").to_owned())
    });
    let named = linked.or_else(|| Some(std::fs::read_to_string("/etc/timezone").ok()?.trim().to_owned()));
    let (zone, reason) = match named.filter(|zone| check_zone(zone).is_ok()) {
        Some(zone) if zone == "Etc/UTC" => (DEFAULT_ZONE.to_owned(), "the zone of this host"),
        Some(zone) => (zone, "the zone of this host"),
        None => (DEFAULT_ZONE.to_owned(), "because the zone of this host is unknown"),
    };
    notes.push(format!("assumed: times are in {zone}, {reason}; to choose the zone, import with --zone"));
    zone
}

fn check_zone(zone: &str) -> Result<(), String> {
    let daily = ScheduleSpec { cron: "@daily".to_owned(), zone: zone.to_owned(), missed: Missed::Skip };
    Schedule::new(&daily).map(drop).map_err(|error| error.to_string())
}
