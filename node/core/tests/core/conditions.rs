//! Revision conditions, idempotency keys and the plans of dry runs.

use muster_core::command::{Command, NodeChange, Proposal};
use muster_core::id::{RequestId, Revision};
use muster_core::refusal::Refusal;
use muster_core::scheduler::{self, Budget, ItemAction};
use muster_core::spec::Mode;

use crate::world::{World, name, slot, spec};

fn running() -> World {
    let mut world = World::new(3, 3);
    world.put(spec("db", Mode::Exclusive)).reply.unwrap();
    world.put(spec("web", Mode::Replicated { count: 2 })).reply.unwrap();
    world.come_to_rest();
    world
}

fn scale(count: u32) -> Command {
    Command::ScaleService { service: name("web"), count }
}

fn since(since: Revision, command: Command) -> Command {
    Command::IfUnchanged { since, command: Box::new(command) }
}

/// The actions of a dry run; `None` if it would change nothing.
pub fn actions(world: &World, command: Command) -> Option<Vec<(String, ItemAction)>> {
    let items = scheduler::preview(&world.state, command, world.now, &Budget::untimed()).unwrap()?;
    Some(items.into_iter().map(|item| (item.instance.unwrap().to_string(), item.action)).collect())
}

#[test]
fn a_condition_fails_only_after_a_change_of_its_own_object() {
    let mut world = running();
    let seen = world.state.revision;
    world.must(Command::RestartService { service: name("db") });
    world.must(since(seen, scale(3)));
    let refusal = Refusal::ChangedSince { object: "service web".to_owned(), since: seen };
    assert_eq!(world.apply(since(seen, scale(1))).reply, Err(refusal));

    let (node, seen) = (*world.state.nodes.keys().next().unwrap(), world.state.revision);
    let cordon = |on| since(seen, Command::ChangeNode { node, change: NodeChange::Cordon(on) });
    world.must(cordon(true));
    assert_eq!(world.apply(cordon(false)).reply.unwrap_err().code(), "MU1021");
    assert!(world.state.nodes[&node].cordoned);
}

#[test]
fn a_condition_wraps_only_operations_on_a_service_or_node() {
    let mut world = running();
    let wrapped = since(world.state.revision, Command::CorrectClock { to: world.now });
    assert_eq!(world.apply(wrapped).reply.unwrap_err().code(), "MU1077");
}

#[test]
fn an_idempotency_key_repeats_its_response_and_refuses_another_request() {
    let mut world = running();
    let mut apply = |hash, count| {
        let request = RequestId { client: 7, seq: RequestId::KEYED | hash };
        let proposal = Proposal { stamp: world.now, request, actor: "ann".into(), command: scale(count) };
        world.state.apply(world.next(), &proposal).reply
    };
    let first = apply(5, 3);
    assert!(first.is_ok());
    assert_eq!([apply(4, 4), apply(6, 4)], [Err(Refusal::KeyReused), Err(Refusal::KeyReused)]);
    assert_eq!(apply(5, 3), first);
}

#[test]
fn a_dry_run_lists_the_affected_instances_only() {
    use ItemAction::{Move, Restart, Start, Stop};
    let world = running();
    let planned = |command, expected: &[(&str, ItemAction)]| {
        let expected = expected.iter().map(|(slot, action)| ((*slot).to_owned(), *action)).collect();
        assert_eq!(actions(&world, command), Some(expected));
    };
    assert_eq!(actions(&world, scale(2)), None);
    planned(scale(3), &[("web/2", Start)]);
    planned(scale(1), &[("web/1", Stop)]);
    planned(Command::RestartService { service: name("web") }, &[("web/0", Restart), ("web/1", Restart)]);
    planned(Command::SetServiceWanted { service: name("db"), wanted: false }, &[("db/0", Stop)]);
    planned(Command::RemoveService { service: name("db") }, &[("db/0", Stop)]);
    planned(Command::MoveInstance { slot: slot("db", 0), to: None }, &[("db/0", Move)]);
}

#[test]
fn a_dry_run_reports_new_instances_without_a_node_but_not_old_ones() {
    let mut world = running();
    for node in world.state.nodes.keys().copied().collect::<Vec<_>>() {
        world.must(Command::ChangeNode { node, change: NodeChange::Cordon(true) });
    }
    world.put(spec("waiting", Mode::Exclusive)).reply.unwrap();
    assert_eq!(actions(&world, scale(3)), Some(vec![("web/2".to_owned(), ItemAction::Unplaced)]));
}
