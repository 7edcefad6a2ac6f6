//! Outlier detection: sets aside an instance that fails requests or hangs while its siblings work (INGRESS.md O1 to O5).

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::history::{Baseline, Counts, History, MIN_RESPONSES, WINDOW};
use super::{Member, MemberId, Pool, doubled};
use crate::report::{Fault, InstanceReport};

/// A request that waits this long for its response has stalled.
pub const STALL_TIME: Duration = Duration::from_secs(2);
/// An instance hangs if it has had requests for this long, and has answered none. Long polls and reports end with an answer.
pub const HANG_TIME: Duration = Duration::from_secs(10);
/// A route is unresponsive if none of its instances has answered for this long, although requests wait.
pub const UNRESPONSIVE_TIME: Duration = Duration::from_secs(60);
/// An outlier is set aside for the first of these times, doubling with each failed trial up to the second.
pub const EJECTION: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(120));
/// It returns after this many successful trial requests in a row.
pub const TRIALS: u32 = 5;
/// The next trial request is sent after this time, if the previous one has no result.
const TRIAL_TIME: Duration = Duration::from_secs(5);
/// An outlier that gets no trial request for this long is no longer known to be one.
const UNTRIED_FOR: Duration = Duration::from_secs(60);
/// After an error, requests choose their instance at random for this long.
const RANDOM_FOR: Duration = Duration::from_secs(10);
/// A route without a request for this long has no visitors for whom an update could wait.
const IDLE_TIME: Duration = Duration::from_secs(15);
/// The most URLs that are remembered as working, and for how long.
const KNOWN_URLS: (usize, Duration) = (1024, Duration::from_secs(600));
/// An instance is reported as unreachable after this many doublings of its pause, and for this long after a failed connect.
const UNREACHABLE: (u32, Duration) = (3, Duration::from_secs(20));

/// The result of a routed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A response with this status.
    Status(u16),
    /// The instance has closed the connection without a response.
    Closed,
    /// There is no response after [`STALL_TIME`]. Another outcome may follow.
    Stalled,
}

impl Outcome {
    fn is_error(self) -> bool {
        matches!(self, Self::Status(500..) | Self::Closed)
    }
}

/// A routed request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Request {
    /// A hash of its URL, if it is a GET.
    pub url: Option<u64>,
    /// A hash of its client, if the route is sticky.
    pub client: Option<u64>,
    /// Whether its instance was set aside when it began.
    pub is_trial: bool,
    /// Whether [`Outcome::Stalled`] was recorded for it.
    pub has_stalled: bool,
}

#[derive(Clone, Copy, Debug)]
struct Ejection {
    fault: Fault,
    until: Instant,
    doublings: u32,
    successes: u32,
}

/// The experience with the responses of one instance.
#[derive(Clone, Debug, Default)]
pub(super) struct Responses {
    errors: History,
    stalls: History,
    /// Its responses, where only errors for URLs that another instance has served count as bad.
    regressions: History,
    last_bad_client: Option<u64>,
    /// When the first request stalled after its latest answer.
    stalled_since: Option<Instant>,
    ejection: Option<Ejection>,
    /// Whether it has no sibling with responses, and fails the URLs that an earlier instance has served.
    is_regressed: bool,
}

impl Responses {
    pub fn is_ejected(&self, now: Instant) -> bool {
        self.ejection.is_some_and(|ejection| now < ejection.until)
    }

    pub fn is_failing(&self) -> bool {
        self.ejection.is_none() && self.errors.is_mostly_bad()
    }

    pub fn is_hanging(&self, now: Instant) -> bool {
        self.stalled_since.is_some_and(|since| now + STALL_TIME >= since + HANG_TIME)
    }

    fn history(&self, fault: Fault) -> &History {
        if fault == Fault::Stalls { &self.stalls } else { &self.errors }
    }
}

/// The experience with the responses of all instances of a port.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    urls: HashMap<u64, Served>,
    last_error: Option<Instant>,
    unanswered: Option<Unanswered>,
    /// The responses with a status below 400.
    successes: History,
    last_request: Option<Instant>,
}

/// The latest response to a URL that was no error.
#[derive(Clone, Copy, Debug)]
struct Served {
    generation: u64,
    at: Instant,
    /// Whether its status was below 400.
    is_success: bool,
}

/// The requests that have stalled since the latest answer of any instance.
#[derive(Clone, Copy, Debug)]
struct Unanswered {
    requests: u64,
    first_stall: Instant,
    /// The latest time at which one of them was still waiting.
    last_wait: Instant,
}

impl Traffic {
    /// O3. The number of connections depends on the clients, so one of them could otherwise steer its errors to one instance.
    pub fn needs_random_choice(&self, now: Instant) -> bool {
        self.last_error.is_some_and(|at| now < at + RANDOM_FOR)
    }

    /// Returns whether the route has had several successful requests in the last minute.
    pub fn is_serving(&self) -> bool {
        self.successes.last(WINDOW).good >= MIN_RESPONSES
    }

    pub fn has_visitors(&self, now: Instant) -> bool {
        self.last_request.is_some_and(|at| now < at + IDLE_TIME)
    }

    fn note_stall(&mut self, now: Instant) {
        let first = Unanswered { requests: 0, first_stall: now, last_wait: now };
        let unanswered = self.unanswered.get_or_insert(first);
        unanswered.requests += 1;
        unanswered.last_wait = now;
    }

    /// Records the outcome for a URL. Returns whether another instance has done better: it has had no error for that URL, or a
    /// success in place of a status from 400 on.
    fn note_url(&mut self, url: u64, generation: u64, outcome: Outcome, now: Instant) -> bool {
        let is_recent_elsewhere =
            |served: &&Served| served.generation != generation && now < served.at + KNOWN_URLS.1;
        let elsewhere = self.urls.get(&url).filter(is_recent_elsewhere);
        let is_success = matches!(outcome, Outcome::Status(..400));
        if elsewhere.is_some_and(|served| outcome.is_error() || (served.is_success && !is_success)) {
            return true;
        }

        if outcome.is_error() {
            self.urls.remove(&url);
        } else {
            if self.urls.len() >= KNOWN_URLS.0 {
                self.urls.clear();
            }
            self.urls.insert(url, Served { generation, at: now, is_success });
        }
        false
    }
}

impl Member {
    /// Returns whether other instances are compared with it.
    fn is_standard(&self, fault: Fault) -> bool {
        self.is_ready() && self.responses.ejection.is_none() && !self.responses.history(fault).is_mostly_bad()
    }
}

impl Pool {
    /// Records that a request is sent to a member. Returns whether it is a trial, of which there is one at a time.
    pub fn begin_request(&mut self, id: MemberId, now: Instant) -> bool {
        self.traffic.last_request = Some(now);
        let ejection = self.members.get_mut(id).and_then(|member| member.responses.ejection.as_mut());
        ejection.map(|ejection| ejection.until = now + TRIAL_TIME).is_some()
    }

    /// Records the outcome of a request.
    pub fn record_outcome(&mut self, id: MemberId, request: Request, outcome: Outcome, now: Instant) {
        if outcome == Outcome::Stalled {
            self.record_stall(id, request, now);
        } else {
            self.record_answer(id, request, outcome, now);
        }
    }

    /// Records that a request which has stalled is still waiting.
    pub fn record_wait(&mut self, now: Instant) {
        if let Some(unanswered) = &mut self.traffic.unanswered {
            unanswered.last_wait = now;
        }
    }

    /// Returns whether requests keep waiting, and no instance has answered for [`UNRESPONSIVE_TIME`].
    #[must_use]
    pub fn is_unresponsive(&self) -> bool {
        self.traffic.unanswered.is_some_and(|Unanswered { requests, first_stall, last_wait }| {
            requests >= MIN_RESPONSES && last_wait + STALL_TIME >= first_stall + UNRESPONSIVE_TIME
        })
    }

    fn record_stall(&mut self, id: MemberId, request: Request, now: Instant) {
        let Some(member) = self.members.get_mut(id) else { return };
        self.traffic.note_stall(now);
        member.responses.stalled_since.get_or_insert(now);
        if let Some(probation) = &mut member.probation {
            probation.record_outcome(request, Outcome::Stalled, false);
        }

        // O3. On a sticky route the clients choose, so the instances do not get the same kinds of requests.
        if request.client.is_none() {
            member.responses.stalls.count(true, now);
        }
        if request.is_trial && member.responses.is_hanging(now) {
            self.finish_trial(id, Some(Fault::Stalls), now);
        }
    }

    fn record_answer(&mut self, id: MemberId, request: Request, outcome: Outcome, now: Instant) {
        let Some(member) = self.members.get_mut(id) else { return };
        let responses = &mut member.responses;
        responses.stalled_since = None;
        self.traffic.unanswered = None;

        let is_error = outcome.is_error();
        let generation = member.backend.generation;
        let is_worse = request.url.is_some_and(|url| self.traffic.note_url(url, generation, outcome, now));
        let is_regression = is_error && is_worse;

        if let Some(probation) = &mut member.probation {
            probation.record_outcome(request, outcome, is_worse);
        }
        if matches!(outcome, Outcome::Status(..400)) {
            self.traffic.successes.count(false, now);
        }

        // O3. The client of a sticky route chooses its instance. Its error counts only if another instance has served that
        // URL, and its repeated errors count once.
        if is_error && request.client.is_some() && !request.is_trial {
            if !is_regression || responses.last_bad_client == request.client {
                return;
            }
            responses.last_bad_client = request.client;
        }

        if !request.has_stalled {
            responses.stalls.count(false, now);
        }
        responses.errors.count(is_error, now);
        if is_regression || !is_error {
            responses.regressions.count(is_regression, now);
        }
        if is_error {
            self.traffic.last_error = Some(now);
        }
        if request.is_trial {
            self.finish_trial(id, is_error.then_some(Fault::Errors), now);
        }
    }

    fn finish_trial(&mut self, id: MemberId, fault: Option<Fault>, now: Instant) {
        // A failure is no evidence against this instance if its siblings have the same one.
        let is_own = fault
            .is_some_and(|fault| Counts { good: 0, bad: 1 }.is_worse_than(self.baseline(fault, now).total()));
        let is_last = self.standing() == 0;
        let responses = &mut self.members[id].responses;
        let Some(ejection) = &mut responses.ejection else { return };

        if is_own && !is_last {
            ejection.doublings = ejection.doublings.saturating_add(1);
            ejection.successes = 0;
            ejection.until = now + doubled(EJECTION, ejection.doublings);
            return;
        }

        ejection.until = now;
        ejection.successes += 1;
        if ejection.successes >= TRIALS || is_last {
            *responses = Responses::default();
        }
    }

    fn baseline(&self, fault: Fault, now: Instant) -> Baseline {
        let standards = self.members.iter().filter(|(_, member)| member.is_standard(fault));
        Baseline::of(standards.map(|(_, member)| member.responses.history(fault)), now)
    }

    /// The number of ready members that are not set aside as outliers.
    fn standing(&self) -> usize {
        self.ready.iter().filter(|id| self.members[**id].responses.ejection.is_none()).count()
    }

    /// Compares the members, and begins the next second. Returns those that it has set aside. Call it once a second.
    pub fn find_outliers(&mut self, now: Instant) -> Vec<(MemberId, Fault)> {
        let mut found = self.eject(Fault::Errors, now);
        found.extend(self.eject(Fault::Stalls, now));
        self.advance_probations(now);
        self.traffic.successes.advance();
        self.traffic.unanswered.take_if(|unanswered| now >= unanswered.last_wait + UNRESPONSIVE_TIME);

        let is_alone = self.standing() == 0;
        for (_, Member { responses, .. }) in &mut self.members {
            if responses.ejection.is_some_and(|ejection| is_alone || now >= ejection.until + UNTRIED_FOR) {
                *responses = Responses::default();
            }
            for history in [&mut responses.errors, &mut responses.stalls, &mut responses.regressions] {
                history.advance();
            }
        }
        found
    }

    fn eject(&mut self, fault: Fault, now: Instant) -> Vec<(MemberId, Fault)> {
        let mut found = Vec::new();
        let mut all = None;
        // No instance is compared with one that is set aside, even if that one has recent responses.
        let ready = self.ready.iter().map(|id| &self.members[*id].responses);
        let busy = ready.filter(|it| it.ejection.is_none() && it.errors.last(WINDOW).total() > 0);
        let is_only_busy_member = busy.count() == 1;
        for id in self.ready.clone() {
            let own = self.members[id].responses.history(fault).last(WINDOW);
            let responses = &mut self.members[id].responses;
            if fault == Fault::Errors {
                responses.is_regressed = false;
            }
            if own.bad == 0 || responses.ejection.is_some() {
                continue;
            }
            let mut others = all.get_or_insert_with(|| self.baseline(fault, now)).clone();
            let member = &self.members[id];
            if member.is_standard(fault) {
                others.remove(member.responses.history(fault), now);
            }
            let is_only_slow = fault == Fault::Stalls && !member.responses.is_hanging(now);
            let is_outlier = !is_only_slow && others.has_outlier(member.responses.history(fault));
            if is_outlier && self.set_aside(id, fault, now) {
                found.push((id, fault));
                all = None;
            } else if fault == Fault::Errors && is_only_busy_member {
                let responses = &mut self.members[id].responses;
                let own = responses.regressions.last(WINDOW);
                responses.is_regressed =
                    own.bad >= MIN_RESPONSES.max(own.good) && own.is_worse_than(others.total());
            }
        }
        found
    }

    /// Sets a member aside, unless it already is, or is the last one. Returns whether it has.
    pub(super) fn set_aside(&mut self, id: MemberId, fault: Fault, now: Instant) -> bool {
        let is_allowed = self.standing() > 1 && self.members[id].responses.ejection.is_none();
        if is_allowed {
            let ejection = Ejection { fault, until: now + EJECTION.0, doublings: 0, successes: 0 };
            self.members[id].responses.ejection = Some(ejection);
        }
        is_allowed
    }

    /// Returns the members that are set aside, have too many errors or are unproven.
    pub fn noteworthy(&self, now: Instant) -> impl Iterator<Item = InstanceReport> {
        self.members.iter().filter_map(move |(_, member)| {
            let Member { backend, failures, responses, .. } = member;
            let mut report = InstanceReport {
                address: backend.address,
                generation: backend.generation,
                is_set_aside: false,
                fault: None,
                proof: self.proof(member, now),
            };
            if member.is_ready() {
                let failures = failures.filter(|failures| now < failures.last + UNREACHABLE.1);
                let is_unreachable = failures.is_some_and(|failures| failures.doublings >= UNREACHABLE.0);
                let ejected_for = responses.ejection.map(|ejection| ejection.fault);
                report.is_set_aside = failures.is_some() || ejected_for.is_some();
                report.fault = ejected_for
                    .or(responses.is_regressed.then_some(Fault::Errors))
                    .or(is_unreachable.then_some(Fault::Unreachable));
            }
            (report.is_set_aside || report.fault.is_some() || report.proof.is_some()).then_some(report)
        })
    }
}
