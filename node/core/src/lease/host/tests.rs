//! Unit tests for each rule. The simulation tests the protocol as a whole.

use super::*;
use crate::id::{BootId, ClusterId, Incarnation, MembershipId, Revision, SessionId};
use crate::lease::membership::Membership;
use crate::lease::message::Ack;
use crate::lease::message::{Closed, ListVersion, VoterAddresses};
use crate::lease::terms::AckTerms;
use crate::time::Timing;
use std::sync::Arc;

const START_MS: u64 = 1_000_000;

pub(super) fn at(ms: u64) -> HostInstant {
    HostInstant::both((START_MS + ms) * 1_000_000)
}

pub(super) fn tenure() -> SessionIdentity {
    SessionIdentity {
        cluster: ClusterId(1),
        incarnation: Incarnation(1),
        node: NodeId(9),
        session: SessionId(20),
    }
}

fn list(membership: Membership) -> VoterList {
    let voters = membership.voters().into_iter().map(|node| VoterAddresses {
        node,
        addresses: vec![SocketAddr::from(([10, 0, 0, u8::try_from(node.0).expect("small")], 7420))],
    });
    VoterList { voters: voters.collect(), addresses_revision: Revision(1), membership }
}

pub(super) fn uniform(id: u64, voters: &[u64]) -> VoterList {
    list(Membership::uniform(MembershipId(id), voters.iter().copied().map(NodeId)))
}

pub(super) fn grant(timing: Timing, list: VoterList) -> Grant {
    let Timing { lease_ttl_ms: ttl_ms, heartbeat_ms, kill_budget_ms, .. } = timing;
    Grant { tenure: tenure(), ttl_ms, heartbeat_ms, kill_budget_ms, list }
}

fn lease(voters: VoterList) -> HostLease {
    HostLease::new(at(0), grant(Timing::LAN, voters))
}

pub(super) fn ack(voter: u64, seq: u64, membership: u64) -> Answer {
    Answer::Ack(Ack {
        tenure: tenure(),
        voter: NodeId(voter),
        boot: BootId(1),
        seq,
        list_version: ListVersion { membership: MembershipId(membership), addresses: Revision(1) },
        list: None,
        release: false,
        terms: None,
    })
}

fn offer(voter: u64, seq: u64, list: &VoterList) -> Answer {
    Answer::Ack(Ack {
        tenure: tenure(),
        voter: NodeId(voter),
        boot: BootId(1),
        seq,
        list_version: list.version(),
        list: Some(Arc::new(list.clone())),
        release: false,
        terms: None,
    })
}

pub(super) fn closed() -> Answer {
    Answer::Closed(Closed { tenure: tenure(), voter: NodeId(1) })
}

/// A lease with its first heartbeat, sent at 0, acked by 1 and 2 of three voters.
pub(super) fn active() -> HostLease {
    let mut lease = lease(uniform(5, &[1, 2, 3]));
    assert_eq!(lease.heartbeat(at(0), true).map(|beat| beat.seq), Some(1));
    assert!(!lease.on_answer(at(10), &ack(1, 1, 5)).renewed, "one ack is no majority");
    assert!(lease.on_answer(at(20), &ack(2, 1, 5)).renewed);
    lease
}

#[test]
fn deadline_counts_from_the_send_and_killing_starts_a_budget_earlier() {
    let mut lease = active();
    assert_eq!(lease.deadline(), Some(at(1000)));
    assert_eq!(lease.kill_at(), Some(at(950)));
    assert!(lease.may_start(at(949)));
    assert_eq!(lease.remaining(at(900)), Duration::from_millis(100));
    assert_eq!(lease.phase(at(950)), Phase::Killing);
    assert_eq!(lease.heartbeat(at(951), true), None);
}

#[test]
fn acks_count_once_per_voter_and_only_from_listed_voters() {
    let mut lease = lease(uniform(5, &[1, 2, 3]));
    lease.heartbeat(at(0), true);
    for voter in [1, 1, 7, 8] {
        assert_eq!(lease.on_answer(at(5), &ack(voter, 1, 5)), HostEffect::default());
    }
    assert!(!lease.may_start(at(6)));
    assert_eq!(lease.on_answer(at(7), &ack(2, 3, 5)), HostEffect::default(), "3 was never sent");
}

#[test]
fn killing_is_irrevocable_and_a_late_ack_changes_nothing() {
    let mut lease = active();
    lease.heartbeat(at(900), true);
    assert_eq!(lease.phase(at(960)), Phase::Killing);
    assert_eq!(lease.on_answer(at(961), &ack(1, 2, 5)), HostEffect::default());
    assert_eq!(lease.on_answer(at(961), &ack(3, 2, 5)), HostEffect::default());
    assert_eq!(lease.phase(at(100)), Phase::Killing, "not even a clock that ran backwards revives it");
}

#[test]
fn either_clock_ends_the_lease() {
    let mut lease = active();
    let suspended = HostInstant { boottime_ns: at(950).boottime_ns, raw_ns: at(30).raw_ns };
    assert_eq!(lease.phase(suspended), Phase::Killing);
}

#[test]
fn the_timer_is_shortened_by_the_maximum_clock_slew() {
    let mut lease = active();
    let due = |lease: &mut HostLease, now: HostInstant| {
        let due = lease.timer_boottime_ns(now).expect("there is a lease");
        (due - now.boottime_ns) / 1_000_000
    };
    assert_eq!(due(&mut lease, at(50)), 696, "900 ms less 22.6 %");
    let slewed = HostInstant { boottime_ns: at(500).boottime_ns, raw_ns: at(540).raw_ns };
    assert_eq!(due(&mut lease, slewed), 317, "410 ms less 22.6 %, whatever was seen until now");
    assert_eq!(due(&mut lease, at(949)), 0);
    assert_eq!(due(&mut lease, at(960)), 0, "killing has begun");
}

#[test]
fn fenced_is_resent_until_a_voter_replies_closed() {
    let mut lease = active();
    lease.nothing_left(at(40));
    assert_eq!(lease.phase(at(41)), Phase::Active, "nothing_left means nothing while the lease lives");
    lease.end(at(50));
    assert_eq!(lease.fenced(at(51)), None, "something may still run");
    lease.nothing_left(at(60));
    assert_eq!(lease.fenced(at(60)), Some(Fenced { tenure: tenure() }));
    assert_eq!(lease.fenced(at(100)), None);
    assert!(lease.fenced(at(110)).is_some());
    lease.on_answer(at(120), &closed());
    assert_eq!(lease.phase(at(121)), Phase::Ended);
}

#[test]
fn closed_kills_at_once_and_needs_no_fence() {
    let mut lease = active();
    assert!(lease.on_answer(at(30), &closed()).kill);
    assert_eq!(lease.phase(at(30)), Phase::Killing);
    lease.nothing_left(at(40));
    assert_eq!(lease.phase(at(41)), Phase::Ended);
}

#[test]
fn an_unacknowledged_grant_times_out() {
    let mut lease = lease(uniform(5, &[1, 2, 3]));
    assert_eq!(lease.phase(at(1999)), Phase::Waiting);
    assert_eq!(lease.phase(at(2000)), Phase::Killing);
}

#[test]
fn a_newer_list_needs_a_majority_of_the_list_held() {
    let mut lease = active();
    let new = uniform(8, &[2, 3, 4]);
    assert!(lease.on_answer(at(30), &offer(2, 1, &new)).targets_changed, "voter 4 is heard of");
    assert!(!lease.on_answer(at(31), &offer(4, 1, &new)).list_adopted, "4 has no say in the list held");
    assert_eq!(lease.list().membership.id, MembershipId(5));
    assert!(lease.on_answer(at(32), &offer(3, 1, &new)).list_adopted);
    assert_eq!(lease.list(), &new);
    assert!(lease.targets().iter().all(|target| target.voter != NodeId(1)));
    lease.heartbeat(at(50), true);
    assert!(!lease.on_answer(at(60), &ack(1, 2, 5)).renewed, "an ack under the old membership");
    assert!(!lease.on_answer(at(60), &ack(2, 2, 5)).renewed, "an ack under the old membership");
    lease.on_answer(at(61), &ack(2, 2, 8));
    assert!(lease.on_answer(at(62), &ack(4, 2, 8)).renewed);
}

#[test]
fn conflicting_voter_lists_with_one_id_are_counted_separately() {
    let mut lease = active();
    let lie = uniform(8, &[3]);
    let truth = uniform(8, &[1, 2, 3, 4]);
    assert!(!lease.on_answer(at(30), &offer(3, 1, &lie)).list_adopted);
    assert!(!lease.on_answer(at(31), &offer(1, 1, &truth)).list_adopted);
    assert!(lease.on_answer(at(32), &offer(2, 1, &truth)).list_adopted);
    assert_eq!(lease.list(), &truth);
}

#[test]
fn a_joint_voter_list_needs_both_majorities() {
    let old = [1, 2, 3].map(NodeId);
    let mut lease = lease(list(Membership::joint(MembershipId(6), old, [3, 4, 5].map(NodeId))));
    lease.heartbeat(at(0), true);
    for voter in [1, 2, 3] {
        assert!(!lease.on_answer(at(5), &ack(voter, 1, 6)).renewed);
    }
    assert!(lease.on_answer(at(6), &ack(5, 1, 6)).renewed);
    let new = uniform(7, &[3, 4, 5]);
    assert!(!lease.on_answer(at(7), &offer(4, 1, &new)).list_adopted);
    assert!(!lease.on_answer(at(7), &offer(5, 1, &new)).list_adopted);
    assert!(!lease.on_answer(at(7), &offer(3, 1, &new)).list_adopted, "only one of {{1, 2, 3}}");
    assert!(lease.on_answer(at(7), &offer(2, 1, &new)).list_adopted);
}

#[test]
fn a_re_exec_changes_nothing() {
    let mut before = active();
    before.heartbeat(at(50), true);
    let mut after: HostLease = HostLease::restore(at(60), before.save());
    assert_eq!(after.save(), before.save());
    assert_eq!(after.deadline(), before.deadline());
    after.on_answer(at(70), &ack(3, 2, 5));
    assert!(after.on_answer(at(70), &ack(1, 2, 5)).renewed);
    assert_eq!(after.deadline(), Some(at(1050)));
    assert_eq!(after.heartbeat(at(100), true).map(|beat| beat.seq), Some(3));
    before.end(at(80));
    let mut killed: HostLease = HostLease::restore(at(90), before.save());
    assert_eq!(killed.phase(at(91)), Phase::Killing);
}

#[test]
fn a_release_request_in_an_ack_is_forwarded() {
    let mut lease = active();
    let Answer::Ack(plain) = ack(3, 1, 5) else { panic!("an ack") };
    assert!(lease.on_answer(at(30), &Answer::Ack(Ack { release: true, ..plain })).release);
}

/// An ack under membership 5 that grants the whole TTL of `timing`.
fn granting(voter: u64, seq: u64, epoch: u64, timing: Timing) -> Answer {
    let Answer::Ack(plain) = ack(voter, seq, 5) else { unreachable!("it is an ack") };
    let Timing { lease_ttl_ms: limit_ms, heartbeat_ms, kill_budget_ms, .. } = timing;
    let terms = AckTerms { epoch: Epoch(epoch), grant_ms: limit_ms, limit_ms, heartbeat_ms, kill_budget_ms };
    Answer::Ack(Ack { terms: Some(terms), ..plain })
}

/// A lease that was renewed at 0 under `wan`, in epoch 30.
fn lengthened() -> HostLease {
    let mut lease = lease(uniform(5, &[1, 2, 3]));
    lease.heartbeat(at(0), true);
    lease.on_answer(at(0), &granting(1, 1, 30, Timing::WAN));
    assert_eq!(lease.heartbeat_ms(), 50, "a longer period waits for a lease that has room for it");
    lease.on_answer(at(0), &granting(2, 1, 30, Timing::WAN));
    assert_eq!((lease.kill_at(), lease.heartbeat_ms()), (Some(at(9750)), 250));
    lease
}

fn reported(lease: &mut HostLease, now_ms: u64) -> Option<Epoch> {
    Some(lease.heartbeat(at(now_ms), true)?.lease?.epoch)
}

#[test]
fn a_shorter_lease_is_reported_only_after_it_was_confirmed_even_across_a_handover() {
    let mut lease = lengthened();
    assert!(lease.on_answer(at(10), &granting(3, 1, 40, Timing::FAST)).shortened);
    assert_eq!((lease.deadline(), lease.heartbeat_ms()), (Some(at(410)), 25));
    let mut lease: HostLease = HostLease::restore(at(20), lease.save());
    assert_eq!(reported(&mut lease, 20), Some(Epoch(30)));
    assert_eq!(lease.unconfirmed_epoch(), Some(Epoch(40)));
    lease.confirm_epoch(Epoch(40));
    assert_eq!(reported(&mut lease, 30), Some(Epoch(40)));
}

#[test]
fn acks_of_an_older_epoch_count_for_the_smallest_limit() {
    let mut lease = lengthened();
    lease.on_answer(at(10), &granting(3, 1, 40, Timing::FAST));
    lease.heartbeat(at(100), true);
    lease.on_answer(at(100), &granting(3, 2, 50, Timing::WAN));
    lease.on_answer(at(100), &granting(1, 2, 30, Timing::WAN));
    assert_eq!(lease.deadline(), Some(at(500)));
}
