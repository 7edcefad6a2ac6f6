//! Tests which commands may change the count of an autoscaled service, and when.

use std::time::Duration;

use muster_core::command::Command;
use muster_core::spec::{Mode, ScaleMetric, ScaleSpec, ServiceSpec};
use muster_core::state::scaling::ScalingCommand;

use super::world::{World, name, spec};

fn web(min: u32, max: u32) -> ServiceSpec {
    let (interval, down_after) = (Duration::from_secs(10), Duration::from_secs(300));
    let mut web = spec("web", Mode::Replicated { count: 1 });
    web.resources.cpu_millis = 100;
    web.scale = Some(ScaleSpec { min, max, metric: ScaleMetric::Cpu, target: 60, interval, down_after });
    web
}

fn count(world: &World) -> (u32, bool) {
    let service = &world.state.services[&name("web")];
    let Mode::Replicated { count } = service.spec.mode else { panic!("it is replicated") };
    (count, service.is_scaling_paused)
}

fn set(world: &mut World, from: u32, to: u32) -> bool {
    let command = ScalingCommand::Set { from, to, reason: "cpu is 90".to_owned() };
    world.apply(Command::Scaling { service: name("web"), command }).reply.unwrap().changed
}

#[test]
fn apply_and_rollback_keep_the_present_count_within_the_bounds() {
    let mut world = World::new(1, 1);
    world.put(web(2, 6)).reply.unwrap();
    assert_eq!(count(&world), (2, false));
    assert!(set(&mut world, 2, 5));
    assert!(!world.put(web(2, 6)).reply.unwrap().changed);
    world.put(web(2, 4)).reply.unwrap();
    assert_eq!(count(&world), (4, false));
    assert!(set(&mut world, 4, 3));
    world.must(Command::RollbackService { service: name("web") });
    assert_eq!(count(&world), (3, false));
}

#[test]
fn a_decision_that_is_out_of_date_has_no_effect() {
    let mut world = World::new(1, 1);
    world.put(web(2, 6)).reply.unwrap();
    assert!(!set(&mut world, 3, 4), "the count has changed");
    assert!(!set(&mut world, 2, 7), "the bounds have changed");
    world.must(Command::SetServiceWanted { service: name("web"), wanted: false });
    assert!(!set(&mut world, 2, 4), "the service was stopped");
    assert_eq!(count(&world), (2, false));
}

#[test]
fn a_manual_count_pauses_autoscaling_until_it_is_resumed() {
    let mut world = World::new(1, 1);
    let resume = Command::Scaling { service: name("web"), command: ScalingCommand::Resume };
    world.put(web(2, 6)).reply.unwrap();
    world.must(Command::ScaleService { service: name("web"), count: 2 });
    assert!(!set(&mut world, 2, 3));
    world.must(Command::ScaleService { service: name("web"), count: 9 });
    world.put(web(2, 5)).reply.unwrap();
    assert_eq!(count(&world), (9, true));
    world.must(resume.clone());
    assert_eq!(count(&world), (5, false));

    world.must(Command::ScaleService { service: name("web"), count: 3 });
    world.put(ServiceSpec { scale: None, ..web(2, 5) }).reply.unwrap();
    assert_eq!(count(&world), (1, false));
    assert!(world.apply(resume).reply.is_err());
}
