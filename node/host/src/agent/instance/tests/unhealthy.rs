//! The time at which a task that fails its health check is restarted.

use super::*;

const REPLICATED: Mode = Mode::Replicated { count: 3 };

/// An instance whose task has become unhealthy in second 0.
struct Scene {
    instance: Instance,
    start: Instant,
}

impl Scene {
    fn new(mode: Mode, restart_after: Option<u64>) -> Self {
        let mut spec = ServiceSpec { mode, ..declared("/bin/server") };
        spec.tasks[0].health.as_mut().unwrap().restart_after = restart_after.map(Duration::from_secs);
        let (mut instance, start) = (Instance::new(slot(), None), Instant::now());
        instance.take_state(placed(spec));
        instance.take_tasks(BOOT, &[running()], start);
        let mut scene = Self { instance, start };
        assert!(!scene.is_stopped_at(0));
        scene.judge(0, Verdict::Unhealthy("status 503".to_owned()));
        scene
    }

    fn at(&self, second: u64) -> Instant {
        self.start + Duration::from_secs(second)
    }

    fn judge(&mut self, second: u64, verdict: Verdict) {
        let id = TaskId { slot: slot(), task: running().task };
        self.instance.take_health(&HealthReport { id, run: 0, verdict }, self.at(second));
    }

    fn queue(&mut self, second: u64, ahead: u32) {
        self.instance.take_holds(Holds { ahead, ..Holds::default() }, self.at(second));
    }

    fn is_stopped_at(&mut self, second: u64) -> bool {
        let next = self.instance.next(self.at(second), &leased(), &NodeName::new("n1").unwrap());
        matches!(next, Next::Do(_, Step::Stop { .. }))
    }

    /// The second in which it is stopped if nothing else happens after this one.
    fn stop_time(&mut self, mut second: u64) -> u64 {
        while !self.is_stopped_at(second) {
            assert_eq!(self.instance.local().unwrap().state, InstanceState::Unhealthy);
            second = (self.instance.wake().expect("a wake time") - self.start).as_secs();
        }
        second
    }
}

#[test]
fn only_a_replicated_instance_waits_by_default() {
    for (mode, restart_after, expected) in [
        (REPLICATED, None, 60),
        (Mode::Everywhere, None, 60),
        (Mode::Exclusive, None, 0),
        (REPLICATED, Some(0), 0),
        (Mode::Exclusive, Some(20), 20),
    ] {
        assert_eq!(Scene::new(mode, restart_after).stop_time(0), expected, "{mode:?}");
    }
}

#[test]
fn one_passed_check_cancels_the_restart() {
    let mut scene = Scene::new(REPLICATED, None);
    assert!(!scene.is_stopped_at(59));
    scene.judge(59, Verdict::Healthy);
    assert!(!scene.is_stopped_at(100));
    assert_eq!(
        (scene.instance.local().unwrap().state, scene.instance.wake()),
        (InstanceState::Running, None)
    );
    scene.judge(100, Verdict::Unhealthy("status 503".to_owned()));
    assert_eq!(scene.stop_time(100), 160);
}

#[test]
fn failures_count_only_from_the_end_of_an_outage() {
    for (mode, expected) in [(REPLICATED, 90), (Mode::Exclusive, 35)] {
        for is_network in [true, false] {
            let mut scene = Scene::new(mode, None);
            let until = |is_cause: bool| is_cause.then_some(scene.at(30));
            let holds =
                Holds { network_until: until(is_network), failover_until: until(!is_network), ahead: 0 };
            scene.instance.take_holds(holds, scene.start);
            assert_eq!(scene.stop_time(0), expected, "{mode:?}");
        }
    }
}

#[test]
fn an_earlier_outage_does_not_delay_the_restart_of_a_hung_exclusive_service() {
    let mut scene = Scene::new(Mode::Exclusive, None);
    scene.judge(0, Verdict::Healthy);
    scene.judge(10, Verdict::Unhealthy("no response".to_owned()));
    let holds = Holds { network_until: Some(scene.at(5)), failover_until: Some(scene.at(5)), ahead: 0 };
    scene.instance.take_holds(holds, scene.at(10));
    assert_eq!(scene.stop_time(10), 10);
}

#[test]
fn instances_that_fail_together_take_turns() {
    let mut scene = Scene::new(REPLICATED, None);
    scene.queue(0, 2);
    assert!(!scene.is_stopped_at(100));
    scene.queue(100, 1);
    assert!(!scene.is_stopped_at(150));
    scene.queue(150, 0);
    assert_eq!(scene.stop_time(150), 150);
}

#[test]
fn a_sibling_that_never_recovers_delays_the_restart_by_one_turn() {
    let mut scene = Scene::new(REPLICATED, None);
    for (second, ahead) in [(0, 1), (70, 2), (80, 1)] {
        scene.queue(second, ahead);
    }
    assert_eq!(scene.stop_time(80), 120);
}

#[test]
fn the_queue_includes_siblings_whose_reports_arrive_late() {
    let mut scene = Scene::new(REPLICATED, None);
    scene.queue(0, 0);
    scene.queue(1, 2);
    assert_eq!(scene.stop_time(1), 180);
}

#[test]
fn a_database_that_keeps_failing_over_delays_the_restart_only_once() {
    let mut scene = Scene::new(REPLICATED, None);
    scene
        .instance
        .take_holds(Holds { failover_until: Some(scene.at(170)), ..Holds::default() }, scene.at(110));
    assert_eq!(scene.stop_time(110), 120);
}

#[test]
fn an_instance_stays_unhealthy_across_a_restart_of_the_agent() {
    let mut wanted = placed(ServiceSpec { mode: REPLICATED, ..declared("/bin/server") });
    wanted.placed.as_mut().unwrap().recorded.as_mut().unwrap().state = InstanceState::Unhealthy;
    let mut scene = Scene { instance: Instance::new(slot(), None), start: Instant::now() };
    scene.instance.take_state(wanted);
    scene.instance.take_tasks(BOOT, &[running()], scene.start);
    assert_eq!(scene.stop_time(0), 60);
}
