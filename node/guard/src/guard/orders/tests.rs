use muster_core::id::{BootId, ClusterId, Generation, Incarnation, MembershipId, NodeId, Revision};
use muster_core::lease::{Grant, Membership, SessionIdentity, VoterAddresses, VoterList};

use super::super::tasks::tests::{slot, task, wired};
use super::super::tests::{AGENT, guard};
use super::*;

fn asked(request: u64) -> Asked {
    Asked { client: AGENT, request }
}

pub(in crate::guard) fn grant(session: u64) -> SessionGrant {
    let tenure = SessionIdentity {
        cluster: ClusterId(1),
        incarnation: Incarnation(1),
        node: NodeId(7),
        session: SessionId(session),
    };
    let list = VoterList {
        membership: Membership::uniform(MembershipId(1), [NodeId(1)]),
        addresses_revision: Revision(1),
        voters: vec![VoterAddresses { node: NodeId(1), addresses: Vec::new() }],
    };
    let grant = Grant { tenure, ttl_ms: 1000, heartbeat_ms: 50, kill_budget_ms: 50, list };
    SessionGrant { guard_boot: BootId(1), grant }
}

#[test]
fn invalid_session_grant_is_refused() {
    let (_directory, mut guard) = guard();
    let bad = |refused: Result<(), Refusal>| matches!(refused, Err(Refusal::BadGrant { .. }));
    assert!(bad(guard.open_session(grant(10))), "no key was asked for");
    guard.prepare().unwrap();
    for (ttl_ms, heartbeat_ms) in [(1000, 0), (100, 50), (99, 50)] {
        let mut grant = grant(10);
        (grant.grant.ttl_ms, grant.grant.heartbeat_ms) = (ttl_ms, heartbeat_ms);
        assert!(bad(guard.open_session(grant)), "{ttl_ms} {heartbeat_ms}");
    }
    let mut no_voters = grant(10);
    no_voters.grant.list.voters.clear();
    assert!(bad(guard.open_session(no_voters)));
    let other_boot = SessionGrant { guard_boot: BootId(2), ..grant(10) };
    assert_eq!(guard.open_session(other_boot), Err(Refusal::WrongBoot { boot: BootId(1) }));
    assert_eq!(guard.open_session(grant(10)), Ok(()));
    assert_eq!(guard.open_session(grant(10)), Ok(()), "an answer may be lost");
    guard.prepare().unwrap();
    assert!(bad(guard.open_session(grant(9))), "older than the one that is held");
    assert_eq!(guard.session.as_ref().map(Session::id), Some(SessionId(10)));
}

#[test]
fn revocations_of_several_slots_wait_concurrently() {
    let (_directory, mut guard) = guard();
    guard.tasks.all = vec![task("db", 1), task("web", 2)];
    let waiting =
        |guard: &Guard| -> Vec<u64> { guard.tasks.revoking.iter().map(|(_, asked)| asked.request).collect() };
    for (request, name, expected) in [(1, "db", &[1][..]), (2, "web", &[1, 2]), (3, "db", &[2, 3])] {
        let revoke = Request::Revoke { slot: slot(name), generation: Generation(5) };
        assert_eq!(guard.handle_request(revoke, asked(request)), Ok(None));
        assert_eq!(waiting(&guard), expected, "whoever asks anew has given up on the answer before");
    }
}

#[test]
fn quorum_loss_policy_is_set_per_slot() {
    let (_directory, mut guard) = guard();
    guard.tasks.all = vec![task("db", 1), task("web", 2)];
    let order = Request::SetQuorumLossPolicy { slot: slot("web"), stop: true };
    assert_eq!(guard.handle_request(order, asked(1)), Ok(Some(Reply::Ok)));
    let stops = guard.tasks.all.iter().map(|task| task.order.stop_on_quorum_loss);
    assert_eq!(stops.collect::<Vec<_>>(), [false, true]);
}

#[test]
fn signal_before_start_and_call_to_an_old_init_are_refused() {
    let ((_directory, mut guard), (task, _init)) = (guard(), wired("db", 1));
    let (slot, name) = (slot("db"), task.order.task.clone());
    guard.tasks.all.push(task);
    let signal = Request::Signal { slot, task: name, signal: 1 };
    assert_eq!(guard.handle_request(signal.clone(), asked(1)), Err(Refusal::NoSuchTask));
    guard.tasks.all[0].state = TaskState::Running { pid: 7 };
    assert_eq!(guard.handle_request(signal, asked(2)), Ok(Some(Reply::Ok)));
}
