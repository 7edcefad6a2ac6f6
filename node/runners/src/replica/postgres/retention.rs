//! The probes for WAL that accumulates: files that wait for the archiver, and slots that retain too much.

use std::time::Duration;

use super::Postgres;
use super::config::Role;
use crate::replica::probes::Test;
use crate::task_clock::{self, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// The archiver has stalled if one file remains the oldest for this long. A backlog that it works off is no fault.
const STALL_TIME: Duration = Duration::from_secs(30);

/// `pg_stat_archiver` shows neither a command that hangs nor an exit status above 125. An adopted database may have the slots of
/// its former standbys.
const QUERY: &str = "SELECT current_setting('archive_mode') = 'off' AS is_off, \
    (SELECT min(left(name, -6) COLLATE \"C\") FROM pg_ls_dir('pg_wal/archive_status', true, false) name \
    WHERE name LIKE '%.ready') AS oldest, slot_name, active FROM (SELECT) one LEFT JOIN pg_replication_slots \
    ON slot_name !~ '^muster_' AND CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_lsn() END - restart_lsn \
    > pg_size_bytes(current_setting('wal_keep_size')) + pg_size_bytes(current_setting('max_wal_size')) \
    ORDER BY slot_name LIMIT 1";

#[derive(Default)]
pub(super) struct State {
    /// `None`: at once.
    due: Option<Instant>,
    /// The oldest file that waits for the archiver, and since when it is the oldest.
    oldest: Option<(String, Instant)>,
}

impl State {
    /// Records the oldest unarchived file, and returns whether the archiver has stalled.
    fn note_oldest(&mut self, file: Option<&str>, now: Instant) -> bool {
        let unchanged = self.oldest.take().filter(|(before, _)| Some(before.as_str()) == file);
        self.oldest = unchanged.or_else(|| Some((file?.to_owned(), now)));
        self.oldest.as_ref().is_some_and(|(_, since)| now >= *since + STALL_TIME)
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
        let Ok(row) = self.session.row(QUERY).await else {
            self.outcomes.forget(Test::Archiver);
            self.outcomes.forget(Test::Slots);
            return;
        };
        if self.layout.spec.archive.is_some() {
            let oldest =
                Some(row.text("oldest")).filter(|file| self.role == Role::Primary && !file.is_empty());
            let has_stalled = self.retention.note_oldest(oldest, now);
            let failure = if row.is_true("is_off") {
                Some("archive_mode is off, so nothing is archived; remove that setting and restart the service".to_owned())
            } else {
                oldest.filter(|_| has_stalled).map(|file| {
                    let seconds = STALL_TIME.as_secs();
                    format!("archive_command has not archived {file} within {seconds} s, so WAL accumulates; see the task's log")
                })
            };
            self.outcomes.record(Test::Archiver, failure);
        }
        let slot = Some(row.text("slot_name")).filter(|name| !name.is_empty()).map(|name| {
            if row.is_true("active") {
                format!("the replication slot {name} keeps WAL on the primary, because its client is far behind; check that client")
            } else {
                format!(
                    "the unused replication slot {name} keeps WAL on the primary; start its client, or run SELECT pg_drop_replication_slot('{name}')"
                )
            }
        });
        self.outcomes.record(Test::Slots, slot);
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
}
