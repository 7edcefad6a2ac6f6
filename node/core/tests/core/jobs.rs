//! Jobs: runs, their attempts, and the ticks of a schedule (LEASES.md R23, R24).

use std::time::Duration;

use muster_core::check::violations;
use muster_core::command::{Command, DrainOptions, NodeChange, StopCause, Stopped};
use muster_core::id::{BootId, NodeId, Revision};
use muster_core::plan::ActionKind;
use muster_core::refusal::Refusal;
use muster_core::scheduler;
use muster_core::spec::job::{JobSpec, Missed, OnLost, Overlap, ScheduleSpec};
use muster_core::spec::{Driver, Mode, Restart, ServiceSpec};
use muster_core::state::apply::Reply;
use muster_core::state::failover::drill::{self, Liveness, Subject};
use muster_core::state::job::{
    Cursor, Firing, HistoryEntry, Job, JobCommand, KEPT_HISTORY, MAX_QUEUED_RUNS, RunOutcome, RunResult,
    SkipReason, Tick, TickRange,
};
use muster_core::state::restore::RestoreCommand;
use muster_core::state::slot::Placement;
use muster_core::time::Timestamp;
use proptest::prelude::*;
use proptest::sample::select;

use super::world::{GUARD, World, name, slot, spec};

fn schedule(cron: &str) -> Option<ScheduleSpec> {
    Some(ScheduleSpec { cron: cron.to_owned(), zone: "UTC".to_owned(), missed: Missed::Last })
}

fn scheduled() -> JobSpec {
    JobSpec { schedule: schedule("* * * * *"), ..JobSpec::default() }
}

fn report(settings: JobSpec) -> ServiceSpec {
    let mut report = ServiceSpec { job: Some(settings), ..spec("report", Mode::Job) };
    report.tasks[0].restart = Restart::Once;
    report
}

fn updated(mut spec: ServiceSpec, version: u64) -> ServiceSpec {
    let Driver::Exec(exec) = &mut spec.tasks[0].driver else { panic!("it is an exec task") };
    exec.command.push(version.to_string());
    spec
}

fn cluster(nodes: u64, settings: JobSpec) -> World {
    let mut world = World::new(nodes, 1);
    world.put(report(settings)).reply.unwrap();
    world
}

/// The tick `minute` minutes after the start of a [`World`].
fn tick(minute: u64) -> Tick {
    Tick { key: 1000 + 60 * minute, at: Timestamp(1_000_000 + 60_000 * minute) }
}

impl World {
    fn job(&self) -> &Job {
        self.state.job(&name("report")).unwrap()
    }

    fn command(&mut self, command: JobCommand) -> Result<Reply, Refusal> {
        self.apply(Command::Job { service: name("report"), command }).reply
    }

    /// Fires the tick of minute `last`, and skips those from `first` on as missed.
    fn fire(&mut self, first: u64, last: u64) -> Result<Reply, Refusal> {
        let missed = (first < last).then(|| TickRange {
            first: tick(first),
            last: tick(last - 1),
            count: last - first,
        });
        let firing =
            Firing { epoch: self.job().epoch, missed, tick: Some(tick(last)), is_catching_up: false };
        self.command(JobCommand::Fire(firing))
    }

    fn start_run(&mut self) -> Revision {
        let id = self.command(JobCommand::Run).unwrap().revision;
        self.come_to_rest();
        id
    }

    fn attempt(&self) -> Option<Placement> {
        self.state.slots.get(&slot("report", 0))?.current().cloned()
    }

    fn stopped(&self, why: StopCause) -> Stopped {
        let Placement { node, session, generation, .. } = self.attempt().unwrap();
        Stopped { slot: slot("report", 0), node, session, generation, guard_boot: Some(GUARD), why }
    }

    fn finish(&mut self, outcome: RunOutcome) {
        self.must(Command::Stopped(self.stopped(StopCause::Finished(RunResult::new(outcome, "")))));
    }

    fn outcomes(&self) -> Vec<RunOutcome> {
        self.job().runs().filter_map(|run| Some(run.end.as_ref()?.result.outcome)).collect()
    }

    fn skipped(&self) -> Vec<(SkipReason, u64)> {
        let skipped = self.job().history.iter().filter_map(|entry| {
            if let HistoryEntry::Skipped { ticks, reason } = entry {
                Some((*reason, ticks.count))
            } else {
                None
            }
        });
        skipped.collect()
    }

    fn drain(&mut self, node: NodeId, deadline: Option<Duration>) {
        self.must(Command::ChangeNode {
            node,
            change: NodeChange::Drain(DrainOptions { deadline, max_parallel: 0, force: false }),
        });
    }
}

#[test]
fn a_job_is_placed_only_for_a_run() {
    let mut world = cluster(2, JobSpec::default());
    let assign = ActionKind::Assign(world.target(NodeId(1)));
    world.must(Command::ApplyPlan(world.step(&slot("report", 0), &assign)));
    world.come_to_rest();
    assert_eq!(world.attempt(), None);

    let id = world.start_run();
    assert_eq!(world.job().current().map(|run| (run.id, run.attempts.len())), Some((id, 1)));
    world.finish(RunOutcome::Succeeded);
    world.come_to_rest();
    assert_eq!((world.outcomes(), world.job().last_success), (vec![RunOutcome::Succeeded], Some(world.now)));
    assert!(world.state.slots.is_empty());
}

#[test]
fn only_the_guard_that_holds_the_session_finishes_an_attempt() {
    let mut world = cluster(2, JobSpec { overlap: Overlap::Queue, ..JobSpec::default() });
    world.start_run();
    world.start_run();
    let finished = world.stopped(StopCause::Finished(RunResult::new(RunOutcome::Succeeded, "")));
    let of_clone = Stopped { guard_boot: Some(BootId(99)), ..finished.clone() };
    assert!(world.apply(Command::Stopped(of_clone)).reply.is_err());
    world.must(Command::Stopped(finished.clone()));
    world.come_to_rest();
    assert!(
        world.apply(Command::Stopped(finished)).reply.is_err(),
        "a repeated report must not end the next run"
    );
    assert_eq!(world.outcomes(), [RunOutcome::Succeeded]);
}

#[test]
fn a_lost_attempt_is_repeated_only_on_request() {
    for (on_lost, outcomes) in [(OnLost::GiveUp, vec![RunOutcome::Lost]), (OnLost::Retry, vec![])] {
        let mut world = cluster(3, JobSpec { on_lost, retries: 1, ..JobSpec::default() });
        let id = world.start_run();
        world.close(world.attempt().unwrap().session.unwrap());
        assert_eq!(world.outcomes(), outcomes);
        assert!(world.state.failovers.open.is_empty());
        if on_lost == OnLost::Retry {
            assert_eq!(world.job().current().map(|run| (run.id, run.attempts.len())), Some((id, 2)));
            world.close(world.attempt().unwrap().session.unwrap());
            assert_eq!(world.outcomes(), [RunOutcome::Lost]);
        }
        assert_eq!(world.attempt(), None);
    }
}

#[test]
fn a_failed_attempt_is_repeated_after_a_pause_that_the_next_run_does_not_inherit() {
    let mut world = cluster(1, JobSpec { retries: 1, ..JobSpec::default() });
    world.start_run();
    world.finish(RunOutcome::Failed);
    world.come_to_rest();
    assert_eq!(world.attempt(), None);
    world.now = scheduler::next_wakeup(&world.state, world.now).unwrap();
    world.come_to_rest();
    world.finish(RunOutcome::TimedOut);
    assert_eq!(world.outcomes(), [RunOutcome::TimedOut]);
    world.start_run();
    assert!(world.attempt().is_some());
}

#[test]
fn a_run_is_neither_updated_nor_moved() {
    let mut world = cluster(2, JobSpec::default());
    world.start_run();
    let before = world.attempt().unwrap();
    world.put(updated(report(JobSpec::default()), 2)).reply.unwrap();
    world.drain(before.node, Some(Duration::from_secs(60)));
    world.come_to_rest();
    for command in [
        Command::RestartService { service: name("report") },
        Command::MoveInstance { slot: slot("report", 0), to: None },
    ] {
        assert!(matches!(world.apply(command).reply, Err(Refusal::Job { .. })));
    }
    assert_eq!(world.attempt().as_ref(), Some(&before));
    assert_eq!(**world.state.services[&name("report")].declaration_of(&before), report(JobSpec::default()));

    world.wait(Duration::from_secs(60));
    world.come_to_rest();
    assert_eq!((world.outcomes(), world.attempt()), (vec![RunOutcome::Lost], None));
}

#[test]
fn overlap_decides_about_a_tick_during_a_run() {
    for (overlap, queued, skipped, outcomes) in [
        (Overlap::Skip, 1, vec![(SkipReason::Overlap, 2)], vec![]),
        (Overlap::Queue, 3, vec![], vec![]),
        (Overlap::Replace, 1, vec![], vec![RunOutcome::Cancelled; 2]),
    ] {
        let mut world = cluster(2, JobSpec { overlap, ..scheduled() });
        for minute in 1..=3 {
            world.fire(minute, minute).unwrap();
            world.come_to_rest();
        }
        assert_eq!((world.job().queue.len(), world.skipped(), world.outcomes()), (queued, skipped, outcomes));
        assert_eq!(world.command(JobCommand::Run).is_err(), overlap == Overlap::Skip);
    }
}

#[test]
fn a_run_that_finishes_before_its_cancellation_arrives_keeps_its_result() {
    let mut world = cluster(1, JobSpec { retries: 3, ..JobSpec::default() });
    for outcome in [RunOutcome::Succeeded, RunOutcome::Failed] {
        let id = world.start_run();
        world.command(JobCommand::Cancel(Some(id))).unwrap();
        world.schedule();
        world.finish(outcome);
        assert!(!world.command(JobCommand::Cancel(Some(id))).unwrap().changed);
    }
    assert_eq!(world.outcomes(), [RunOutcome::Succeeded, RunOutcome::Failed]);
    assert!(world.command(JobCommand::Cancel(Some(Revision(1)))).is_err());
}

#[test]
fn the_queue_and_the_history_are_bounded() {
    let mut world = cluster(1, JobSpec { overlap: Overlap::Queue, ..scheduled() });
    for minute in (1..).take(MAX_QUEUED_RUNS + 5) {
        world.fire(minute, minute).unwrap();
    }
    assert_eq!(
        (world.job().queue.len(), world.skipped()),
        (MAX_QUEUED_RUNS, vec![(SkipReason::QueueFull, 5)])
    );
    world.must(Command::SetServiceWanted { service: name("report"), wanted: false });
    assert_eq!((world.job().queue.len(), world.job().history.len()), (0, KEPT_HISTORY));
}

#[test]
fn a_tick_is_settled_once_and_only_for_the_current_schedule() {
    let mut world = cluster(1, scheduled());
    assert!(world.fire(0, 0).is_err(), "it is not after the time at which the schedule was set");
    world.fire(1, 2).unwrap();
    assert!(world.fire(2, 2).is_err());
    assert!(world.fire(2, 5).is_err(), "a new leader must not count a fired tick as missed");
    let stale = Firing { epoch: world.job().epoch, missed: None, tick: Some(tick(3)), is_catching_up: false };
    world.put(report(JobSpec { retries: 1, ..scheduled() })).reply.unwrap();
    assert_eq!(world.job().cursor, Cursor::After(tick(2)));
    world.put(report(JobSpec { schedule: schedule("@hourly"), ..scheduled() })).reply.unwrap();
    assert_eq!(world.job().cursor, Cursor::Since(tick(2).at), "the leader's clock is behind the last tick");
    assert!(world.command(JobCommand::Fire(stale)).is_err());
}

#[test]
fn a_cursor_that_wrong_clocks_pushed_ahead_can_be_set_back() {
    let mut world = cluster(1, scheduled());
    let right = world.now;
    world.wait(Duration::from_secs(365 * 86_400));
    world.put(report(JobSpec { schedule: schedule("@hourly"), ..scheduled() })).reply.unwrap();
    world.now = right;
    world.must(Command::CorrectClock { to: right });
    assert_eq!(world.job().cursor, Cursor::Since(right));

    world.fire(1, 500_000).unwrap();
    assert!(world.fire(1, 1).is_err());
    assert!(world.command(JobCommand::Rewind(right)).unwrap().changed);
    assert!(!world.command(JobCommand::Rewind(tick(9).at)).unwrap().changed);
    world.fire(1, 1).unwrap();
}

#[test]
fn a_recovery_repeats_neither_unfinished_runs_nor_the_ticks_since_the_backup() {
    let mut world =
        cluster(1, JobSpec { on_lost: OnLost::Retry, retries: 2, overlap: Overlap::Queue, ..scheduled() });
    world.fire(1, 1).unwrap();
    world.start_run();
    let (from, inputs) = (world.state.now, super::restore::inputs("n1", 2_000_000_000));
    let mut world = World { now: inputs.now, state: world.state.recovered(inputs).unwrap().0 };
    assert!(violations(&world.state).is_empty());
    assert_eq!(world.outcomes(), [RunOutcome::Lost; 2]);
    assert!(world.fire(2, 2).is_err());

    world.now = tick(30).at;
    world.must(Command::Restore(RestoreCommand::Finish { waited: false }));
    assert_eq!(world.job().history.back(), Some(&HistoryEntry::Unknown { from, to: world.now }));
    assert!(world.fire(30, 30).is_err());
    world.fire(31, 31).unwrap();
}

#[test]
fn a_service_after_a_job_waits_for_its_first_success() {
    let mut world = cluster(1, JobSpec::default());
    let mut web = spec("web", Mode::Exclusive);
    web.placement.after = vec![name("report")];
    world.put(web).reply.unwrap();
    for (outcome, is_placed) in [(RunOutcome::Failed, false), (RunOutcome::Succeeded, true)] {
        world.start_run();
        assert!(!world.state.slots.contains_key(&slot("web", 0)));
        world.finish(outcome);
        world.come_to_rest();
        assert_eq!(world.state.slots.contains_key(&slot("web", 0)), is_placed);
    }
}

#[test]
fn a_change_of_mode_drops_no_queued_run() {
    let mut world = cluster(1, JobSpec::default());
    world.command(JobCommand::Run).unwrap();
    assert!(matches!(world.put(spec("report", Mode::Exclusive)).reply, Err(Refusal::Job { .. })));
    world.command(JobCommand::Cancel(None)).unwrap();
    world.put(spec("report", Mode::Exclusive)).reply.unwrap();
}

#[test]
fn no_service_is_colocated_with_a_job_whichever_comes_first() {
    let mut web = spec("web", Mode::Exclusive);
    web.placement.with = vec![name("report")];
    let job = report(JobSpec::default());
    for [first, second] in [[web.clone(), job.clone()], [job, web]] {
        let mut world = World::new(1, 1);
        world.put(first).reply.unwrap();
        assert!(matches!(world.put(second).reply, Err(Refusal::InvalidService { .. })));
    }
}

#[test]
fn a_drill_does_not_kill_a_run() {
    let mut world = World::new(3, 3);
    world.put(report(JobSpec { on_lost: OnLost::Retry, retries: 2, ..JobSpec::default() })).reply.unwrap();
    world.start_run();
    let nodes = || world.state.nodes.keys().copied().collect();
    let liveness = Liveness { renewing: nodes(), replicating: nodes() };
    for subject in [Subject::Instance(slot("report", 0)), Subject::Node(world.attempt().unwrap().node)] {
        let plan = drill::plan(&world.state, &subject, &liveness, world.now, &scheduler::Budget::untimed());
        assert!(matches!(&plan, Err(Refusal::Drill(why)) if why.contains("is in progress")), "{plan:?}");
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Fires a number of ticks. A leader with an outdated state starts a number of ticks early.
    Fire(u64, u64),
    Run,
    Cancel,
    Plan,
    Obey,
    Finish(RunOutcome),
    LoseHost,
    Drain,
    Update,
    Want(bool),
}

fn step() -> impl Strategy<Value = Step> {
    let plain = [
        Step::Run,
        Step::Cancel,
        Step::Obey,
        Step::LoseHost,
        Step::Drain,
        Step::Update,
        Step::Want(false),
        Step::Want(true),
    ];
    prop_oneof![
        3 => (1..4u64, select(vec![0, 0, 1])).prop_map(|(count, early)| Step::Fire(count, early)),
        4 => Just(Step::Plan),
        2 => select(RunOutcome::ALL[..4].to_vec()).prop_map(Step::Finish),
        5 => select(plain.to_vec()),
    ]
}

/// Takes a step. `minute` is the last tick that was settled.
fn take(world: &mut World, step: Step, minute: &mut u64, settings: &JobSpec) {
    world.wait(Duration::from_secs(2));
    match (step, world.attempt()) {
        (Step::Fire(count, early), _) => {
            assert_eq!(world.fire(*minute + 1 - early, *minute + count).is_ok(), early == 0);
            *minute += if early == 0 { count } else { 0 };
        }
        (Step::Run, _) => drop(world.command(JobCommand::Run)),
        (Step::Cancel, _) => drop(world.command(JobCommand::Cancel(world.job().current().map(|run| run.id)))),
        (Step::Plan, _) => world.schedule(),
        (Step::Obey, _) => {
            scheduler::reports(&world.state).into_iter().for_each(|report| drop(world.must(report)))
        }
        (Step::Finish(outcome), Some(_)) => world.finish(outcome),
        (Step::LoseHost, Some(placement)) => {
            world.close(placement.session.unwrap());
            world.open(placement.node, Vec::new()).reply.unwrap();
        }
        (Step::Drain, Some(placement)) => {
            world.drain(placement.node, Some(Duration::ZERO));
            world.schedule();
            world.must(Command::ChangeNode { node: placement.node, change: NodeChange::Undrain });
        }
        (Step::Update, _) => drop(world.put(updated(report(settings.clone()), world.next().0))),
        (Step::Want(wanted), _) => {
            drop(world.must(Command::SetServiceWanted { service: name("report"), wanted }))
        }
        (Step::Finish(_) | Step::LoseHost | Step::Drain, None) => {}
    }
}

proptest! {
    /// `World` also checks after each entry that the job's only placement is the open attempt of its current run.
    #[test]
    fn every_tick_is_accounted_for_and_attempts_stay_within_their_rules(
        steps in prop::collection::vec(step(), 0..40),
        overlap in select(vec![Overlap::Skip, Overlap::Queue, Overlap::Replace]),
        on_lost in select(vec![OnLost::GiveUp, OnLost::Retry]),
    ) {
        let settings = JobSpec { overlap, on_lost, retries: 2, ..scheduled() };
        let (mut world, mut minute) = (cluster(2, settings.clone()), 0);
        for step in steps {
            take(&mut world, step, &mut minute, &settings);
        }
        let mut keys: Vec<u64> = world.job().runs().filter_map(|run| Some(run.tick?.key)).collect();
        for entry in &world.job().history {
            if let HistoryEntry::Skipped { ticks, .. } = entry {
                prop_assert_eq!(ticks.last.key - ticks.first.key, 60 * (ticks.count - 1));
                keys.extend((ticks.first.key..=ticks.last.key).step_by(60));
            }
        }
        keys.sort_unstable();
        prop_assert_eq!(keys, (1..=minute).map(|minute| tick(minute).key).collect::<Vec<_>>());
        for run in world.job().runs() {
            prop_assert!(run.attempts.len() <= 3);
            for attempt in run.attempts.iter().rev().skip(1) {
                let outcome = attempt.end.as_ref().unwrap().result.outcome;
                let may_repeat = matches!(outcome, RunOutcome::Failed | RunOutcome::TimedOut)
                    || (outcome, on_lost) == (RunOutcome::Lost, OnLost::Retry);
                prop_assert!(may_repeat, "{run:?}");
            }
        }
        world.must(Command::RemoveService { service: name("report") });
        world.come_to_rest();
        prop_assert!(world.state.services.is_empty() && world.state.slots.is_empty());
    }
}
