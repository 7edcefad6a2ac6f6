//! Detects a scheduled job whose ticks pass without a completed run.

use std::time::Duration;

use muster_core::calendar::UtcTime;
use muster_core::id::ServiceName;
use muster_core::state::job::{HistoryEntry, Job, RunOutcome, SkipReason};
use muster_core::time::Timestamp;

/// A job is stalled after this many ticks over at least this time. A frequent job may miss more ticks than a rare one.
const LIMITS: [(u64, Duration); 2] = [(10, Duration::from_secs(30)), (3, Duration::from_secs(3600))];

/// Describes the problem, if the job is stalled.
pub(super) fn describe(name: &ServiceName, job: &Job) -> Option<String> {
    let current = job.current()?;
    // The first time and the number of each group of ticks that led to no completed run.
    let mut wasted: Vec<(Timestamp, u64)> = Vec::new();
    let mut is_replaced = false;
    for entry in job.history.iter().rev() {
        match entry {
            HistoryEntry::Skipped { ticks, reason: SkipReason::Overlap | SkipReason::QueueFull } => {
                wasted.push((ticks.first.at, ticks.count));
            }
            HistoryEntry::Skipped { reason: SkipReason::Missed, .. } => {}
            HistoryEntry::Run(run) if run.is_replaced() => {
                if run.end.as_ref().is_some_and(|end| end.result.outcome != RunOutcome::Cancelled) {
                    break;
                }
                is_replaced = true;
                wasted.extend(run.tick.map(|tick| (tick.at, 1)));
            }
            HistoryEntry::Run(_)
            | HistoryEntry::Skipped { reason: SkipReason::Stopped, .. }
            | HistoryEntry::Unknown { .. } => break,
        }
    }
    let started = current.attempts.first().map(|attempt| attempt.started);
    let waiting =
        job.queue.iter().filter_map(|run| run.tick).filter(|tick| started.is_some_and(|at| tick.at > at));
    wasted.extend(waiting.map(|tick| (tick.at, 1)));
    let first = wasted.iter().map(|(at, _)| *at).min()?;
    let ticks = wasted.iter().fold(0, |sum: u64, (_, count)| sum.saturating_add(*count));
    let span = job.cursor.at().since(first);
    let cause = if is_replaced {
        "each run is replaced by the next before it finishes; lengthen the schedule or change overlap"
            .to_owned()
    } else {
        format!(
            "run {} is not finishing; see 'musterctl job logs {name}', cancel the run with 'musterctl job cancel {name}', \
             and set a timeout",
            current.id
        )
    };
    LIMITS
        .iter()
        .any(|limit| ticks >= limit.0 && span >= limit.1)
        .then(|| format!("job {name} has completed no run since its tick at {}: {cause}", UtcTime(first.0)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_core::id::Revision;
    use muster_core::state::job::{Cursor, Run, Tick, TickRange};

    use super::*;

    fn tick(seconds: u64) -> Tick {
        Tick { key: seconds, at: Timestamp(seconds * 1000) }
    }

    fn run(seconds: u64, cancelled: Option<&str>) -> Arc<Run> {
        let (id, tick, cancelled) = (Revision(7), tick(seconds), cancelled.map(str::to_owned));
        Arc::new(Run {
            id,
            tick: Some(tick),
            queued: tick.at,
            attempts: Vec::new(),
            cancelled,
            replaced_by: None,
            end: None,
        })
    }

    fn problem(now: u64, history: impl IntoIterator<Item = HistoryEntry>) -> Option<String> {
        let mut job = Job::new(Revision(1), Timestamp(0));
        (job.cursor, job.history) = (Cursor::After(tick(now)), history.into_iter().collect());
        job.queue.push_back(run(0, None));
        describe(&muster_fixtures::service("dump").name, &job)
    }

    #[test]
    fn skipped_and_replaced_ticks_count_until_a_run_completes() {
        let skipped = |count, every| HistoryEntry::Skipped {
            ticks: TickRange { first: tick(every), last: tick(count * every), count },
            reason: SkipReason::Overlap,
        };
        for (count, every, is_stalled) in [(9, 5, false), (10, 5, true), (20, 1, false), (3, 3600, true)] {
            assert_eq!(
                problem(count * every, [skipped(count, every)]).is_some(),
                is_stalled,
                "{count} {every}"
            );
        }
        assert_eq!(problem(50, [skipped(10, 5), HistoryEntry::Run(run(0, None))]), None);
        let replaced = (0..10).map(|number| HistoryEntry::Run(run(number * 5, Some("run 8 replaced it"))));
        assert!(problem(50, replaced).unwrap().contains("each run is replaced"));
        let replaced = (0..10).map(|number| {
            let cancelled = Arc::unwrap_or_clone(run(number * 5, Some("any reason")));
            HistoryEntry::Run(Arc::new(Run { replaced_by: Some(Revision(8)), ..cancelled }))
        });
        assert!(problem(50, replaced).unwrap().contains("each run is replaced"));
    }
}
