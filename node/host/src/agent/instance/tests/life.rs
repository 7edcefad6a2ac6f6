//! Tests of how the guard's reports are interpreted, and of the resulting task status.

use super::*;
use crate::agent::instance::wanted::PriorStatus;

#[test]
fn guard_reports_are_matched_to_tasks_without_duplicates() {
    let mut spec = declared("/bin/server");
    spec.tasks.push(TaskSpec { name: TaskName::new("proxy").unwrap(), ..spec.tasks[0].clone() });
    let life = Life::leftover(&slot().service, Some(&spec.into()), &[running()], PLACED_AT, Instant::now());
    assert_eq!(
        life.spec.tasks.iter().map(|task| task.name.as_str()).collect::<Vec<_>>(),
        ["server", "proxy"]
    );
    assert_eq!(life.cycle.tasks(), [TaskState::Running { healthy: None }, TaskState::Stopped]);

    let stops = TaskReport { state: guard::TaskState::Stopping { pid: 9 }, ..running() };
    let reports = [stops, TaskReport { task: life.spec.tasks[1].name.clone(), ..running() }];
    let prior = PriorStatus { restarts: 0, was_running: true };
    let life = Life::adopted(&reports, PLACED_AT, life.spec, prior, Instant::now());
    assert_eq!(life.cycle.tasks()[1], TaskState::Running { healthy: Some(true) });
}

#[test]
fn only_a_container_without_a_check_waits_for_its_engine() {
    let mut spec = declared("/bin/server");
    spec.tasks[0].driver = Driver::Container(Box::default());
    let mut life = Life::new(PLACED_AT, spec.clone().into(), 0, Instant::now());
    life.restarted_for = Some("it crashed".to_owned());
    assert_eq!(life.not_yet(0, "refused".into()), "refused; it was restarted: it crashed");
    spec.tasks[0].health = None;
    life.spec = spec.into();
    assert!(life.not_yet(0, "refused".into()).contains("engine"));
}

#[test]
fn failed_exit_is_not_reported_as_daemonizing() {
    let mut spec = declared("/bin/server");
    spec.tasks[0].restart = Restart::OnFailure;
    for (status, is_in_background) in [(0, true), (1, false)] {
        let now = Instant::now();
        let mut life = Life::new(PLACED_AT, spec.clone().into(), 0, now);
        life.starting(0, now);
        life.ended(0, ExitHow::Code(status), Some("server (7)".to_owned()), 1, now);
        let failure = life.cycle.failure_of(0).unwrap();
        assert_eq!(failure.contains("background"), is_in_background, "{failure}");
    }
}
