//! Tests R7 to R9, R11 and R13 of LEASES.md as validated at apply. Forged commands are tested in `tests/core/forged.rs`.

use super::*;
use crate::command::{CloseSession, DrainOptions, NodeChange};
use crate::id::Reopens;
use crate::state::node::LostCause;
use crate::state::slot::InstanceState;

#[test]
fn closing_a_session_needs_promises_from_a_majority() {
    let mut cluster = Cluster::new(4);
    let node = cluster.nodes[3];
    let session = cluster.session(node).expect("a session");
    let close = |cluster: &Cluster, promises: usize| {
        let promise = |voter: &NodeId| (*voter, BootId(voter.0 + 100));
        Command::CloseSession(CloseSession {
            session,
            membership: cluster.state.membership.id,
            reopens: Reopens(0),
            promises: cluster.nodes.iter().take(promises).map(promise).collect(),
            plan: Plan::default(),
            last_heartbeat: None,
        })
    };
    assert!(matches!(cluster.refuses(close(&cluster, 1)), Refusal::CloseRefused { .. }));
    let events = cluster.events_of(close(&cluster, 2));
    let lost = format!(
        "NodeLost n4 - -: node n4 is lost: its lease expired on a majority of voters (session {session})"
    );
    assert_eq!(events, [lost]);
    assert_eq!(cluster.session(node), None);
    assert!(!cluster.state.sessions.contains_key(&session));
}

#[test]
fn reopening_a_session_voids_its_promises() {
    let mut cluster = Cluster::new(3);
    let session = cluster.session(cluster.nodes[2]).expect("a session");
    let events = cluster.events_of(Command::Reopen { session, to: Reopens(1) });
    assert_eq!(
        events,
        ["NodeTakenBack n3 - -: node n3 was reinstated: only a minority of voters missed its heartbeats"]
    );
    assert_eq!(cluster.state.sessions[&session].reopens, Reopens(1));
    let again = cluster.refuses(Command::Reopen { session, to: Reopens(1) });
    assert!(matches!(again, Refusal::ReopenRefused { .. }), "{again:?}");
}

#[test]
fn only_an_open_session_is_ended_by_its_guard() {
    let mut cluster = Cluster::new(1);
    let session = cluster.session(cluster.nodes[0]).expect("a session");
    let events = cluster.lose(cluster.nodes[0]);
    assert_eq!(
        events,
        [format!(
            "NodeLost n1 - -: node n1 gave up its lease, and runs no exclusive task (session {session})"
        )]
    );
    let again = cluster.refuses(Command::Fenced { session, plan: Plan::default(), last_heartbeat: None });
    assert_eq!(again, Refusal::NoSuchSession(session));
}

#[test]
fn a_loss_is_planned_only_if_a_drained_node_ends_its_own_session() {
    for (cause, is_drained, is_planned) in
        [(LostCause::Fenced, true, true), (LostCause::Fenced, false, false), (LostCause::Silent, true, false)]
    {
        let mut cluster = Cluster::new(3);
        let node = cluster.nodes[2];
        if is_drained {
            let change = NodeChange::Drain(DrainOptions { deadline: None, max_parallel: 0, force: false });
            cluster.must(Command::ChangeNode { node, change });
        }
        let (session, mut events) = (cluster.session(node).expect("a session"), Vec::new());
        cluster.state.close_session(session, cause, None, &mut events);
        assert!(events[0].fields.contains(&("planned", is_planned.to_string())), "{events:?}");
    }
}

/// R13: instances that the guard still runs are bound to the new session; all others are dropped.
#[test]
fn a_replica_is_taken_over_only_by_its_slot_and_its_generation() {
    let cases = [(0, 0, true), (1, 0, false), (0, 1, false)];
    for (index, later, is_kept) in cases {
        let mut cluster = Cluster::new(1);
        cluster.put(spec("web", Mode::Replicated { count: 2 }));
        let (id, node) = (slot("web", 0), cluster.nodes[0]);
        let placement = cluster.place(&id, node);
        let events = cluster.lose(node);
        assert_eq!(events[1], "InstanceLost n1 web web/0: instance web/0 was lost with node n1");
        assert!(cluster.current(&id).is_orphaned());
        let runs = (slot("web", index), Generation(placement.generation.0 + later));
        let session = cluster.open(node, vec![runs]);
        assert_eq!(cluster.homes(&id).len(), usize::from(is_kept));
        if is_kept {
            let kept = cluster.current(&id);
            assert_eq!((kept.session, kept.observed.state), (Some(session), InstanceState::Starting));
        }
    }
}

#[test]
fn a_revocation_survives_the_loss_and_return_of_its_node() {
    let mut cluster = Cluster::new(1);
    cluster.put(spec("web", Mode::Replicated { count: 1 }));
    let (id, node) = (slot("web", 0), cluster.nodes[0]);
    let generation = cluster.place(&id, node).generation;
    cluster.plan(vec![(id.clone(), ActionKind::Revoke { generation, target: None })]);
    cluster.lose(node);
    let left = cluster.current(&id);
    assert!(left.is_revoking() && left.session.is_none());
    cluster.open(node, vec![(id.clone(), generation)]);
    assert!(cluster.current(&id).is_revoking());
}
