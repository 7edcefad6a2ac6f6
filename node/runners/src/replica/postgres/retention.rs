//! The probes for WAL that accumulates: files that wait for the archiver, and slots that retain too much.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Postgres;
use super::config::Role;
use super::sql::Row;
use crate::replica::probes::Test;
use crate::task_clock::{self, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// The archiver or the client of a slot has stalled if it does not advance for this long. A backlog that it works off is no fault.
const STALL_TIME: Duration = Duration::from_secs(30);

/// `pg_stat_archiver` shows neither a command that hangs nor an exit status above 125. An adopted database may have the slots of
/// its former standbys. There is a row for each slot that retains too much, and at least one.
const QUERY: &str = "SELECT current_setting('archive_mode') = 'off' AS is_off, \
    (SELECT last_failed_wal FROM pg_stat_archiver WHERE last_failed_time > coalesce(last_archived_time, '-infinity')) AS unarchived, \
    (SELECT min(left(name, -6) COLLATE \"C\") FROM pg_ls_dir('pg_wal/archive_status', true, false) name \
    WHERE name LIKE '%.ready') AS oldest, slot_name, active, slot_type = 'physical' AS is_physical, \
    concat_ws(' ', restart_lsn, confirmed_flush_lsn) AS lsns FROM (SELECT) one LEFT JOIN pg_replication_slots \
    ON NOT temporary AND slot_name !~ '^muster_' \
    AND CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_lsn() END - restart_lsn \
    > pg_size_bytes(current_setting('wal_keep_size')) + pg_size_bytes(current_setting('max_wal_size')) \
    ORDER BY slot_name";

/// A slot that retains too much WAL.
#[derive(Clone, Copy)]
struct Slot<'a> {
    name: &'a str,
    is_active: bool,
    is_physical: bool,
    position: &'a str,
}

impl<'a> Slot<'a> {
    fn of(row: &'a Row) -> Option<Self> {
        Some(Self {
            name: Some(row.text("slot_name")).filter(|name| !name.is_empty())?,
            is_active: row.is_true("active"),
            is_physical: row.is_true("is_physical"),
            position: row.text("lsns"),
        })
    }

    fn failure(&self) -> String {
        let name = self.name;
        if self.is_active {
            format!(
                "the replication slot {name} keeps WAL on the primary, because its client does not advance; check that client"
            )
        } else {
            format!(
                "the unused replication slot {name} keeps WAL on the primary; start its client, or run SELECT pg_drop_replication_slot('{name}')"
            )
        }
    }
}

#[derive(Default)]
pub(super) struct State {
    /// `None`: at once.
    due: Option<Instant>,
    /// The oldest file that waits for the archiver, and since when it is the oldest.
    oldest: Option<(String, Instant)>,
    /// The position of each slot that retains too much, and since when it has that position.
    slots: BTreeMap<String, (String, Instant)>,
    /// The failure of an unused physical slot. It is a problem of the instance while the cluster stores no probes.
    pub unused_slot: Option<String>,
    /// The same for a failing `archive_command`.
    pub failing_command: Option<String>,
}

impl State {
    /// Records the oldest unarchived file, and returns whether the archiver has stalled.
    fn note_oldest(&mut self, file: Option<&str>, now: Instant) -> bool {
        let unchanged = self.oldest.take().filter(|(before, _)| Some(before.as_str()) == file);
        self.oldest = unchanged.or_else(|| Some((file?.to_owned(), now)));
        self.oldest.as_ref().is_some_and(|(_, since)| now >= *since + STALL_TIME)
    }

    /// Records the slots that retain too much, and returns the failure of the first that is unused or has stalled.
    fn note_slots(&mut self, slots: &[Slot<'_>], now: Instant) -> Option<String> {
        let before = std::mem::take(&mut self.slots);
        let mut failure = None;
        for slot in slots {
            let unchanged = before.get(slot.name).filter(|(position, _)| position == slot.position);
            let since = unchanged.map_or(now, |(_, since)| *since);
            self.slots.insert(slot.name.to_owned(), (slot.position.to_owned(), since));
            if failure.is_none() && (!slot.is_active || now >= since + STALL_TIME) {
                failure = Some(slot.failure());
            }
        }
        self.unused_slot = slots.iter().find(|slot| slot.is_physical && !slot.is_active).map(Slot::failure);
        failure
    }
}

impl Postgres {
    /// A query that fails leaves the outcomes unknown. It must not count as a server that does not respond.
    pub(super) async fn test_retention(&mut self) {
        let now = task_clock::now();
        if self.retention.due.is_some_and(|due| now < due) {
            return;
        }
        self.retention.due = Some(now + CHECK_INTERVAL);

        let rows = self.session.rows(QUERY).await.unwrap_or_default();
        let Some(row) = rows.first() else {
            self.outcomes.forget(Test::Archiver);
            self.outcomes.forget(Test::Slots);
            return;
        };

        let oldest = Some(row.text("oldest")).filter(|file| self.role == Role::Primary && !file.is_empty());
        let has_stalled = self.retention.note_oldest(oldest, now);
        if self.lineage.path.is_some() {
            let failure = (has_stalled && !row.is_true("is_off")).then(|| {
                let seconds = STALL_TIME.as_secs();
                format!("the backup repository has accepted no WAL for {seconds} s; check the store, and see the task's log")
            });
            self.outcomes.record(Test::RepositoryArchiver, failure);
        } else if self.layout.spec.archive.is_some() {
            self.retention.failing_command = oldest.and(Some(row.text("unarchived"))).filter(|file| !file.is_empty()).map(|file| {
                format!("archive_command fails for {file}, so WAL accumulates on the primary; see the task's log")
            });
            let failure = if row.is_true("is_off") {
                Some("archive_mode is off, so nothing is archived; remove that setting and restart the service".to_owned())
            } else if has_stalled && let Some(file) = oldest {
                let seconds = STALL_TIME.as_secs();
                Some(format!(
                    "archive_command has not archived {file} within {seconds} s, so WAL accumulates; see the task's log"
                ))
            } else {
                None
            };
            self.outcomes.record(Test::Archiver, self.retention.failing_command.clone().or(failure));
        }

        let slots: Vec<Slot<'_>> = rows.iter().filter_map(Slot::of).collect();
        self.outcomes.record(Test::Slots, self.retention.note_slots(&slots, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archiver_has_stalled_only_if_the_oldest_file_stays_the_same() {
        let (mut state, begin) = (State::default(), task_clock::now());
        let readings = [(Some("1"), 0), (Some("2"), 30), (Some("2"), 59), (Some("2"), 60), (None, 90)];
        let stalled =
            readings.map(|(file, seconds)| state.note_oldest(file, begin + Duration::from_secs(seconds)));
        assert_eq!(stalled, [false, false, false, true, false]);
    }

    #[test]
    fn an_active_slot_fails_only_if_its_position_stays_the_same() {
        let (mut state, begin) = (State::default(), task_clock::now());
        let active = |position| Slot { name: "a", is_active: true, is_physical: true, position };
        let failed = [("1", 0), ("2", 30), ("2", 59), ("2", 60), ("3", 61)].map(|(position, seconds)| {
            state.note_slots(&[active(position)], begin + Duration::from_secs(seconds)).is_some()
        });
        assert_eq!(failed, [false, false, false, true, false]);
    }

    #[test]
    fn an_unused_slot_fails_at_once_and_is_remembered_if_it_is_physical() {
        let mut state = State::default();
        for is_physical in [true, false] {
            let active = Slot { name: "a", is_active: true, is_physical, position: "1" };
            let unused = Slot { name: "b", is_active: false, ..active };
            assert_eq!(state.note_slots(&[active, unused], task_clock::now()), Some(unused.failure()));
            assert_eq!(state.unused_slot, is_physical.then(|| unused.failure()));
        }
    }
}
