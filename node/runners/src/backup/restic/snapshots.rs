//! The list of restic's snapshots: which are complete, which one a restore uses, and which expire.

use muster_core::calendar::UtcTime;
use muster_core::repository::TakenBackup;
use muster_core::time::Timestamp;
use serde::Deserialize;

use crate::replica::backend::Error;

/// An entry of `restic snapshots --json`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Snapshot {
    pub id: String,
    #[serde(default)]
    pub hostname: String,
    tags: Option<Vec<String>>,
}

/// The tags of a complete snapshot. They are a stored format.
pub(crate) fn tags(time: Timestamp, bytes: u64) -> String {
    format!("complete,time={},bytes={bytes}", time.0)
}

impl Snapshot {
    /// The value of the tag `name=NUMBER`.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.tags.iter().flatten().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
    }

    /// `None` if it is incomplete.
    pub fn backup(&self) -> Option<TakenBackup> {
        Some(TakenBackup {
            label: self.id.clone(),
            time: self.time()?,
            bytes: self.number("bytes")?,
            marker: None,
        })
    }

    fn time(&self) -> Option<Timestamp> {
        self.number("time").map(Timestamp)
    }
}

pub(super) fn parse(json: &str) -> Result<Vec<Snapshot>, Error> {
    let list = serde_json::from_str::<Option<_>>(json).map(Option::unwrap_or_default);
    list.map_err(|error| Error::Failed(format!("cannot read restic's list of snapshots: {error}")))
}

/// The complete backups up to a time, latest first. It is never empty.
pub(super) fn select(all: &[Snapshot], to: Option<Timestamp>) -> Result<Vec<TakenBackup>, String> {
    let complete = all.iter().filter_map(Snapshot::backup);
    let mut usable: Vec<_> = complete.filter(|backup| to.is_none_or(|to| backup.time <= to)).collect();
    usable.sort_by_key(|backup| backup.time);
    usable.reverse();
    if !usable.is_empty() {
        return Ok(usable);
    }

    Err(match all.iter().filter_map(Snapshot::time).min() {
        Some(first) => {
            format!("the backups begin at {}; choose a later time", UtcTime(first.0.saturating_add(999)))
        }
        None => "the store has no complete backup; see 'musterctl backup status'".to_owned(),
    })
}

/// The time of the oldest backup that a restore to `cutoff` or later can use.
pub(super) fn window_start(all: &[Snapshot], cutoff: Timestamp) -> Option<Timestamp> {
    let times = || all.iter().filter_map(Snapshot::time);
    times().filter(|time| *time <= cutoff).max().or_else(|| times().min())
}

/// The IDs of the snapshots that no such restore uses, except the tested one (B11).
pub(super) fn expired<'a>(all: &'a [Snapshot], cutoff: Timestamp, tested: Option<&str>) -> Vec<&'a str> {
    let start = window_start(all, cutoff);

    // An incomplete snapshot has no time, and `None` precedes every start.
    let unused = all.iter().filter(|snapshot| snapshot.time() < start);
    unused.map(|snapshot| snapshot.id.as_str()).filter(|id| Some(*id) != tested).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn listed(times: &[Option<u64>]) -> Vec<Snapshot> {
        let tagged = |time| tags(Timestamp(time), 7).split(',').map(str::to_owned).collect::<Vec<_>>();
        let entries = times
            .iter()
            .enumerate()
            .map(|(id, time)| json!({"id": id.to_string(), "tags": time.map(tagged)}));
        parse(&entries.collect::<serde_json::Value>().to_string()).unwrap()
    }

    #[test]
    fn incomplete_snapshots_are_never_restored_and_expire() {
        let all = listed(&[Some(10), Some(20), Some(30), Some(40), None]);
        assert_eq!(select(&all, None).unwrap()[0].label, "3");
        assert_eq!(select(&all, Some(Timestamp(29))).unwrap()[0].label, "1");
        assert!(select(&all, Some(Timestamp(9))).is_err());
        assert_eq!(expired(&all, Timestamp(35), Some("0")), ["1", "4"]);
    }

    proptest! {
        #[test]
        fn expiry_changes_no_restore_within_the_period(
            times in prop::collection::vec(prop::option::of(0..50u64), 0..12), cutoff in 0..60u64, later in 0..60u64,
        ) {
            let all = listed(&times);
            let gone = expired(&all, Timestamp(cutoff), Some("0"));
            let left: Vec<_> = all.iter().filter(|it| !gone.contains(&it.id.as_str())).cloned().collect();
            let to = Some(Timestamp(cutoff + later));
            let latest = |all| select(all, to).map(|usable| usable[0].clone());
            prop_assert_eq!(latest(&left), latest(&all));
            prop_assert!(!gone.contains(&"0"));
        }

        #[test]
        fn foreign_tags_make_no_backup(tag in "(time|bytes)?=?[0-9]{0,25}.{0,3}") {
            let all = parse(&json!([{"id": "a", "tags": [tag]}]).to_string()).unwrap();
            prop_assert!(select(&all, Some(Timestamp(0))).is_err());
        }
    }
}
