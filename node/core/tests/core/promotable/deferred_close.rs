//! The expired session of a primary stays open only if the database has no other copy (LEASES.md R29).

use muster_core::control_plane::Facts;
use muster_core::id::SessionId;
use muster_core::plan::Plan;
use muster_core::scheduler::Budget;
use muster_core::state::pause::LeaseCommand;

use super::*;

fn with_primary(count: u32) -> (World, SessionId) {
    let mut world = World::new(3, 3);
    world.must(Command::PutServices { services: vec![database(count)], if_revision: None });
    settle(&mut world);
    let session = set(&world).primary().unwrap().session;
    (world, session)
}

#[test]
fn only_a_single_copy_is_irreplaceable() {
    for count in [1, 3] {
        let (world, session) = with_primary(count);
        assert!(scheduler::suspension_limits(&world.state).into_keys().eq([session]));
        let facts = Facts { now: world.state.now, ..Facts::default() };
        let kept = scheduler::irreplaceable(&world.state, &[session].into(), &facts, &Budget::untimed());
        assert_eq!(kept.contains(&session), count == 1);
    }
}

#[test]
fn each_loss_of_the_primary_is_reported_once() {
    let (mut world, session) = with_primary(1);
    let mut reports = |command, kind| world.must(command).events.iter().any(|event| event.kind == kind);
    let defer = || Command::Lease(LeaseCommand::DeferClose { session, last_heartbeat: None });
    let heard = Command::Lease(LeaseCommand::NoteContact { overdue: Vec::new(), heard: vec![session] });
    let close = Command::Fenced { session, plan: Plan::default(), last_heartbeat: None };
    assert!(reports(defer(), EventKind::PrimaryLost));
    assert!(reports(heard, EventKind::PrimaryReady));
    assert!(reports(defer(), EventKind::PrimaryLost));
    assert!(!reports(close, EventKind::PrimaryLost));
}
