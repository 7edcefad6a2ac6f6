//! Keeps the archiver from delaying the shutdown of a primary. The next primary archives its backlog ([`archive::completion`]).

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use muster_core::promotion::{Directive, Order, Position};
use nix::sys::signal::{Signal, kill};
use postgres_protocol::escape::escape_literal;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::archive::{self, TIMELINE_DIGITS};
use super::config::{ALL_WAL_MB, Role};
use super::tools::ControlData;
use super::{Postgres, REPLICATION_ROLE, history};
use crate::replica::backend::Error;
use crate::replica::{log_line, process_tree};
use crate::task_clock::{self, Instant};

/// How long the archiver may continue after the shutdown checkpoint, if the next primary can archive its backlog.
const HANDOVER_TIME: Duration = Duration::from_secs(1);
/// With any other backlog, it continues until it has archived nothing for this long.
const STALL_TIME: Duration = Duration::from_secs(5);
/// The longest delay of a shutdown for recording the backlog.
const RECORD_TIME: Duration = Duration::from_secs(2);
/// The segments that a shutdown can add to the backlog: the current one and its successor.
const SHUTDOWN_SEGMENTS: usize = 2;
/// The setting of the replication role that carries the start of a backlog to the next primary, as `TIMELINE:SEGMENT`. It applies
/// only to the direct successor of that timeline, so it is never removed.
const BACKLOG_SETTING: &str = "muster.archive_backlog";

#[derive(Default)]
pub(super) struct State {
    /// The reason for a stop can arrive after its signal.
    pub directives: Option<watch::Receiver<Option<Directive>>>,
    /// Whether the server has inherited segments that the archive may lack.
    pub keeps_all_wal: bool,
    /// The longest backlog that is left to the next primary: half of the segments that a standby keeps.
    pub max_segments: usize,
    /// The primary's timeline, and the first segment whose absence from the archive would be a gap.
    required: Option<(u64, String)>,
    /// The probe that reads the archive, with its timeline.
    pub probe: Option<(u64, AbortOnDropHandle<()>)>,
}

/// The archiver during one shutdown.
#[derive(Default)]
pub(super) struct Shutdown {
    checkpoint_ended: Option<Instant>,
    /// The number of waiting files, and since when it is unchanged.
    progress: Option<(usize, Instant)>,
    /// Whether the runner has kept it from finishing.
    is_interrupted: bool,
}

impl Shutdown {
    /// Records the backlog after the checkpoint, and returns whether the archiver's time is up.
    fn is_due(&mut self, files: usize, can_hand_over: bool, now: Instant) -> bool {
        let checkpoint_ended = *self.checkpoint_ended.get_or_insert(now);
        let unchanged_since = match self.progress {
            Some((before, since)) if before == files => since,
            Some(_) | None => now,
        };
        self.progress = Some((files, unchanged_since));

        let deadline =
            if can_hand_over { checkpoint_ended + HANDOVER_TIME } else { unchanged_since + STALL_TIME };
        now >= deadline
    }
}

/// The files that wait for the archiver.
struct Backlog {
    files: Vec<String>,
    segments: usize,
    /// The name of the first segment, without its timeline.
    start: Option<String>,
    /// Whether a later segment is archived. The next primary searches backwards, and would stop there.
    is_overtaken: bool,
}

impl Backlog {
    fn read(wal: &Path) -> Self {
        let entries = fs::read_dir(wal.join("archive_status")).into_iter().flatten().flatten();
        Self::of(&entries.filter_map(|entry| entry.file_name().into_string().ok()).collect::<Vec<_>>())
    }

    fn of(statuses: &[String]) -> Self {
        let files_with =
            |suffix: &'static str| statuses.iter().filter_map(move |name| name.strip_suffix(suffix));
        // All other files have a dot in their names. Without the timeline, the names are in the order of the WAL.
        let segments_with = |suffix: &'static str| {
            let segments = files_with(suffix).filter(|name| !name.contains('.'));
            segments.filter_map(|name| name.get(TIMELINE_DIGITS..)).collect::<BTreeSet<_>>()
        };
        let ready = segments_with(".ready");
        let done = segments_with(".done");

        let oldest = ready.first();
        let is_overtaken =
            oldest.is_some_and(|oldest| done.difference(&ready).any(|archived| archived > oldest));
        Self {
            files: files_with(".ready").map(str::to_owned).collect(),
            segments: ready.len(),
            start: oldest.copied().map(str::to_owned),
            is_overtaken,
        }
    }

    fn can_hand_over(&self, max_segments: usize) -> bool {
        self.segments <= max_segments && !self.is_overtaken
    }
}

impl Postgres {
    /// Reads `wal_keep_size`, unless the runner has overridden it. A failure leaves the previous value.
    pub(super) async fn read_kept_segments(&mut self) {
        if self.layout.spec.archive.is_none() || !self.running.is_ready {
            return;
        }
        let query = format!(
            "SELECT kept / pg_size_bytes(current_setting('wal_segment_size')) AS segments \
             FROM pg_size_bytes(current_setting('wal_keep_size')) kept WHERE kept >> 20 <> {ALL_WAL_MB}"
        );

        let rows = self.session.rows(&query).await.unwrap_or_default();
        if let Some(kept) = rows.first().and_then(|row| row.number::<usize>("segments")) {
            self.archiver.max_segments = kept / 2;
        }
    }

    /// The start of the backlog that the primary of a timeline has recorded.
    pub(super) async fn recorded_backlog(&mut self, timeline: u64) -> Option<String> {
        let query = format!(
            "SELECT split_part(entry, ':', 2) AS segment FROM pg_roles, unnest(rolconfig) entry \
             WHERE rolname = '{REPLICATION_ROLE}' AND entry ~ '^{BACKLOG_SETTING}={timeline}:[0-9A-F]{{16}}$'"
        );
        let rows = self.session.rows(&query).await.map_err(log_line).ok()?;
        rows.first().map(|row| row.text("segment").to_owned())
    }

    /// Returns the start of the previous primary's backlog, and keeps it for [`Self::record_backlog`].
    pub(super) async fn inherit_backlog(
        &mut self,
        directive: &Directive,
        ancestors: &[Position],
    ) -> Option<String> {
        let has_archive = self.layout.spec.archive.is_some();
        if !has_archive {
            return None;
        }
        let fork = *ancestors.last()?;

        // Adopted data may have had another archive.
        let is_first = matches!(directive.order, Order::Lead { is_first: true, .. });
        let recorded = if is_first { None } else { self.recorded_backlog(fork.timeline).await };

        // Without a record, the archive needs the last inherited segment if this copy has it, or else that of the fork.
        let segment_bytes = self.running.segment_bytes;
        let last_inherited = history::segments(ancestors, 0, segment_bytes).next_back();
        let first_needed = match last_inherited.map(|last| history::segment_name(last, segment_bytes)) {
            Some(last) if !is_first && self.layout.wal().join(&last).exists() => last,
            Some(_) | None => history::segment_name(fork, segment_bytes),
        };

        let required = recorded.as_deref().unwrap_or(&first_needed[TIMELINE_DIGITS..]);
        self.archiver.required = Some((directive.timeline, required.to_owned()));
        recorded
    }

    /// Writes the start of the backlog to the WAL. The next primary then searches beyond the first archived segment.
    pub(super) async fn record_backlog(&mut self) {
        let Some((timeline, required)) = self.archiver.required.take() else { return };
        let start = if self.archiver.keeps_all_wal {
            // The archive may still lack inherited segments, which are not in the queue.
            required
        } else {
            let Some(first_queued) = Backlog::read(&self.layout.wal()).start else { return };
            first_queued.max(required)
        };
        if !self.server.is_started() || !self.expects_successor() {
            return;
        }

        let value = escape_literal(&format!("{timeline}:{start}"));
        let statement = format!(
            "SET LOCAL lock_timeout = '500ms'; ALTER ROLE {REPLICATION_ROLE} SET {BACKLOG_SETTING} = {value}"
        );
        if let Err(error) = self.session.rows_within(&statement, RECORD_TIME).await {
            log_line(format_args!(
                "cannot record the unarchived WAL for the next primary: {error}; check the archive for a gap"
            ));
        }
    }

    /// Lets the archiver begin no further segment, if the next primary can archive them all.
    pub(super) async fn suspend_archiving(&mut self) -> Result<(), Error> {
        let backlog = Backlog::read(&self.layout.wal());
        let limit = self.archiver.max_segments.checked_sub(SHUTDOWN_SEGMENTS);
        let can_hand_over = limit.is_some_and(|limit| backlog.can_hand_over(limit));
        let has_other_files = backlog.files.len() > backlog.segments;
        if !self.server.is_started() || has_other_files || !can_hand_over {
            return Ok(());
        }

        log_line(
            "leaving the last WAL segment to the next primary; PostgreSQL may warn that archiving is not configured",
        );

        // The file is generated again at the next start.
        let path = self.config_path();
        let file = fs::OpenOptions::new().append(true).open(&path);
        file.and_then(|mut file| file.write_all(b"archive_command = ''\n"))
            .map_err(Error::io("write", &path))?;
        self.settings.invalidate();
        self.running.shutdown.is_interrupted = true;

        self.session.rows("SELECT pg_reload_conf()").await?;
        self.session.ping().await
    }

    /// Whether this WAL will have another primary. It has none after the end of the service, or a major upgrade.
    fn expects_successor(&self) -> bool {
        let Some(directives) = &self.archiver.directives else { return false };
        let latest = directives.borrow();
        let Some(directive) = latest.as_ref() else { return false };

        let stops_for_upgrade = directive.upgrade.as_ref().is_some_and(|order| order.task.stops_server());
        directive.is_wanted && !stops_for_upgrade
    }

    /// Ends the archiver when its time is up. It is called repeatedly during a shutdown.
    pub(super) async fn limit_archiver(&mut self) {
        if self.role != Role::Primary || !self.expects_successor() {
            return;
        }
        let Some((archiver, _)) = self.processes("archiver").pop() else { return };

        // Its time begins when the shutdown checkpoint has ended.
        if self.running.shutdown.checkpoint_ended.is_none()
            && !ControlData::read(&self.layout).await.is_ok_and(|control| control.state() == "shut down")
        {
            return;
        }

        let backlog = Backlog::read(&self.layout.wal());
        let can_hand_over = backlog.can_hand_over(self.archiver.max_segments);
        if self.running.shutdown.is_due(backlog.files.len(), can_hand_over, task_clock::now()) {
            self.running.shutdown.is_interrupted = true;
            // After this signal, it starts no further command.
            let _already_gone = kill(archiver, Signal::SIGTERM);
            process_tree::kill_below(archiver, None);
        }
    }

    /// Dequeues the files that the next primary archives. If this copy were promoted later, it would archive them again, which
    /// many commands refuse.
    pub(super) fn hand_over_backlog(&mut self) {
        let shutdown = std::mem::take(&mut self.running.shutdown);
        if !shutdown.is_interrupted {
            return;
        }

        let wal = self.layout.wal();
        let backlog = Backlog::read(&wal);
        if !backlog.can_hand_over(self.archiver.max_segments) {
            return log_line(format_args!(
                "{} WAL segments in {} are not archived, and the next primary may lack them; repair the archive, and take a new base backup",
                backlog.segments,
                wal.display()
            ));
        }

        log_line(format_args!(
            "WAL segments that are left to the next primary's archiver: {}",
            backlog.segments
        ));
        for name in backlog.files.iter().filter(|name| !name.contains('.') || name.ends_with(".history")) {
            archive::dequeue(&wal, name).unwrap_or_else(log_line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_short_backlog_at_the_end_of_the_wal_is_handed_over() {
        for (files, expected) in [
            ([(1, 4, "done"), (1, 5, "ready"), (1, 6, "ready")], true),
            ([(1, 4, "ready"), (1, 5, "done"), (2, 5, "ready")], true),
            ([(1, 4, "ready"), (2, 5, "done"), (2, 6, "ready")], false),
            ([(1, 4, "ready"), (1, 5, "ready"), (1, 6, "ready")], false),
        ] {
            let names =
                files.map(|(timeline, segment, status)| format!("{timeline:08X}{segment:016X}.{status}"));
            assert_eq!(Backlog::of(&names).can_hand_over(2), expected, "{files:?}");
        }
    }

    #[test]
    fn shutdown_awaits_an_advancing_archiver_unless_it_can_hand_over() {
        let begin = task_clock::now();
        let due = |can_hand_over| {
            let mut shutdown = Shutdown::default();
            [(0, 9), (1, 8), (5, 7), (9, 7), (10, 7)].map(|(second, files)| {
                shutdown.is_due(files, can_hand_over, begin + Duration::from_secs(second))
            })
        };
        assert_eq!(due(true), [false, true, true, true, true]);
        assert_eq!(due(false), [false, false, false, false, true]);
    }
}
