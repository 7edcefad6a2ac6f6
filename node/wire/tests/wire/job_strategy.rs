//! Arbitrary job settings, commands and states.

use std::sync::Arc;

use muster_core::command::Command;
use muster_core::id::Revision;
use muster_core::spec::file::Named;
use muster_core::spec::job::{JobSpec, Missed, OnLost, Overlap, ScheduleSpec};
use muster_core::state::job::{
    Attempt, Cursor, Firing, HistoryEntry, Job, JobCommand, JobTotals, Run, RunEnd, RunOutcome, RunResult,
    SkipReason, Tick, TickRange,
};
use proptest::collection::{vec, vec_deque};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use crate::command_strategy::{generation, node_name, stamp};
use crate::spec_strategy::{number, service_name, text, time};

pub fn settings() -> BoxedStrategy<Option<JobSpec>> {
    let schedule = (text(), text(), select(Missed::VALUES)).prop_map(|(cron, zone, missed)| ScheduleSpec {
        cron,
        zone,
        missed,
    });
    let job = (
        option::of(schedule),
        option::of(time()),
        select(Overlap::VALUES),
        select(OnLost::VALUES),
        any::<u32>(),
    )
        .prop_map(|(schedule, timeout, overlap, on_lost, retries)| JobSpec {
            schedule,
            timeout,
            overlap,
            on_lost,
            retries,
            release_of: (retries % 2 == 0)
                .then(|| muster_core::id::ServiceName::new("web").expect("a valid name")),
        });
    option::of(job).boxed()
}

fn revision() -> impl Strategy<Value = Revision> {
    number().prop_map(Revision)
}

fn tick() -> BoxedStrategy<Tick> {
    (number(), stamp()).prop_map(|(key, at)| Tick { key, at }).boxed()
}

fn ticks() -> impl Strategy<Value = TickRange> {
    (tick(), tick(), number()).prop_map(|(first, last, count)| TickRange { first, last, count })
}

pub fn command() -> BoxedStrategy<Command> {
    let fire = (revision(), option::of(ticks()), option::of(tick()), any::<bool>()).prop_map(
        |(epoch, missed, tick, is_catching_up)| {
            JobCommand::Fire(Firing { epoch, missed, tick, is_catching_up })
        },
    );
    let command = prop_oneof![
        fire,
        Just(JobCommand::Run),
        option::of(revision()).prop_map(JobCommand::Cancel),
        stamp().prop_map(JobCommand::Rewind),
    ];
    (service_name(), command).prop_map(|(service, command)| Command::Job { service, command }).boxed()
}

pub fn result() -> BoxedStrategy<RunResult> {
    (select(RunOutcome::ALL.to_vec()), any::<Option<u32>>(), text())
        .prop_map(|(outcome, exit_code, message)| RunResult { outcome, exit_code, message })
        .boxed()
}

fn run() -> BoxedStrategy<Arc<Run>> {
    let end = || option::of((stamp(), result()).prop_map(|(at, result)| RunEnd { at, result }));
    let attempt = (node_name(), generation(), stamp(), end())
        .prop_map(|(node, generation, started, end)| Attempt { node, generation, started, end });
    (
        revision(),
        option::of(tick()),
        stamp(),
        vec(attempt, 0..2),
        option::of(text()),
        option::of(revision()),
        end(),
    )
        .prop_map(|(id, tick, queued, attempts, cancelled, replaced_by, end)| {
            Arc::new(Run { id, tick, queued, attempts, cancelled, replaced_by, end })
        })
        .boxed()
}

pub fn job() -> BoxedStrategy<Option<Box<Job>>> {
    let cursor = prop_oneof![stamp().prop_map(Cursor::Since), tick().prop_map(Cursor::After)];
    let entry = prop_oneof![
        run().prop_map(HistoryEntry::Run),
        (ticks(), select(SkipReason::ALL.to_vec()))
            .prop_map(|(ticks, reason)| HistoryEntry::Skipped { ticks, reason }),
        (stamp(), stamp()).prop_map(|(from, to)| HistoryEntry::Unknown { from, to }),
    ];
    let totals = any::<([u64; 5], [u64; 4])>().prop_map(|(runs, skipped)| JobTotals { runs, skipped });
    let job = (
        revision(),
        cursor,
        vec_deque(run(), 0..2),
        vec_deque(entry, 0..3),
        option::of(run()),
        option::of(stamp()),
        totals,
    )
        .prop_map(|(epoch, cursor, queue, history, last_run, last_success, totals)| {
            Box::new(Job { epoch, cursor, queue, history, last_run, last_success, totals })
        });
    option::of(job).boxed()
}
