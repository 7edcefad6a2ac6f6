//! The backups of a lineage, as `pgbackrest info` lists them, and the rules for their kinds and their expiry (B7, B9, B11).

use std::time::Duration;

use muster_core::promotion::Position;
use muster_core::time::Timestamp;
use serde::Deserialize;

use crate::backup::pgbackrest::{Failure, THROTTLED};
use crate::replica::backend::Error;
use crate::replica::postgres::archive::TIMELINE_DIGITS;
use crate::replica::postgres::history::segment_name;
use crate::replica::postgres::pgbackrest::info::{self, Tablespace};
use crate::replica::postgres::sql::parse_lsn;

/// The age at which a full backup is repeated. Half a day less than a week, so that a nightly schedule keeps its weekday.
const FULL_INTERVAL: Duration = Duration::from_secs(156 * 3600);
const USUAL_SEGMENT_BYTES: u64 = 16 << 20;
/// pgBackRest's statuses of a stanza that can be read, with and without backups.
const READABLE: [u32; 2] = [0, 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Full,
    Diff,
    Incr,
}

impl Kind {
    pub fn option(self) -> &'static str {
        match self {
            Self::Full => "--type=full",
            Self::Diff => "--type=diff",
            Self::Incr => "--type=incr",
        }
    }

    pub fn description(self) -> &'static str {
        match self {
            Self::Full => "a full backup",
            Self::Diff => "a differential backup",
            Self::Incr => "an incremental backup",
        }
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Catalog {
    /// Oldest first.
    #[serde(rename = "backup")]
    pub backups: Vec<Backup>,
    archive: Vec<Archive>,
    status: Status,
}

#[derive(Debug, Deserialize)]
struct Archive {
    /// The major version, a hyphen and a number.
    id: String,
}

#[derive(Debug, Deserialize)]
struct Status {
    code: u32,
    message: String,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Backup {
    pub label: String,
    #[serde(rename = "type")]
    pub kind: Kind,
    /// The names of the segments that make it consistent.
    pub archive: Range<String>,
    lsn: Range<String>,
    /// In seconds, rounded down.
    timestamp: Range<u64>,
    info: Size,
    error: Option<bool>,
    /// Listed only if this backup was requested.
    pub tablespace: Option<Vec<Tablespace>>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Range<T> {
    pub start: T,
    pub stop: T,
}

#[derive(Clone, Debug, Deserialize)]
struct Size {
    size: u64,
}

impl Backup {
    /// The earliest time to which it can be restored.
    pub fn time(&self) -> Timestamp {
        Timestamp(self.timestamp.stop.saturating_add(1).saturating_mul(1000))
    }

    pub fn bytes(&self) -> u64 {
        self.info.size
    }

    /// Whether pages had invalid checksums.
    pub fn is_damaged(&self) -> bool {
        self.error == Some(true)
    }
}

/// The cause and the remedy for the status message of a repository that cannot be read.
fn describe_failure(message: &str) -> Failure {
    let mut is_throttled = false;
    let text = if message.contains("failed with 403") || message.contains("failed with 401") {
        "the store refuses the key; run 'musterctl backup enable' with a valid key, or use a current kit"
            .to_owned()
    } else if message.contains(THROTTLED) {
        is_throttled = true;
        "the request for the list of backups has failed with 429 (Too Many Requests); try again later"
            .to_owned()
    } else if ["CryptoError", "FormatError", "ChecksumError"].iter().any(|name| message.contains(name)) {
        "cannot decrypt the list of backups, so the key is wrong or the list is damaged; use the kit of this repository"
            .to_owned()
    } else {
        let cause = message.lines().take(2).map(str::trim).collect::<Vec<_>>().join(" ");
        format!("cannot read the list of backups: {cause}; check the store")
    };
    Failure { error: Error::Failed(text), is_throttled }
}

impl Catalog {
    /// pgBackRest exits with 0 even if it cannot read the repository.
    pub fn parse(json: &str) -> Result<Self, Failure> {
        // With a wrong key, the message quotes arbitrary bytes without escaping them.
        let json = json.replace(char::is_control, " ");
        let stanza = info::parse::<serde_json::Value>(&json).map_err(Error::Failed)?.unwrap_or_default();
        let this = Self::deserialize(&stanza).map_err(info::invalid).map_err(Error::Failed)?;
        if READABLE.contains(&this.status.code) {
            return Ok(this);
        }

        let message = stanza["repo"][0]["status"]["message"].as_str().unwrap_or(&this.status.message);
        Err(describe_failure(message))
    }

    /// The name of the directory with the WAL. A lineage has only one.
    pub fn archive_id(&self) -> &str {
        self.archive.last().map_or("", |archive| &archive.id)
    }

    /// The major version of the database.
    pub fn version(&self) -> Option<u32> {
        self.archive_id().split('-').next()?.parse().ok()
    }

    /// The size of a WAL segment. It is not listed, but relates the position of each backup to the name of its segment.
    pub fn segment_bytes(&self) -> u64 {
        let fits = |backup: &Backup, bytes| {
            let start = Position { timeline: 0, offset: parse_lsn(&backup.lsn.start).unwrap_or_default() };
            backup.archive.start.get(TIMELINE_DIGITS..) == segment_name(start, bytes).get(TIMELINE_DIGITS..)
        };

        // PostgreSQL allows the powers of two from 1 MiB to 1 GiB.
        let mut sizes = std::iter::once(USUAL_SEGMENT_BYTES).chain((20..=30).map(|bits| 1 << bits));
        sizes
            .find(|bytes| self.backups.iter().all(|backup| fits(backup, *bytes)))
            .unwrap_or(USUAL_SEGMENT_BYTES)
    }

    pub fn next_kind(&self, now: Timestamp, is_regular: bool) -> Kind {
        match self.backups.iter().rfind(|backup| backup.kind == Kind::Full) {
            Some(_) if !is_regular => Kind::Incr,
            Some(full) if now.since(full.time()) < FULL_INTERVAL => Kind::Diff,
            Some(_) | None => Kind::Full,
        }
    }

    /// How many of the oldest backups are worth trying after `failed`, which was the failure with this number. After two failures,
    /// the damage is probably in a backup on which both depend, so the others up to their full backup are skipped.
    pub fn fallback(&self, failed: &Backup, failures: usize) -> Option<usize> {
        let failed_index = self.backups.iter().position(|backup| backup.label == failed.label)?;
        let earlier = &self.backups[..failed_index];

        let next_index = if failures == 1 || failed.kind == Kind::Full {
            earlier.len().checked_sub(1)?
        } else {
            earlier.iter().rposition(|backup| backup.kind == Kind::Full)?
        };
        Some(next_index + 1)
    }

    /// The backups that remain, so that every time from `since` on and the tested backup can be restored.
    pub fn retained(&self, since: Timestamp, tested: Option<&str>) -> &[Backup] {
        let all = &self.backups;

        // A restore to `since` begins with the last intact backup before that time.
        let for_time =
            all.iter().rposition(|backup| backup.time() <= since && !backup.is_damaged()).unwrap_or(0);
        let earlier_tested =
            all.iter().take(for_time).position(|backup| Some(backup.label.as_str()) == tested);
        let oldest_needed = earlier_tested.unwrap_or(for_time);

        // That one depends on the backups since its full backup.
        let full = all.iter().take(oldest_needed + 1).rposition(|backup| backup.kind == Kind::Full);
        &all[full.unwrap_or(0)..]
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    pub fn day(number: u64) -> Timestamp {
        Timestamp(number * 86_400_000)
    }

    /// Each backup has a kind, a timeline, and a number that is its label, its day and its segment.
    fn text(backups: &[(&str, u64, u64)], segment_bytes: u64) -> String {
        let backups = backups.iter().map(|&(kind, timeline, number)| {
            let offset = number * segment_bytes;
            let (name, lsn) = (segment_name(Position { timeline, offset }, segment_bytes), format!("0/{offset:X}"));
            json!({"label": number.to_string(), "type": kind, "archive": {"start": name, "stop": name}, "info": {"size": 1},
                "lsn": {"start": lsn, "stop": lsn}, "timestamp": {"start": 0, "stop": day(number).0 / 1000 - 1}})
        });
        let backups: Vec<_> = backups.collect();
        json!([{"backup": backups, "archive": [{"id": "15-1"}], "status": {"code": 0, "message": "ok"}}])
            .to_string()
    }

    pub fn catalog(backups: &[(&str, u64, u64)]) -> Catalog {
        Catalog::parse(&text(backups, USUAL_SEGMENT_BYTES)).unwrap()
    }

    #[test]
    fn a_full_backup_is_weekly_and_never_delays_the_end_of_a_gap() {
        assert_eq!(catalog(&[]).next_kind(day(1), false), Kind::Full);
        let catalog = catalog(&[("full", 1, 1), ("diff", 1, 6)]);
        let kinds =
            [(7, true), (8, true), (8, false)].map(|(now, regular)| catalog.next_kind(day(now), regular));
        assert_eq!(kinds, [Kind::Diff, Kind::Full, Kind::Incr]);
    }

    #[test]
    fn a_restore_falls_back_to_the_previous_backup_then_its_full_one_and_then_an_earlier_week() {
        let all = catalog(&[
            ("full", 1, 1),
            ("diff", 1, 2),
            ("full", 1, 3),
            ("diff", 1, 4),
            ("diff", 1, 5),
            ("diff", 1, 6),
        ]);
        let mut tried = vec![&all.backups[5]];
        while let Some(usable) = all.fallback(tried[tried.len() - 1], tried.len()) {
            tried.push(&all.backups[usable - 1]);
        }
        assert_eq!(tried.iter().map(|backup| &backup.label).collect::<Vec<_>>(), ["6", "5", "3", "2", "1"]);
    }

    #[test]
    fn expiry_keeps_the_period_and_the_tested_backup() {
        let all = catalog(&[("full", 1, 1), ("diff", 1, 2), ("full", 1, 8), ("incr", 1, 9), ("full", 1, 15)]);
        for (since, tested, first) in
            [(0, "15", "1"), (7, "15", "1"), (14, "15", "8"), (99, "2", "1"), (99, "15", "15")]
        {
            assert_eq!(all.retained(day(since), Some(tested))[0].label, first);
        }
        assert!(catalog(&[]).retained(day(1), None).is_empty());
    }

    #[test]
    fn malformed_output_is_an_error() {
        for json in ["", "[", "{}", "[]", "[{}]"] {
            let error = Catalog::parse(json).unwrap_err().error.to_string();
            assert!(error.starts_with("the output of pgbackrest info is invalid: "), "{error}");
        }
    }

    #[test]
    fn unescaped_bytes_do_not_hide_a_wrong_key() {
        let status = "{\"code\": 99, \"message\": \"[FormatError] \u{1}\"}";
        let json = format!(r#"[{{"backup": [], "archive": [], "status": {status}}}]"#);
        assert!(
            Catalog::parse(&json)
                .unwrap_err()
                .error
                .to_string()
                .starts_with("cannot decrypt the list of backups")
        );
    }

    #[test]
    fn only_a_throttled_request_is_repeated() {
        for (message, is_throttled) in
            [("HTTP request failed with 429", true), ("HTTP request failed with 403", false)]
        {
            assert_eq!(describe_failure(message).is_throttled, is_throttled);
            assert_eq!(Failure::from(Error::Failed(message.to_owned())).is_throttled, is_throttled);
        }
    }

    proptest! {
        #[test]
        fn the_segment_size_is_found(bits in 20..=30_u32, number in 1..4_u64) {
            let catalog = Catalog::parse(&text(&[("full", 1, number)], 1 << bits)).unwrap();
            prop_assert_eq!(catalog.segment_bytes(), 1 << bits);
        }

        #[test]
        fn damaged_output_causes_no_panic(at in any::<prop::sample::Index>(), noise in "\\PC{0,20}|[0-9]{0,14}") {
            let mut json = text(&[("full", 1, 1)], USUAL_SEGMENT_BYTES);
            json.insert_str(at.index(json.len()), &noise);
            if let Ok(catalog) = Catalog::parse(&json) {
                prop_assert!(catalog.segment_bytes() > 0 && catalog.retained(day(9), None).len() == 1);
            }
        }
    }
}
