//! Tests the boundary conditions of R10 of LEASES.md: the effects of a plan's steps, and which steps are refused.

use super::*;
use crate::command::NodeChange;
use crate::state::slot::Phase;

fn assign(cluster: &Cluster, slot: &SlotId, node: NodeId) -> (SlotId, ActionKind) {
    (slot.clone(), ActionKind::Assign(cluster.target(node)))
}

fn revoke(slot: &SlotId, placement: &Placement, target: Option<Target>) -> (SlotId, ActionKind) {
    (slot.clone(), ActionKind::Revoke { generation: placement.generation, target })
}

#[test]
fn an_assignment_needs_a_wanted_service_and_the_open_session_of_its_node() {
    let mut cluster = Cluster::new(2);
    let (id, [one, two]) = (slot("db", 0), [cluster.nodes[0], cluster.nodes[1]]);
    assert_eq!(cluster.assign(&id, one), ["the service is not declared"]);
    cluster.put(spec("db", Mode::Exclusive));
    let wanted = |wanted| Command::SetServiceWanted { service: name("db"), wanted };
    cluster.must(wanted(false));
    assert_eq!(cluster.assign(&id, one), ["the service is stopped"]);
    cluster.must(wanted(true));
    let others = ActionKind::Assign(Target { node: one, session: cluster.session(two) });
    assert_eq!(cluster.plan(vec![(id.clone(), others)]), ["the session belongs to another node"]);
    cluster.lose(two);
    assert_eq!(cluster.assign(&id, two), ["the session is not open"]);
    cluster.place(&id, one);
}

#[test]
fn an_exclusive_service_has_one_slot_that_is_held_once() {
    let mut cluster = Cluster::new(2);
    cluster.put(spec("db", Mode::Exclusive));
    let [one, two] = [cluster.nodes[0], cluster.nodes[1]];
    assert_eq!(cluster.assign(&slot("db", 1), one), ["an exclusive service has only one slot"]);
    cluster.place(&slot("db", 0), one);
    assert_eq!(cluster.assign(&slot("db", 0), two), ["the slot is occupied"]);
}

#[test]
fn a_node_without_kernel_enforcement_refuses_services_that_need_it() {
    let mut cluster = Cluster::new(2);
    let [one, two] = [cluster.nodes[0], cluster.nodes[1]];
    cluster.lose(two);
    cluster.open_as(two, Vec::new(), Enforcement::User);
    cluster.put(spec("db", Mode::Exclusive));
    cluster.put(ServiceSpec { enforcement: Enforcement::User, ..spec("modest", Mode::Exclusive) });
    cluster.put(spec("web", Mode::Replicated { count: 1 }));
    let refused = cluster.assign(&slot("db", 0), two);
    assert_eq!(refused, ["the node has no kernel enforcement of its lease"]);
    cluster.place(&slot("modest", 0), two);
    cluster.place(&slot("web", 0), two);
    cluster.place(&slot("db", 0), one);
}

#[test]
fn assignments_respect_replica_counts_and_per_node_slots() {
    let mut cluster = Cluster::new(3);
    let [one, two, three] = cluster.nodes[..] else { panic!("three nodes") };
    cluster.put(spec("web", Mode::Replicated { count: 2 }));
    assert_eq!(cluster.assign(&slot("web", 2), one), ["the slot exceeds the service's instance count"]);
    let last = slot("web", 1);
    cluster.place(&last, one);
    assert_eq!(cluster.assign(&last, one), ["the slot is already placed on that node"]);
    let twice = vec![assign(&cluster, &last, two), assign(&cluster, &last, three)];
    assert_eq!(cluster.plan(twice), ["the slot was already placed by this plan"]);
    assert_eq!(cluster.homes(&last), [one, two]);
    cluster.put(spec("log", Mode::Everywhere));
    assert_eq!(cluster.assign(&slot("log", one.0), two), ["the slot belongs to another node"]);
    cluster.place(&slot("log", two.0), two);
}

#[test]
fn a_refused_step_emits_an_event_for_its_instance() {
    let mut cluster = Cluster::new(1);
    cluster.put(spec("db", Mode::Exclusive));
    let step = assign(&cluster, &slot("db", 1), cluster.nodes[0]);
    let action = Action { slot: step.0, kind: step.1, reason: String::new() };
    let events =
        cluster.events_of(Command::ApplyPlan(Plan { base: cluster.state.topology, actions: vec![action] }));
    let message = "a plan step for instance db/1 was rejected: an exclusive service has only one slot";
    assert_eq!(events, [format!("PlanRefused - db db/1: {message}")]);
}

/// Each instance fits alone, but not all of them together, whether in one plan or in two.
#[test]
fn capacity_used_by_earlier_steps_is_unavailable() {
    let mut cluster = Cluster::new(1);
    let node = cluster.nodes[0];
    let ids = ["a", "b", "c"].map(|service| slot(service, 0));
    for id in &ids {
        cluster.put(busy(id.service.as_str(), Mode::Exclusive, 2000));
    }
    let all = ids.iter().map(|id| assign(&cluster, id, node)).collect();
    let refused = cluster.plan(all);
    assert!(matches!(&refused[..], [one] if one.starts_with("n1 ")), "{refused:?}");
    assert_eq!(cluster.assign(&ids[2], node), refused, "in a plan of its own");
    // A revoked instance frees its capacity only once it has stopped.
    let placement = cluster.current(&ids[0]);
    let steps = vec![revoke(&ids[0], &placement, None), assign(&cluster, &ids[2], node)];
    assert_eq!(cluster.plan(steps), refused);
    let placement = cluster.current(&ids[0]);
    cluster.must(Command::Stopped(stopped(&ids[0], &placement, StopCause::Revoked)));
    cluster.place(&ids[2], node);
}

/// Moves an instance and changes the state of its target while it stops. Returns the events and the slot's nodes.
fn moved(target: usize, meanwhile: impl FnOnce(&mut Cluster)) -> (Vec<String>, Vec<NodeId>) {
    let mut cluster = Cluster::new(2);
    let id = slot("db", 0);
    cluster.put(busy("db", Mode::Exclusive, 3000));
    let placement = cluster.place(&id, cluster.nodes[0]);
    let target = cluster.target(cluster.nodes[target]);
    assert!(cluster.plan(vec![revoke(&id, &placement, Some(target))]).is_empty());
    meanwhile(&mut cluster);
    let events = cluster.events_of(Command::Stopped(stopped(&id, &placement, StopCause::Revoked)));
    (events, cluster.homes(&id))
}

#[test]
fn a_moving_instance_is_placed_by_the_entry_that_reports_its_stop() {
    let (events, homes) = moved(1, |_| ());
    let arrived = "InstancePlaced n2 db db/0: instance db/0 was placed on n2: a test wants it";
    assert_eq!(events, ["InstanceStopped n1 db db/0: instance db/0 stopped on n1", arrived]);
    assert_eq!(homes.len(), 1);
}

#[test]
fn a_move_is_refused_if_its_target_was_cordoned_meanwhile() {
    let cordon = |at: usize| {
        move |cluster: &mut Cluster| {
            let (node, change) = (cluster.nodes[at], NodeChange::Cordon(true));
            cluster.must(Command::ChangeNode { node, change });
        }
    };
    let (events, homes) = moved(1, cordon(1));
    let refused = "PlanRefused - db -: instance db/0 could not move as planned: n2 ";
    assert!(events[1].starts_with(refused), "{events:?}");
    assert_eq!(homes, []);
    let (events, homes) = moved(0, cordon(0));
    assert_eq!((events.len(), homes.len()), (2, 1), "a restart in place brings nothing new: {events:?}");
}

#[test]
fn a_move_is_refused_if_its_target_now_violates_anti_affinity() {
    let enemy = |apart: Vec<ServiceName>| {
        let mut enemy = spec("enemy", Mode::Exclusive);
        enemy.placement.apart = apart;
        enemy
    };
    let (events, homes) = moved(1, |cluster| {
        cluster.put(enemy(vec![name("db")]));
        let (id, target) = (slot("enemy", 0), cluster.nodes[1]);
        assert_eq!(cluster.assign(&id, target).len(), 1, "the other one is on its way there");
        cluster.put(enemy(Vec::new()));
        cluster.place(&id, target);
        cluster.put(enemy(vec![name("db")]));
    });
    assert!(events[1].contains("could not move as planned"), "{events:?}");
    assert_eq!(homes, []);
}

#[test]
fn a_repeated_revocation_emits_an_event_only_for_a_new_target() {
    let mut cluster = Cluster::new(3);
    let [one, two, three] = cluster.nodes[..] else { panic!("three nodes") };
    cluster.put(spec("db", Mode::Exclusive));
    let id = slot("db", 0);
    let placement = cluster.place(&id, one);
    let since = cluster.now;
    let mut events = Vec::new();
    for (to, count) in [(two, 1), (two, 0), (three, 1)] {
        let (_, kind) = revoke(&id, &placement, Some(cluster.target(to)));
        let actions = vec![Action { slot: id.clone(), kind, reason: "a test wants it".to_owned() }];
        let emitted = cluster.events_of(Command::ApplyPlan(Plan { base: cluster.state.topology, actions }));
        assert_eq!(emitted.len(), count, "{emitted:?}");
        events.extend(emitted);
        assert_eq!(cluster.current(&id).phase, Phase::Revoking { target: Some(cluster.target(to)), since });
        cluster.wait(1);
    }
    let last = "InstanceRevoked n1 db db/0: instance db/0 is moving from n1 to n3: a test wants it";
    assert_eq!(events.last().map(String::as_str), Some(last));
}

/// A replica on a partitioned node, and its replacement.
fn replaced() -> (Cluster, SlotId, Placement, Placement) {
    let mut cluster = Cluster::new(3);
    cluster.put(spec("web", Mode::Replicated { count: 1 }));
    let (id, [one, two]) = (slot("web", 0), [cluster.nodes[0], cluster.nodes[1]]);
    let old = cluster.place(&id, two);
    cluster.lose(two);
    let new = cluster.place(&id, one);
    (cluster, id, old, new)
}

#[test]
fn a_returning_replica_is_kept_and_its_replacement_is_revoked() {
    let (mut cluster, id, old, new) = replaced();
    cluster.open(old.node, vec![(id.clone(), old.generation)]);
    let keep = ActionKind::Keep { generation: old.generation };
    assert!(cluster.plan(vec![(id.clone(), keep)]).is_empty());
    assert_eq!(cluster.current(&id).generation, old.generation);
    let going = cluster.state.slots[&id].placement(new.generation).map(Placement::is_revoking);
    assert_eq!((going, cluster.current(&id).is_revoking()), (Some(true), false));
    // The slot is not vacant while one of the two placements remains.
    cluster.must(Command::Stopped(stopped(&id, &new, StopCause::Revoked)));
    assert_eq!((cluster.homes(&id), cluster.state.slots[&id].vacant_since), (vec![old.node], None));
}

#[test]
fn only_orphaned_placements_can_be_abandoned() {
    let (mut cluster, id, old, new) = replaced();
    let abandon =
        |placement: &Placement| vec![(id.clone(), ActionKind::Abandon { generation: placement.generation })];
    assert_eq!(cluster.plan(abandon(&new)), ["its node still holds it"]);
    assert!(cluster.plan(abandon(&old)).is_empty());
    assert_eq!(cluster.homes(&id), [new.node]);
}

#[test]
fn a_move_request_revokes_only_exclusive_instances_at_once() {
    let mut cluster = Cluster::new(2);
    let [one, two] = [cluster.nodes[0], cluster.nodes[1]];
    for (service, mode) in [("db", Mode::Exclusive), ("web", Mode::Replicated { count: 1 })] {
        cluster.put(spec(service, mode));
        let id = slot(service, 0);
        let move_to = |to| Command::MoveInstance { slot: slot(service, 0), to };
        assert_eq!(cluster.refuses(move_to(None)), Refusal::NoSuchInstance(id.clone()));
        cluster.place(&id, one);
        assert!(!cluster.changes(move_to(Some(one))), "it is there");
        let events = cluster.events_of(move_to(Some(two)));
        let last = format!("MoveRequested - {service} {id}: instance {id} was requested to move to n2");
        assert_eq!(events.last(), Some(&last));
        assert_eq!(cluster.state.slots[&id].requested_node, Some(two));
        assert_eq!(cluster.current(&id).is_revoking(), mode.is_exclusive());
    }
}

#[test]
fn a_plan_is_tried_on_a_copy_as_the_next_entry() {
    let mut cluster = Cluster::new(1);
    cluster.put(spec("db", Mode::Exclusive));
    let (id, node) = (slot("db", 0), cluster.nodes[0]);
    let (slot, kind) = assign(&cluster, &id, node);
    let plan = Plan { base: Revision(0), actions: vec![Action { slot, kind, reason: String::new() }] };
    let tried = cluster.state.with_plan(&plan);
    assert_eq!(tried.slots[&id].current().map(|p| p.generation), Some(Generation(cluster.next().0)));
    assert!(cluster.state.slots.is_empty());
    cluster.place(&id, node);
    let session = cluster.session(node).expect("a session");
    let without = cluster.state.without_session(session);
    assert_eq!((without.sessions.len(), without.slots[&id].placements.len()), (0, 0));
    assert_eq!(without.cluster, cluster.state.cluster);
}
