//! The lease while its tasks are frozen (LEASES.md R29).
//!
//! R3 does not need a lease to be continuous: a majority's acks of a heartbeat exclude a close for one TTL, whatever happened
//! earlier. A session whose tasks cannot run may therefore regain its lease, as long as it has not sent `Fenced`.

use std::time::Duration;

use super::votes::Vote;
use super::{HostEffect, HostLease, Phase, reached};
use crate::id::NodeId;
use crate::lease::message::{Probe, ProbeReply};
use crate::lease::rules::Rules;
use crate::time::HostInstant;

/// Freezing starts this many heartbeat periods before killing would.
const LEAD_IN_HEARTBEATS: u32 = 2;
/// The lead is at most this fraction of the usable lease, so that tight timing does not freeze tasks between two renewals.
const LEAD_DIVISOR: u32 = 4;

/// The state of a session that has frozen tasks.
#[derive(Clone, Debug)]
pub(super) struct Suspension {
    /// When killing starts unless the lease has been renewed.
    until: HostInstant,
    /// The voters that have answered a probe since the last heartbeat.
    answered: Vec<NodeId>,
}

impl<R: Rules> HostLease<R> {
    /// The time that the guard has to freeze its tasks and to prove it, before killing would start.
    #[must_use]
    pub fn suspension_lead(&self) -> Duration {
        (self.period() * LEAD_IN_HEARTBEATS).min(self.usable_lease() / LEAD_DIVISOR)
    }

    /// When the guard must start to freeze its tasks. `None` before the first lease.
    #[must_use]
    pub fn suspend_at(&self) -> Option<HostInstant> {
        let lead_ns = u64::try_from(self.suspension_lead().as_nanos()).unwrap_or(u64::MAX);
        self.kill_at().map(|at| HostInstant {
            boottime_ns: at.boottime_ns.saturating_sub(lead_ns),
            raw_ns: at.raw_ns.saturating_sub(lead_ns),
        })
    }

    /// Whether the lease is valid, but about to expire.
    pub fn must_suspend(&mut self, now: HostInstant) -> bool {
        self.phase(now) == Phase::Active && self.suspend_at().is_some_and(|at| reached(now, at))
    }

    /// Whether frozen tasks may run again, once their kill timers are armed for this lease and that is confirmed.
    pub fn may_resume(&mut self, now: HostInstant) -> bool {
        self.phase(now) == Phase::Active && !self.must_suspend(now)
    }

    /// Records that tasks are proven to be frozen, and may stay so until `until`. Returns whether their kill timer may be
    /// postponed, which is never the case once killing has begun.
    pub fn tasks_frozen(&mut self, now: HostInstant, until: HostInstant) -> bool {
        if !matches!(self.phase(now), Phase::Active | Phase::Suspended) {
            return false;
        }

        let suspension = self.suspension.get_or_insert(Suspension { until, answered: Vec::new() });
        suspension.until = suspension.until.latest(until);
        true
    }

    /// Records that the tasks are about to run again. Returns false, and changes nothing, unless they may.
    pub fn resume(&mut self, now: HostInstant) -> bool {
        let may_resume = self.may_resume(now);
        if may_resume {
            self.suspension = None;
        }
        may_resume
    }

    /// Records that a kill timer has fired, which it does slightly before `deadline − K`.
    pub fn lapse(&mut self, now: HostInstant) {
        if self.phase(now) <= Phase::Active {
            self.phase = self.phase_without_lease(now);
        }
    }

    /// Returns the probe to send to every target, or `None` outside a suspension.
    pub fn probe(&mut self, now: HostInstant) -> Option<Probe> {
        if self.phase(now) != Phase::Suspended {
            return None;
        }

        let seq = self.sends.record(now);
        Some(Probe { tenure: self.grant.tenure, seq, list: self.grant.list.version() })
    }

    pub(super) fn phase_without_lease(&self, now: HostInstant) -> Phase {
        let may_wait = self.suspension.as_ref().is_some_and(|suspension| !reached(now, suspension.until));
        if may_wait { Phase::Suspended } else { Phase::Killing }
    }

    /// Heartbeats keep the session open, so they need evidence that their acks will arrive. A guard that can send but not
    /// receive would otherwise prevent the failover of its frozen tasks.
    pub(super) fn is_majority_reachable(&self) -> bool {
        let Some(suspension) = &self.suspension else { return false };
        self.grant.list.membership.is_majority(|voter| suspension.answered.contains(&voter))
    }

    pub(super) fn forget_probe_replies(&mut self) {
        if let Some(suspension) = &mut self.suspension {
            suspension.answered.clear();
        }
    }

    pub(super) fn on_probe_reply(&mut self, now: HostInstant, reply: &ProbeReply) -> HostEffect {
        let membership = &self.grant.list.membership;

        // An ack that takes as long as this reply must still allow a resume.
        let max_delay = self.usable_lease().saturating_sub(self.suspension_lead() + self.period());
        let is_prompt = self.sends.get(reply.seq).is_some_and(|sent| now.longest_since(sent) < max_delay);
        if let Some(suspension) = &mut self.suspension
            && is_prompt
            && membership.contains(reply.voter)
            && !suspension.answered.contains(&reply.voter)
        {
            suspension.answered.push(reply.voter);
        }

        if R::PROBE_RENEWS_NOTHING {
            return HostEffect::default();
        }

        // Only a mutant counts the reply as an ack.
        self.votes.record(Vote {
            voter: reply.voter,
            membership: membership.id,
            seq: reply.seq,
            grant: None,
        });
        HostEffect { renewed: self.renew(now), ..HostEffect::default() }
    }

    /// The time from a heartbeat to the kill, under the shortest lease that the session has now.
    fn usable_lease(&self) -> Duration {
        let lease_ms = self.held.map_or(self.grant.ttl_ms, |held| held.limit_ms);
        Duration::from_millis(lease_ms.saturating_sub(self.grant.kill_budget_ms).into())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{ack, active, at, closed, tenure};
    use super::*;
    use crate::lease::message::Answer;

    /// The lease of [`active`], whose tasks may stay frozen until 60 s.
    fn suspended() -> HostLease {
        let mut lease = active();
        assert!(!lease.must_suspend(at(849)) && lease.must_suspend(at(850)));
        assert!(lease.tasks_frozen(at(851), at(60_000)));
        assert!(!lease.may_start(at(852)));
        assert_eq!(lease.phase(at(950)), Phase::Suspended);
        lease
    }

    /// Sends a probe that these voters answer after `delay_ms`.
    fn probe(lease: &mut HostLease, ms: u64, voters: &[u64], delay_ms: u64) {
        let seq = lease.probe(at(ms)).expect("the session is suspended").seq;
        for voter in voters {
            let reply = Answer::ProbeReply(ProbeReply { tenure: tenure(), voter: NodeId(*voter), seq });
            assert_eq!(lease.on_answer(at(ms + delay_ms), &reply), HostEffect::default());
        }
    }

    #[test]
    fn a_heartbeat_follows_each_prompt_majority_of_probe_replies() {
        let mut lease = suspended();
        probe(&mut lease, 2000, &[1, 1, 7], 1);
        assert_eq!(lease.heartbeat(at(2001), true), None);
        probe(&mut lease, 3000, &[2], 800);
        assert_eq!(lease.heartbeat(at(3801), true), None, "an ack that is so late allows no resume");
        probe(&mut lease, 4000, &[2], 1);
        assert_eq!(lease.send_due_in(at(4001)), Some(Duration::ZERO));
        assert!(lease.heartbeat(at(4001), true).is_some());
        assert_eq!((lease.heartbeat(at(4051), true), lease.fenced(at(4051))), (None, None));
        assert!(!lease.resume(at(4052)));
    }

    #[test]
    fn tasks_resume_under_a_lease_that_counts_from_the_send() {
        let mut lease = suspended();
        probe(&mut lease, 5000, &[1, 2], 1);
        let seq = lease.heartbeat(at(5001), true).expect("a majority has answered").seq;
        lease.on_answer(at(5100), &ack(1, seq, 5));
        assert!(!lease.resume(at(5100)), "one ack is no majority");
        assert!(lease.on_answer(at(5200), &ack(3, seq, 5)).renewed);
        assert_eq!(lease.deadline(), Some(at(6001)));
        assert!(lease.resume(at(5200)) && lease.may_start(at(5200)));
        assert_eq!(lease.phase(at(5951)), Phase::Killing, "the earlier proof does not count again");
    }

    #[test]
    fn a_suspension_ends_at_its_limit_and_never_begins_after_killing_has() {
        let mut lease = suspended();
        assert_eq!([59_999, 60_000].map(|ms| lease.phase(at(ms))), [Phase::Suspended, Phase::Killing]);
        let mut late = active();
        assert!(!late.tasks_frozen(at(950), at(60_000)));
        assert_eq!(late.phase(at(951)), Phase::Killing);
    }

    #[test]
    fn a_closed_session_is_killed_and_then_sends_fenced() {
        let mut lease = suspended();
        assert!(lease.on_answer(at(3000), &closed()).kill);
        lease.on_answer(at(3001), &closed());
        lease.nothing_left(at(3010));
        assert!(lease.fenced(at(3010)).is_some());
        lease.on_answer(at(3020), &closed());
        assert_eq!(lease.phase(at(3020)), Phase::Ended);
    }
}
