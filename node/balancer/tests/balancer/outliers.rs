//! Outlier detection, with simulated time and visitors.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use fastrand::Rng;
use muster_balancer::policy::outliers::{EJECTION, Outcome, Request, UNRESPONSIVE_TIME};
use muster_balancer::policy::probation::PROBATION_TIME;
use muster_balancer::policy::{Attempts, MemberId, Pool, Step};
use muster_balancer::report::{Fault, InstanceReport, Proof};
use muster_balancer::table::Backend;

use crate::harness::{SESSION, ready};

const SECOND: Duration = Duration::from_secs(1);
const OK: Outcome = Outcome::Status(200);
const ERROR: Outcome = Outcome::Status(500);
/// The URL that works unless an instance is broken, and the one that always fails.
const HOME: u64 = 1;
const BROKEN_URL: u64 = 2;
/// The generation of an instance that the table marks as unproven.
const NEW: u16 = 9;

/// A route. Each instance's generation is also its port.
struct Site {
    pool: Pool,
    now: Instant,
    rng: Rng,
    /// The generation and the fault of each instance that was ever set aside.
    ejected: Vec<(u64, Fault)>,
    failed_requests: u32,
}

impl Site {
    #[expect(clippy::disallowed_methods, reason = "an Instant has no other constructor")]
    fn new(generations: &[u16], seed: u64) -> Self {
        let (pool, now, rng) = (Pool::default(), Instant::now(), Rng::with_seed(seed));
        let mut site = Self { pool, now, rng, ejected: Vec::new(), failed_requests: 0 };
        site.place(generations);
        site
    }

    fn place(&mut self, generations: &[u16]) {
        let backend = |generation: &u16| Backend {
            generation: (*generation).into(),
            is_unproven: *generation == NEW,
            ..ready(SocketAddr::from(([192, 0, 2, 1], *generation)))
        };
        self.pool.update(&generations.iter().map(backend).collect::<Vec<_>>(), &[SESSION].into());
    }

    fn generation(&self, member: MemberId) -> u64 {
        self.pool.get(member).expect("a member").backend.generation
    }

    fn request(&mut self, url: u64, respond: impl Fn(u64) -> Outcome) {
        let step = Attempts::until(self.now + SECOND).next_step(&self.pool, self.now, &mut self.rng);
        let Step::Connect(member) = step else { panic!("no instance: {step:?}") };
        let request = Request {
            url: Some(url),
            is_trial: self.pool.begin_request(member, self.now),
            ..Request::default()
        };
        let outcome = if url == BROKEN_URL { ERROR } else { respond(self.generation(member)) };
        self.failed_requests += u32::from(outcome != OK);
        self.pool.record_outcome(member, request, outcome, self.now);
    }

    fn tick(&mut self) {
        self.now += SECOND;
        for (member, fault) in self.pool.find_outliers(self.now) {
            self.ejected.push((self.generation(member), fault));
        }
    }

    /// Sends three requests a second. `respond` receives the generation of the instance.
    fn visit(&mut self, seconds: u64, respond: impl Fn(u64) -> Outcome) {
        for _ in 0..seconds {
            (0..3).for_each(|_| self.request(HOME, &respond));
            self.tick();
        }
    }

    fn reports(&self) -> Vec<InstanceReport> {
        self.pool.noteworthy(self.now).collect()
    }

    fn proof(&self) -> Option<Proof> {
        self.reports().iter().find_map(|report| report.proof)
    }

    /// A site that has served for a while, and then gets the new instance as member 1.
    fn updated() -> Self {
        let mut site = Self::new(&[1], 1);
        site.visit(10, |_| OK);
        site.place(&[1, NEW]);
        site
    }

    /// Each second, the old instance serves a sticky client. Every tenth second, the new one gets a request with this outcome.
    fn visit_rarely(&mut self, seconds: u64, outcome: Option<Outcome>) {
        for second in 0..seconds {
            self.pool.begin_request(0, self.now);
            self.pool.record_outcome(0, sticky(1, HOME), OK, self.now);
            if let Some(outcome) = outcome.filter(|_| second % 10 == 0) {
                self.pool.record_outcome(1, sticky(2, HOME), outcome, self.now);
            }
            self.tick();
        }
    }
}

fn failing(broken: &'static [u64], outcome: Outcome) -> impl Fn(u64) -> Outcome {
    move |generation| if broken.contains(&generation) { outcome } else { OK }
}

#[test]
fn a_failing_instance_is_set_aside_tried_again_and_restored() {
    for (outcome, fault) in
        [(ERROR, Fault::Errors), (Outcome::Closed, Fault::Errors), (Outcome::Stalled, Fault::Stalls)]
    {
        for seed in 0..20 {
            let mut site = Site::new(&[1, 2], seed);
            site.visit(120, |_| OK);
            site.visit(300, failing(&[2], outcome));
            assert_eq!(site.ejected, [(2, fault)]);
            // The detection and four or five trials. A hang is evident only after 10 s.
            let most = if fault == Fault::Stalls { 32 } else { 22 };
            assert!((9..=most).contains(&site.failed_requests), "seed {seed}: {}", site.failed_requests);
            assert_eq!(Vec::from_iter(site.reports().iter().map(|it| it.fault)), [Some(fault)]);
            site.visit(EJECTION.1.as_secs() + 20, |_| OK);
            assert_eq!(site.reports(), []);
        }
    }
}

#[test]
fn two_of_three_instances_can_be_set_aside() {
    let mut site = Site::new(&[1, 2, 3], 1);
    site.visit(120, |_| OK);
    site.visit(60, failing(&[2, 3], ERROR));
    assert_eq!(BTreeSet::from_iter(site.ejected.iter().map(|it| it.0)), [2, 3].into());
}

#[test]
fn a_fault_of_all_instances_sets_none_aside() {
    for seed in 0..50 {
        let mut site = Site::new(&[1, 2, 3], seed);
        for outcome in [OK, ERROR, OK, Outcome::Stalled, OK] {
            site.visit(40, |_| outcome);
        }
        assert_eq!(site.ejected, [], "seed {seed}");
    }
}

#[test]
fn the_last_instance_is_never_set_aside() {
    let mut site = Site::new(&[1, 2], 1);
    site.visit(20, failing(&[2], ERROR));
    site.visit(60, |_| ERROR);
    assert_eq!(site.ejected, [(2, Fault::Errors)]);

    let mut site = Site::new(&[1, 2], 1);
    site.visit(20, failing(&[2], ERROR));
    site.place(&[2]);
    site.visit(1, |_| OK);
    assert_eq!(site.reports(), []);
}

#[test]
fn a_broken_url_sets_no_instance_aside_at_any_rate() {
    for (seed, per_minute) in (0..).zip([1, 3, 6, 12, 30, 60, 180, 1200]) {
        let mut site = Site::new(&[1, 2], seed);
        // A long connection makes one instance the busier one.
        site.pool.acquire(0, site.now, SECOND);
        for _ in 0..3600 {
            for _ in 0..20 {
                if site.rng.u32(..1200) < per_minute {
                    site.request(BROKEN_URL, |_| OK);
                }
            }
            site.visit(1, |_| OK);
        }
        assert_eq!(site.ejected, [], "{per_minute} requests a minute");
    }
}

fn sticky(client: u64, url: u64) -> Request {
    Request { client: Some(client), url: Some(url), ..Request::default() }
}

#[test]
fn long_polls_set_no_instance_aside() {
    // Without stickiness each poll is answered after 4 s. With it, none is answered during the test.
    for is_sticky in [false, true] {
        let mut site = Site::new(&[1, 2], 1);
        for second in 0..300 {
            let poll = Request { client: is_sticky.then_some(second), ..Request::default() };
            site.pool.record_outcome(0, Request::default(), OK, site.now);
            site.pool.record_outcome(1, poll, Outcome::Stalled, site.now);
            if !is_sticky && second >= 2 {
                site.pool.record_outcome(1, Request { has_stalled: true, ..poll }, OK, site.now);
            }
            site.tick();
        }
        assert_eq!(site.ejected, []);
        assert!(!site.pool.is_unresponsive());
    }
}

#[test]
fn a_route_is_unresponsive_only_while_many_requests_wait_and_none_is_answered() {
    let minute = UNRESPONSIVE_TIME.as_secs();
    let mut site = Site::new(&[1, 2], 1);
    site.request(HOME, |_| Outcome::Stalled);
    for _ in 0..2 * minute {
        site.pool.record_wait(site.now);
        site.tick();
    }
    assert!(!site.pool.is_unresponsive(), "one long report");

    site.visit(1, |_| OK);
    site.visit(minute - 5, |_| Outcome::Stalled);
    assert!(!site.pool.is_unresponsive());
    site.visit(5, |_| Outcome::Stalled);
    assert!(site.pool.is_unresponsive());
    site.visit(1, |_| ERROR);
    assert!(!site.pool.is_unresponsive(), "an answer is not a hang");

    site.visit(minute, |_| Outcome::Stalled);
    (0..minute).for_each(|_| site.tick());
    assert!(!site.pool.is_unresponsive(), "the visitors have left");
}

#[test]
fn a_sticky_instance_is_set_aside_only_if_several_clients_fail_a_url_that_works_elsewhere() {
    for (clients, url, is_ejected) in [(1, HOME, false), (20, HOME, true), (20, BROKEN_URL, false)] {
        let mut site = Site::new(&[1, 2], 1);
        for number in 0..100 {
            site.pool.record_outcome(0, sticky(1000, HOME), OK, site.now);
            site.pool.record_outcome(1, sticky(number % clients, url), ERROR, site.now);
            site.tick();
        }
        assert_eq!(!site.ejected.is_empty(), is_ejected);
    }
}

#[test]
fn a_single_instance_is_compared_with_the_urls_that_its_predecessor_served() {
    for (url, expected) in [(HOME, Some(Fault::Errors)), (BROKEN_URL, None)] {
        let mut site = Site::new(&[1], 1);
        site.visit(10, |_| OK);
        site.place(&[2]);
        (0..10).for_each(|_| site.request(url, |_| ERROR));
        site.tick();
        assert_eq!(site.reports().first().and_then(|it| it.fault), expected);
        assert!(site.reports().iter().all(|it| !it.is_set_aside));
    }
}

#[test]
fn a_new_instance_is_judged_while_its_only_sibling_is_set_aside() {
    for (url, expected) in [(HOME, Some(Fault::Errors)), (BROKEN_URL, None)] {
        let mut site = Site::new(&[1, 2], 1);
        site.visit(20, |_| OK);
        while site.ejected.is_empty() {
            site.visit(1, failing(&[2], Outcome::Stalled));
        }
        site.place(&[2, 3]);
        (0..10).for_each(|_| site.request(url, failing(&[3], ERROR)));
        site.tick();
        assert_eq!(site.reports().iter().find(|it| it.generation == 3).and_then(|it| it.fault), expected);
    }
}

#[test]
fn a_new_instance_is_unproven_until_it_has_served_or_its_time_has_passed() {
    for (outcome, expected) in [
        (Some(ERROR), Some(Proof::Failed(Fault::Errors))),
        (Some(Outcome::Stalled), Some(Proof::Failed(Fault::Stalls))),
        (Some(Outcome::Status(404)), Some(Proof::Failed(Fault::Errors))),
        (None, None),
    ] {
        let mut site = Site::updated();
        site.visit_rarely(PROBATION_TIME.as_secs(), outcome);
        assert_eq!(site.proof(), Some(Proof::Pending), "{outcome:?}");
        site.visit_rarely(1, outcome);
        assert_eq!(site.proof(), expected, "{outcome:?}");
        assert_eq!(site.reports().iter().any(|report| report.is_set_aside), expected.is_some());
    }

    let mut site = Site::updated();
    site.visit_rarely(5, Some(OK));
    assert_eq!(site.proof(), Some(Proof::Served));
}

#[test]
fn a_url_that_fails_everywhere_does_not_keep_a_new_instance_unproven() {
    let mut site = Site::updated();
    for _ in 0..10 {
        (0..30).for_each(|_| site.request(BROKEN_URL, |_| OK));
        site.visit(1, |_| OK);
    }
    assert_eq!(site.proof(), Some(Proof::Served));
}

#[test]
fn a_scanner_alone_does_not_fail_a_new_instance() {
    let mut site = Site::updated();
    for url in 100..=100 + PROBATION_TIME.as_secs() {
        site.pool.record_outcome(1, sticky(2, url), Outcome::Status(404), site.now);
        site.visit_rarely(1, None);
    }
    assert_eq!(site.reports(), []);
}

#[test]
fn without_visitors_a_new_instance_only_has_to_accept_a_connection() {
    let mut site = Site::updated();
    (0..15).for_each(|_| site.tick());
    assert_eq!(site.proof(), None, "the visitors have left");

    for listens in [true, false] {
        let mut site = Site::new(&[1, NEW], 1);
        assert_eq!(Vec::from_iter(site.pool.suspects(site.now, None)), [1]);
        site.pool.record_failure(1, site.now, site.now);
        site.tick();
        assert_eq!(site.proof(), Some(Proof::Pending));

        if listens {
            site.pool.record_success(1);
        }
        (0..PROBATION_TIME.as_secs()).for_each(|_| site.tick());
        assert_eq!(site.proof(), (!listens).then_some(Proof::Failed(Fault::Unreachable)));
        assert_eq!(site.pool.suspects(site.now, None).count(), 0);
    }
}

#[test]
fn the_only_near_instance_is_compared_with_remote_ones_once_it_fails() {
    let mut site = Site::new(&[], 1);
    let backend = |port: u16| Backend {
        generation: port.into(),
        is_remote: port != 1,
        ..ready(SocketAddr::from(([192, 0, 2, 1], port)))
    };
    site.pool.update(&[1, 2, 3].map(backend), &[SESSION].into());
    site.visit(20, |generation| if generation == 1 { OK } else { panic!("{generation} is remote") });
    site.visit(20, |generation| if generation == 1 { ERROR } else { OK });
    assert_eq!(site.ejected, [(1, Fault::Errors)]);
}
