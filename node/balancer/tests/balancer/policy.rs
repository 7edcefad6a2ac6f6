//! The policy, without sockets.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use fastrand::Rng;
use muster_balancer::policy::{Attempts, MAX_ATTEMPTS, MAX_WAITING, MemberId, Pool, Step, Verdict, may_wait};
use muster_balancer::table::{Admission, Backend};

use crate::harness::{SESSION, is_long, ready};

const SECOND: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);

#[expect(clippy::disallowed_methods, reason = "an Instant has no other constructor")]
fn origin() -> Instant {
    Instant::now()
}

fn backend(port: u16) -> Backend {
    ready(SocketAddr::from(([10, 0, 0, 1], port)))
}

fn lost(port: u16) -> Backend {
    Backend { admission: Admission::Fallback, session: None, ..backend(port) }
}

fn remote(port: u16) -> Backend {
    Backend { is_remote: true, ..backend(port) }
}

fn pool_of(backends: &[Backend]) -> Pool {
    let mut pool = Pool::default();
    pool.update(backends, &[SESSION].into());
    pool
}

fn choose(pool: &Pool, now: Instant, rng: &mut Rng) -> Option<MemberId> {
    match Attempts::until(now + SECOND).next_step(pool, now, rng) {
        Step::Connect(id) => Some(id),
        Step::Wait(_) | Step::GiveUp => None,
    }
}

fn choices(pool: &Pool, now: Instant) -> Vec<MemberId> {
    let mut rng = Rng::with_seed(1);
    (0..200).filter_map(|_| choose(pool, now, &mut rng)).collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn two_choices_keep_the_connections_even() {
    let (mut pool, now, mut rng) =
        (pool_of(&(0..20).map(backend).collect::<Vec<_>>()), origin(), Rng::with_seed(1));
    let mut counts = [0; 20];
    for _ in 0..20_000 {
        let id = choose(&pool, now, &mut rng).unwrap();
        pool.acquire(id, now, CONNECT_TIMEOUT);
        counts[id] += 1;
    }
    assert!(counts.iter().all(|count| (992..=1008).contains(count)), "{counts:?}");
}

#[test]
fn the_time_aside_doubles_up_to_ten_seconds_and_concurrent_failures_count_once() {
    let (mut pool, mut now) = (pool_of(&[backend(0), backend(1)]), origin());
    for seconds in [1, 2, 4, 8, 10, 10] {
        for _ in 0..5 {
            pool.record_failure(0, now, now);
        }
        now += SECOND * seconds;
        assert_eq!(choices(&pool, now - Duration::from_millis(1)), [1]);
        assert_eq!(choices(&pool, now), [0, 1]);
    }
    pool.acquire(0, now, CONNECT_TIMEOUT);
    pool.release(0);
    assert_eq!(choices(&pool, now), [1], "one connect at a time tests it");
    assert!(pool.record_success(0));
    assert_eq!(choices(&pool, now), [0, 1]);
}

#[test]
fn an_instance_that_becomes_ready_again_is_not_set_aside() {
    let (mut pool, now) = (pool_of(&[backend(0), backend(1)]), origin());
    pool.record_failure(0, now, now);
    let restarting = Backend { admission: Admission::Closed, ..backend(0) };
    assert!(!pool.update(&[restarting, backend(1)], &[SESSION].into()));
    assert!(pool.update(&[backend(0), backend(1)], &[SESSION].into()));
    assert_eq!(choices(&pool, now), [0, 1]);
}

#[test]
fn lost_and_set_aside_instances_are_the_last_resort() {
    let leaving = Backend { admission: Admission::Closed, ..backend(2) };
    let (mut pool, now) = (pool_of(&[backend(0), lost(1), leaving]), origin());
    assert_eq!(choices(&pool, now), [0]);
    pool.record_failure(0, now, now);
    assert_eq!(choices(&pool, now), [1]);
    pool.record_failure(1, now, now);
    assert_eq!(choices(&pool, now), [0]);
    assert!(choices(&pool_of(&[leaving, Backend { is_exclusive: true, ..lost(1) }]), now).is_empty());
}

#[test]
fn a_connection_tries_three_instances_then_pauses_and_gives_up_at_its_deadline() {
    let (pool, now, mut rng) =
        (pool_of(&(0..5).map(backend).collect::<Vec<_>>()), origin(), Rng::with_seed(1));
    let mut attempts = Attempts::until(now + SECOND);
    for pause in [50, 100, 200, 400, 500, 500] {
        let mut tried = BTreeSet::new();
        let step = loop {
            match attempts.next_step(&pool, now, &mut rng) {
                Step::Connect(id) => assert!(tried.insert(id)),
                other => break other,
            }
        };
        assert_eq!((tried.len(), step), (MAX_ATTEMPTS, Step::Wait(now + Duration::from_millis(pause))));
    }
    assert_eq!(attempts.next_step(&Pool::default(), now, &mut rng), Step::Wait(now + SECOND));
    assert_eq!(attempts.next_step(&pool, now + SECOND, &mut rng), Step::GiveUp);
}

#[test]
fn remote_instances_are_used_only_while_no_local_one_is_usable() {
    let (mut pool, now) = (pool_of(&[backend(0), backend(1), remote(2), remote(3), lost(4)]), origin());
    assert_eq!(choices(&pool, now), [0, 1]);
    pool.record_failure(0, now, now);
    assert_eq!(choices(&pool, now), [1]);
    pool.record_failure(1, now, now);
    assert_eq!(choices(&pool, now), [2, 3]);
    assert_eq!(choices(&pool, now + SECOND), [0, 1]);
    let leaving = Backend { admission: Admission::Closed, ..backend(0) };
    assert_eq!(choices(&pool_of(&[leaving, lost(1), remote(2), remote(3)]), now), [2, 3]);
    pool.update(&[remote(0), remote(1), backend(2)], &[SESSION].into());
    assert_eq!(choices(&pool, now + SECOND), [2], "a label has changed");
}

#[test]
fn a_connection_reaches_a_remote_instance_after_one_round_of_slow_local_failures() {
    for (locals, expected) in [(1, 1), (2, 2), (3, MAX_ATTEMPTS), (20, MAX_ATTEMPTS)] {
        let backends: Vec<_> = (0..locals).map(backend).chain([remote(locals)]).collect();
        let (mut pool, mut now, mut rng) = (pool_of(&backends), origin(), Rng::with_seed(1));
        // Each failed instance is usable again before the next connect has timed out.
        let timeout = SECOND * 3;
        let (mut attempts, mut failures) = (Attempts::until(now + timeout * 8), 0);
        loop {
            match attempts.next_step(&pool, now, &mut rng) {
                Step::Connect(id) if pool.get(id).unwrap().backend.is_remote => break,
                Step::Connect(id) => {
                    pool.record_failure(id, now, now + timeout);
                    (now, failures) = (now + timeout, failures + 1);
                }
                Step::Wait(until) => now = until,
                Step::GiveUp => panic!("it gave up on {locals} local instances"),
            }
        }
        assert_eq!(failures, expected);
    }
}

#[test]
fn only_a_closed_session_or_a_lost_role_ends_connections() {
    let now = origin();
    let exclusive = Backend { is_exclusive: true, ..backend(0) };
    let demoted = Backend { admission: Admission::Demoted, ..backend(0) };
    for (before, after, is_session_open, verdict) in [
        (exclusive, None, true, Verdict::Keep),
        (exclusive, None, false, Verdict::Reset),
        (exclusive, Some(demoted), true, Verdict::Reset),
        (backend(0), None, true, Verdict::Keep),
        (backend(0), None, false, Verdict::Probe),
        (backend(0), Some(lost(0)), true, Verdict::Probe),
    ] {
        let mut pool = pool_of(&[before]);
        pool.acquire(0, now, CONNECT_TIMEOUT);
        pool.update(after.as_slice(), &is_session_open.then_some(SESSION).into_iter().collect());
        assert_eq!(pool.get(0).unwrap().verdict(), verdict, "{before:?} {after:?} {is_session_open}");
        pool.record_failure(0, now, now);
        assert_eq!(pool.get(0).unwrap().verdict() == Verdict::Keep, verdict == Verdict::Keep);
        assert_eq!(pool.suspects(now, None).count(), 0);
        pool.release(0);
        assert_eq!(pool.get(0).is_some(), after.is_some());
    }
}

#[test]
fn an_unconfirmed_instance_is_used_only_while_its_port_stays_open() {
    let (mut pool, mut now, validity) = (pool_of(&[backend(0), backend(1)]), origin(), SECOND * 5);
    pool.limit_validity(now + validity);
    assert_eq!(pool.suspects(now + SECOND, Some(validity)).count(), 0);
    for _ in 0..100 {
        now += SECOND * 2;
        assert_eq!(pool.suspects(now, Some(validity)).next(), Some(0));
        pool.renew(0, now, validity);
    }
    assert_eq!(choices(&pool, now), [0]);
    // Another service has opened the port, and the same table arrives again.
    pool.renew(1, now, validity);
    pool.update(&[backend(0), backend(1)], &[SESSION].into());
    pool.limit_validity(now + validity);
    assert_eq!(choices(&pool, now), [0]);
    assert!(choices(&pool, now + validity).is_empty(), "an expired instance is not a last resort");
    assert!(pool.confirm(now, now + validity));
    assert_eq!(choices(&pool, now), [0, 1]);
}

#[test]
fn an_instance_is_silent_only_without_responses_and_confirmations() {
    let (start, limit) = (origin(), 8 * SECOND);
    let after = |responses: &[bool]| {
        let mut pool = pool_of(&[backend(1)]);
        pool.confirm(start, start + 5 * SECOND);
        pool.acquire(0, start, CONNECT_TIMEOUT);
        responses.iter().for_each(|has_responded| pool.record_response(0, start + SECOND, *has_responded));
        pool
    };
    let mut pool = after(&[false; 3]);
    assert!(pool.has_silent_member(start + limit, limit));
    assert!(!pool.has_silent_member(start + limit - SECOND, limit));
    assert_eq!(pool.suspects(start + limit, Some(5 * SECOND)).count(), 1, "it may respond again");
    pool.confirm(start + SECOND, start + 6 * SECOND);
    for pool in [pool, after(&[]), after(&[false; 2]), after(&[false, false, false, true, false])] {
        assert!(!pool.has_silent_member(start + 100 * limit, limit));
    }
}

#[test]
fn a_queue_takes_at_most_a_quarter_of_the_connections() {
    assert_eq!([may_wait(24, 100), may_wait(25, 100)], [true, false]);
    assert_eq!([may_wait(MAX_WAITING - 1, u64::MAX), may_wait(MAX_WAITING, u64::MAX)], [true, false]);
}

#[test]
fn after_any_history_the_choice_is_an_instance_that_the_table_admits() {
    let admissions = [Admission::Ready, Admission::Fallback, Admission::Closed, Admission::Demoted];
    for seed in 0..if is_long() { 5000 } else { 100 } {
        let (mut rng, mut now, mut pool) = (Rng::with_seed(seed), origin(), Pool::default());
        let (mut table, mut open) = (Vec::new(), Vec::new());
        for _ in 0..200 {
            now += Duration::from_millis(rng.u64(..500));
            if rng.u8(..5) == 0 {
                let entry = |port| Backend {
                    admission: admissions[rng.usize(..4)],
                    is_remote: rng.bool(),
                    ..backend(port)
                };
                table = (0..6).map(entry).collect();
                table.retain(|_| rng.bool());
                pool.update(&table, &[SESSION].into());
            }
            let admitted: Vec<_> =
                table.iter().filter(|it| admissions[..2].contains(&it.admission)).collect();
            let chosen = choose(&pool, now, &mut rng);
            assert_eq!(chosen.is_some(), !admitted.is_empty(), "seed {seed}");
            if let Some(id) = chosen {
                let backend = pool.get(id).unwrap().backend;
                assert!(admitted.contains(&&backend), "seed {seed}");
                pool.acquire(id, now, CONNECT_TIMEOUT);
                open.push((id, backend.address));
            }
            if !open.is_empty() && rng.bool() {
                let (id, address) = open.swap_remove(rng.usize(..open.len()));
                assert_eq!(pool.get(id).unwrap().backend.address, address, "seed {seed}");
                pool.record_failure(id, now, now);
                pool.release(id);
            }
        }
    }
}
