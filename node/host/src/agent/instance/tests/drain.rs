//! Tests of connection draining before a planned stop.

use muster_core::spec::{PortSpec, ServedBy};

use super::*;
use crate::agent::draining::Progress;

const REPLICATED: Mode = Mode::Replicated { count: 2 };

/// Port 80 drains for 10 s, port 81 for 20 s, and port 82 does not drain.
fn spec(mode: Mode) -> ServiceSpec {
    let port = |name, port, seconds| PortSpec {
        drain: Some(Duration::from_secs(seconds)),
        ..PortSpec::new(name, port)
    };
    let named_ports = vec![port("a", 80, 10), port("b", 81, 20), port("c", 82, 0)];
    let ServiceSpec { name, tasks, .. } = declared("/bin/server");
    ServiceSpec { named_ports, ..ServiceSpec::with_defaults(name, mode, tasks) }
}

fn revoked(spec: ServiceSpec) -> Wanted {
    let mut wanted = placed(spec);
    wanted.placed.as_mut().unwrap().is_revoked = true;
    wanted
}

fn recorded(wanted: &mut Wanted) -> &mut Observed {
    wanted.placed.as_mut().unwrap().recorded.as_mut().unwrap()
}

/// An instance and a clock that counts seconds.
struct Scene {
    instance: Instance,
    start: Instant,
    view: GuardView,
}

impl Scene {
    /// The agent has just started, and finds these tasks.
    fn adopted(wanted: Wanted, tasks: &[TaskReport]) -> Self {
        let (mut instance, start) = (Instance::new(slot(), None), Instant::now());
        instance.take_state(wanted);
        instance.take_tasks(BOOT, tasks, start);
        Self { instance, start, view: leased() }
    }

    /// A running instance is revoked at second 0.
    fn draining(mode: Mode) -> Self {
        let mut scene = Self::adopted(placed(spec(mode)), &[running()]);
        assert!(matches!(scene.next(0), Next::Wait));
        scene.instance.take_state(revoked(spec(mode)));
        assert_eq!(scene.waits_until(0), 6);
        scene
    }

    fn at(&self, second: u64) -> Instant {
        self.start + Duration::from_secs(second)
    }

    fn next(&mut self, second: u64) -> Next {
        self.instance.next(self.at(second), &self.view, &NodeName::new("n1").unwrap())
    }

    fn waits_until(&mut self, second: u64) -> u64 {
        assert!(matches!(self.next(second), Next::Wait));
        (self.instance.wake().unwrap() - self.start).as_secs()
    }

    fn count(&mut self, second: u64, counts: [u64; 3]) {
        let counts = [80, 81, 82].into_iter().zip(counts).collect();
        self.instance.take_drain_progress(Progress::Counted(Ok(counts)), self.at(second));
    }

    fn exit(&mut self, second: u64, task: &str) {
        let (slot, task, how) = (slot(), TaskName::new(task).unwrap(), ExitHow::Signal(15));
        let event = Event::TaskExited {
            slot,
            generation: PLACED_AT,
            task,
            how,
            at_boottime_ns: 7,
            killed: None,
            out_of_memory: false,
            lapsed: false,
        };
        self.instance.take_event(&event, &self.view, self.at(second));
    }

    /// Checks that the task is stopped now, and returns the message of the final report.
    fn stops(&mut self, second: u64) -> Option<String> {
        assert!(matches!(self.next(second), Next::Do(_, Step::Stop { .. })));
        assert!(self.instance.drain_subject().is_none());
        self.instance.take_result(PLACED_AT, StepResult::Stop(running().task, Ok(())), self.at(second));
        self.exit(second, "server");
        assert!(matches!(self.next(second), Next::Do(_, Step::Revoke)));
        self.instance.take_result(PLACED_AT, StepResult::Revoke(Ok(())), self.at(second));
        let Some(Report::Stopped(stopped)) = self.instance.report(NodeId(1)) else { panic!("no report") };
        match stopped.why {
            StopCause::Revoked => None,
            StopCause::Killed { message } => Some(message),
            other @ (StopCause::Failed { .. } | StopCause::Finished(_)) => panic!("{other:?}"),
        }
    }
}

/// A service with only a virtual IP is revoked at second 10.
fn moving_address() -> Scene {
    let mut front = declared("/bin/server");
    front.tasks[0].driver = Driver::Vip(VipSpec::new([192, 0, 2, 1].into()));
    let mut scene = Scene::adopted(placed(front.clone()), &[running()]);
    assert!(matches!(scene.next(0), Next::Wait));
    scene.instance.take_state(revoked(front));
    assert_eq!(scene.waits_until(10), 12);
    scene
}

#[test]
fn a_busy_address_moves_two_seconds_after_a_change_of_a_primary_and_within_a_limit() {
    for (change_ends, moves) in [(5, 12), (11, 13), (15, 17), (70, 20)] {
        let mut scene = moving_address();
        let mut second = 12;
        scene.instance.take_primary_change(scene.at(change_ends), scene.at(second));
        while second < moves {
            second = scene.waits_until(second);
            scene.instance.take_primary_change(scene.at(change_ends), scene.at(second));
        }
        assert_eq!((second, scene.stops(second)), (moves, None));
    }
}

#[test]
fn an_idle_address_moves_during_a_change_of_a_primary() {
    let mut scene = moving_address();
    scene.instance.take_drain_progress(Progress::AddressesReady, scene.at(11));
    scene.instance.take_primary_change(scene.at(70), scene.at(11));
    assert_eq!(scene.stops(11), None);
}

#[test]
fn an_idle_instance_stops_three_seconds_after_all_nodes_have_seen_it() {
    let mut scene = Scene::draining(REPLICATED);
    assert_eq!(scene.instance.drain_subject().unwrap().ports, [80, 81].into());
    scene.instance.take_drain_progress(Progress::Routed, scene.at(1));
    scene.count(1, [0, 0, 9]);
    assert_eq!(scene.waits_until(3), 4);
    assert_eq!(scene.stops(4), None);
}

#[test]
fn the_status_is_reported_once_and_the_last_connection_ends_the_drain() {
    let mut scene = Scene::draining(REPLICATED);
    let Some(Report::Observed(seen)) = scene.instance.report(NodeId(1)) else { panic!("no report") };
    assert_eq!(
        (seen.state, seen.message.as_deref()),
        (InstanceState::Stopping, Some("draining connections"))
    );
    for (second, counts, deadline) in [(6, [5, 1, 0], 26), (7, [4, 0, 0], 16), (8, [0, 1, 0], 26)] {
        scene.count(second, counts);
        assert_eq!(scene.waits_until(second), deadline);
        assert_eq!(scene.instance.report(NodeId(1)), None);
    }
    scene.count(9, [0, 0, 0]);
    assert_eq!(scene.stops(9), None);
}

#[test]
fn a_timeout_reports_the_connections_that_were_left() {
    let mut scene = Scene::draining(REPLICATED);
    scene.count(1, [3, 0, 9]);
    assert_eq!(scene.waits_until(15), 16);
    assert_eq!(scene.stops(16).unwrap(), "draining timed out after 10s with 3 connections still open");
}

#[test]
fn without_a_count_the_whole_time_passes() {
    let mut scene = Scene::draining(REPLICATED);
    scene.instance.take_drain_progress(Progress::Counted(Err("no access".to_owned())), scene.at(1));
    assert_eq!(scene.waits_until(6), 26);
    assert!(scene.stops(26).unwrap().ends_with("20s; its connections could not be counted: no access"));
}

#[test]
fn a_drain_ends_with_the_lease_only_if_the_instance_needs_one() {
    let [mut exclusive, mut replicated] = [Mode::Exclusive, REPLICATED].map(Scene::draining);
    (exclusive.view.phase, replicated.view.phase) = (LeasePhase::Ended, LeasePhase::Ended);
    assert_eq!(exclusive.stops(1), None);
    assert_eq!(replicated.waits_until(1), 6);
}

#[test]
fn turning_draining_off_ends_a_drain() {
    let mut scene = Scene::draining(REPLICATED);
    scene.instance.take_state(revoked(ServiceSpec { named_ports: Vec::new(), ..spec(REPLICATED) }));
    assert_eq!(scene.stops(1), None);
}

#[test]
fn a_task_that_exits_is_not_restarted() {
    let mut spec = spec(REPLICATED);
    let sidecar = TaskName::new("sidecar").unwrap();
    spec.tasks.push(TaskSpec { name: sidecar.clone(), ..spec.tasks[0].clone() });
    let mut scene = Scene::adopted(revoked(spec), &[running(), TaskReport { task: sidecar, ..running() }]);
    assert_eq!(scene.waits_until(0), 6);
    scene.exit(1, "sidecar");
    assert_eq!(scene.waits_until(1), 6, "the server still has its clients");
    scene.exit(2, "server");
    assert!(matches!(scene.next(2), Next::Do(_, Step::Revoke)));
}

#[test]
fn only_a_planned_stop_of_a_ready_instance_drains() {
    let changes: [fn(&mut Wanted); 6] = [
        |wanted| recorded(wanted).state = InstanceState::Starting,
        |wanted| recorded(wanted).state = InstanceState::Unhealthy,
        |wanted| wanted.is_drilled = true,
        |wanted| wanted.placed.as_mut().unwrap().session = None,
        |wanted| wanted.placed = None,
        |wanted| {
            let port = PortSpec { served_by: ServedBy::Replica, ..PortSpec::new("a", 80) };
            *wanted = revoked(ServiceSpec { named_ports: vec![port], ..spec(REPLICATED) });
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut wanted = revoked(spec(REPLICATED));
        change(&mut wanted);
        let next = Scene::adopted(wanted, &[running()]).next(0);
        assert!(matches!(next, Next::Do(_, Step::Stop { .. } | Step::Revoke)), "case {number}: {next:?}");
    }
}

#[test]
fn an_instance_that_has_just_failed_its_check_does_not_drain() {
    let mut scene = Scene::adopted(revoked(spec(REPLICATED)), &[running()]);
    let (id, verdict) =
        (TaskId { slot: slot(), task: running().task }, Verdict::Unhealthy("refused".to_owned()));
    scene.instance.take_health(&HealthReport { id, run: 0, verdict }, scene.start);
    assert_eq!(scene.stops(0), None);
}

#[test]
fn a_restarted_agent_continues_a_drain_but_does_not_drain_after_the_signal() {
    let mut wanted = Wanted { revoked_for: Duration::from_secs(15), ..revoked(spec(REPLICATED)) };
    let observed = recorded(&mut wanted);
    (observed.state, observed.message) = (InstanceState::Stopping, Some("draining connections".to_owned()));
    let mut scene = Scene::adopted(wanted.clone(), &[running()]);
    assert_eq!(scene.waits_until(0), 6);
    assert_eq!(scene.instance.report(NodeId(1)), None);
    scene.count(1, [0, 1, 0]);
    assert_eq!(scene.waits_until(6), 11);

    let signalled = TaskReport { state: guard::TaskState::Stopping { pid: 99 }, ..running() };
    let mut scene = Scene::adopted(wanted, &[signalled]);
    assert!(matches!(scene.next(0), Next::Wait));
    assert!(scene.instance.drain_subject().is_none());
}
