//! Unit tests for each rule. The simulation tests the protocol as a whole.

use super::*;
use crate::id::Epoch;
use crate::lease::membership::Membership;
use crate::lease::message::ListVersion;
use crate::lease::terms::{LeaseReport, PauseWindow};
use crate::time::Timing;

const SESSION: SessionId = SessionId(20);
const BOOT: BootId = BootId(77);
const W_MS: u64 = 1031;

fn at(ms: u64) -> HostInstant {
    HostInstant::both((1_000_000 + ms) * 1_000_000)
}

fn list(id: u64, voters: &[u64]) -> Arc<VoterList> {
    let membership = Membership::uniform(MembershipId(id), voters.iter().copied().map(NodeId));
    Arc::new(VoterList { membership, ..VoterList::default() })
}

fn open(reopens: u64) -> OpenSession {
    OpenSession { session: SESSION, node: NodeId(9), ttl_ms: 1000, reopens: Reopens(reopens), terms: None }
}

fn applied() -> Applied {
    Applied {
        revision: Revision(30),
        list: list(5, &[1, 2, 3]),
        sessions: vec![open(0)],
        own_boot: BOOT,
        pending: BTreeSet::new(),
    }
}

fn identity() -> VoterIdentity {
    VoterIdentity { cluster: ClusterId(1), incarnation: Incarnation(1), node: NodeId(1), boot: BOOT }
}

fn voter() -> VoterLease {
    VoterLease::new(at(0), identity(), applied())
}

fn beat(session: SessionId, seq: u64) -> Heartbeat {
    let tenure =
        SessionIdentity { cluster: ClusterId(1), incarnation: Incarnation(1), node: NodeId(9), session };
    Heartbeat { tenure, seq, list: ListVersion::default(), agent_present: true, lease: None }
}

fn request() -> CloseRequest {
    CloseRequest { session: SESSION, membership: MembershipId(5), reopens: Reopens(0) }
}

/// Advances the time in steps that are too short to count as a stall.
fn pass(voter: &mut VoterLease, from_ms: u64, to_ms: u64) {
    (from_ms..=to_ms).step_by(10).for_each(|ms| voter.tick(at(ms)));
}

#[test]
fn an_open_session_is_acked_with_the_list_if_the_guard_has_an_older_one() {
    let mut voter = voter();
    let Some(Answer::Ack(ack)) = voter.on_heartbeat(at(10), &beat(SESSION, 1)) else { panic!("no ack") };
    assert_eq!((ack.voter, ack.boot, ack.seq), (NodeId(1), BOOT, 1));
    assert_eq!(ack.list.as_deref(), Some(&**voter.list()));
    let current = Heartbeat { list: ack.list_version, ..beat(SESSION, 2) };
    let Some(Answer::Ack(ack)) = voter.on_heartbeat(at(20), &current) else { panic!("no ack") };
    assert_eq!(ack.list, None);
}

#[test]
fn a_repeated_sequence_number_is_answered_but_renews_nothing() {
    let mut voter = voter();
    voter.on_heartbeat(at(10), &beat(SESSION, 5));
    assert!(voter.on_heartbeat(at(40), &beat(SESSION, 5)).is_some());
    assert!(voter.on_heartbeat(at(40), &beat(SESSION, 4)).is_some());
    assert_eq!(voter.age(at(50), SESSION), Some(Duration::from_millis(40)));
}

#[test]
fn a_closed_session_gets_closed_and_an_unknown_one_no_response() {
    let mut voter = voter();
    assert!(matches!(voter.on_heartbeat(at(1), &beat(SessionId(12), 1)), Some(Answer::Closed(_))));
    assert_eq!(voter.on_heartbeat(at(1), &beat(SessionId(31), 1)), None);
    voter.session_closed(SESSION);
    assert!(matches!(voter.on_heartbeat(at(1), &beat(SESSION, 1)), Some(Answer::Closed(_))));
    let mut foreign = beat(SESSION, 2);
    foreign.tenure.incarnation = Incarnation(2);
    assert_eq!(voter.on_heartbeat(at(1), &foreign), None);
}

#[test]
fn nothing_is_acked_or_promised_between_append_and_apply_of_a_membership() {
    let mut voter = voter();
    pass(&mut voter, 0, 2000);
    voter.set_pending(&[MembershipId(31)].into());
    assert_eq!(voter.on_heartbeat(at(2001), &beat(SESSION, 1)), None);
    assert_eq!(voter.promise(at(2001), request()), Err(Refusal::MembershipPending));
    voter.set_pending(&BTreeSet::new());
    assert!(voter.promise(at(2001), request()).is_ok());
    voter.set_pending(&[MembershipId(33)].into());
    voter.list_applied(at(2002), list(33, &[1, 2, 4]));
    assert_eq!(voter.readiness(), Ok(()));
    assert_eq!(voter.age(at(2003), SESSION), Some(Duration::from_millis(1)), "R6");
}

#[test]
fn only_a_voter_whose_start_is_committed_acks() {
    let mut voter: VoterLease =
        VoterLease::new(at(0), identity(), Applied { own_boot: BootId(76), ..applied() });
    assert_eq!(voter.readiness(), Err(Refusal::NotUp));
    assert_eq!(voter.on_heartbeat(at(1), &beat(SESSION, 1)), None);
    voter.voter_up_applied(NodeId(2), BOOT);
    assert_eq!(voter.readiness(), Err(Refusal::NotUp));
    voter.voter_up_applied(NodeId(1), BOOT);
    assert_eq!(voter.readiness(), Ok(()));
    voter.list_applied(at(2), list(33, &[2, 3, 4]));
    assert_eq!(voter.readiness(), Err(Refusal::NotVoter));
}

#[test]
fn a_voter_without_a_boot_id_is_not_ready() {
    let bystander = VoterIdentity { boot: BootId(0), ..identity() };
    let never_announced = Applied { own_boot: BootId(0), ..applied() };
    let voter: VoterLease = VoterLease::new(at(0), bystander, never_announced);
    assert_eq!(voter.readiness(), Err(Refusal::NotUp));
}

#[test]
fn a_promise_needs_the_closing_age_and_stops_further_acks() {
    let mut voter = voter();
    pass(&mut voter, 0, 1000);
    let wait = Duration::from_millis(31);
    assert_eq!(voter.promise(at(1000), request()), Err(Refusal::TooYoung { wait }));
    assert_eq!(voter.promise_possible_in(at(1000), SESSION), Some(wait));
    let promise = voter.promise(at(W_MS), request()).expect("the age is W");
    assert_eq!((promise.voter, promise.boot, promise.membership), (NodeId(1), BOOT, MembershipId(5)));
    assert_eq!(voter.on_heartbeat(at(W_MS + 1), &beat(SESSION, 1)), None);
    assert_eq!(voter.promise(at(W_MS + 2), request()), Ok(promise), "asked again, it promises again");
    assert_eq!(voter.ages(at(W_MS + 3)).sessions[0].promised, Some(Reopens(0)));
}

#[test]
fn a_promise_is_only_for_the_voters_own_applied_state() {
    let mut voter = voter();
    pass(&mut voter, 0, 2000);
    let other = CloseRequest { membership: MembershipId(4), ..request() };
    assert_eq!(voter.promise(at(2000), other), Err(Refusal::OtherMembership { own: MembershipId(5) }));
    let other = CloseRequest { reopens: Reopens(1), ..request() };
    assert_eq!(voter.promise(at(2000), other), Err(Refusal::OtherReopens { own: Reopens(0) }));
    let other = CloseRequest { session: SessionId(19), ..request() };
    assert_eq!(voter.promise(at(2000), other), Err(Refusal::NotOpen));
}

#[test]
fn a_reopen_forgets_only_older_promises() {
    let mut voter = voter();
    pass(&mut voter, 0, 2000);
    voter.promise(at(2000), request()).expect("old enough");
    voter.session_reopened(at(2000), SESSION, Reopens(1));
    assert!(voter.on_heartbeat(at(2001), &beat(SESSION, 1)).is_some());
    pass(&mut voter, 2001, 4000);
    let again = CloseRequest { reopens: Reopens(1), ..request() };
    voter.promise(at(4000), again).expect("old enough");
    voter.session_reopened(at(4000), SESSION, Reopens(1));
    assert_eq!(voter.on_heartbeat(at(4001), &beat(SESSION, 2)), None, "the promise is of this count");
}

#[test]
fn a_snapshot_resets_the_ages_and_keeps_the_promises() {
    let mut voter = voter();
    pass(&mut voter, 0, 2000);
    voter.promise(at(2000), request()).expect("old enough");
    let later = OpenSession { session: SessionId(40), ..open(0) };
    let sessions = vec![open(0), later];
    voter.snapshot_installed(at(2010), Applied { revision: Revision(50), sessions, ..applied() });
    assert_eq!(voter.age(at(2010), SESSION), Some(Duration::ZERO));
    assert_eq!(voter.on_heartbeat(at(2011), &beat(SESSION, 1)), None, "promised");
    assert!(voter.on_heartbeat(at(2011), &beat(SessionId(40), 1)).is_some());
    voter.snapshot_installed(
        at(2020),
        Applied { revision: Revision(60), sessions: vec![open(1)], ..applied() },
    );
    assert!(voter.on_heartbeat(at(2021), &beat(SESSION, 2)).is_some(), "re-opened since");
    assert!(matches!(voter.on_heartbeat(at(2021), &beat(SessionId(40), 2)), Some(Answer::Closed(_))));
}

#[test]
fn a_voter_stall_does_not_count_against_hosts() {
    let mut voter = voter();
    pass(&mut voter, 0, 500);
    assert!(matches!(voter.promise(at(1600), request()), Err(Refusal::TooYoung { .. })));
    assert_eq!(voter.age(at(1600), SESSION), Some(Duration::from_millis(500)));
}

#[test]
fn the_age_is_that_of_the_slowest_clock() {
    let mut voter = voter();
    let suspended = HostInstant { boottime_ns: at(5000).boottime_ns, raw_ns: at(40).raw_ns };
    assert_eq!(voter.age(suspended, SESSION), Some(Duration::ZERO), "and it was a stall");
}

#[test]
fn fenced_is_forwarded_while_open_and_answered_when_closed() {
    let mut voter = voter();
    let fenced = |session| Fenced { tenure: beat(session, 1).tenure };
    assert_eq!(voter.on_fenced(&fenced(SESSION)), FencedEffect::Forward(SESSION));
    assert_eq!(voter.on_fenced(&fenced(SessionId(31))), FencedEffect::Ignore);
    voter.session_closed(SESSION);
    assert!(matches!(voter.on_fenced(&fenced(SESSION)), FencedEffect::Answer(_)));
}

#[test]
fn release_requests_and_agent_absence_are_forwarded() {
    let mut voter = voter();
    voter.set_release(SESSION, true);
    let absent = Heartbeat { agent_present: false, ..beat(SESSION, 1) };
    let Some(Answer::Ack(ack)) = voter.on_heartbeat(at(40), &absent) else { panic!("no ack") };
    assert!(ack.release);
    assert_eq!(voter.ages(at(50)).sessions[0].agent, AgentHeard::Absent(Duration::ZERO));
}

#[test]
fn agent_presence_is_derived_only_from_heartbeats() {
    let mut voter = voter();
    let heard = |voter: &mut VoterLease, ms| voter.ages(at(ms)).sessions[0].agent;
    let beats = |voter: &mut VoterLease, ms, agent_present| {
        assert!(voter.on_heartbeat(at(ms), &Heartbeat { agent_present, ..beat(SESSION, ms) }).is_some());
    };
    assert_eq!(heard(&mut voter, 30), AgentHeard::Nothing, "a voter that has just started");
    beats(&mut voter, 40, true);
    assert_eq!(heard(&mut voter, 60), AgentHeard::Present);
    for ms in [70, 80, 90] {
        beats(&mut voter, ms, false);
    }
    assert_eq!(heard(&mut voter, 100), AgentHeard::Absent(Duration::from_millis(20)), "by heartbeats alone");
    beats(&mut voter, 110, true);
    assert_eq!(heard(&mut voter, 120), AgentHeard::Present);
}

#[test]
fn a_returning_agent_cancels_the_release_request() {
    let mut voter = voter();
    let released = |voter: &mut VoterLease, seq, agent_present| {
        let beat = Heartbeat { agent_present, ..beat(SESSION, seq) };
        matches!(voter.on_heartbeat(at(seq), &beat), Some(Answer::Ack(Ack { release: true, .. })))
    };
    voter.set_release(SESSION, true);
    assert!(released(&mut voter, 1, false));
    assert!(!released(&mut voter, 2, true));
    assert!(!released(&mut voter, 3, false), "its next restart is no reason");
}

#[test]
fn a_duplicate_heartbeat_gets_a_short_ack_and_changes_nothing() {
    let mut voter = voter();
    voter.list_applied(at(0), list(33, &[1, 2, 4]));
    voter.set_release(SESSION, true);
    let absent = |seq| Heartbeat { agent_present: false, ..beat(SESSION, seq) };
    let mut acked = |ms, heartbeat: &Heartbeat| match voter.validate_heartbeat(at(ms), heartbeat) {
        Ok(Answer::Ack(ack)) => Ok((ack.list.is_some(), ack.release)),
        Ok(other) => panic!("{other:?}"),
        Err(why) => Err(why),
    };
    assert_eq!(acked(10, &absent(7)), Ok((true, true)));
    // Any number of duplicates may arrive: one for each of the voter's addresses, and more if the network duplicates packets.
    for _ in 0..100 {
        assert_eq!(acked(40, &absent(7)), Ok((false, true)));
    }
    assert_eq!(
        acked(50, &beat(SESSION, 3)),
        Ok((false, true)),
        "late over a slower link, of an agent that is gone since"
    );
    assert_eq!(acked(60, &absent(71)), Ok((true, true)));
    assert_eq!(acked(70, &absent(7)), Err(NoAnswer::Replayed), "older than any lease");
    assert_eq!(
        voter.age(at(70), SESSION),
        Some(Duration::from_millis(10)),
        "none of them makes anything younger"
    );
}

/// A heartbeat of a guard that supports epochs.
fn reporting(seq: u64) -> Heartbeat {
    Heartbeat { lease: Some(LeaseReport::default()), ..beat(SESSION, seq) }
}

fn grant_ms(answer: Option<Answer>) -> Option<u32> {
    let Some(Answer::Ack(ack)) = answer else { panic!("no ack") };
    ack.terms.map(|terms| terms.grant_ms)
}

fn wait_ms(voter: &mut VoterLease, now_ms: u64) -> u128 {
    voter.promise_possible_in(at(now_ms), SESSION).expect("the session is open").as_millis()
}

/// The terms after a change from `lan` to `fast`, whose W is 419 ms.
fn shortened() -> Terms {
    Terms::initial(Timing::LAN.into()).raised::<Sound>(Epoch(31), Timing::FAST.into(), None)
}

#[test]
fn a_shorter_grant_is_covered_for_the_first_ttl_until_the_session_settles() {
    let mut voter = voter();
    voter.terms_applied(at(0), SESSION, shortened());
    pass(&mut voter, 0, 900);
    assert_eq!(grant_ms(voter.on_heartbeat(at(900), &reporting(1))), Some(400));
    assert_eq!(wait_ms(&mut voter, 900), W_MS.into(), "a guard that was rolled back counts the first TTL");
    let settled = shortened().settled::<Sound>(Epoch(31)).expect("the epoch is current");
    voter.terms_applied(at(900), SESSION, settled);
    assert_eq!(grant_ms(voter.on_heartbeat(at(910), &reporting(2))), Some(400));
    assert_eq!(wait_ms(&mut voter, 910), 419);
}

#[test]
fn a_late_heartbeat_from_before_a_guard_upgrade_is_not_answered() {
    let mut voter = voter();
    voter.terms_applied(at(0), SESSION, shortened());
    assert_eq!(grant_ms(voter.on_heartbeat(at(10), &beat(SESSION, 1))), None);
    assert_eq!(grant_ms(voter.on_heartbeat(at(20), &reporting(3))), Some(400));
    assert_eq!(voter.validate_heartbeat(at(30), &beat(SESSION, 2)), Err(NoAnswer::Replayed));
}

#[test]
fn the_wall_clock_chooses_the_grant_and_never_shortens_the_wait() {
    let mut voter = voter();
    let pause = PauseWindow { until: Timestamp(100_000), length_ms: 10_000 };
    let timing = Timing::LAN.into();
    voter.terms_applied(
        at(0),
        SESSION,
        Terms::initial(timing).raised::<Sound>(Epoch(31), timing, Some(pause)),
    );
    for (seq, wall, expected) in [(1, 0, 10_000), (2, 96_000, 4000), (3, 200_000, 1000)] {
        voter.set_wall_clock(Timestamp(wall));
        assert_eq!(grant_ms(voter.on_heartbeat(at(0), &reporting(seq))), Some(expected));
        assert_eq!(wait_ms(&mut voter, 0), 10_213);
    }
}

#[test]
fn a_successor_keeps_promises_unless_the_session_was_reopened() {
    let mut first = voter();
    pass(&mut first, 0, W_MS + 9);
    first.promise(at(W_MS + 9), request()).expect("the session has expired");
    let successor = |reopens| {
        let mut voter: VoterLease =
            VoterLease::new(at(2000), identity(), Applied { sessions: vec![open(reopens)], ..applied() });
        voter.keep_promises(&first.promises());
        voter.on_heartbeat(at(2001), &beat(SESSION, 1))
    };
    assert_eq!(successor(0), None);
    assert!(successor(1).is_some());
}

#[test]
fn only_unapplied_membership_entries_close_the_gate() {
    let mut voter = voter();
    voter.set_pending(&[MembershipId(5), MembershipId(31)].into());
    assert_eq!(voter.readiness(), Err(Refusal::MembershipPending));
    voter.set_pending(&[MembershipId(5)].into());
    assert_eq!(voter.readiness(), Ok(()));
    voter.set_pending(&[MembershipId(32)].into());
    voter.applied_to(Revision(31));
    assert_eq!(voter.readiness(), Err(Refusal::MembershipPending));
    voter.applied_to(Revision(32));
    assert_eq!(voter.readiness(), Ok(()));
}

#[test]
fn a_probe_is_answered_like_a_heartbeat_but_renews_nothing() {
    let mut voter = voter();
    let probe = |seq| Probe { tenure: beat(SESSION, seq).tenure, seq, list: ListVersion::default() };
    pass(&mut voter, 0, 500);
    assert!(matches!(voter.validate_probe(&probe(8)), Ok(Answer::ProbeReply(ProbeReply { seq: 8, .. }))));
    let report = voter.ages(at(500)).sessions[0];
    assert_eq!((report.age, report.seq), (Duration::from_millis(500), 8));
    voter.on_heartbeat(at(500), &beat(SESSION, 7)).expect("an ack");
    assert_eq!(voter.age(at(500), SESSION), Some(Duration::ZERO), "the probe has overtaken this heartbeat");
    pass(&mut voter, 500, 509 + W_MS);
    voter.promise(at(509 + W_MS), request()).expect("the session has expired");
    assert_eq!(voter.validate_probe(&probe(9)), Err(NoAnswer::NotNow));
    voter.session_closed(SESSION);
    assert!(matches!(voter.validate_probe(&probe(10)), Ok(Answer::Closed(_))));
}
