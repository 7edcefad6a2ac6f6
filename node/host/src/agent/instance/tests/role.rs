//! Tests of the tasks of a promotable service.

use muster_core::spec::{PortSpec, Replication, RoleSpec};

use super::super::wanted::PrimaryRole;
use super::*;
use crate::agent::draining::Progress;

const RUN: u64 = 7;
const TOKEN: Generation = Generation(900);

/// A database with a virtual IP for its primary. `is_open`: `None` for a standby.
fn wanted(is_open: Option<bool>) -> Wanted {
    let mut spec = declared("/bin/server");
    spec.mode = Mode::Promotable(Replication::new(3));
    spec.on_quorum_loss = OnQuorumLoss::Continue;
    (spec.tasks[0].health, spec.tasks[0].role) = (None, Some(Box::<RoleSpec>::default()));
    let vip = Driver::Vip(VipSpec::new("10.0.0.50".parse().unwrap()));
    spec.tasks.push(TaskSpec { only_primary: true, ..TaskSpec::new(TaskName::new("address").unwrap(), vip) });
    let mut wanted = placed(spec);
    let role = is_open.map(|is_open| PrimaryRole {
        timeline: 5,
        run: RUN,
        token: Some(TOKEN),
        session: SESSION,
        is_open,
    });
    wanted.placed.as_mut().unwrap().primary = role;
    wanted
}

fn next(instance: &mut Instance) -> Next {
    instance.next(Instant::now(), &leased(), &NodeName::new("n1").unwrap())
}

/// An instance whose database runs and has sent a report.
fn reporting(wanted: Wanted, run: u64, activity: Activity) -> Instance {
    let mut instance = Instance::new(slot(), None);
    instance.take_state(wanted);
    instance.take_tasks(BOOT, &[TaskReport { binding: Binding::Promotable, ..running() }], Instant::now());
    let report = promotion::Report { run, activity, ..promotion::Report::default() };
    instance.take_replica_report(instance.runner().unwrap(), report);
    instance
}

fn exits(instance: &mut Instance, task: &str) {
    let (task, how) = (TaskName::new(task).unwrap(), ExitHow::Signal(9));
    let event = Event::TaskExited {
        slot: slot(),
        task,
        generation: PLACED_AT,
        how,
        at_boottime_ns: 1,
        killed: None,
        out_of_memory: false,
        lapsed: false,
    };
    instance.take_event(&event, &leased(), Instant::now());
}

#[test]
fn the_tasks_of_the_primary_start_only_beside_the_elected_run_once_it_is_open() {
    for (is_open, run, activity, state) in [
        (None, RUN, Activity::Streaming, InstanceState::Running),
        (None, RUN, Activity::Detached, InstanceState::Starting),
        (Some(false), RUN, Activity::Primary, InstanceState::Running),
        (Some(true), RUN + 1, Activity::Starting, InstanceState::Starting),
    ] {
        let mut instance = reporting(wanted(is_open), run, activity);
        assert!(matches!(next(&mut instance), Next::Wait), "{is_open:?} {activity:?}");
        let local = instance.local().unwrap();
        assert_eq!((local.state, local.primary_session), (state, None));
    }
    let mut instance = reporting(wanted(Some(true)), RUN, Activity::Primary);
    let Next::Do(_, Step::Start(order)) = next(&mut instance) else {
        panic!("the virtual IP is not started")
    };
    assert_eq!((order.id.task.as_str(), order.binding), ("address", Binding::Exclusive));
    assert_eq!((order.generation, order.token), (PLACED_AT, TOKEN));
}

#[test]
fn the_exit_of_a_primary_is_reported_once_and_only_after_its_virtual_ip_is_gone() {
    let mut instance = reporting(wanted(Some(true)), RUN, Activity::Primary);
    let address = TaskName::new("address").unwrap();
    assert!(matches!(next(&mut instance), Next::Do(_, Step::Start(_))));
    instance.take_result(PLACED_AT, StepResult::Start(address, Ok(())), Instant::now());
    assert_eq!(instance.primary_exit(NodeId(1), &leased()), None);
    exits(&mut instance, "server");
    assert!(matches!(next(&mut instance), Next::Do(_, Step::Stop { .. })));
    assert_eq!(instance.primary_exit(NodeId(1), &leased()), None);
    exits(&mut instance, "address");
    let other_guard = GuardView { session: None, ..leased() };
    assert_eq!(instance.primary_exit(NodeId(1), &other_guard), None);
    assert!(instance.primary_exit(NodeId(1), &leased()).is_some());
    assert_eq!(instance.primary_exit(NodeId(1), &leased()), None);
}

#[test]
fn a_restarted_agent_reports_a_primary_whose_task_was_restarted_meanwhile() {
    let has_exited = |run| {
        reporting(wanted(Some(false)), run, Activity::Starting).primary_exit(NodeId(1), &leased()).is_some()
    };
    assert_eq!([RUN, RUN + 1].map(has_exited), [false, true]);
}

#[test]
fn a_run_that_ends_without_an_exit_is_reported_once_its_virtual_ip_is_gone() {
    let mut instance = reporting(wanted(Some(true)), RUN, Activity::Primary);
    let address = TaskName::new("address").unwrap();
    assert!(matches!(next(&mut instance), Next::Do(_, Step::Start(_))));
    instance.take_result(PLACED_AT, StepResult::Start(address.clone(), Ok(())), Instant::now());
    let report = promotion::Report { run: RUN + 1, ..promotion::Report::default() };
    instance.take_replica_report(instance.runner().unwrap(), report);
    assert!(matches!(next(&mut instance), Next::Do(_, Step::Stop { task, .. }) if task == address));
    assert_eq!(instance.primary_exit(NodeId(1), &leased()), None);
    exits(&mut instance, "address");
    assert!(instance.primary_exit(NodeId(1), &leased()).is_some());
}

#[test]
fn a_program_of_the_primary_is_stopped_only_after_the_load_balancers_have_seen_the_stop() {
    let mut wanted = wanted(Some(true));
    let spec = std::sync::Arc::make_mut(&mut wanted.placed.as_mut().unwrap().spec);
    spec.tasks[1].driver = spec.tasks[0].driver.clone();
    spec.named_ports = vec![PortSpec { publish: Some(15432), ..PortSpec::new("sql", 5432) }];
    let task = spec.tasks[1].name.clone();
    let mut instance = reporting(wanted.clone(), RUN, Activity::Primary);
    assert!(matches!(next(&mut instance), Next::Do(_, Step::Start(_))));
    instance.take_result(PLACED_AT, StepResult::Start(task.clone(), Ok(())), Instant::now());
    assert!(matches!(next(&mut instance), Next::Wait));
    wanted.placed.as_mut().unwrap().is_revoked = true;
    instance.take_state(wanted);
    assert!(matches!(next(&mut instance), Next::Wait));
    assert!(instance.drain_subject().is_some());
    instance.take_drain_progress(Progress::Routed, Instant::now());
    assert!(matches!(next(&mut instance), Next::Do(_, Step::Stop { task: stopped, .. }) if stopped == task));
}
