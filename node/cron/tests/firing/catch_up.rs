//! Ticks that become due while the runs of missed ticks are executed.

use std::sync::Arc;
use std::time::Duration;

use muster_core::id::{Generation, NodeName};
use muster_core::spec::job::{Missed, Overlap};
use muster_core::state::State;
use muster_core::state::job::{Attempt, RunEnd, RunOutcome, RunResult};
use muster_core::time::Timestamp;
use muster_fixtures::write;

use crate::decision::settle;
use crate::{at, job, name, put};

const MINUTE: u64 = 60;
/// The length of the outage, in ticks.
const MISSED: u64 = 5;
/// The length of a case, in ticks.
const TICKS: u64 = 60;

fn time(second: u64) -> Timestamp {
    at("2026-01-01T00:00Z").plus(Duration::from_secs(second))
}

/// Plays the job's host. Returns the tick of a run that has just succeeded.
fn work(state: &mut State, now: Timestamp, duration: Duration) -> Option<Timestamp> {
    let job = Arc::make_mut(state.services.get_mut(&name())?).job.as_mut()?;
    let run = Arc::make_mut(job.queue.front_mut()?);
    let Some(attempt) = run.attempts.first() else {
        let node = NodeName::new("n1").ok()?;
        run.attempts.push(Attempt { node, generation: Generation(1), started: now, end: None });
        return None;
    };
    let outcome = match run.cancelled {
        Some(_) => RunOutcome::Cancelled,
        None if now.since(attempt.started) >= duration => RunOutcome::Succeeded,
        None => return None,
    };
    run.end = Some(RunEnd { at: now, result: RunResult::new(outcome, "") });
    let succeeded = run.tick.map(|tick| tick.at).filter(|_| outcome == RunOutcome::Succeeded);
    let finished = job.queue.pop_front();
    if succeeded.is_some() {
        job.last_run = finished;
    }
    succeeded
}

/// Runs a job with a tick every minute after an outage. Returns the state and the ticks whose runs succeeded.
fn after_outage(overlap: Overlap, run_seconds: u64) -> (State, Vec<Timestamp>) {
    let mut state = muster_fixtures::newest();
    write(&mut state, time(0), put("* * * * *", Missed::All, overlap));
    let mut succeeded = Vec::new();
    for now in (MISSED * MINUTE + 30..(TICKS + 1) * MINUTE).map(time) {
        settle(&mut state, now);
        succeeded.extend(work(&mut state, now, Duration::from_secs(run_seconds)));
    }
    (state, succeeded)
}

fn first_ticks(count: u64) -> Vec<Timestamp> {
    (1..=count).map(|tick| time(tick * MINUTE)).collect()
}

#[test]
fn a_job_that_is_faster_than_its_schedule_loses_no_tick() {
    for overlap in [Overlap::Skip, Overlap::Replace, Overlap::Queue] {
        for run_seconds in [10, 35, 50] {
            let (_, succeeded) = after_outage(overlap, run_seconds);
            assert_eq!(succeeded.len(), first_ticks(TICKS).len(), "{overlap:?}, {run_seconds} s");
            assert_eq!(succeeded, first_ticks(TICKS));
        }
    }
}

#[test]
fn a_slower_job_runs_its_missed_ticks_and_returns_to_its_overlap_policy() {
    for overlap in [Overlap::Skip, Overlap::Replace] {
        let (state, succeeded) = after_outage(overlap, 90);
        assert!(succeeded.starts_with(&first_ticks(MISSED - 2)), "{overlap:?}: {succeeded:?}");
        assert!(job(&state).queue.len() <= 1, "{overlap:?}");
    }
}
