//! The consequences of probes for the readiness of a promotable service and for its switchovers.

use muster_core::probe::{Outcome, Probe, kind};
use muster_core::problem::HostReport;
use muster_core::promotion::probes::STEP_DOWN_PAUSE;

use super::*;
use crate::levels;

/// Replaces the outcomes of a member's host by these failures.
fn fail(world: &mut World, member: u64, probes: &[Probe]) {
    let probes = probes.iter().map(|probe| (probe.clone(), Outcome::Failed("refused".to_owned()))).collect();
    let report = HostReport { probes, ..HostReport::default() }.into();
    world.must(Command::ReportHost { node: node(world, member), report });
}

fn connection(world: &World, to: u64) -> Probe {
    Probe::of(kind::REPLICATION, &name("db")).to(node(world, to))
}

fn can_fail_over(world: &World) -> bool {
    Assessment::of(&world.state, &name("db"), world.now).unwrap().can_fail_over()
}

#[test]
fn only_a_probe_that_concerns_a_running_standby_prevents_a_failover() {
    let mut world = running(3);
    let archive = Probe::of(kind::ARCHIVE, &name("db"));
    let to_primary = connection(&world, 0);
    fail(&mut world, 1, &[to_primary]);
    assert!(can_fail_over(&world));
    fail(&mut world, 1, std::slice::from_ref(&archive));
    assert!(!can_fail_over(&world));
    fail(&mut world, 0, &[archive]);
    assert!(can_fail_over(&world), "the primary does not archive either");

    let to_standby = connection(&world, 2);
    fail(&mut world, 0, &[to_standby]);
    fail(&mut world, 1, &[]);
    assert!(!can_fail_over(&world));
    lose(&mut world, 2);
    assert!(world.state.failed_replica_probes(&name("db"), set(&world)).is_empty());
}

#[test]
fn a_standby_is_unfit_if_it_lacks_a_program_that_the_primary_has() {
    let mut world = running(3);
    let start = [Probe::of(kind::START, &name("db"))];
    fail(&mut world, 1, &start);
    assert!(!can_fail_over(&world));
    fail(&mut world, 0, &start);
    assert!(can_fail_over(&world));
    assert_eq!(world.state.failed_replica_probes(&name("db"), set(&world)).len(), 2);
}

#[test]
fn a_standby_is_unfit_if_its_programs_fail_and_all_agents_know_that_probe() {
    for (level, is_known) in [(levels::V0_4, false), (levels::V0_5, true)] {
        let mut world = World::with_features(3, 3, level);
        world.put(database(3)).reply.unwrap();
        settle(&mut world);
        let programs = [Probe::of(kind::PROGRAMS, &name("db"))];
        fail(&mut world, 1, &programs);
        assert_eq!(can_fail_over(&world), !is_known, "at level {level}");
        fail(&mut world, 0, &programs);
        assert!(can_fail_over(&world), "those of the primary fail too");
    }
}

#[test]
fn a_drain_waits_for_a_standby_whose_probes_pass() {
    let mut world = running(3);
    let closed = [connection(&world, 1), connection(&world, 2)];
    fail(&mut world, 0, &closed);
    drain(&mut world, 0);
    assert_eq!(settle(&mut world), (vec![], vec![]));
    let obstacle = world.state.describe_need(&slot("db", 0)).unwrap();
    assert!(obstacle.contains("the replication probe from"), "{obstacle}");
    fail(&mut world, 0, &closed[..1]);
    assert_eq!(settle(&mut world).0, [2]);
}

#[test]
fn failed_probes_prevent_no_election() {
    let mut world = running(3);
    for member in [1, 2] {
        fail(&mut world, member, &[Probe::of(kind::WRITE, &name("db"))]);
    }
    lose(&mut world, 0);
    assert_eq!(settle(&mut world).0, [1]);
}

#[test]
fn a_standby_with_a_failed_probe_loses_a_tie() {
    let mut world = running(3);
    fail(&mut world, 1, &[Probe::of(kind::WRITE, &name("db"))]);
    lose(&mut world, 0);
    assert_eq!(settle(&mut world).0, [2]);
}

#[test]
fn a_stuck_replay_loses_a_tie_only_when_all_agents_know_that_probe() {
    for (level, winner) in [(levels::V0_4, 1), (levels::V0_5, 2)] {
        let mut world = World::with_features(3, 3, level);
        world.put(database(3)).reply.unwrap();
        settle(&mut world);
        fail(&mut world, 1, &[Probe::of(kind::REPLAY, &name("db"))]);
        lose(&mut world, 0);
        assert_eq!(settle(&mut world).0, [winner], "at level {level}");
    }
}

#[test]
fn a_primary_that_cannot_connect_to_others_can_be_drained() {
    let mut world = running(3);
    let closed = [connection(&world, 1), connection(&world, 2)];
    fail(&mut world, 0, &closed);
    for (member, probe) in [2, 1].into_iter().zip(closed) {
        let report = HostReport { probes: [(probe, Outcome::Passed)].into(), ..HostReport::default() }.into();
        world.must(Command::ReportHost { node: node(&world, member), report });
    }
    assert_eq!(world.state.failed_replica_probes(&name("db"), set(&world)).len(), 2);
    drain(&mut world, 0);
    assert_eq!(settle(&mut world).0, [1]);
}

#[test]
fn a_restart_keeps_the_primary_until_a_standby_passes_its_probes() {
    let mut world = running(3);
    let write = [Probe::of(kind::WRITE, &name("db"))];
    fail(&mut world, 1, &write);
    fail(&mut world, 2, &write);
    world.must(Command::RestartService { service: name("db") });
    let promotions = |world: &mut World| {
        let mut promoted = Vec::new();
        for _ in 0..5 {
            promoted.extend(settle(world).0);
            world.wait(Duration::from_secs(6));
            world.must(promotion(PromotionCommand::Advance));
        }
        promoted
    };
    assert!(promotions(&mut world).is_empty());
    fail(&mut world, 2, &[]);
    assert_eq!(promotions(&mut world), [2]);
}

/// Reports the `write` probe of each member, and returns whether the primary should then step down.
fn steps_down(world: &mut World, passes: [Option<bool>; 3]) -> bool {
    for (member, passes) in (0..).zip(passes) {
        let outcome = passes.map(|it| if it { Outcome::Passed } else { Outcome::Failed("full".to_owned()) });
        let probes = outcome.map(|it| (Probe::of(kind::WRITE, &name("db")), it)).into_iter().collect();
        let report = HostReport { probes, ..HostReport::default() }.into();
        world.must(Command::ReportHost { node: node(world, member), report });
    }
    world.state.directive(&slot("db", primary(world).unwrap())).unwrap().has_healthy_successor
}

#[test]
fn a_primary_steps_down_only_for_a_fault_that_no_standby_has() {
    let (passes, fails) = (Some(true), Some(false));
    let mut world = running(3);
    assert!(steps_down(&mut world, [fails, passes, passes]));
    for outcomes in [[passes; 3], [fails; 3], [fails, passes, fails], [fails, passes, None]] {
        assert!(!steps_down(&mut world, outcomes), "{outcomes:?}");
    }
    lose(&mut world, 2);
    assert!(!steps_down(&mut world, [fails, passes, passes]), "no standby would be left to confirm commits");
}

#[test]
fn the_next_primary_does_not_step_down_at_once() {
    let mut world = running(3);
    let placement = world.state.slots[&slot("db", 1)].current().unwrap().clone();
    world.must(Command::Stopped(Stopped {
        slot: slot("db", 1),
        node: placement.node,
        session: placement.session,
        generation: placement.generation,
        guard_boot: Some(GUARD),
        why: StopCause::Failed { message: "its disk is full".to_owned(), restarts: 0 },
    }));
    let outcomes = [Some(false), Some(true), Some(true)];
    for (time, expected) in [(STEP_DOWN_PAUSE / 2, false), (STEP_DOWN_PAUSE, true)] {
        world.wait(time);
        settle(&mut world);
        assert_eq!(steps_down(&mut world, outcomes), expected);
        assert!(
            world.state.directive(&slot("db", 0)).unwrap().has_healthy_standbys,
            "a hung disk need not wait"
        );
    }
}

/// Reports each member's `reserve` probe, and returns the members that are promoted.
fn promoted_for_space(world: &mut World, outcomes: &[Option<bool>]) -> Vec<u64> {
    for (member, has_passed) in (0..).zip(outcomes) {
        let outcome =
            has_passed.map(|it| if it { Outcome::Passed } else { Outcome::failed("low".to_owned()) });
        let probes =
            outcome.map(|outcome| (Probe::of(kind::RESERVE, &name("db")), outcome)).into_iter().collect();
        let report = HostReport { probes, ..HostReport::default() }.into();
        world.must(Command::ReportHost { node: node(world, member), report });
    }
    if world.state.overdue_replica_sets(world.now).count() > 0 {
        world.must(promotion(PromotionCommand::Advance));
    }
    settle(world).0
}

#[test]
fn a_primary_on_a_filling_disk_moves_only_to_a_standby_with_clearly_more_room() {
    let ample = Some(true);
    let low = Some(false);
    for outcomes in [[low; 3], [low, None, None], [None, ample, ample], [ample, low, ample]] {
        assert!(promoted_for_space(&mut running(3), &outcomes).is_empty(), "{outcomes:?}");
    }

    let mut pair = World::new(3, 3);
    pair.put(database(2)).reply.unwrap();
    settle(&mut pair);
    assert!(promoted_for_space(&mut pair, &[low, ample]).is_empty(), "no standby would confirm commits");

    let mut world = running(3);
    assert_eq!(promoted_for_space(&mut world, &[low, None, ample]), [2]);
    assert!(promoted_for_space(&mut world, &[ample, None, low]).is_empty(), "the fault follows the role");
    world.wait(STEP_DOWN_PAUSE);
    assert_eq!(promoted_for_space(&mut world, &[]), [0]);
}
