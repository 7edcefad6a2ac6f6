//! Tasks with the key `after`.

use std::collections::BTreeSet;

use muster_core::lifecycle::Order;

use super::*;

fn graph(masks: &[Option<u8>]) -> ServiceSpec {
    let mut spec = service(masks.len(), 0);
    set_dependencies(&mut spec, masks);
    spec
}

fn settled(spec: ServiceSpec) -> Host {
    let mut host = Host::new(spec);
    assert_eq!(host.settle(), Action::Idle);
    host.log.clear();
    host
}

fn starts(host: &Host) -> Vec<usize> {
    host.log.iter().filter_map(|a| if let Action::StartTask(task) = a { Some(*task) } else { None }).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn failures_restart_exactly_their_tasks_and_those_that_depend_on_them(
        masks in masks(),
        failed in proptest::collection::vec(0..5_usize, 1..4),
        patience in 0..3_u8,
    ) {
        let mut spec = service(5, 0b01010);
        set_dependencies(&mut spec, &masks);
        let mut host = settled(spec.clone());
        host.patience = patience;
        failed.iter().for_each(|task| host.notify(TaskEvent::Exited(*task, Exit::Status(1))));
        prop_assert_eq!(host.settle(), Action::Idle);
        let is_reached = |task: &usize| failed.iter().any(|root| root == task || depends(&spec, *task, *root));
        let mut started = starts(&host);
        started.sort_unstable();
        prop_assert_eq!(started, (0..5).filter(is_reached).collect::<Vec<_>>());
        prop_assert_eq!(host.last_report().0, InstanceState::Running);
    }

    #[test]
    fn a_stop_takes_one_stop_timeout(masks in masks()) {
        let mut spec = service(5, 0);
        set_dependencies(&mut spec, &masks);
        let mut host = settled(spec);
        (host.run, host.patience) = (false, 1);
        prop_assert_eq!(host.settle(), Action::Revoke);
        prop_assert_eq!(host.now, host.spec.stop_timeout);
    }
}

#[test]
fn independent_tasks_start_before_any_is_up_and_a_refused_start_goes_last() {
    let spec = graph(&[None, Some(0), Some(0), None]);
    let (mut instance, desired) =
        (Instance::new(4), Desired { spec: &spec, run: true, keeps_restarting: false });
    instance.on(TaskEvent::Starting(0), &spec, ms(0));
    instance.on(TaskEvent::KillSent(0), &spec, ms(0));
    instance.on(TaskEvent::Exited(0, Exit::Status(0)), &spec, ms(0));
    for task in [1, 2, 0] {
        assert_eq!(instance.step(desired, ms(1)), Action::StartTask(task));
        instance.on(TaskEvent::Starting(task), &spec, ms(1));
    }
    assert!(matches!(instance.step(desired, ms(1)), Action::Report(_)));
}

#[test]
fn independent_tasks_have_their_own_restart_limits() {
    let mut host = settled(graph(&[None, Some(0)]));
    for task in [0, 0, 0, 1] {
        let failed_at = host.now;
        host.notify(TaskEvent::Exited(task, Exit::Status(1)));
        assert_eq!(host.settle(), Action::Idle);
        assert!(task == 0 || host.now == failed_at, "its first restart has no pause");
    }
    host.notify(TaskEvent::Exited(0, Exit::Status(1)));
    assert!(matches!(host.settle(), Action::GiveUp { .. }) && host.instance.is_stopped());
}

#[test]
fn restart_all_reaches_independent_tasks_that_are_over() {
    let mut spec = graph(&[None, Some(0), Some(0)]);
    (spec.tasks[1].restart, spec.tasks[2].on_failure) = (Restart::Once, OnTaskFailure::RestartAll);
    let mut host = settled(spec);
    host.notify(TaskEvent::Exited(2, Exit::Status(1)));
    assert_eq!(host.settle(), Action::Idle);
    assert_eq!((starts(&host), host.instance.restart_count()), (vec![0, 1, 2], 1));
}

#[test]
fn the_tasks_of_a_primary_wait_for_all_others() {
    let mut spec = graph(&[None, Some(0), Some(0), Some(0)]);
    (spec.tasks[2].only_primary, spec.tasks[3].only_primary) = (true, true);
    assert_eq!(Order::of(&spec).dependencies(3).collect::<BTreeSet<_>>(), [0, 1].into());
}

#[test]
fn only_the_needs_of_tasks_without_dependencies_decide_the_host() {
    let mut spec = graph(&[None, Some(0), Some(1), None]);
    for task in &mut spec.tasks {
        task.needs = [muster_core::spec::HostPath::Exists(format!("/{}", task.name))].into();
    }
    assert_eq!(spec.needs().map(|need| need.path().to_owned()).collect::<Vec<_>>(), ["/t0", "/t1"]);
}
