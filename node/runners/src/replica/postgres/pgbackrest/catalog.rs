//! Reads the output of pgBackRest, and chooses the backup from which a standby can reach the primary.

use muster_core::promotion::Position;
use muster_core::time::Timestamp;
use serde::Deserialize;

use super::super::history::segment_start;
use super::info::{self, Tablespace};

/// The database that a backup must belong to.
pub(in super::super) struct Primary {
    /// The system identifier.
    pub identity: u64,
    pub segment_bytes: u64,
    /// The end of each timeline of its history, including the current one.
    pub ends: Vec<Position>,
}

/// A usable backup, with the whole segments that make it consistent.
#[derive(Debug)]
pub(in super::super) struct Choice {
    pub backup: Backup,
    pub start: Position,
    pub end: Position,
}

#[derive(Deserialize)]
struct Stanza {
    backup: Vec<Backup>,
    db: Vec<System>,
    status: Status,
}

#[derive(Deserialize)]
struct Status {
    message: String,
}

#[derive(Deserialize)]
struct System {
    id: u64,
    #[serde(rename = "repo-key")]
    repository: u64,
    #[serde(rename = "system-id")]
    identity: u64,
}

#[derive(Clone, Debug, Deserialize)]
pub(in super::super) struct Backup {
    pub label: String,
    pub database: Database,
    #[serde(default)]
    pub timestamp: Times,
    archive: Segments,
    /// Whether pages had invalid checksums.
    error: Option<bool>,
    /// Listed only if this backup was requested.
    tablespace: Option<Vec<Tablespace>>,
}

#[derive(Clone, Debug, Deserialize)]
pub(in super::super) struct Database {
    id: u64,
    #[serde(rename = "repo-key")]
    pub repository: u64,
}

/// Seconds since the Unix epoch.
#[derive(Clone, Debug, Default, Deserialize)]
pub(in super::super) struct Times {
    pub start: u64,
    stop: u64,
}

impl Times {
    pub fn end(&self) -> Timestamp {
        Timestamp(self.stop.saturating_mul(1000))
    }
}

/// An offline backup has none.
#[derive(Clone, Debug, Deserialize)]
struct Segments {
    start: Option<String>,
    stop: Option<String>,
}

impl Backup {
    /// The options that select it.
    pub fn selection(&self) -> [String; 2] {
        [format!("--set={}", self.label), format!("--repo={}", self.database.repository)]
    }
}

fn parse(json: &str) -> Result<Stanza, String> {
    info::parse(json)?.ok_or_else(|| "the repository lacks the stanza".to_owned())
}

/// The latest usable backup, or the reason why there is none.
pub(super) fn choose(json: &str, primary: &Primary) -> Result<Choice, String> {
    let stanza = parse(json)?;
    let Some((latest, earlier)) = stanza.backup.split_last() else {
        let status = stanza.status.message.lines().next().unwrap_or_default();
        return Err(format!("the repository has no backup ({status})"));
    };

    let reason = match examine(latest, &stanza.db, primary) {
        Ok(choice) => return Ok(choice),
        Err(reason) => reason,
    };
    let fallback = earlier.iter().rev().find_map(|backup| examine(backup, &stanza.db, primary).ok());
    fallback.ok_or_else(|| format!("the latest backup, {}, {reason}", latest.label))
}

/// All backups on the primary's history. Those with invalid pages count, because another backup would have them too.
pub(super) fn list(json: &str, primary: &Primary) -> Result<Vec<Choice>, String> {
    let Stanza { backup, db, status } = parse(json)?;
    // The program exits with 0 even if the store has failed.
    if db.is_empty() {
        return Err(format!(
            "pgbackrest info cannot read the stanza ({})",
            status.message.lines().next().unwrap_or_default()
        ));
    }

    let as_intact = backup.into_iter().map(|backup| Backup { error: None, ..backup });
    Ok(as_intact.filter_map(|backup| examine(&backup, &db, primary).ok()).collect())
}

fn examine(backup: &Backup, systems: &[System], primary: &Primary) -> Result<Choice, &'static str> {
    let is_own = |system: &System| {
        system.id == backup.database.id
            && system.repository == backup.database.repository
            && system.identity == primary.identity
    };
    if !systems.iter().any(is_own) {
        return Err("belongs to another database system");
    }
    if backup.error == Some(true) {
        return Err("has pages with invalid checksums");
    }

    let position_of = |name: &Option<String>| {
        name.as_ref().and_then(|name| segment_start(name, primary.segment_bytes)).ok_or("was taken offline")
    };
    let start = position_of(&backup.archive.start)?;
    let last = position_of(&backup.archive.stop)?;
    let end = Position { offset: last.offset.saturating_add(primary.segment_bytes), ..last };

    let is_on_one_timeline = start.timeline == end.timeline && start.offset < end.offset;
    let is_in_history =
        primary.ends.iter().any(|known| known.timeline == end.timeline && known.offset >= end.offset);
    if !is_on_one_timeline || !is_in_history {
        return Err("is on a timeline that the primary has not followed");
    }

    Ok(Choice { backup: backup.clone(), start, end })
}

/// The tablespaces of the backup that was requested.
pub(super) fn tablespaces(json: &str) -> Result<Vec<Tablespace>, String> {
    let backup = parse(json)?.backup.pop().ok_or("the backup has expired")?;
    Ok(backup.tablespace.unwrap_or_default())
}

/// The whole percentage in a line such as `DETAIL: restore file /db/base/1/2 (8KB, 12.34%) checksum 1a`.
pub(in super::super) fn share(line: &str) -> Option<u8> {
    let (_, details) = line.split_once(" file ")?;
    let (before_percent, _) = details.rsplit_once("%)")?;
    let (_, number) = before_percent.rsplit_once(' ')?;
    number.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const SEGMENT: u64 = 16 << 20;

    /// Each backup is a database number, a timeline and a segment. Timeline 2 was left in segment 5.
    fn choose_from(backups: &[(u64, u64, u64)]) -> Result<String, String> {
        let backup = |(id, timeline, segment): &(u64, u64, u64)| {
            let name = format!("{timeline:08X}00000000{segment:08X}");
            json!({"label": format!("{timeline}-{segment}"), "database": {"id": id, "repo-key": 1}, "archive": {"start": name, "stop": name}})
        };
        let systems = [1, 2].map(|id| json!({"id": id, "repo-key": 1, "system-id": 70 + id}));
        let backups: Vec<_> = backups.iter().map(backup).collect();
        let info = json!([{"backup": backups, "db": systems, "status": {"message": "no valid backups"}}]);
        let ends = vec![
            Position { timeline: 2, offset: 5 * SEGMENT + 8 },
            Position { timeline: 4, offset: 9 * SEGMENT },
        ];
        choose(&info.to_string(), &Primary { identity: 71, segment_bytes: SEGMENT, ends })
            .map(|it| it.backup.label)
    }

    #[test]
    fn only_a_backup_on_the_history_of_the_primary_is_chosen() {
        assert_eq!(choose_from(&[(1, 2, 3), (1, 4, 8)]).unwrap(), "4-8");
        assert_eq!(choose_from(&[(1, 2, 4), (1, 2, 5), (1, 3, 6), (1, 4, 9), (2, 4, 7)]).unwrap(), "2-4");
        assert!(choose_from(&[(1, 3, 6)]).unwrap_err().contains("timeline"));
        assert!(choose_from(&[(2, 4, 7)]).unwrap_err().contains("another database system"));
        assert!(choose_from(&[]).unwrap_err().contains("no valid backups"));
    }

    #[test]
    fn malformed_output_is_an_error() {
        assert_eq!(tablespaces("[]").unwrap_err(), "the repository lacks the stanza");
        for json in ["", "[", "{}", "[{}]"] {
            let error = tablespaces(json).unwrap_err();
            assert!(error.starts_with("the output of pgbackrest info is invalid: "), "{error}");
        }
    }

    proptest! {
        #[test]
        fn progress_and_segment_names_are_read(percent in 0_u8..=100, file in "[ -~]{0,30}", noise in "\\PC{0,30}") {
            let line = format!("P01 DETAIL: restore file {file} (bundle 1/0, 8KB, {percent}.25%) checksum 1a");
            prop_assert_eq!(share(&line), Some(percent));
            prop_assert!(segment_start(&noise, SEGMENT).is_none_or(|at| at.offset % SEGMENT == 0));
        }
    }
}
