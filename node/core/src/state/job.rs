//! The replicated part of a job: its cursor, its runs and its history (LEASES.md R23, R24).

use std::collections::VecDeque;
use std::sync::Arc;

use super::State;
use super::service::Service;
use crate::id::{Generation, NodeName, Revision, ServiceName};
use crate::time::Timestamp;

/// The maximum number of unfinished runs of one job, including the current one.
pub const MAX_QUEUED_RUNS: usize = 100;
/// The number of history entries that are kept for each job.
pub const KEPT_HISTORY: usize = 100;
/// The maximum length of the message of an attempt.
pub const MAX_RESULT_BYTES: usize = 512;

/// One scheduled time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tick {
    /// Identifies and orders the ticks of one schedule, whichever time zone database computed them: seconds since 1970 of the
    /// local date and time for a schedule with fixed hours, and of the UTC instant otherwise.
    pub key: u64,
    /// The instant at which it is due.
    pub at: Timestamp,
}

/// Consecutive ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TickRange {
    /// The earliest.
    pub first: Tick,
    /// The latest.
    pub last: Tick,
    /// Their number, at least 1.
    pub count: u64,
}

impl From<Tick> for TickRange {
    fn from(tick: Tick) -> Self {
        Self { first: tick, last: tick, count: 1 }
    }
}

/// The point up to which the ticks of a job are settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cursor {
    /// The schedule took effect at this time, and has had no tick yet.
    Since(Timestamp),
    /// The last tick that was fired or skipped.
    After(Tick),
}

impl Cursor {
    /// The instant of the cursor.
    #[must_use]
    pub fn at(self) -> Timestamp {
        match self {
            Self::Since(at) | Self::After(Tick { at, .. }) => at,
        }
    }

    /// Whether a tick is still to be fired or skipped.
    #[must_use]
    pub fn is_before(self, tick: Tick) -> bool {
        match self {
            Self::Since(at) => at < tick.at,
            Self::After(last) => last.key < tick.key,
        }
    }
}

/// See [`Command::Job`](crate::command::Command::Job).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobCommand {
    /// The leader settles ticks that are due (R24).
    Fire(Firing),
    /// An operator requests a run. Its ID is the revision of the reply.
    Run,
    /// An operator cancels one run, or all unfinished runs.
    Cancel(Option<Revision>),
    /// An operator sets back a cursor that wrong clocks have pushed ahead. Ticks after this time are fired again.
    Rewind(Timestamp),
}

/// The ticks that directly follow a job's cursor: `missed`, then `tick`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Firing {
    /// The [`Job::epoch`] from which they were computed.
    pub epoch: Revision,
    /// Ticks that are recorded as missed.
    pub missed: Option<TickRange>,
    /// The tick that gets a run.
    pub tick: Option<Tick>,
    /// Whether `tick` is caught up under `missed = "all"`. Its run is queued whatever `overlap` says.
    pub is_catching_up: bool,
}

/// How an attempt or a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunOutcome {
    /// All tasks exited with status 0.
    Succeeded,
    /// A task exited with another status, was killed by a signal, or could not be started.
    Failed,
    /// It was stopped at its `timeout`.
    TimedOut,
    /// It is unknown whether the work was done: the host was lost, or the run was interrupted.
    Lost,
    /// It was cancelled or replaced.
    Cancelled,
}

impl RunOutcome {
    /// All outcomes. Positions in this list are stored, so new ones go at its end.
    pub const ALL: [Self; 5] = [Self::Succeeded, Self::Failed, Self::TimedOut, Self::Lost, Self::Cancelled];

    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::TimedOut => "timed_out",
            Self::Lost => "lost",
            Self::Cancelled => "cancelled",
        }
    }
}

/// An outcome with its details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunResult {
    /// The outcome.
    pub outcome: RunOutcome,
    /// The exit status of the task that decided it, or 128 plus the signal that killed that task.
    pub exit_code: Option<u32>,
    /// The cause; empty for a success.
    pub message: String,
}

impl RunResult {
    /// A result without an exit status.
    #[must_use]
    pub fn new(outcome: RunOutcome, message: impl Into<String>) -> Self {
        Self { outcome, exit_code: None, message: message.into() }
    }
}

/// The end of an attempt or a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunEnd {
    /// When it was recorded.
    pub at: Timestamp,
    /// The result.
    pub result: RunResult,
}

/// One placement of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The node.
    pub node: NodeName,
    /// The placement.
    pub generation: Generation,
    /// When it was placed.
    pub started: Timestamp,
    /// `None` while the placement exists.
    pub end: Option<RunEnd>,
}

/// One execution of a job, for a tick or a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The revision that queued it. It is never reused, not even after a disaster recovery.
    pub id: Revision,
    /// `None` for a request.
    pub tick: Option<Tick>,
    /// When it was queued.
    pub queued: Timestamp,
    /// Its attempts, oldest first.
    pub attempts: Vec<Attempt>,
    /// The reason, if it was cancelled.
    pub cancelled: Option<String>,
    /// The run for which it was cancelled while it was placed. It is stored from feature level 15 on.
    pub replaced_by: Option<Revision>,
    /// `None` until it has finished.
    pub end: Option<RunEnd>,
}

impl Run {
    /// The reason for which the run `by` cancels earlier ones.
    pub(super) fn replacement_reason(by: Revision) -> String {
        format!("run {by} replaced it")
    }

    /// Whether a later run cancelled it while it was placed. Versions up to 0.3.0 record that only in the reason.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.replaced_by.is_some() || self.cancelled.as_ref().is_some_and(|why| why.ends_with("replaced it"))
    }

    /// The attempt that is placed now.
    #[must_use]
    pub fn open_attempt(&self) -> Option<&Attempt> {
        self.attempts.last().filter(|attempt| attempt.end.is_none())
    }
}

/// Why ticks got no run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// The cluster could not fire them on time.
    Missed,
    /// An earlier run had not finished.
    Overlap,
    /// [`MAX_QUEUED_RUNS`] was reached.
    QueueFull,
    /// The job was stopped.
    Stopped,
}

impl SkipReason {
    /// All reasons. Positions in this list are stored, so new ones go at its end.
    pub const ALL: [Self; 4] = [Self::Missed, Self::Overlap, Self::QueueFull, Self::Stopped];

    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Missed => "missed",
            Self::Overlap => "overlap",
            Self::QueueFull => "queue_full",
            Self::Stopped => "stopped",
        }
    }

    /// The reason as a clause.
    #[must_use]
    pub fn describe(self) -> &'static str {
        match self {
            Self::Missed => "the cluster could not fire on time",
            Self::Overlap => "an earlier run had not finished",
            Self::QueueFull => "the queue of runs was full",
            Self::Stopped => "the job was stopped",
        }
    }
}

/// One entry of a job's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryEntry {
    /// A finished run.
    Run(Arc<Run>),
    /// Consecutive ticks that were skipped for the same reason.
    Skipped {
        /// The ticks.
        ticks: TickRange,
        /// The reason.
        reason: SkipReason,
    },
    /// A period that a disaster recovery has lost. Its ticks may have run, and are not repeated.
    Unknown {
        /// The time of the backup.
        from: Timestamp,
        /// The end of the recovery.
        to: Timestamp,
    },
}

/// Counters since the job was created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobTotals {
    /// Finished runs, in the order of [`RunOutcome::ALL`].
    pub runs: [u64; RunOutcome::ALL.len()],
    /// Skipped ticks, in the order of [`SkipReason::ALL`].
    pub skipped: [u64; SkipReason::ALL.len()],
}

/// The state of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// The revision that last changed the schedule, or moved the cursor other than by a [`Firing`].
    pub epoch: Revision,
    /// Every tick up to here has been fired or recorded as skipped.
    pub cursor: Cursor,
    /// The unfinished runs, oldest first. Only the first can be placed.
    pub queue: VecDeque<Arc<Run>>,
    /// The latest entries, in the order in which they were recorded.
    pub history: VecDeque<HistoryEntry>,
    /// The latest finished run that was not cancelled. It may have left the history.
    pub last_run: Option<Arc<Run>>,
    /// When a run last succeeded.
    pub last_success: Option<Timestamp>,
    /// Counters.
    pub totals: JobTotals,
}

impl Job {
    /// A job without runs, whose schedule takes effect at `now`.
    #[must_use]
    pub fn new(epoch: Revision, now: Timestamp) -> Self {
        Self {
            epoch,
            cursor: Cursor::Since(now),
            queue: VecDeque::new(),
            history: VecDeque::new(),
            last_run: None,
            last_success: None,
            totals: JobTotals::default(),
        }
    }

    /// The run that is placed, or is to be placed next.
    #[must_use]
    pub fn current(&self) -> Option<&Run> {
        self.queue.front().map(Arc::as_ref)
    }

    /// All known runs: the finished ones, then the unfinished ones.
    pub fn runs(&self) -> impl DoubleEndedIterator<Item = &Run> {
        let finished = self.history.iter().filter_map(|entry| match entry {
            HistoryEntry::Run(run) => Some(run),
            HistoryEntry::Skipped { .. } | HistoryEntry::Unknown { .. } => None,
        });
        finished.chain(&self.queue).map(Arc::as_ref)
    }

    /// Appends to the history, and drops the oldest entry beyond [`KEPT_HISTORY`].
    pub(crate) fn record(&mut self, entry: HistoryEntry) {
        self.history.push_back(entry);
        if self.history.len() > KEPT_HISTORY {
            self.history.pop_front();
        }
    }

    /// Moves the cursor past skipped ticks and records them. They extend the last entry if they continue it.
    pub(crate) fn skip(&mut self, new: TickRange, why: SkipReason) {
        let before = std::mem::replace(&mut self.cursor, Cursor::After(new.last));
        count(&mut self.totals.skipped, &SkipReason::ALL, &why, new.count);
        if let Some(HistoryEntry::Skipped { ticks, reason }) = self.history.back_mut()
            && (*reason, Cursor::After(ticks.last)) == (why, before)
        {
            ticks.last = new.last;
            ticks.count = ticks.count.saturating_add(new.count);
        } else {
            self.record(HistoryEntry::Skipped { ticks: new, reason: why });
        }
    }

    /// Moves a run from the queue to the history.
    pub(crate) fn finish(&mut self, id: Revision, end: RunEnd) -> Option<Arc<Run>> {
        let mut run = self.queue.remove(self.queue.iter().position(|run| run.id == id)?)?;
        let outcome = end.result.outcome;
        count(&mut self.totals.runs, &RunOutcome::ALL, &outcome, 1);
        if outcome == RunOutcome::Succeeded {
            self.last_success = Some(end.at);
        }
        Arc::make_mut(&mut run).end = Some(end);
        if outcome != RunOutcome::Cancelled {
            self.last_run = Some(Arc::clone(&run));
        }
        self.record(HistoryEntry::Run(Arc::clone(&run)));
        Some(run)
    }
}

fn count<T: PartialEq>(counters: &mut [u64], kinds: &[T], kind: &T, amount: u64) {
    for (counter, _) in counters.iter_mut().zip(kinds).filter(|(_, other)| *other == kind) {
        *counter = counter.saturating_add(amount);
    }
}

impl Service {
    /// Whether it is a job with a run that should be placed.
    #[must_use]
    pub fn wants_run(&self) -> bool {
        self.job.as_ref().and_then(|job| job.current()).is_some_and(|run| run.cancelled.is_none())
    }
}

impl State {
    /// The state of a service that is a job.
    #[must_use]
    pub fn job(&self, service: &ServiceName) -> Option<&Job> {
        self.services.get(service)?.job.as_deref()
    }
}
