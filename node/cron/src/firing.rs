//! Decides which of a job's due ticks get a run and which are recorded as missed.

use std::time::Duration;

use muster_core::clock_skew::SKEW_TOLERANCE;
use muster_core::spec::job::Missed;
use muster_core::state::job::{Cursor, Firing, Job, MAX_QUEUED_RUNS, Run, Tick, TickRange};
use muster_core::state::service::Service;
use muster_core::time::Timestamp;

use crate::Schedule;

/// A tick is on time for this long, unless the next one becomes due first. It covers an election in every timing profile.
pub const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// The next entry to propose for a job, or `None` if no tick is due. `now` is [`VoterClocks::passed`](crate::VoterClocks::passed).
///
/// Call it again after the entry has been applied: each entry queues at most one run.
#[must_use]
pub fn next_firing(service: &Service, schedule: &Schedule, now: Timestamp) -> Option<Firing> {
    let job = service.job.as_deref()?;
    let policy = service.spec.job.as_ref()?.schedule.as_ref()?.missed;
    let due = schedule.due(job.cursor, now)?;
    let is_late = |tick: Tick| now.since(tick.at) > GRACE_PERIOD;
    // The number of the latest ticks that get a run.
    let to_run = match policy {
        _ if !due.is_complete || !service.wanted => 0,
        Missed::Last => 1,
        Missed::Skip => u64::from(!is_late(due.nth(due.count - 1)?)),
        Missed::All => u64::try_from(MAX_QUEUED_RUNS.saturating_sub(job.queue.len()).max(1)).ok()?,
    };
    let count = due.count.saturating_sub(to_run);
    let missed = match count {
        0 => None,
        _ => Some(TickRange { first: due.nth(0)?, last: due.nth(count - 1)?, count }),
    };
    let tick = due.nth(count);
    let is_catching_up = policy == Missed::All
        && tick.is_some_and(|tick| {
            due.count > 1
                || is_late(tick)
                || ends_backlog(job, tick, now)
                || joins_backlog(job, schedule, tick, now)
        });
    Some(Firing { epoch: job.epoch, missed, tick, is_catching_up })
}

/// Whether `tick` was already due when the run of the previous tick was queued.
fn ends_backlog(job: &Job, tick: Tick, now: Timestamp) -> bool {
    // A queuing time in the future comes from a wrong clock.
    let since_due = tick.at..=now.plus(SKEW_TOLERANCE);
    job.queue.back().is_some_and(|run| run.tick.is_some() && since_due.contains(&run.queued))
}

/// Whether `tick` is on time, but would overlap with runs that an outage has delayed. The `overlap` policy would skip it, or cancel
/// those runs.
fn joins_backlog(job: &Job, schedule: &Schedule, tick: Tick, now: Timestamp) -> bool {
    let was_missed = |run: &Run| {
        let Some(own) = run.tick else { return false };
        if run.queued > now.plus(SKEW_TOLERANCE) {
            return false;
        }
        let next = schedule.ticks_after(Cursor::After(own)).next();
        run.queued.since(own.at) > GRACE_PERIOD || next.is_some_and(|next| next.at <= run.queued)
    };

    let unfinished: Vec<_> = job.queue.iter().filter(|run| run.cancelled.is_none()).collect();
    let Some(current) = unfinished.first() else { return false };
    if unfinished.iter().any(|run| run.attempts.is_empty() && was_missed(run)) {
        return true;
    }

    let previous = job.last_run.as_deref();
    let has_waited = previous.and_then(|run| run.end.as_ref()).is_some_and(|end| end.at > current.queued);

    // A job that is slower than its schedule would never catch up, so its policy applies again.
    let interval = tick.at.since(job.cursor.at());
    let is_fast = |run: &Run| {
        let end = run.end.as_ref().map_or(now, |end| end.at);
        run.attempts.first().is_none_or(|first| end.since(first.started) <= interval)
    };
    (unfinished.len() > 1 || has_waited || was_missed(current))
        && is_fast(current)
        && previous.is_none_or(is_fast)
}
