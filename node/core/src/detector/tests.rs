//! Unit tests of the detector's decisions. The simulation tests it with real voters.

mod outage;

use super::*;
use crate::id::MembershipId;
use crate::lease::voter::{AgeReport, AgentHeard};

const SESSION: SessionId = SessionId(20);

fn at(ms: u64) -> HostInstant {
    HostInstant::both((1_000_000 + ms) * 1_000_000)
}

fn detector() -> Detector {
    let membership = Membership::uniform(MembershipId(5), [1, 2, 3].map(NodeId));
    let mut detector = Detector::new(Timing::LAN, membership);
    (1..=3).for_each(|node| detector.voter_up_applied(NodeId(node), BootId(node * 10)));
    detector.session_opened(OpenSession {
        session: SESSION,
        node: NodeId(9),
        ttl_ms: 1000,
        reopens: Reopens(0),
        terms: None,
    });
    detector
}

fn age_report(session: SessionId, age_ms: u64) -> AgeReport {
    AgeReport {
        session,
        age: Duration::from_millis(age_ms),
        raw_age: None,
        promised: None,
        agent: AgentHeard::Present,
        seq: 1,
        guard: None,
        wait: None,
    }
}

fn report(detector: &mut Detector, now_ms: u64, voter: u64, age_ms: u64, promised: Option<u64>) {
    let report = AgeReport { promised: promised.map(Reopens), ..age_report(SESSION, age_ms) };
    let reports = AgeReports { voter: NodeId(voter), boot: BootId(voter * 10), sessions: vec![report] };
    detector.on_ages(at(now_ms), &reports);
}

fn request() -> CloseRequest {
    CloseRequest { session: SESSION, membership: MembershipId(5), reopens: Reopens(0) }
}

fn promise(voter: u64, boot: u64) -> Promise {
    let CloseRequest { session, membership, reopens } = request();
    Promise { session, membership, reopens, voter: NodeId(voter), boot: BootId(boot) }
}

fn report_agent(detector: &mut Detector, voter: u64, seq: u64, agent: AgentHeard) {
    let report = AgeReport {
        session: SESSION,
        age: Duration::ZERO,
        raw_age: None,
        promised: None,
        agent,
        seq,
        guard: None,
        wait: None,
    };
    let reports = AgeReports { voter: NodeId(voter), boot: BootId(voter * 10), sessions: vec![report] };
    detector.on_ages(at(0), &reports);
}

#[test]
fn agent_presence_ignores_voters_without_recent_heartbeats() {
    let absent = |ms| AgentHeard::Absent(Duration::from_millis(ms));
    let mut detector = detector();
    let heard = |detector: &Detector| detector.health(at(0), SESSION).unwrap().agent;
    report_agent(&mut detector, 1, 0, AgentHeard::Nothing);
    assert_eq!(heard(&detector), AgentHeard::Nothing);
    report_agent(&mut detector, 2, 1200, absent(60_000));
    assert_eq!(heard(&detector), absent(60_000));
    report_agent(&mut detector, 1, 1204, absent(200));
    assert_eq!(heard(&detector), absent(200), "the shortest: it was restarted");
    report_agent(&mut detector, 3, 7, AgentHeard::Present);
    assert_eq!(
        heard(&detector),
        absent(200),
        "what was heard before it was cut off, its age reset since (R6)"
    );
    report_agent(&mut detector, 3, 1205, AgentHeard::Present);
    assert_eq!(heard(&detector), AgentHeard::Present, "whoever heard of it last");
}

#[test]
fn promises_are_requested_once_a_majority_reaches_the_closing_age() {
    let mut detector = detector();
    let all = [1, 2, 3].map(NodeId).to_vec();
    assert_eq!(detector.poll(at(0)), [Request::AskAges { voters: all }]);
    report(&mut detector, 5, 1, 1000, None);
    report(&mut detector, 5, 2, 20, None);
    report(&mut detector, 5, 3, 980, None);
    assert_eq!(detector.next_wakeup(at(5)), Duration::from_millis(51), "voter 3 is the second to reach 1031");
    assert_eq!(detector.poll(at(55)), []);
    let voters = vec![NodeId(1), NodeId(3)];
    assert_eq!(detector.poll(at(56)), [Request::AskPromise { voters: voters.clone(), request: request() }]);
    assert_eq!(detector.poll(at(57)), [], "they are given time to answer");
    assert_eq!(detector.poll(at(106)), [Request::AskPromise { voters, request: request() }]);
}

#[test]
fn an_isolated_leader_requests_no_promises() {
    let mut detector = detector();
    (1..=3).for_each(|voter| report(&mut detector, 0, voter, 40, None));
    // From here on, only the leader's own voter responds.
    for now in (100..5000).step_by(20) {
        report(&mut detector, now, 1, 40 + now, None);
        let asks = |request: &Request| matches!(request, Request::AskPromise { .. });
        assert!(!detector.poll(at(now)).iter().any(asks), "{now} ms");
    }
    for now in [5000, 5400, 5800] {
        (1..=2).for_each(|voter| report(&mut detector, now, voter, 40 + now, None));
    }
    let voters = [1, 2, 3].map(NodeId).to_vec();
    assert!(detector.poll(at(5000 + 1031)).contains(&Request::AskPromise { voters, request: request() }));
}

#[test]
fn a_session_keeps_its_closing_age_after_a_timing_change() {
    let mut detector = detector();
    detector.timing_applied(Timing::WAN);
    detector.poll(at(0));
    (1..=3).for_each(|voter| report(&mut detector, 0, voter, 0, None));
    let asks = |requests: Vec<Request>| requests.iter().any(|r| matches!(r, Request::AskPromise { .. }));
    assert!(!asks(detector.poll(at(1030))));
    assert!(asks(detector.poll(at(1031))), "polls are further apart than its W");
}

#[test]
fn fresh_leases_are_polled_before_they_can_become_overdue() {
    let mut detector = detector();
    detector.poll(at(0));
    (1..=3).for_each(|voter| report(&mut detector, 0, voter, 40, None));
    assert_eq!(detector.next_wakeup(at(0)), Duration::from_millis(210), "40 ms now, 250 ms then");
    assert_eq!(detector.poll(at(209)), []);
    assert_eq!(detector.poll(at(210)).len(), 1);
    assert_eq!(detector.next_wakeup(at(210)), Duration::from_millis(125), "no longer fresh: the usual pace");
}

#[test]
fn a_majority_of_promises_from_current_boots_closes_the_session() {
    let mut detector = detector();
    detector.poll(at(0));
    detector.on_promise(promise(1, 10));
    detector.on_promise(promise(2, 19));
    detector.on_promise(Promise { membership: MembershipId(4), ..promise(3, 30) });
    assert_eq!(detector.poll(at(1)), [], "one is of an old boot, one of an old membership");
    detector.on_promise(promise(3, 30));
    let promises = vec![(NodeId(1), BootId(10)), (NodeId(3), BootId(30))];
    let close = CloseSession { session: SESSION, membership: MembershipId(5), reopens: Reopens(0), promises };
    assert_eq!(detector.poll(at(2)), [Request::Close(close.clone())]);
    assert_eq!(detector.poll(at(3)), []);
    let again = detector.poll(at(2 + 500));
    assert!(again.contains(&Request::Close(close)), "until it is applied");
    detector.session_closed(SESSION);
    assert!(detector.health(at(600), SESSION).is_none());
}

#[test]
fn a_change_of_membership_voids_the_promises() {
    let mut detector = detector();
    detector.poll(at(0));
    detector.on_promise(promise(1, 10));
    detector.on_promise(promise(3, 30));
    detector.membership_applied(Membership::uniform(MembershipId(6), [1, 2, 3].map(NodeId)));
    assert_eq!(detector.poll(at(1)), []);
}

#[test]
fn a_session_that_expired_on_a_minority_is_reopened() {
    let mut detector = detector();
    detector.poll(at(0));
    report(&mut detector, 0, 1, 1500, Some(0));
    report(&mut detector, 0, 2, 10, None);
    assert_eq!(detector.poll(at(1)), [], "two voters are not heard of yet");
    report(&mut detector, 1, 3, 30, None);
    assert_eq!(detector.poll(at(2)), [Request::Reopen { session: SESSION, to: Reopens(1) }]);
    assert_eq!(detector.poll(at(3)), []);
    detector.session_reopened(SESSION, Reopens(1));
    assert_eq!(detector.poll(at(4)), []);
}

#[test]
fn a_refusal_corrects_the_age() {
    let mut detector = detector();
    detector.poll(at(0));
    (1..=3).for_each(|voter| report(&mut detector, 0, voter, 1030, None));
    assert_eq!(detector.poll(at(1)).len(), 1);
    let wait = Duration::from_millis(1000);
    (1..=2).for_each(|voter| {
        detector.on_refusal(at(1), NodeId(voter), SESSION, Refusal::TooYoung { wait });
    });
    assert_eq!(detector.poll(at(60)), []);
    assert!(!detector.overdue(at(60), SESSION));
}

#[test]
fn a_session_is_overdue_from_a_third_of_its_ttl() {
    let mut detector = detector();
    assert!(!detector.membership_change_allowed(at(0)), "nothing is known yet");
    for (voter, age_ms) in [(1, 40), (2, 60), (3, 900)] {
        report(&mut detector, 0, voter, age_ms, None);
    }
    let health = detector.health(at(100), SESSION).expect("open");
    assert_eq!(health.lease_age, Some(Duration::from_millis(160)));
    assert_eq!((health.headroom, health.least), (Duration::from_millis(840), Duration::from_millis(840)));
    assert!(detector.membership_change_allowed(at(100)));
    assert!(detector.overdue(at(300), SESSION));
    assert!(!detector.membership_change_allowed(at(300)));
}

#[test]
fn the_lowest_lease_margin_is_remembered_for_a_limited_time() {
    let mut detector = detector();
    let mut after = |ms: u64, age_ms: u64| {
        detector.poll(at(ms));
        (1..=3).for_each(|voter| report(&mut detector, ms, voter, age_ms, None));
        detector.health(at(ms), SESSION).expect("open").least.as_millis()
    };
    assert_eq!([after(0, 10), after(100, 800), after(200, 20)], [990, 200, 200]);
    assert_eq!([after(600_000, 20), after(600_400, 20)], [200, 980]);
}

#[test]
fn a_gap_is_remembered_unless_other_hosts_were_silent_too() {
    for (others_ms, least_ms) in [(10, 150), (600, 980)] {
        let mut detector = detector();
        let others = [SessionId(21), SessionId(22)];
        for session in others {
            let node = NodeId(session.0);
            detector.session_opened(OpenSession {
                session,
                node,
                ttl_ms: 1000,
                reopens: Reopens(0),
                terms: None,
            });
        }

        // The other hosts return first.
        for (ms, own_ms, others_ms) in
            [(0, 10, 10), (300, 300, 10), (600, 600, others_ms), (850, 850, 10), (1200, 20, 10)]
        {
            detector.poll(at(ms));
            for voter in 1..=3 {
                let ages = [(SESSION, own_ms), (others[0], others_ms), (others[1], others_ms)];
                let sessions = ages.map(|(session, age_ms)| age_report(session, age_ms)).to_vec();
                detector.on_ages(
                    at(ms),
                    &AgeReports { voter: NodeId(voter), boot: BootId(voter * 10), sessions },
                );
            }
        }
        assert_eq!(detector.health(at(1200), SESSION).expect("open").least.as_millis(), least_ms);
    }
}

#[test]
fn a_new_leader_remembers_an_earlier_gap_only_if_the_lease_has_survived_it() {
    for (age_ms, least_ms) in [(700, 300), (5000, 980)] {
        let mut detector = detector();
        for (ms, age_ms) in [(0, age_ms), (200, 20)] {
            detector.poll(at(ms));
            (1..=3).for_each(|voter| report(&mut detector, ms, voter, age_ms, None));
        }
        assert_eq!(detector.health(at(200), SESSION).expect("open").least.as_millis(), least_ms);
    }
}

#[test]
fn a_gap_under_a_long_lease_is_not_remembered() {
    let mut detector = detector();
    detector.session_closed(SESSION);
    let terms = crate::lease::terms::Terms {
        bound_ms: 900_000,
        ..crate::lease::terms::Terms::initial(Timing::LAN.into())
    };
    detector.session_opened(OpenSession {
        session: SESSION,
        node: NodeId(8),
        ttl_ms: 1000,
        reopens: Reopens(0),
        terms: Some(terms),
    });
    for (ms, age_ms) in [(0, 10), (7000, 6000), (7100, 20)] {
        detector.poll(at(ms));
        (1..=3).for_each(|voter| report(&mut detector, ms, voter, age_ms, None));
    }
    assert_eq!(detector.health(at(7100), SESSION).expect("open").least.as_millis(), 980);
}

#[test]
fn a_session_is_live_only_after_heartbeats_at_a_majority() {
    let mut detector = detector();
    (1..=3).for_each(|voter| report_agent(&mut detector, voter, 0, AgentHeard::Nothing));
    assert_eq!(detector.is_heard(SESSION), None, "the voters have just started");
    report(&mut detector, 400, 1, 400, None);
    assert_eq!(detector.is_heard(SESSION), None);
    report(&mut detector, 400, 2, 400, None);
    assert_eq!(detector.is_heard(SESSION), Some(false));
    (2..=3).for_each(|voter| report(&mut detector, 500, voter, 20, None));
    assert!(detector.overdue(at(900), SESSION));
    assert_eq!(detector.is_heard(SESSION), Some(true), "late reports are not missing heartbeats");
}
