//! The attempt of a job, as a newly started agent finds it.

use muster_core::spec::job::JobSpec;
use muster_core::state::job::{RunOutcome, RunResult};
use muster_guard::protocol::{AttemptRecord, Verdict};

use super::*;

fn name() -> TaskName {
    TaskName::new("server").unwrap()
}

/// Answers each step as a guard with this record and without tasks would, and returns the reported result.
fn result_of(record: &AttemptRecord, is_revoked: bool) -> Option<StopCause> {
    let mut spec = ServiceSpec { mode: Mode::Job, job: Some(JobSpec::default()), ..declared("/bin/work") };
    (spec.tasks[0].restart, spec.tasks[0].health) = (Restart::Once, None);
    let mut wanted = placed(spec);
    wanted.placed.as_mut().unwrap().is_revoked = is_revoked;
    let (mut instance, now) = (Instance::new(slot(), Some(BOOT)), Instant::now());
    instance.take_state(wanted);
    let (mut record, mut is_sealed) = (record.clone(), false);
    while let Next::Do(generation, step) = instance.next(now, &leased(), &NodeName::new("n1").unwrap()) {
        let result = match step {
            Step::Attempt(order) => {
                record.verdict = record.verdict.take().or(order.verdict);
                StepResult::Attempt(Ok(record.clone()))
            }
            Step::RevokeAttempt => {
                is_sealed = true;
                StepResult::RevokeAttempt(Ok(()))
            }
            other => panic!("it must neither start a task nor drop the record: {other:?}"),
        };
        instance.take_result(generation, result, now);
    }
    let Some(Report::Stopped(stopped)) = instance.report(NodeId(1)) else { return None };
    assert!(is_sealed, "the generation is revoked before the report (R10)");
    Some(stopped.why)
}

fn started(verdict: Option<Verdict>) -> AttemptRecord {
    AttemptRecord { started: vec![name()], verdict, ..AttemptRecord::default() }
}

#[test]
fn a_run_that_ended_by_itself_keeps_its_result() {
    let failed = started(Some(Verdict::Exited { task: name(), how: ExitHow::Signal(9), was_ready: false }));
    for is_revoked in [false, true] {
        for verdict in [None, Some(Verdict::TimedOut)] {
            let record = AttemptRecord { succeeded: vec![name()], ..started(verdict) };
            let success = StopCause::Finished(RunResult::new(RunOutcome::Succeeded, ""));
            assert_eq!(result_of(&record, is_revoked), Some(success));
        }
        let Some(StopCause::Finished(result)) = result_of(&failed, is_revoked) else { panic!("no result") };
        assert_eq!((result.outcome, result.exit_code), (RunOutcome::Failed, Some(137)));
    }
}

#[test]
fn an_interrupted_run_is_lost_or_revoked() {
    let record = started(Some(Verdict::Interrupted { task: name() }));
    assert_eq!(result_of(&record, true), Some(StopCause::Revoked));
    let Some(StopCause::Finished(result)) = result_of(&record, false) else { panic!("no result") };
    assert_eq!(result.outcome, RunOutcome::Lost);
    let ending = AttemptRecord { is_session_ending: true, ..record };
    assert_eq!(result_of(&ending, false), None, "the end of the session records the loss");
}

#[test]
fn a_run_that_is_revoked_before_its_start_starts_nothing() {
    assert_eq!(result_of(&AttemptRecord::default(), true), Some(StopCause::Revoked));
}
