//! The leader's failure detector: finds expired sessions and chooses which voters to ask for a promise (R5, R7, R9, R29).
//!
//! Safety does not depend on the detector, which only chooses when to send each request. Voters validate each promise against
//! their own clocks, and every replica validates the close at apply. Wrong ages only cause extra or late requests.
//!
//! ```text
//!   ages of a majority, carried forward, reach W ─▶ AskPromise ─▶ promises of a majority ─▶ Close
//!   some voter has promised, a majority keeps acking ─────────────────────────────────────▶ Reopen
//! ```
//!
//! Each leadership has its own detector, which starts empty: it requests earlier promises again, and voters repeat them
//! immediately. The caller passes in the applied changes, calls [`Detector::poll`] after each input and no later than
//! [`Detector::next_wakeup`], and executes the [`Request`]s.

mod deferral;
mod outage;
#[cfg(test)]
mod tests;
mod watched;

use std::collections::BTreeMap;
use std::time::Duration;

pub use self::deferral::Deferral;
use self::outage::Arrival;
use self::watched::{NewestGuard, Reported, Watched, plus, reached};
use crate::id::{BootId, NodeId, Reopens, SessionId};
use crate::lease::close::CloseSession;
use crate::lease::membership::Membership;
use crate::lease::voter::{
    AgeReport, AgeReports, AgentHeard, CloseRequest, GuardReport, OpenSession, Promise, Refusal,
};
use crate::time::{HostInstant, Timing};

/// A session is overdue when its lease age reaches the TTL divided by this value.
pub const OVERDUE_DIVISOR: u32 = 3;
/// The maximum number of age polls per TTL.
const POLLS_IN_TTL: u32 = 8;
/// Polling is skipped while every lease age is known to be below the TTL divided by this value. That halves the cost of an idle
/// cluster, and still keeps all ages well below the overdue threshold.
const FRESH_DIVISOR: u32 = 4;
/// A voter that has not reported for this many poll intervals may be unreachable.
const POLLS_UNHEARD: u32 = 4;
/// A voter does not hear a guard whose last heartbeat is this many intervals old.
const SILENT_INTERVALS: u32 = 4;
/// How long the highest observed lease age is remembered.
const OLDEST_KEPT: Duration = Duration::from_secs(600);
/// A close or reopen that has not been applied within this time is proposed again.
const PROPOSE_AGAIN: Duration = Duration::from_millis(500);

/// An action that the leader should take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Ask these voters for the ages of all sessions.
    AskAges {
        /// The voters to poll.
        voters: Vec<NodeId>,
    },
    /// Ask these voters for their promises.
    AskPromise {
        /// The voters to ask.
        voters: Vec<NodeId>,
        /// The request to send to each.
        request: CloseRequest,
    },
    /// Propose this close, together with a plan that reschedules the node's instances.
    Close(CloseSession),
    /// Propose to reopen this session.
    Reopen {
        /// The session.
        session: SessionId,
        /// The new reopen count.
        to: Reopens,
    },
}

/// The health of a session, for status output and for the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionHealth {
    /// The node that holds the session.
    pub node: NodeId,
    /// How long ago a majority acked; `None` until a majority has reported to this leader.
    pub lease_age: Option<Duration>,
    /// The TTL minus the lease age; zero if the age is unknown.
    pub headroom: Duration,
    /// The lowest headroom that this leader has observed in the last ten minutes, except in a blackout.
    pub least: Duration,
    /// The host is suspect: its lease is older than a third of its TTL.
    pub overdue: bool,
    /// The agent's presence, as reported by the guard's heartbeats.
    pub agent: AgentHeard,
    /// The guard's state according to its newest reported heartbeat.
    pub guard: Option<GuardReport>,
}

/// The leader's failure detector.
#[derive(Clone, Debug)]
pub struct Detector {
    timing: Timing,
    membership: Membership,
    boots: BTreeMap<NodeId, BootId>,
    sessions: BTreeMap<SessionId, Watched>,
    polled_at: Option<HostInstant>,
    waits_after_outage: bool,
    /// The time of the latest report in which most hosts were silent.
    blackout_at: Option<HostInstant>,
}

impl Detector {
    /// Creates a detector for one leadership, with the membership that the leader has applied.
    #[must_use]
    pub fn new(timing: Timing, membership: Membership) -> Self {
        Self {
            timing,
            membership,
            boots: BTreeMap::new(),
            sessions: BTreeMap::new(),
            polled_at: None,
            waits_after_outage: true,
            blackout_at: None,
        }
    }

    /// Disables the wait after an outage (R29). For the simulation, in which early promises are the worst case for safety.
    #[must_use]
    pub fn without_outage_wait(self) -> Self {
        Self { waits_after_outage: false, ..self }
    }

    // ---- applied entries ------------------------------------------------------------------------------------

    /// A membership entry was applied: promises under the old one are void (R7).
    pub fn membership_applied(&mut self, membership: Membership) {
        if membership.id != self.membership.id {
            self.sessions.values_mut().for_each(Watched::void_promises);
        }
        self.membership = membership;
    }

    /// The cluster's timing changed. Each session has its own TTL.
    pub fn timing_applied(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// A `VoterUp` took effect.
    pub fn voter_up_applied(&mut self, voter: NodeId, boot: BootId) {
        self.boots.insert(voter, boot);
    }

    /// Starts watching a session that was just opened or was open when the leadership began, or updates its terms.
    pub fn session_opened(&mut self, open: OpenSession) {
        let watched = self.sessions.entry(open.session).or_insert_with(|| Watched::new(open));
        watched.open.terms = open.terms;
    }

    /// Records a reopen, which voids the promises with a lower reopen count (R9).
    pub fn session_reopened(&mut self, session: SessionId, reopens: Reopens) {
        if let Some(watched) = self.sessions.get_mut(&session)
            && watched.open.reopens != reopens
        {
            watched.open.reopens = reopens;
            watched.void_promises();
        }
    }

    /// Stops watching a closed session.
    pub fn session_closed(&mut self, session: SessionId) {
        self.sessions.remove(&session);
    }

    /// Sets the reasons to keep a session open after its lease has expired (R29).
    pub fn set_deferral(&mut self, session: SessionId, deferral: Deferral) {
        if let Some(watched) = self.sessions.get_mut(&session) {
            watched.deferral = deferral;
        }
    }

    /// Returns the watched sessions.
    pub fn sessions(&self) -> impl Iterator<Item = SessionId> + '_ {
        self.sessions.keys().copied()
    }

    // ---- responses from voters ------------------------------------------------------------------------------

    /// Records a voter's age reports.
    pub fn on_ages(&mut self, now: HostInstant, reports: &AgeReports) {
        let arrival =
            Arrival { at: now, heard_within: self.heard_within(), is_cut_off: self.is_cut_off(reports) };
        if self.shows_blackout(reports) {
            self.blackout_at = Some(now);
        }

        for report in &reports.sessions {
            let Some(watched) = self.sessions.get_mut(&report.session) else { continue };

            if let Some(guard) = report.guard
                && watched.guard.is_none_or(|known| known.seq < report.seq)
            {
                watched.guard = Some(NewestGuard { seq: report.seq, report: guard });
            }

            let closing_age = match report.wait {
                Some(wait) => report.age + wait,
                // An older voter reports no wait, and promises at the age W.
                None => watched.closing_age(),
            };
            let reported = Reported {
                age: report.age,
                raw_age: report.raw_age.unwrap_or(report.age),
                closing_age,
                promised: report.promised,
                agent: report.agent,
                seq: report.seq,
                has_heard: report.agent != AgentHeard::Nothing,
                at: now,
            };

            // R29: the wait starts with the report that restores the quorum.
            let had_quorum = watched.has_quorum(&self.membership, now, arrival.heard_within);
            watched.report(reports.voter, reported);
            if self.waits_after_outage {
                watched.note_outage(&self.membership, arrival, had_quorum);
            }

            watched.note_age(&self.membership, self.polled_at, self.blackout_at, now);
        }
    }

    /// Records a voter's promise, unless it names another membership or reopen count.
    pub fn on_promise(&mut self, promise: Promise) {
        let Some(watched) = self.sessions.get_mut(&promise.session) else { return };
        if promise.membership == self.membership.id && promise.reopens == watched.open.reopens {
            watched.promises.insert(promise.voter, promise.boot);
        }
    }

    /// Records a voter's refusal to promise. Only `TooYoung` has an effect: it updates the age and schedules a retry.
    pub fn on_refusal(&mut self, now: HostInstant, voter: NodeId, session: SessionId, refusal: Refusal) {
        let Some(watched) = self.sessions.get_mut(&session) else { return };
        let Refusal::TooYoung { wait } = refusal else { return };

        let age = match watched.closing_age().checked_sub(wait) {
            Some(age) => age,
            // A wait above W is that of a longer grant, and says nothing about the age.
            None => watched.age_at(voter, now).unwrap_or_default(),
        };
        let report = Reported {
            age,
            raw_age: age,
            closing_age: age + wait,
            promised: None,
            agent: AgentHeard::Nothing,
            seq: 0,
            has_heard: watched.report_of(voter).is_some_and(|report| report.has_heard),
            at: now,
        };
        watched.report(voter, report);

        // The wait shrinks if the session settles or a pause ends, which the next age report shows.
        let retry_in = wait.min(watched.closing_age());
        watched.ask_again_at.insert(voter, plus(now, retry_in));
    }

    // ---- decisions ------------------------------------------------------------------------------------------

    /// Returns the requests that are due. Unanswered requests are repeated at a limited rate.
    pub fn poll(&mut self, now: HostInstant) -> Vec<Request> {
        let mut requests = Vec::new();
        if self.poll_is_due(now) {
            self.polled_at = Some(now);
            requests.push(Request::AskAges { voters: self.membership.voters().into_iter().collect() });
        }

        let pace = Pace { promise_retry: self.promise_retry(), heard_within: self.heard_within() };
        for watched in self.sessions.values_mut() {
            if let Some(request) = decide(watched, &self.membership, &self.boots, now, pace) {
                requests.push(request);
            }
        }
        requests
    }

    /// How long until [`Detector::poll`] may have something to do without further input.
    #[must_use]
    pub fn next_wakeup(&self, now: HostInstant) -> Duration {
        let mut wakeup = self.poll_due_in(now);

        for watched in self.sessions.values() {
            if let Some(expires_in) = watched.majority_expires_in(&self.membership, now) {
                // After expiry, the next action is to repeat the promise request.
                let due_in = if expires_in.is_zero() { self.promise_retry() } else { expires_in };
                wakeup = wakeup.min(due_in);
            }

            for &ask_at in watched.ask_again_at.values() {
                if !reached(now, ask_at) {
                    wakeup = wakeup.min(ask_at.shortest_since(now));
                }
            }

            if let Some(outage_wait) = watched.outage.wait(now) {
                wakeup = wakeup.min(outage_wait);
            }
        }
        wakeup
    }

    // ---- queries for status output and the controller -----------------------------------------------------

    /// Returns the health of a session at `now`; `None` unless it is open.
    #[must_use]
    pub fn health(&self, now: HostInstant, session: SessionId) -> Option<SessionHealth> {
        let watched = self.sessions.get(&session)?;
        let lease_age = watched.lease_age(&self.membership, now);
        let highest_age = lease_age.max(watched.oldest_since(now));
        let headroom_at =
            |age: Option<Duration>| age.map_or(Duration::ZERO, |age| watched.ttl().saturating_sub(age));

        Some(SessionHealth {
            node: watched.open.node,
            lease_age,
            headroom: headroom_at(lease_age),
            least: headroom_at(highest_age),
            overdue: lease_age.is_some_and(|age| age >= watched.overdue_age()),
            agent: watched.agent(now),
            guard: watched.guard.map(|guard| guard.report),
        })
    }

    /// Whether the session's lease is older than a third of its TTL: the host is suspect.
    #[must_use]
    pub fn overdue(&self, now: HostInstant, session: SessionId) -> bool {
        let Some(watched) = self.sessions.get(&session) else { return false };
        watched.lease_age(&self.membership, now).is_some_and(|age| age >= watched.overdue_age())
    }

    /// Whether a majority of the voters receives the session's heartbeats (R25); `None` while their reports show neither.
    /// Unlike [`Detector::overdue`], it does not depend on how late the reports arrive.
    #[must_use]
    pub fn is_heard(&self, session: SessionId) -> Option<bool> {
        self.sessions.get(&session)?.is_heard(&self.membership)
    }

    /// Whether the session has expired, and the last poll has left it open only because of its [`Deferral`].
    #[must_use]
    pub fn is_deferred(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|watched| watched.is_deferred)
    }

    /// The time since the session's last heartbeat. Unlike the lease age, it does not count from the restart of a voter (R6).
    /// `None` if no voter has received a heartbeat since it started.
    #[must_use]
    pub fn silence(&self, now: HostInstant, session: SessionId) -> Option<Duration> {
        self.sessions.get(&session)?.silence(&self.membership, now)
    }

    /// Whether some session has been silent since an apparent network outage (R29). A deferred one does not count, because
    /// other hosts can fail long after that outage.
    #[must_use]
    pub fn follows_outage(&self) -> bool {
        self.sessions
            .values()
            .any(|watched| watched.outage.explains_silence() && !watched.outage.is_outlasted)
    }

    /// Whether the leader may propose a membership change (R7): every session must be known not to be overdue. A change resets
    /// all ages and would delay a failover in progress.
    #[must_use]
    pub fn membership_change_allowed(&self, now: HostInstant) -> bool {
        self.sessions
            .values()
            .all(|watched| watched.majority_within(&self.membership, now, watched.overdue_age()))
    }

    /// Whether the guard of every open session is known to have adopted the applied membership (R14).
    #[must_use]
    pub fn guards_adopted_membership(&self) -> bool {
        let has_adopted = |guard: NewestGuard| guard.report.membership >= self.membership.id;
        self.sessions.values().all(|watched| watched.guard.is_some_and(has_adopted))
    }

    /// Whether the reporting voter hears no majority of the voters' guards.
    fn is_cut_off(&self, reports: &AgeReports) -> bool {
        let limit = self.promise_retry() * SILENT_INTERVALS;
        let node_of =
            |report: &AgeReport| self.sessions.get(&report.session).map(|watched| watched.open.node);
        let hears_guard_of = |voter| {
            reports.sessions.iter().any(|report| report.age < limit && node_of(report) == Some(voter))
        };
        !self.membership.is_majority(hears_guard_of)
    }

    /// Whether several hosts, and at least half of all, are silent for the reporting voter.
    fn shows_blackout(&self, reports: &AgeReports) -> bool {
        let limit = self.promise_retry() * SILENT_INTERVALS;
        let silent = reports.sessions.iter().filter(|report| report.age >= limit).count();
        silent > 1 && silent * 2 >= self.sessions.len()
    }

    fn heard_within(&self) -> Duration {
        self.poll_every() * POLLS_UNHEARD
    }

    fn poll_due_in(&self, now: HostInstant) -> Duration {
        let Some(polled) = self.polled_at else { return Duration::ZERO };
        let rest_of_interval = self.poll_every().saturating_sub(now.longest_since(polled));
        rest_of_interval.max(self.all_fresh_for(now))
    }

    /// Whether `poll_due_in` is zero. This runs after every input, so the cheap check comes first.
    fn poll_is_due(&self, now: HostInstant) -> bool {
        let Some(polled) = self.polled_at else { return true };
        if now.longest_since(polled) < self.poll_every() {
            return false;
        }

        let is_fresh =
            |watched: &Watched| watched.majority_within(&self.membership, now, watched.ttl() / FRESH_DIVISOR);
        self.sessions.is_empty() || !self.sessions.values().all(is_fresh)
    }

    fn poll_every(&self) -> Duration {
        (self.timing.ttl() / POLLS_IN_TTL).max(self.promise_retry())
    }

    /// Returns how long all leases stay fresh without a further report; zero if any age is unknown.
    fn all_fresh_for(&self, now: HostInstant) -> Duration {
        let fresh_for = self.sessions.values().map(|watched| {
            let age = watched.lease_age(&self.membership, now);
            age.map_or(Duration::ZERO, |age| (watched.ttl() / FRESH_DIVISOR).saturating_sub(age))
        });
        fresh_for.min().unwrap_or_default()
    }

    /// The retry interval for an unanswered promise request.
    fn promise_retry(&self) -> Duration {
        Duration::from_millis(u64::from(self.timing.heartbeat_ms))
    }
}

/// The detector's timeouts.
#[derive(Clone, Copy)]
struct Pace {
    /// The retry interval for an unanswered promise request.
    promise_retry: Duration,
    /// A voter whose last report is older than this may be unreachable.
    heard_within: Duration,
}

/// Decides the next action for one session: close it, reopen it, or request promises.
fn decide(
    watched: &mut Watched,
    membership: &Membership,
    boots: &BTreeMap<NodeId, BootId>,
    now: HostInstant,
    pace: Pace,
) -> Option<Request> {
    watched.is_deferred = false;
    if watched.is_quiet(now) {
        return None;
    }

    // A promise from an earlier boot of the voter is void (R7), so the voter is asked again.
    watched.promises.retain(|voter, boot| boots.get(voter) == Some(boot));

    let OpenSession { session, reopens, .. } = watched.open;
    let may_propose = watched.proposed_at.is_none_or(|at| now.longest_since(at) >= PROPOSE_AGAIN);

    if membership.is_majority(|voter| watched.promises.contains_key(&voter)) {
        if !may_propose {
            return None;
        }
        watched.proposed_at = Some(now);

        // R7 refuses a close that includes the promise of a node without a vote.
        let of_voters = watched.promises.iter().filter(|(voter, _)| membership.contains(**voter));
        let promises = of_voters.map(|(voter, boot)| (*voter, *boot)).collect();
        return Some(Request::Close(CloseSession { session, membership: membership.id, reopens, promises }));
    }

    if watched.wants_reopening(membership, now) {
        if !may_propose {
            return None;
        }
        watched.proposed_at = Some(now);
        return Some(Request::Reopen { session, to: Reopens(reopens.0 + 1) });
    }

    if !watched.majority_expired(membership, now, pace.heard_within) {
        return None;
    }

    // R29: the session has expired, but its host may still reconnect or resume its tasks.
    if watched.outage.wait(now).is_some() {
        return None;
    }
    if watched.defers_close(membership, now, pace.heard_within) {
        watched.is_deferred = true;
        watched.outage.is_outlasted = true;
        return None;
    }

    let voters = watched.voters_to_ask(membership, now);
    if voters.is_empty() {
        return None;
    }
    for voter in &voters {
        watched.ask_again_at.insert(*voter, plus(now, pace.promise_retry));
    }
    let request = CloseRequest { session, membership: membership.id, reopens };
    Some(Request::AskPromise { voters, request })
}
