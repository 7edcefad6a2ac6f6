//! Judges the first requests of an update's new instance, so that the update continues only with evidence (INGRESS.md O7).

use std::time::{Duration, Instant};

use super::history::MIN_RESPONSES;
use super::outliers::{Outcome, Request};
use super::{Member, Pool};
use crate::report::{Fault, Proof};

/// An instance that has not served after this time has failed, unless it has had no request. That allows for a slow start.
pub const PROBATION_TIME: Duration = Duration::from_secs(60);
/// An instance has served only after this time, so that one early success does not decide on a busy route.
const SHORTEST_PROBATION: Duration = Duration::from_secs(3);

/// The requests of a new instance.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Probation {
    /// Whether the route was serving visitors when the instance started or became ready.
    expects_requests: bool,
    ready_since: Option<Instant>,
    has_connected: bool,
    successes: u64,
    errors: u64,
    /// The errors for URLs that another instance has served.
    regressions: u64,
    /// The responses with a status from 400 to 499 for URLs with which another instance has had success.
    rejections: u64,
    /// The requests that have stalled, and have not been answered since.
    unanswered: u64,
    /// Whether [`PROBATION_TIME`] has passed.
    is_over: bool,
    /// The reason why it had not served by then.
    fault: Option<Fault>,
}

impl Probation {
    pub fn new(expects_requests: bool) -> Self {
        Self { expects_requests, ..Self::default() }
    }

    /// Whether a probe must find out if it listens, because it may get no request.
    pub fn needs_connect(&self) -> bool {
        !self.has_connected && !self.is_over
    }

    pub fn record_connect(&mut self) {
        self.has_connected = true;
    }

    /// `is_worse`: another instance has done better with the same URL.
    pub fn record_outcome(&mut self, request: Request, outcome: Outcome, is_worse: bool) {
        if request.has_stalled {
            self.unanswered = self.unanswered.saturating_sub(1);
        }
        match outcome {
            Outcome::Stalled => self.unanswered += 1,
            Outcome::Status(..400) => self.successes += 1,
            Outcome::Status(400..500) => self.rejections += u64::from(is_worse),
            Outcome::Status(_) | Outcome::Closed => {
                self.errors += 1;
                self.regressions += u64::from(is_worse);
                // That shows that the previous version was better, however few requests the route has.
                self.expects_requests |= is_worse;
            }
        }
    }

    /// The second condition tolerates a client that keeps requesting a URL that fails everywhere.
    fn has_served(&self) -> bool {
        self.successes > self.errors + self.unanswered
            || (self.successes >= MIN_RESPONSES && self.successes > self.regressions + self.unanswered)
    }
}

impl Member {
    /// The fault that has kept a new instance from serving, if it was tried.
    fn probation_fault(&self, probation: &Probation, now: Instant) -> Option<Fault> {
        if probation.has_served() {
            return None;
        }
        if self.failures.is_some() && probation.successes == 0 {
            return Some(Fault::Unreachable);
        }
        // Without earlier successes, nothing shows that the previous version was better.
        if !probation.expects_requests {
            return None;
        }
        if self.responses.is_hanging(now) || probation.unanswered >= MIN_RESPONSES {
            return Some(Fault::Stalls);
        }
        // A working release also rejects some URLs, such as the previous version's scripts.
        let rejects_all = probation.successes == 0 && probation.rejections >= MIN_RESPONSES;
        (probation.errors > 0 || rejects_all).then_some(Fault::Errors)
    }
}

impl Pool {
    /// Ends the probations whose time has passed, and sets the instances aside that have failed. Call it once a second.
    pub(super) fn advance_probations(&mut self, now: Instant) {
        for id in self.ready.clone() {
            let Some(mut probation) = self.members[id].probation else { continue };
            if probation.ready_since.is_none() {
                probation.expects_requests |= self.traffic.is_serving();
            }

            let ready_since = *probation.ready_since.get_or_insert(now);
            if !probation.is_over && now >= ready_since + PROBATION_TIME {
                probation.is_over = true;
                probation.fault = self.members[id].probation_fault(&probation, now);
                // Failed connects already keep requests away.
                if let Some(fault @ (Fault::Errors | Fault::Stalls)) = probation.fault {
                    self.set_aside(id, fault, now);
                }
            }
            self.members[id].probation = Some(probation);
        }
    }

    /// The result of a member's probation. `None` if it has none, or no further evidence is expected.
    pub(super) fn proof(&self, member: &Member, now: Instant) -> Option<Proof> {
        let probation = member.probation?;
        let is_observed = probation.ready_since.is_some_and(|since| now >= since + SHORTEST_PROBATION);
        if is_observed && probation.has_served() {
            return Some(Proof::Served);
        }
        if probation.is_over {
            return probation.fault.map(Proof::Failed);
        }

        let was_tried = probation.successes + probation.errors + probation.unanswered > 0;
        let awaits_requests = probation.expects_requests && (was_tried || self.traffic.has_visitors(now));
        (awaits_requests || member.failures.is_some()).then_some(Proof::Pending)
    }
}
