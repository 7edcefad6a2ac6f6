//! The policies for missed ticks, and the majority time.

use std::time::Duration;

use muster_core::command::Command;
use muster_core::id::{MembershipId, NodeId};
use muster_core::lease::membership::Membership;
use muster_core::spec::job::{Missed, Overlap};
use muster_core::state::State;
use muster_core::state::job::{JobCommand, MAX_QUEUED_RUNS};
use muster_core::time::Timestamp;
use muster_cron::{GRACE_PERIOD, Schedule, VoterClocks, next_firing};
use muster_fixtures::write;

use crate::{at, job, name, on_job, put};

fn created(cron: &str, missed: Missed, time: &str) -> State {
    let mut state = muster_fixtures::newest();
    write(&mut state, at(time), put(cron, missed, Overlap::Skip));
    state
}

/// Applies firings until no tick is due, and returns their number.
pub fn settle(state: &mut State, now: Timestamp) -> usize {
    let spec = state.services[&name()].spec.job.as_ref().and_then(|job| job.schedule.as_ref());
    let schedule = Schedule::new(spec.expect("a schedule")).expect("a valid schedule");
    let fire = || {
        let firing = next_firing(&state.services[&name()], &schedule, now)?;
        Some(write(state, now, on_job(JobCommand::Fire(firing))))
    };
    std::iter::from_fn(fire).take(1000).count()
}

fn queued(state: &State) -> Vec<Timestamp> {
    job(state).queue.iter().filter_map(|run| run.tick).map(|tick| tick.at).collect()
}

#[test]
fn a_tick_is_due_at_its_instant() {
    let mut state = created("0 3 * * *", Missed::Last, "2026-01-01T00:00Z");
    assert_eq!(settle(&mut state, at("2026-01-01T01:59:59.999Z")), 0);
    assert_eq!(settle(&mut state, at("2026-01-01T02:00Z")), 1);
    assert_eq!(queued(&state), [at("2026-01-01T02:00Z")]);
}

#[test]
fn an_outage_follows_the_policy() {
    let ticks = ["01", "02", "03"].map(|hour| at(&format!("2026-01-01T{hour}:00Z")));
    let too_late = GRACE_PERIOD + Duration::from_millis(1);
    for (missed, delay, runs) in [
        (Missed::Last, too_late, 1),
        (Missed::Skip, GRACE_PERIOD, 1),
        (Missed::Skip, too_late, 0),
        (Missed::All, too_late, 3),
        // The last tick is on time, but overlaps only because the others were late.
        (Missed::All, Duration::from_secs(1), 3),
    ] {
        let mut state = created("@hourly", missed, "2026-01-01T00:00Z");
        settle(&mut state, ticks[2].plus(delay));
        assert_eq!(queued(&state), ticks[3 - runs..], "{missed:?} after {delay:?}");
        assert_eq!(job(&state).totals.skipped, [u64::try_from(3 - runs).unwrap(), 0, 0, 0]);
    }
}

#[test]
fn a_tick_on_time_obeys_overlap_with_missed_all() {
    let mut state = created("* * * * * *", Missed::All, "2026-01-01T00:00Z");
    settle(&mut state, at("2026-01-01T00:00:01Z"));
    settle(&mut state, at("2026-01-01T00:00:02Z"));
    assert_eq!((queued(&state).len(), job(&state).totals.skipped), (1, [0, 1, 0, 0]));
}

#[test]
fn decades_of_seconds_take_few_entries() {
    let (from, now) = ("2001-01-01T00:00Z", at("2026-07-01T00:00Z"));
    let ticks = now.since(at(from)).as_secs();
    for (missed, runs) in [(Missed::Last, 1), (Missed::Skip, 1), (Missed::All, MAX_QUEUED_RUNS)] {
        let mut state = created("* * * * * *", missed, from);
        assert_eq!(settle(&mut state, now), 2 + runs);
        assert_eq!((queued(&state).len(), queued(&state).last()), (runs, Some(&now)));
        assert_eq!(job(&state).totals.skipped, [ticks - u64::try_from(runs).unwrap(), 0, 0, 0]);
    }
}

#[test]
fn several_times_in_one_gap_run_once_unless_all_are_wanted() {
    let end_of_gap = at("2026-03-29T01:00Z");
    for (missed, runs) in [(Missed::Last, 1), (Missed::Skip, 1), (Missed::All, 4)] {
        let mut state = created("*/15 2 * * *", missed, "2026-03-29T00:00Z");
        settle(&mut state, end_of_gap);
        assert_eq!(queued(&state), vec![end_of_gap; runs]);
    }
}

#[test]
fn a_stopped_job_does_not_catch_up() {
    let mut state = created("@hourly", Missed::All, "2026-01-01T00:00Z");
    write(&mut state, Timestamp(0), Command::SetServiceWanted { service: name(), wanted: false });
    assert_eq!(settle(&mut state, at("2026-01-02T00:00Z")), 1);
    assert_eq!(job(&state).totals.skipped, [0, 0, 0, 24]);
}

#[test]
fn the_majority_time_needs_a_majority_of_each_set() {
    let bounds = |sets: &[&[u64]], clocks: &[(u64, u64)]| {
        let configs = sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect();
        let clocks = clocks.iter().map(|(node, time)| (NodeId(*node), Timestamp(*time))).collect();
        VoterClocks::of(&Membership { id: MembershipId(1), configs }, &clocks)
            .map(|c| (c.passed.0, c.at_most.0))
    };
    assert_eq!(bounds(&[&[1]], &[(1, 50)]), Some((50, 50)));
    assert_eq!(bounds(&[&[1, 2, 3]], &[(1, 900), (2, 50), (3, 1)]), Some((50, 50)));
    assert_eq!(bounds(&[&[1, 2, 3]], &[(1, 900), (2, 50)]), Some((50, 900)));
    assert_eq!(bounds(&[&[1, 2, 3]], &[(1, 900), (4, 900)]), None);
    assert_eq!(bounds(&[&[1, 2, 3, 4]], &[(1, 900), (2, 900), (3, 50), (4, 40)]), Some((50, 50)));
    let joint: &[&[u64]] = &[&[1, 2, 3], &[3, 4, 5]];
    assert_eq!(bounds(joint, &[(1, 900), (2, 900), (3, 900), (4, 50), (5, 40)]), Some((50, 50)));
    assert_eq!(bounds(joint, &[(1, 50), (2, 50), (3, 50)]), None);
    assert_eq!(bounds(&[], &[(1, 50)]), None);
}
