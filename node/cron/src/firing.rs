//! Decides which of a job's due ticks get a run and which are recorded as missed.

use std::time::Duration;

use muster_core::clock_skew::SKEW_TOLERANCE;
use muster_core::spec::job::Missed;
use muster_core::state::job::{Firing, Job, MAX_QUEUED_RUNS, Tick, TickRange};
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
        && tick.is_some_and(|tick| due.count > 1 || is_late(tick) || ends_backlog(job, tick, now));
    Some(Firing { epoch: job.epoch, missed, tick, is_catching_up })
}

/// Whether `tick` was already due when the run of the previous tick was queued.
fn ends_backlog(job: &Job, tick: Tick, now: Timestamp) -> bool {
    // A queuing time in the future comes from a wrong clock.
    let since_due = tick.at..=now.plus(SKEW_TOLERANCE);
    job.queue.back().is_some_and(|run| run.tick.is_some() && since_due.contains(&run.queued))
}
