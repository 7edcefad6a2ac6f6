//! The wait after a network outage, in a cluster in which node N holds session N and node 1 leads.

use super::*;

const W: u64 = 1031;
const STEP: u64 = 10;

/// The voters are the first nodes.
fn cluster(voters: u64, nodes: &[u64]) -> Detector {
    let membership = Membership::uniform(MembershipId(5), (1..=voters).map(NodeId));
    let mut detector = Detector::new(Timing::LAN, membership);
    for node in nodes {
        let (session, node) = (SessionId(*node), NodeId(*node));
        detector.session_opened(OpenSession {
            session,
            node,
            ttl_ms: 1000,
            reopens: Reopens(0),
            terms: None,
        });
    }
    detector
}

/// The voter reports that it last heard the `silent` nodes at time 0, and hears all others.
fn reports(detector: &Detector, now: u64, voter: u64, silent: &[u64]) -> AgeReports {
    let age_ms = |session: SessionId| if silent.contains(&session.0) { now } else { 0 };
    let report = |session: SessionId| AgeReport {
        session,
        age: Duration::from_millis(age_ms(session)),
        raw_age: None,
        promised: None,
        agent: AgentHeard::Present,
        seq: 1,
        guard: None,
        wait: Some(Duration::from_millis(W.saturating_sub(age_ms(session)))),
    };
    AgeReports {
        voter: NodeId(voter),
        boot: BootId(voter * 10),
        sessions: detector.sessions().map(report).collect(),
    }
}

/// Lets these voters report throughout a period. Returns the time of the first request for a promise.
fn first_request(
    detector: &mut Detector,
    mut period: std::ops::Range<u64>,
    voters: &[u64],
    silent: &[u64],
) -> Option<u64> {
    period.find(|now| {
        for voter in voters.iter().filter(|_| now.is_multiple_of(STEP)) {
            let ages = reports(detector, *now, *voter, silent);
            detector.on_ages(at(*now), &ages);
        }
        detector.poll(at(*now)).iter().any(|request| matches!(request, Request::AskPromise { .. }))
    })
}

fn suspended(seconds: u64, is_irreplaceable: bool) -> Deferral {
    Deferral { suspend_for: Duration::from_secs(seconds), is_irreplaceable }
}

/// A leader that has heard only its own voter from time 0 to `until`.
fn after_blackout(nodes: &[u64], until: u64) -> Detector {
    let mut detector = cluster(3, nodes);
    assert_eq!(first_request(&mut detector, 0..1, nodes, &[]), None);
    assert_eq!(first_request(&mut detector, 1..until, &[1], &[2, 3]), None);
    assert!(detector.follows_outage());
    detector
}

#[test]
fn an_ordinary_failover_does_not_wait() {
    let cases = [
        ("a follower crashes", 3, &[1, 2, 3][..], 0, &[1, 2][..]),
        ("the leader crashes", 3, &[1, 2, 3], 800, &[1, 2]),
        ("a voter is off, and a worker crashes", 3, &[1, 2, 4], 0, &[1, 2]),
        ("a voter is off, and the leader crashes", 5, &[1, 2, 3, 4], 800, &[1, 2, 3]),
    ];
    for (case, voters, nodes, elected_at, alive) in cases {
        let (mut detector, crashed) = (cluster(voters, nodes), &nodes[nodes.len() - 1..]);
        detector.set_deferral(SessionId(crashed[0]), suspended(60, false));
        assert_eq!(first_request(&mut detector, elected_at..3000, alive, crashed), Some(W), "{case}");
        assert!(!detector.follows_outage(), "{case}");
    }
}

#[test]
fn a_slow_election_is_no_outage() {
    for (elected_at, expected) in [(1100, 1100), (1500, 1500), (1600, 1600 + W)] {
        let mut detector = cluster(3, &[1, 2, 3]);
        assert_eq!(first_request(&mut detector, elected_at..9000, &[1, 2], &[3]), Some(expected));
    }
}

#[test]
fn a_leader_that_keeps_its_role_waits_for_the_last_host() {
    for until in [700, 5000] {
        let mut detector = after_blackout(&[1, 2, 3], until);
        assert_eq!(first_request(&mut detector, until..9000, &[1, 2], &[3]), Some(until + W));
        assert!(detector.follows_outage());
    }
}

#[test]
fn a_new_leader_waits_although_other_guards_resume_heartbeats() {
    let mut detector = cluster(3, &[1, 2, 3]);
    assert_eq!(first_request(&mut detector, 5000..9000, &[1, 2], &[3]), Some(5000 + W));
}

#[test]
fn a_new_leader_waits_although_its_first_quorum_includes_a_restarted_voter() {
    let mut detector = cluster(3, &[1, 2, 3]);
    assert_eq!(first_request(&mut detector, 5000..5001, &[1], &[]), None);
    assert_eq!(first_request(&mut detector, 5000..5010, &[2], &[3]), None);
    assert_eq!(first_request(&mut detector, 5010..9000, &[2, 3], &[3]), Some(5000 + W));
}

#[test]
fn two_remaining_voters_keep_both_sessions() {
    for mut detector in [after_blackout(&[1, 2], 5000), cluster(3, &[1, 2])] {
        assert_eq!(first_request(&mut detector, 5000..5900, &[1, 2], &[1, 2]), None);
        assert_eq!(first_request(&mut detector, 5900..9000, &[1, 2], &[]), None);
        assert!(!detector.follows_outage());
    }
}

#[test]
fn absent_agents_are_no_network_outage() {
    let mut detector = cluster(3, &[1, 2, 3]);
    assert_eq!(first_request(&mut detector, 0..1, &[1, 2, 3], &[]), None);
    assert_eq!(first_request(&mut detector, 1..5000, &[1], &[3]), None);
    assert_eq!(first_request(&mut detector, 5000..9000, &[1, 2], &[3]), Some(5000));
}

#[test]
fn an_empty_report_does_not_restore_the_quorum() {
    let mut detector = after_blackout(&[1, 2, 3], 5000);
    detector.on_ages(at(5000), &AgeReports { voter: NodeId(2), boot: BootId(20), sessions: Vec::new() });
    assert_eq!(first_request(&mut detector, 5000..5300, &[1], &[3]), None);
    assert_eq!(first_request(&mut detector, 5300..9000, &[1, 2], &[3]), Some(5300 + W));
}

#[test]
fn a_new_leader_completes_a_close_without_waiting() {
    let mut detector = detector();
    (1..=2).for_each(|voter| report(&mut detector, 0, voter, 1500, Some(0)));
    let voters = vec![NodeId(1), NodeId(2)];
    assert!(detector.poll(at(0)).contains(&Request::AskPromise { voters, request: request() }));
}

#[test]
fn a_session_that_resumes_after_a_minority_has_promised_is_reopened() {
    let mut detector = detector();
    report(&mut detector, 0, 1, 5000, Some(0));
    (2..=3).for_each(|voter| report(&mut detector, 0, voter, 5000, None));
    assert_eq!(detector.poll(at(0)).len(), 1, "only the request for ages");
    (2..=3).for_each(|voter| report(&mut detector, 100, voter, 10, None));
    assert_eq!(detector.poll(at(100)), [Request::Reopen { session: SESSION, to: Reopens(1) }]);
}

#[test]
fn suspended_tasks_are_awaited_for_as_long_as_the_outage_lasted() {
    for (until, suspend_for, expected) in
        [(700, 60, 700 + W), (8000, 60, 16_000), (20_000, 60, 35_000), (8000, 10, 11_000)]
    {
        let mut detector = after_blackout(&[1, 2, 3], until);
        detector.set_deferral(SessionId(3), suspended(suspend_for, false));
        assert_eq!(first_request(&mut detector, until..40_000, &[1, 2], &[3]), Some(expected));
    }
    for (elected_at, expected) in [(1600, 1600 + W), (8000, 16_000 - W)] {
        let mut detector = cluster(3, &[1, 2, 3]);
        detector.set_deferral(SessionId(3), suspended(60, false));
        assert_eq!(first_request(&mut detector, elected_at..40_000, &[1, 2], &[3]), Some(expected));
    }
}

#[test]
fn clock_slew_does_not_change_the_wait_after_an_outage() {
    for (leader_percent, voter_percent) in [(100, 80), (120, 100), (80, 100), (120, 80)] {
        let mut detector = cluster(3, &[1, 2, 3]);
        detector.set_deferral(SessionId(3), suspended(60, false));
        let asked_at = (8000..40_000).find(|&ms| {
            let now = HostInstant { boottime_ns: at(ms * leader_percent / 100).boottime_ns, ..at(ms) };
            for voter in [1, 2] {
                let mut ages = reports(&detector, ms * voter_percent / 100, voter, &[3]);
                ages.sessions[2].raw_age = Some(Duration::from_millis(ms));
                detector.on_ages(now, &ages);
            }
            detector.poll(now).iter().any(|request| matches!(request, Request::AskPromise { .. }))
        });
        assert_eq!(asked_at, Some(16_000 - W), "leader {leader_percent} %, voters {voter_percent} %");
    }
}

#[test]
fn a_crash_shortly_after_an_outage_does_not_wait() {
    let mut detector = after_blackout(&[1, 2, 3], 8000);
    detector.set_deferral(SessionId(3), suspended(60, false));
    assert_eq!(first_request(&mut detector, 8000..10_000, &[1, 2], &[3]), None);
    assert!(!detector.follows_outage(), "the loss of another host would be an ordinary one");
    assert_eq!(first_request(&mut detector, 10_000..10_001, &[1, 2], &[]), None);
    for voter in [1, 2] {
        let ages = reports(&detector, W, voter, &[3]);
        detector.on_ages(at(10_000 + W), &ages);
    }
    assert_eq!(first_request(&mut detector, 10_000 + W..12_000, &[], &[]), Some(10_000 + W));
}

#[test]
fn an_irreplaceable_host_is_awaited_until_its_limit_or_a_replacement() {
    for (stays_irreplaceable, expected) in [(true, 6000), (false, 3000)] {
        let mut detector = cluster(3, &[1, 2, 3]);
        detector.set_deferral(SessionId(3), suspended(5, true));
        assert_eq!(first_request(&mut detector, 0..W, &[1, 2], &[3]), None);
        assert!(!detector.is_deferred(SessionId(3)));
        assert_eq!(first_request(&mut detector, W..3000, &[1, 2], &[3]), None);
        assert!(detector.is_deferred(SessionId(3)));
        detector.set_deferral(SessionId(3), suspended(5, stays_irreplaceable));
        assert_eq!(first_request(&mut detector, 3000..9000, &[1, 2], &[3]), Some(expected));
    }
}

/// Voters 1 and 2 report that they have heard nothing of node 3 since they started, `age` ago.
fn report_after_restart(detector: &mut Detector, now: u64, age: u64) {
    for voter in [1, 2] {
        let mut ages = reports(detector, age, voter, &[3]);
        ages.sessions[2].agent = AgentHeard::Nothing;
        detector.on_ages(at(now), &ages);
    }
}

#[test]
fn nothing_is_deferred_after_a_cold_start() {
    for is_irreplaceable in [false, true] {
        let mut detector = cluster(3, &[1, 2, 3]);
        detector.set_deferral(SessionId(3), suspended(60, is_irreplaceable));
        for now in (8000..=8000 + W).step_by(100) {
            report_after_restart(&mut detector, now, now);
        }
        assert_eq!(first_request(&mut detector, 8000 + W..9100, &[], &[]), Some(8000 + W));
    }
}

#[test]
fn the_silence_does_not_count_from_the_restart_of_a_voter() {
    let mut detector = cluster(3, &[1, 2, 3]);
    report_after_restart(&mut detector, 9000, 500);
    assert_eq!(detector.silence(at(9000), SessionId(3)), None);
    let ages = reports(&detector, 9000, 3, &[3]);
    detector.on_ages(at(9000), &ages);
    assert_eq!(detector.silence(at(9000), SessionId(3)), Some(Duration::from_secs(9)));
}
