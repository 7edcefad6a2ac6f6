//! The probes of the hosts of the two copies.

use muster_core::command::Command;
use muster_core::id::NodeId;
use muster_core::probe::{Outcome, Probe, kind};
use muster_core::problem::{self, HostReport};

use super::scene::{A, B, degraded, running};
use crate::world::{World, name};

/// Reports that the `write` and `drbd` probes have passed, and that these have failed.
fn report(world: &mut World, node: NodeId, failed: &[&str]) {
    let passed = [kind::WRITE, kind::DRBD].map(|kind| (kind, Outcome::Passed));
    let failed = failed.iter().map(|kind| (*kind, Outcome::failed("cause".to_owned())));
    let mut report = HostReport::default();
    for (kind, outcome) in passed.into_iter().chain(failed) {
        report.probes.insert(Probe::of(kind, &name("git")), outcome);
    }
    world.must(Command::ReportHost { node, report: report.into() });
}

#[test]
fn each_failed_probe_is_one_problem_and_an_unknown_one_is_none() {
    let mut world = running();
    let has_passed = |world: &World| world.state.has_passed_copy_probes(&name("git"), world.volumes());
    report(&mut world, A, &[]);
    assert!(!has_passed(&world) && world.state.volume_problems().is_empty());
    report(&mut world, B, &[]);
    assert!(has_passed(&world));
    let cases: [(&[&str], &str, bool); 4] = [
        (&[kind::WRITE], problem::kind::VOLUME_FAULT, false),
        (&[kind::DRBD], problem::kind::VOLUME_DEGRADED, false),
        (&[kind::INODES], problem::kind::VOLUME_NEARLY_FULL, true),
        (&[kind::INODES, kind::SPACE], problem::kind::VOLUME_FULL, true),
    ];
    for (failed, expected, is_redundant) in cases {
        report(&mut world, A, failed);
        let kinds: Vec<_> = world.state.volume_problems().into_iter().map(|it| it.problem.kind).collect();
        assert_eq!((kinds, has_passed(&world)), (vec![expected.to_owned()], is_redundant), "{failed:?}");
    }
}

#[test]
fn a_primary_gives_up_its_disk_only_for_a_current_copy_that_works() {
    let may_give_up = |world: &World, node| world.state.may_give_up_disk(&name("git"), node);
    let mut world = running();
    report(&mut world, A, &[kind::WRITE]);
    assert!(may_give_up(&world, A) && !may_give_up(&world, B));
    report(&mut world, B, &[kind::DRBD]);
    assert!(may_give_up(&world, A));
    for node in [A, B] {
        world.state.nodes.get_mut(&node).unwrap().maintenance = true;
        assert!(!may_give_up(&world, A));
        world.state.nodes.get_mut(&node).unwrap().maintenance = false;
    }
    report(&mut world, B, &[kind::WRITE]);
    assert!(!may_give_up(&world, A));
    assert!(!may_give_up(&degraded(), A));
}
