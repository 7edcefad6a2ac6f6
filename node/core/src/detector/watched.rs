//! The leader's view of one open session: the voters' latest age reports, extrapolated to the present, and their promises.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::deferral::Deferral;
use super::outage::Outage;
use super::{OLDEST_KEPT, OVERDUE_DIVISOR};
use crate::id::{BootId, NodeId, Reopens};
use crate::lease::membership::{MAX_VOTERS, Membership, majority_of};
use crate::lease::voter::{AgentHeard, GuardReport, OpenSession};
use crate::time::{HostInstant, closing_age_ms};

/// A voter's latest report on the session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reported {
    pub(super) age: Duration,
    /// The age without clock slew, or else `age`.
    pub(super) raw_age: Duration,
    /// The age at which the voter may promise: W, or more under a longer grant (R15).
    pub(super) closing_age: Duration,
    pub(super) promised: Option<Reopens>,
    /// The agent's presence.
    pub(super) agent: AgentHeard,
    /// The sequence number of the heartbeat that reported `agent`.
    pub(super) seq: u64,
    /// The voter has received a heartbeat since it started.
    pub(super) has_heard: bool,
    /// When the leader received it.
    pub(super) at: HostInstant,
}

impl Reported {
    pub(super) fn age_at(&self, now: HostInstant) -> Duration {
        self.age + now.longest_since(self.at)
    }

    /// Whether the leader has received it within `heard_within`.
    pub(super) fn is_recent(&self, now: HostInstant, heard_within: Duration) -> bool {
        now.longest_since(self.at) <= heard_within
    }

    fn is_expired(&self, now: HostInstant) -> bool {
        self.age_at(now) >= self.closing_age
    }
}

/// The guard's state according to the newest heartbeat that any voter reported.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewestGuard {
    /// The sequence number of that heartbeat.
    pub(super) seq: u64,
    pub(super) report: GuardReport,
}

/// A lease age, and when it was observed.
#[derive(Clone, Copy, Debug)]
struct ObservedAge {
    age: Duration,
    at: HostInstant,
}

/// One open session.
#[derive(Clone, Debug)]
pub(super) struct Watched {
    pub(super) open: OpenSession,
    /// One report per voter. A `Vec` suits them, because they are few and are looked up after every input.
    pub(super) reports: Vec<(NodeId, Reported)>,
    /// Promises under the current membership and reopen count.
    pub(super) promises: BTreeMap<NodeId, BootId>,
    /// The earliest time at which each voter may be asked again for its promise.
    pub(super) ask_again_at: BTreeMap<NodeId, HostInstant>,
    /// When a close or a reopen was last requested.
    pub(super) proposed_at: Option<HostInstant>,
    pub(super) guard: Option<NewestGuard>,
    pub(super) outage: Outage,
    pub(super) deferral: Deferral,
    /// See [`super::Detector::is_deferred`].
    pub(super) is_deferred: bool,
    /// The highest recent lease age.
    oldest: Option<ObservedAge>,
}

impl Watched {
    pub(super) fn new(open: OpenSession) -> Self {
        Self {
            open,
            reports: Vec::new(),
            promises: BTreeMap::new(),
            ask_again_at: BTreeMap::new(),
            proposed_at: None,
            guard: None,
            outage: Outage::default(),
            deferral: Deferral::default(),
            is_deferred: false,
            oldest: None,
        }
    }

    /// Discards all promises, after a membership change or a reopen.
    pub(super) fn void_promises(&mut self) {
        self.promises.clear();
        self.ask_again_at.clear();
        self.proposed_at = None;
    }

    /// The closing age W.
    pub(super) fn closing_age(&self) -> Duration {
        Duration::from_millis(closing_age_ms(self.ttl_ms()))
    }

    pub(super) fn ttl(&self) -> Duration {
        Duration::from_millis(u64::from(self.ttl_ms()))
    }

    /// The TTL outside a pause. A guard without epochs keeps the TTL with which its session was opened.
    fn ttl_ms(&self) -> u32 {
        let has_epochs = self.guard.is_none_or(|guard| guard.report.lease.is_some());
        match self.open.terms {
            Some(terms) if has_epochs => terms.timing.ttl_ms,
            Some(_) | None => self.open.ttl_ms,
        }
    }

    /// The lease age at which the session becomes overdue.
    pub(super) fn overdue_age(&self) -> Duration {
        self.ttl() / OVERDUE_DIVISOR
    }

    /// Extrapolates a voter's reported age to `now`. If the voter has acked since, the true age is lower, and the voter reveals
    /// that when it is asked for a promise.
    pub(super) fn age_at(&self, voter: NodeId, now: HostInstant) -> Option<Duration> {
        self.report_of(voter).map(|report| report.age_at(now))
    }

    /// Stores a voter's report, replacing its previous one.
    pub(super) fn report(&mut self, voter: NodeId, report: Reported) {
        match self.reports.iter_mut().find(|(known, _)| *known == voter) {
            Some((_, former)) => *former = report,
            None => self.reports.push((voter, report)),
        }
    }

    /// Records the lease age if it is the highest recent one. Does nothing until a majority has answered the latest poll,
    /// because until then the age is only extrapolated from older reports.
    ///
    /// A gap in the heartbeats is forgotten if a blackout explains it, because it then says nothing about this host.
    pub(super) fn note_age(
        &mut self,
        membership: &Membership,
        asked: Option<HostInstant>,
        blackout_at: Option<HostInstant>,
        now: HostInstant,
    ) {
        // Under a longer lease, a gap in the heartbeats says nothing about the configured TTL.
        if self.open.terms.is_some_and(|terms| terms.may_exceed_ttl()) {
            return;
        }
        let Some(age) = self.lease_age(membership, now) else { return };

        let is_in_gap = |at: HostInstant| age > now.longest_since(at);
        // A leader that was elected after a blackout has not seen it.
        let has_expired_before = age >= self.ttl() && self.outage.first_quorum.is_some_and(is_in_gap);
        if blackout_at.is_some_and(is_in_gap) || has_expired_before {
            if self.oldest.is_some_and(|oldest| is_in_gap(oldest.at)) {
                self.oldest = None;
            }
            return;
        }

        let is_highest = self.oldest_since(now).is_none_or(|oldest| age > oldest);
        let has_answered = |voter| {
            self.report_of(voter).is_some_and(|report| asked.is_none_or(|asked| reached(report.at, asked)))
        };
        if is_highest && membership.is_majority(has_answered) {
            self.oldest = Some(ObservedAge { age, at: now });
        }
    }

    /// Returns the highest lease age that is still remembered.
    pub(super) fn oldest_since(&self, now: HostInstant) -> Option<Duration> {
        let oldest = self.oldest?;
        (now.longest_since(oldest.at) < OLDEST_KEPT).then_some(oldest.age)
    }

    pub(super) fn report_of(&self, voter: NodeId) -> Option<&Reported> {
        self.reports.iter().find(|(known, _)| *known == voter).map(|(_, report)| report)
    }

    /// Whether the session certainly needs no action: no voter has promised or reached W. This fast path runs after every
    /// input, and is usually true.
    pub(super) fn is_quiet(&self, now: HostInstant) -> bool {
        let quiet = |report: &Reported| report.promised.is_none() && !report.is_expired(now);
        self.promises.is_empty() && self.reports.iter().all(|(_, report)| quiet(report))
    }

    /// Whether a majority (of both voter sets, if joint) has reached W and has reported within `heard_within`. The reports must
    /// be recent because every session appears expired to a partitioned leader. The voters on its side, including its own,
    /// would promise to close sessions that the majority still acks. Until each session is reopened (R9), their acks would be
    /// missing if a voter of that majority failed.
    pub(super) fn majority_expired(
        &self,
        membership: &Membership,
        now: HostInstant,
        heard_within: Duration,
    ) -> bool {
        let counts = |report: &Reported| report.is_expired(now) && report.is_recent(now, heard_within);
        membership.is_majority(|voter| self.report_of(voter).is_some_and(counts))
    }

    /// Whether a majority (of both voter sets, if joint) has reported within `heard_within`.
    pub(super) fn has_quorum(
        &self,
        membership: &Membership,
        now: HostInstant,
        heard_within: Duration,
    ) -> bool {
        let is_recent = |report: &Reported| report.is_recent(now, heard_within);
        membership.is_majority(|voter| self.report_of(voter).is_some_and(is_recent))
    }

    /// Whether a majority (of both voter sets, if joint) may promise, and reached W at least `time` ago.
    pub(super) fn majority_expired_for(
        &self,
        membership: &Membership,
        now: HostInstant,
        time: Duration,
    ) -> bool {
        let expired =
            |report: &Reported| report.is_expired(now) && report.age_at(now) >= self.closing_age() + time;
        membership.is_majority(|voter| self.report_of(voter).is_some_and(expired))
    }

    pub(super) fn any_expired(&self, now: HostInstant) -> bool {
        self.reports.iter().any(|(_, report)| report.is_expired(now))
    }

    /// Whether the voter has promised under the current reopen count, to this leader or to an earlier one.
    pub(super) fn has_promised(&self, voter: NodeId) -> bool {
        let reported = self.report_of(voter).and_then(|report| report.promised);
        reported == Some(self.open.reopens) || self.promises.contains_key(&voter)
    }

    /// See [`super::Detector::is_heard`]. A voter that has restarted reports a low age without any heartbeat (R6).
    pub(super) fn is_heard(&self, membership: &Membership) -> Option<bool> {
        let is_late = |report: &Reported| report.age >= self.overdue_age();
        let is_fresh = |report: &Reported| !is_late(report) && report.agent != AgentHeard::Nothing;

        if membership.is_majority(|voter| self.report_of(voter).is_some_and(is_late)) {
            Some(false)
        } else if membership.is_majority(|voter| self.report_of(voter).is_some_and(is_fresh)) {
            Some(true)
        } else {
            None
        }
    }

    /// Whether a majority (of both voter sets, if joint) has acked within `age`.
    pub(super) fn majority_within(&self, membership: &Membership, now: HostInstant, age: Duration) -> bool {
        membership.is_majority(|voter| self.age_at(voter, now).is_some_and(|known| known < age))
    }

    /// Returns the lease age: the lowest age within which a majority (of both voter sets, if joint) has acked. `None` until a
    /// majority has reported.
    pub(super) fn lease_age(&self, membership: &Membership, now: HostInstant) -> Option<Duration> {
        let mut oldest = None;
        for voters in &membership.configs {
            let majority_age = self.ages_of(voters, now).least(majority_of(voters.len()))?;
            oldest = oldest.max(Some(majority_age));
        }
        oldest
    }

    /// See [`super::Detector::silence`].
    pub(super) fn silence(&self, membership: &Membership, now: HostInstant) -> Option<Duration> {
        let informed = self.reports.iter().filter(|(_, report)| report.has_heard);
        let newest = informed.map(|(_, report)| report.age_at(now)).min()?;
        Some(newest.max(self.lease_age(membership, now).unwrap_or_default()))
    }

    /// Returns the time until a majority (of both voter sets, if joint) reaches W, assuming no further acks.
    pub(super) fn majority_expires_in(&self, membership: &Membership, now: HostInstant) -> Option<Duration> {
        let mut longest = None;
        for voters in &membership.configs {
            let mut waits = Ages::default();
            for report in voters.iter().filter_map(|voter| self.report_of(*voter)) {
                waits.insert(report.closing_age.saturating_sub(report.age_at(now)));
            }

            let majority_wait = waits.least(majority_of(voters.len()))?;
            longest = longest.max(Some(majority_wait));
        }
        longest
    }

    /// Returns the ages that these voters have reported, extrapolated to `now`.
    fn ages_of(&self, voters: &BTreeSet<NodeId>, now: HostInstant) -> Ages {
        let mut ages = Ages::default();
        for age in voters.iter().filter_map(|voter| self.age_at(*voter, now)) {
            ages.insert(age);
        }
        ages
    }

    /// Whether a minority has promised by mistake (R9): some voter has promised, while a majority that has not keeps acking.
    pub(super) fn wants_reopening(&self, membership: &Membership, now: HostInstant) -> bool {
        let fresh = |voter: NodeId| self.age_at(voter, now).is_some_and(|age| age < self.overdue_age());
        membership.configs.iter().flatten().any(|voter| self.has_promised(*voter))
            && membership.is_majority(|voter| fresh(voter) && !self.has_promised(voter))
    }

    /// Returns the voters that have reached W, have not promised, and are due for a promise request.
    pub(super) fn voters_to_ask(&self, membership: &Membership, now: HostInstant) -> Vec<NodeId> {
        let should_ask = |voter: &NodeId| {
            let is_expired = self.report_of(*voter).is_some_and(|report| report.is_expired(now));
            let is_due = self.ask_again_at.get(voter).is_none_or(|at| reached(now, *at));
            is_expired && !self.promises.contains_key(voter) && is_due
        };
        membership.voters().into_iter().filter(should_ask).collect()
    }

    /// Returns the agent's presence according to the voters with a fresh age: present, or the shortest reported absence. A
    /// fresh age does not imply a recent heartbeat, because R6 resets ages without one. `Present` therefore holds only if no
    /// newer heartbeat reports an absence.
    pub(super) fn agent(&self, now: HostInstant) -> AgentHeard {
        let mut newest_present_seq: Option<u64> = None;
        let mut newest_absent_seq: Option<u64> = None;
        let mut shortest_absence = Duration::MAX;

        for (_, report) in &self.reports {
            if report.age_at(now) >= self.overdue_age() {
                continue;
            }
            match report.agent {
                AgentHeard::Nothing => {}
                AgentHeard::Present => newest_present_seq = newest_present_seq.max(Some(report.seq)),
                AgentHeard::Absent(time) => {
                    newest_absent_seq = newest_absent_seq.max(Some(report.seq));
                    shortest_absence = shortest_absence.min(time);
                }
            }
        }

        // `None` is less than any sequence number.
        if newest_absent_seq > newest_present_seq {
            AgentHeard::Absent(shortest_absence)
        } else if newest_present_seq.is_some() {
            AgentHeard::Present
        } else {
            AgentHeard::Nothing
        }
    }
}

/// The ages of one voter set, in ascending order. The detector builds this after every input, so it does not allocate.
#[derive(Default)]
struct Ages {
    ages: [Duration; MAX_VOTERS],
    len: usize,
}

impl Ages {
    fn insert(&mut self, age: Duration) {
        if self.len == MAX_VOTERS {
            return;
        }

        let mut at = self.len;
        while at > 0 && self.ages[at - 1] > age {
            self.ages[at] = self.ages[at - 1];
            at -= 1;
        }
        self.ages[at] = age;
        self.len += 1;
    }

    /// Returns the `count`-th lowest age.
    fn least(&self, count: usize) -> Option<Duration> {
        self.ages[..self.len].get(count.checked_sub(1)?).copied()
    }
}

/// Whether either clock has reached `at`.
pub(super) fn reached(now: HostInstant, at: HostInstant) -> bool {
    now.boottime_ns >= at.boottime_ns || now.raw_ns >= at.raw_ns
}

/// Returns `now` plus `after`, on both clocks.
pub(super) fn plus(now: HostInstant, after: Duration) -> HostInstant {
    let after_ns = u64::try_from(after.as_nanos()).unwrap_or(u64::MAX);
    HostInstant {
        boottime_ns: now.boottime_ns.saturating_add(after_ns),
        raw_ns: now.raw_ns.saturating_add(after_ns),
    }
}
