use super::*;
use crate::guard::tasks::tests::{slot, task};

fn order(generation: u64, verdict: Option<Verdict>) -> AttemptOrder {
    AttemptOrder { slot: slot("job"), generation: Generation(generation), timeout_ms: Some(1), verdict }
}

/// Generation 5, with its task `main` running.
fn begun() -> Tasks {
    let (mut tasks, main) =
        (Tasks::default(), Task { state: TaskState::Running { pid: 9 }, ..task("job", 1) });
    tasks.attempt(order(5, None), 0).unwrap();
    tasks.check_is_unspent(&main.order, 0).unwrap();
    tasks.spend(&main.order);
    tasks.all.push(main);
    tasks
}

fn end(tasks: &mut Tasks, how: ExitHow) {
    tasks.all[0].how = Some(how);
    tasks.record_end(1);
    tasks.all.clear();
}

#[test]
fn finished_job_task_cannot_rerun_after_a_handover() {
    let mut tasks = begun();
    end(&mut tasks, ExitHow::Code(0));
    tasks.forget_attempt(&slot("job"));
    let mut tasks: Tasks = serde_json::from_value(serde_json::to_value(tasks).unwrap()).unwrap();
    let again = task("job", 2).order;
    assert_eq!(tasks.check_is_unspent(&again, 0), Err(Refusal::Spent { generation: Generation(5) }));
    assert_eq!(tasks.attempt(order(5, None), 0).unwrap().succeeded, [again.task]);
}

#[test]
fn the_first_verdict_stands() {
    let mut tasks = begun();
    end(&mut tasks, ExitHow::Code(3));
    let verdict = tasks.attempt(order(5, Some(Verdict::Closed)), u64::MAX).unwrap().verdict;
    assert!(matches!(verdict, Some(Verdict::Exited { how: ExitHow::Code(3), .. })), "{verdict:?}");
}

#[test]
fn a_task_that_was_asked_to_stop_has_not_succeeded() {
    let mut tasks = begun();
    tasks.all[0].state = TaskState::Stopping { pid: 9 };
    end(&mut tasks, ExitHow::Code(0));
    let record = tasks.attempt(order(5, None), 0).unwrap();
    assert!(record.succeeded.is_empty() && matches!(record.verdict, Some(Verdict::Interrupted { .. })));
}

#[test]
fn a_repeated_order_does_not_extend_the_time_limit() {
    let mut tasks = begun();
    assert_eq!(tasks.attempt(order(5, None), NS_PER_MS - 1).unwrap().verdict, None);
    assert_eq!(tasks.next_timeout_ns(), Some(NS_PER_MS));
    tasks.advance_attempts(NS_PER_MS);
    assert!(!tasks.all[0].is_running());
    assert_eq!(tasks.attempt(order(5, None), NS_PER_MS).unwrap().verdict, Some(Verdict::TimedOut));
}

#[test]
fn slot_has_one_attempt_and_a_dropped_attempt_cannot_reopen() {
    let mut tasks = begun();
    assert_eq!(tasks.attempt(order(6, None), 0), Err(Refusal::SlotBusy { running: Generation(5) }));
    end(&mut tasks, ExitHow::Code(0));
    assert!(tasks.attempt(order(6, None), 0).unwrap().started.is_empty());
    let revoked = Err(Refusal::GenerationRevoked { revoked: Generation(6) });
    assert_eq!((tasks.attempt(order(5, None), 0), tasks.attempts.len()), (revoked.clone(), 1));
    tasks.revoke(0, &slot("job"), Generation(6)).unwrap();
    assert!(tasks.attempt(order(6, None), 0).is_ok(), "the result outlasts the revocation");
    tasks.forget_attempt(&slot("job"));
    assert_eq!((tasks.attempt(order(6, None), 0), tasks.attempts.len()), (revoked, 0));
}
