//! A standby that receives WAL and does not replay it: reports that, and keeps it from blocking an election (P17).

use std::path::Path;
use std::time::Duration;

use muster_core::promotion::{Directive, Position};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::sql::Row;
use super::standby::waits_for_query;
use super::{Postgres, history};
use crate::replica::backend::Error;
use crate::replica::probes::Test;
use crate::replica::{log_line, process_tree};
use crate::task_clock::{self, Instant};

/// The probe `replay` fails if received WAL waits this long without any progress.
const STUCK_AFTER: Duration = Duration::from_secs(15);
/// While a response is awaited, a startup process that has not run for this long is killed.
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// The startup process would end the receiver when it reloads its configuration.
const END_RECEIVER: &str =
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'walreceiver'";

#[derive(Default)]
pub(super) struct State {
    /// See [`crate::replica::backend::Backend::log_bound`].
    pub bound: Option<Position>,
    /// The primary's timeline, once this server has streamed from it.
    streamed: Option<u64>,
    /// The position of the replay, and since when WAL after it has been waiting.
    waiting: Option<Unchanged>,
    /// The activity of the startup process, and since when it is unchanged.
    idle: Option<Unchanged>,
}

/// A measured value, and since when every measurement has had it.
#[derive(Clone, Copy)]
pub(super) struct Unchanged {
    value: u64,
    since: Instant,
}

impl Unchanged {
    /// Adds a measurement. One without a value ends the period.
    pub fn track(previous: Option<Self>, value: Option<u64>, now: Instant) -> Option<Self> {
        let value = value?;
        match previous {
            Some(previous) if previous.value == value => Some(previous),
            Some(_) | None => Some(Self { value, since: now }),
        }
    }

    pub fn has_lasted(self, time: Duration, now: Instant) -> bool {
        now >= self.since + time
    }
}

impl Postgres {
    pub(super) fn forget_replay(&mut self) {
        self.replay = State::default();
        self.outcomes.forget(Test::Replay);
    }

    /// Examines the status of a streaming standby.
    pub(super) fn watch_replay(&mut self, status: &Row, directive: &Directive) {
        if status.number("received_tli") == Some(directive.timeline) {
            self.replay.streamed = Some(directive.timeline);
        }

        let replayed = status.lsn("replayed").unwrap_or(0);
        let now = task_clock::now();
        // An election ends a pause and conflicting queries, and does not wait for a delayed standby.
        let is_due = status.lsn("flushed_lsn") > Some(replayed)
            && !status.is_true("is_paused")
            && !waits_for_query(status)
            && directive.delay().is_none();
        self.replay.waiting =
            if is_due { Unchanged::track(self.replay.waiting, Some(replayed), now) } else { None };

        if self.replay.waiting.is_some_and(|waiting| waiting.has_lasted(STUCK_AFTER, now)) {
            let cause = format!(
                "it has replayed none of its received WAL for {} s; check its startup process and its disk, or restart the instance",
                STUCK_AFTER.as_secs()
            );
            self.outcomes.record(Test::Replay, Some(cause));
        } else {
            self.outcomes.forget(Test::Replay);
        }
    }

    /// Examines the status of a standby whose response is late. Its configuration has no upstream by now.
    pub(super) async fn examine_slow_replay(&mut self, status: &Row) -> Result<(), Error> {
        let received = status.lsn("received").unwrap_or(0);
        let replayed = status.lsn("replayed").unwrap_or(0);

        // P17: the received position is a bound only when nothing more can arrive.
        if status.is_true("has_receiver") {
            self.session.rows(END_RECEIVER).await?;
        } else if replayed < received || !status.text("wait_event").is_empty() {
            // After a wait and after each record, the startup process reloads its configuration before it can start a receiver.
            self.replay.bound = bound(&self.layout.wal(), self.replay.streamed, received.max(replayed))?;
        }

        let Some(startup) = status.number("pid").map(Pid::from_raw) else { return Ok(()) };
        let activity = process_tree::activity_if_idle(startup);
        let now = task_clock::now();
        self.replay.idle = Unchanged::track(self.replay.idle, activity, now);
        if self.replay.idle.is_some_and(|idle| idle.has_lasted(HUNG_AFTER, now)) {
            self.replay.idle = None;
            // The server then exits, and the next run replays its WAL.
            log_line(
                "killing the startup process, because it hangs and the replay is needed for a change of the primary",
            );
            let _already_gone = kill(startup, Signal::SIGKILL);
        }
        Ok(())
    }
}

/// The end of the received WAL, if its timeline is known. Without its agent, a server can follow its upstream to a later timeline than
/// `streamed`. The history file of that timeline arrives before its WAL.
fn bound(wal: &Path, streamed: Option<u64>, offset: u64) -> Result<Option<Position>, Error> {
    let Some(timeline) = streamed else { return Ok(None) };
    if history::has_later(wal, timeline)? {
        return Ok(None);
    }
    Ok(Some(Position { timeline, offset }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_no_bound_if_the_server_may_have_received_a_later_timeline() {
        let wal = tempfile::tempdir().unwrap();
        std::fs::write(wal.path().join("00000003.history"), "").unwrap();
        let bounds = [Some(3), Some(2), None].map(|streamed| bound(wal.path(), streamed, 9).unwrap());
        assert_eq!(bounds, [Some(Position { timeline: 3, offset: 9 }), None, None]);
    }
}
