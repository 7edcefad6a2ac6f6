//! The effects of a suspension on a slot.

use muster_core::spec::job::JobSpec;
use muster_core::state::job::RunOutcome;
use muster_guard::protocol::AttemptRecord;

use super::*;

fn suspended() -> GuardView {
    GuardView { phase: LeasePhase::Suspended, ..leased() }
}

fn next(instance: &mut Instance, now: Instant, view: &GuardView) -> Next {
    instance.next(now, view, &NodeName::new("n1").unwrap())
}

fn adopted(wanted: Wanted, report: TaskReport, now: Instant) -> Instance {
    let mut instance = Instance::new(slot(), None);
    instance.take_state(wanted);
    instance.take_tasks(BOOT, &[report], now);
    instance
}

fn killed() -> TaskReport {
    let state = guard::TaskState::Exited { how: ExitHow::Signal(9), at_boottime_ns: 7 };
    TaskReport { state, lapsed: true, ..running() }
}

#[test]
fn a_stop_waits_for_the_resume_and_its_timeout_excludes_suspensions() {
    let spec = ServiceSpec { stop_timeout: Duration::from_secs(10), ..declared("/bin/server") };
    let mut wanted = placed(spec);
    wanted.placed.as_mut().unwrap().is_revoked = true;
    let begin = Instant::now();
    let at = |seconds| begin + Duration::from_secs(seconds);
    let mut instance = adopted(wanted, running(), begin);
    assert!(matches!(next(&mut instance, at(0), &suspended()), Next::Wait));
    assert!(instance.report(NodeId(1)).is_none() && instance.local().unwrap().is_suspended);
    assert!(matches!(next(&mut instance, at(20), &leased()), Next::Do(_, Step::Stop { .. })));
    instance.take_result(PLACED_AT, StepResult::Stop(running().task, Ok(())), at(20));
    for (seconds, view) in [(24, suspended()), (50, suspended()), (54, leased())] {
        assert!(matches!(next(&mut instance, at(seconds), &view), Next::Wait));
    }
    assert_eq!(instance.wake(), Some(at(60)));
    assert!(matches!(next(&mut instance, at(60), &leased()), Next::Do(_, Step::Kill { .. })));
}

#[test]
fn a_lapsed_task_that_a_new_agent_finds_runs_again_without_a_failure() {
    for restart in [Restart::Always, Restart::Never] {
        let mut spec = declared("/bin/server");
        spec.tasks[0].restart = restart;
        for first_state in [Wanted::default(), placed(spec.clone())] {
            let now = Instant::now();
            let mut instance = adopted(first_state, killed(), now);
            instance.take_state(placed(spec.clone()));
            assert!(matches!(next(&mut instance, now, &suspended()), Next::Wait));
            starts(&mut instance, now, Err(DriverError::NoLease));
            starts(&mut instance, now + Duration::from_secs(1), Ok(()));
            assert_eq!(instance.life.as_ref().unwrap().cycle.restart_count(), 2, "as recorded");
        }
    }
}

#[test]
fn an_interrupted_attempt_is_reported_after_the_resume() {
    let spec = ServiceSpec { mode: Mode::Job, job: Some(JobSpec::default()), ..declared("/bin/work") };
    let begin = Instant::now();
    let mut instance = adopted(placed(spec), killed(), begin);
    let mut result = |seconds, is_session_ending| {
        let now = begin + Duration::from_secs(seconds);
        let verdict = Some(guard::Verdict::Interrupted { task: running().task });
        let record = AttemptRecord { verdict, is_session_ending, ..AttemptRecord::default() };
        while let Next::Do(generation, step) = next(&mut instance, now, &leased()) {
            let result = match step {
                Step::Attempt(_) => StepResult::Attempt(Ok(record.clone())),
                Step::RevokeAttempt => StepResult::RevokeAttempt(Ok(())),
                other => panic!("no task may start: {other:?}"),
            };
            instance.take_result(generation, result, now);
        }
        instance.life.as_ref().unwrap().attempt.cause.clone()
    };
    assert_eq!(result(0, true), None);
    assert!(matches!(result(1, false), Some(StopCause::Finished(run)) if run.outcome == RunOutcome::Lost));
}
