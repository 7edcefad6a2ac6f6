//! Timing changes and pauses in the replicated state (LEASES.md R15, R16).

use std::time::Duration;

use muster_core::command::Command;
use muster_core::event::EventKind;
use muster_core::id::{Epoch, NodeId, SessionId};
use muster_core::lease::Terms;
use muster_core::lease::terms::MAX_LEASE_MS;
use muster_core::plan::ActionKind;
use muster_core::spec::Mode;
use muster_core::state::pause::LeaseCommand;
use muster_core::state::session::{Contact, Suspension};
use muster_core::time::{Timestamp, Timing};

use super::world::{World, slot, spec};
use crate::levels;

fn pause(length_ms: u32) -> Command {
    Command::Lease(LeaseCommand::Pause { length_ms, reason: "test".to_owned() })
}

fn first(world: &World) -> (SessionId, Terms) {
    let session = world.state.sessions.values().next().unwrap();
    (session.id, session.current_terms())
}

fn settle(world: &mut World, epoch: Epoch) -> bool {
    let command = LeaseCommand::Settle(vec![(first(world).0, epoch)]);
    world.must(Command::Lease(command)).reply.unwrap().changed
}

#[test]
fn the_bound_falls_only_when_the_current_epoch_is_confirmed() {
    let mut world = World::new(3, 3);
    world.must(pause(60_000));
    world.must(Command::Lease(LeaseCommand::Resume { expired: None }));
    let resumed = first(&world).1;
    assert_eq!((resumed.limit_ms(), resumed.bound_ms), (1000, 60_000));
    world.must(pause(30_000));
    assert!(!settle(&mut world, resumed.epoch), "a late confirmation");
    assert_eq!(first(&world).1.bound_ms, 60_000);
    let current = first(&world).1.epoch;
    assert!(settle(&mut world, current));
    assert_eq!(first(&world).1.bound_ms, 30_000);
}

#[test]
fn grants_count_down_to_the_ttl_regardless_of_the_wall_clock() {
    let mut world = World::new(1, 1);
    world.must(pause(60_000));
    let grant = |wall_ms| first(&world).1.grant(Timestamp(wall_ms)).grant_ms;
    let now = world.now.0;
    assert_eq!(
        [0, now, now + 45_000, now + 59_500, u64::MAX].map(grant),
        [60_000, 60_000, 15_000, 1000, 1000]
    );
}

#[test]
fn an_expiry_does_not_end_a_pause_that_was_extended() {
    let mut world = World::new(1, 1);
    world.must(pause(1000));
    let expired = world.state.pause.as_ref().map(|pause| pause.window.until);
    world.wait(Duration::from_secs(1));
    world.must(pause(1000));
    world.must(Command::Lease(LeaseCommand::Resume { expired }));
    assert!(world.state.pause.is_some());
}

#[test]
fn a_session_opened_during_a_pause_is_covered() {
    let mut world = World::new(3, 3);
    world.must(pause(60_000));
    let node = world.add_node();
    world.open(node, Vec::new());
    assert_eq!(world.state.session_of(node).unwrap().current_terms().bound_ms, 60_000);
}

#[test]
fn new_timing_reaches_only_the_named_sessions_and_keeps_a_pause() {
    let mut world = World::new(3, 3);
    world.must(pause(60_000));
    world.must(Command::SetTiming(Timing::CLOUD));
    let id = first(&world).0;
    world.must(Command::Lease(LeaseCommand::Retime(vec![id])));
    let terms: Vec<_> = world
        .state
        .sessions
        .values()
        .map(|s| s.current_terms())
        .map(|t| (t.timing.ttl_ms, t.limit_ms()))
        .collect();
    assert_eq!(terms, [(3000, 60_000), (1000, 60_000), (1000, 60_000)]);
}

#[test]
fn a_corrected_clock_does_not_prolong_a_pause() {
    let mut world = World::new(1, 1);
    world.must(pause(60_000));
    world.must(Command::CorrectClock { to: Timestamp(1000) });
    assert_eq!(first(&world).1.pause.unwrap().until, Timestamp(61_000));
}

#[test]
fn leases_above_one_hour_and_older_agents_are_refused() {
    let code = |world: &mut World, command| world.apply(command).reply.unwrap_err().code().to_owned();
    assert_eq!(code(&mut World::new(1, 1), pause(MAX_LEASE_MS + 1)), "MU1072");
    assert_eq!(code(&mut World::with_features(3, 3, levels::V0_1B), pause(1000)), "MU1035");
    assert!(Timing { lease_ttl_ms: MAX_LEASE_MS + 1, ..Timing::WAN }.feasible().is_err());
    assert!(!Timing::FAST.outlasts_election(Timing::LAN.raft_election_max_ms));
    assert!(Timing::PROFILES.iter().all(|(_, timing)| timing.outlasts_election(timing.raft_election_max_ms)));
}

fn overdue(session: SessionId) -> Command {
    Command::Lease(LeaseCommand::NoteContact { overdue: vec![session], heard: Vec::new() })
}

#[test]
fn apply_refuses_an_assignment_under_an_overdue_session() {
    let mut world = World::new(1, 1);
    let id = first(&world).0;
    world.must(overdue(id));
    let target = world.target(world.state.sessions[&id].node);
    for (name, mode) in [("one", Mode::Exclusive), ("many", Mode::Replicated { count: 1 })] {
        world.put(spec(name, mode));
        world.must(Command::ApplyPlan(world.step(&slot(name, 0), &ActionKind::Assign(target))));
    }
    assert_eq!(world.state.placements_on(target.node).count(), 0);
    assert!(World::with_features(1, 1, 13).apply(overdue(id)).reply.is_err());
}

#[test]
fn only_a_proven_exit_shortens_the_lease_of_a_restarted_host() {
    let mut world = World::new(3, 3);
    world.must(pause(60_000));
    let id = first(&world).0;
    let node = world.state.sessions[&id].node;
    let restart =
        |node, guard_exited| Command::Lease(LeaseCommand::NoteRestart { node, session: id, guard_exited });
    let after = |world: &mut World, command| {
        world.must(command);
        (world.state.sessions[&id].contact, first(world).1.bound_ms)
    };
    assert_eq!(
        after(&mut world, restart(node, true)),
        (Contact::Heard, 60_000),
        "its heartbeats still arrive"
    );
    assert_eq!(after(&mut world, overdue(id)), (Contact::Overdue, 60_000));
    assert_eq!(after(&mut world, restart(node, false)), (Contact::Restarted, 60_000));
    assert_eq!(after(&mut world, overdue(id)), (Contact::Restarted, 60_000));
    let other = *world.state.nodes.keys().next_back().unwrap();
    assert!(world.apply(restart(other, true)).reply.is_err());
    assert_eq!(after(&mut world, restart(node, true)), (Contact::Restarted, 1000));
}

fn resumed(node: NodeId, session: SessionId, duration_ms: u64) -> Command {
    Command::Lease(LeaseCommand::NoteSuspension { node, session, duration_ms })
}

#[test]
fn a_suspension_is_recorded_without_a_new_plan() {
    let mut world = World::new(3, 3);
    let id = first(&world).0;
    let (node, topology) = (world.state.sessions[&id].node, world.state.topology);
    for (duration_ms, length) in [(5240, "5.2 s"), (350, "350 ms")] {
        let outcome = world.must(resumed(node, id, duration_ms));
        let [event] = outcome.events.as_slice() else { panic!("{:?}", outcome.events) };
        assert_eq!(event.kind, EventKind::NodeResumed);
        assert!(event.message.ends_with(&format!("resumed its tasks after a suspension of {length}")));
        assert!(event.fields.contains(&("duration_ms", duration_ms.to_string())));
        assert!(outcome.audit.is_empty());
        assert_eq!(
            world.state.sessions[&id].last_suspension,
            Some(Suspension { ended: event.time, duration_ms })
        );
    }
    assert_eq!(world.state.topology, topology);
}

#[test]
fn a_suspension_is_noted_only_for_the_open_session_of_the_node() {
    let mut world = World::new(3, 3);
    let id = first(&world).0;
    let node = world.state.sessions[&id].node;
    let other = *world.state.nodes.keys().next_back().unwrap();
    assert!(world.apply(resumed(other, id, 1)).reply.is_err());
    assert_eq!(world.state.sessions[&id].last_suspension, None);
    world.close(id);
    let late = world.apply(resumed(node, id, 1));
    assert!(late.reply.is_err() && late.events.is_empty());
    assert!(World::with_features(3, 3, 14).apply(resumed(node, id, 1)).reply.is_err());
}
