//! Tests the records of agents that are down while their guards keep running.

use muster_core::command::Command;
use muster_core::event::EventKind;
use muster_core::id::{Revision, SessionId};
use muster_core::refusal::Refusal;
use muster_core::spec::HostPath;

use crate::world::World;

fn note(world: &mut World, session: SessionId, gone: bool) -> Vec<EventKind> {
    let outcome = world.apply(Command::NoteAgent { session, gone, not_replicating: false });
    outcome.reply.unwrap();
    outcome.events.into_iter().map(|event| event.kind).collect()
}

#[test]
fn an_absent_agent_is_reported_once_with_a_timestamp() {
    let mut world = World::new(2, 1);
    let node = *world.state.nodes.keys().next_back().unwrap();
    let session = world.state.nodes[&node].session.unwrap();
    assert_eq!(note(&mut world, session, true), [EventKind::AgentGone]);
    let since = world.state.sessions[&session].agent_gone;
    assert_eq!(since, Some(world.now));

    world.wait(std::time::Duration::from_secs(9));
    let topology = world.state.topology;
    assert_eq!(note(&mut world, session, true), [], "the entry of a former leader came first");
    assert_eq!((world.state.sessions[&session].agent_gone, world.state.topology), (since, topology));

    assert_eq!(note(&mut world, session, false), [EventKind::AgentBack]);
    assert_eq!(world.state.sessions[&session].agent_gone, None);
    assert!(world.state.topology > topology, "what waits for a host is planned anew");
}

#[test]
fn agent_notes_for_a_closed_session_are_refused() {
    let mut world = World::new(2, 1);
    let node = *world.state.nodes.keys().next_back().unwrap();
    let session = world.state.nodes[&node].session.unwrap();
    note(&mut world, session, true);
    world.close(session);
    let refused = world.apply(Command::NoteAgent { session, gone: false, not_replicating: false }).reply;
    assert_eq!(refused.unwrap_err(), Refusal::NoSuchSession(session));
    world.open(node, Vec::new());
    let session = world.state.nodes[&node].session.unwrap();
    assert_eq!(world.state.sessions[&session].agent_gone, None, "a new session begins with an agent");
}

#[test]
fn missing_paths_are_noted_for_the_session_of_their_host() {
    let mut world = World::new(2, 1);
    let [other, node] = world.state.nodes.keys().copied().collect::<Vec<_>>()[..] else {
        panic!("two nodes")
    };
    let session = world.state.nodes[&node].session.unwrap();
    let note = |node, paths: &[&str]| {
        let missing = paths.iter().map(|path| HostPath::Mounted((*path).to_owned())).collect();
        Command::NotePaths { node, session, missing, looked: Revision(0) }
    };
    let events = world.must(note(node, &["/srv"])).events;
    let name = world.state.name_of(node);
    assert_eq!(events[0].message, format!("{name} has nothing mounted at /srv"));
    let topology = world.state.topology;
    assert!(world.must(note(node, &["/srv"])).events.is_empty());
    assert_eq!(world.state.topology, topology);
    let events = world.must(note(node, &[])).events;
    assert_eq!(events[0].message, format!("/srv is now available on {name}, or is no longer required"));
    assert!(world.state.topology > topology, "what waits for a host is planned anew");

    assert_eq!(world.apply(note(other, &["/srv"])).reply.unwrap_err(), Refusal::NoSuchSession(session));
    world.must(note(node, &["/srv"]));
    world.close(session);
    world.open(node, Vec::new());
    let session = world.state.nodes[&node].session.unwrap();
    assert!(world.state.sessions[&session].missing.is_empty(), "its agent looks anew");
}
