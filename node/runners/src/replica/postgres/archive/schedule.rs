//! Decides when the primary reads the list of base backups.

use std::path::Path;
use std::time::Duration;

use muster_base::probes::Failures;
use muster_core::backoff::Backoff;

use super::TIMELINE_DIGITS;
use crate::task_clock::{self, Instant};

/// The pauses after failures.
const RETRY_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));

#[derive(Default)]
pub(super) struct Schedule {
    /// `None`: at once.
    due: Option<Instant>,
    failures: Failures,
    /// The first segment of the last backup that the server has ended, and when that was noticed.
    ended: Option<(String, Instant)>,
    /// The first segment of the latest backup in the list.
    pub backup_start: Option<String>,
}

impl Schedule {
    /// PostgreSQL keeps a file for its last backup, which enters the list a little later.
    pub fn watch_backups(&mut self, wal: &Path) {
        let names =
            [".backup.ready", ".backup.done"].into_iter().flat_map(|status| super::with_status(wal, status));
        let latest = names.filter_map(|name| Some(name.split_once('.')?.0.to_owned())).max();
        let Some(latest) = latest else { return };

        if self.ended.as_ref().is_none_or(|(known, _)| *known < latest) {
            self.ended = Some((latest, task_clock::now()));
            self.due = None;
        }
    }

    /// The age of a backup that has ended and is not listed.
    pub fn unlisted_for(&self) -> Option<Duration> {
        let (ended, noticed) = self.ended.as_ref()?;
        let listed = self.backup_start.as_ref().and_then(|name| name.get(TIMELINE_DIGITS..));

        let is_unlisted = ended.get(TIMELINE_DIGITS..) > listed;
        is_unlisted.then(|| noticed.elapsed())
    }

    pub fn make_due(&mut self) {
        self.due = None;
    }

    pub fn is_due(&self) -> bool {
        self.due.is_none_or(|due| task_clock::now() >= due)
    }

    pub fn note_success(&mut self, backup_start: Option<String>, interval: Duration) {
        self.backup_start = backup_start;
        self.failures = Failures::default();

        // While a backup is not listed yet, the pause equals its age, and so doubles.
        let pause = self.unlisted_for().map_or(interval, |age| age.min(interval));
        self.due = Some(task_clock::now() + pause);
    }

    /// Returns whether the failure is confirmed.
    pub fn note_failure(&mut self) -> bool {
        self.due = Some(task_clock::now() + RETRY_PAUSES.doubled(self.failures.count()));
        self.failures.confirm(true, Duration::ZERO)
    }
}
