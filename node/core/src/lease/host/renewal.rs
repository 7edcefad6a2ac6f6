//! The effect of an ack on the guard's voter list, epoch and deadline (LEASES.md R3, R15).

use std::sync::Arc;

use super::votes::Vote;
use super::{HeldEpoch, HostEffect, HostLease, Phase, is_named, reached};
use crate::id::Epoch;
use crate::lease::message::{Ack, VoterList};
use crate::lease::rules::Rules;
use crate::lease::terms::AckTerms;
use crate::time::HostInstant;

/// A larger heartbeat period or kill budget takes effect once this many periods fit before the kill.
const MARGIN_IN_HEARTBEATS: u64 = 2;

impl<R: Rules> HostLease<R> {
    pub(super) fn on_ack(&mut self, now: HostInstant, ack: &Ack) -> HostEffect {
        let mut effect = HostEffect { release: ack.release, ..HostEffect::default() };
        if self.sends.get(ack.seq).is_none() {
            // Ignore the ack: this session never sent that heartbeat, or sent it too long ago to renew the lease.
            return HostEffect::default();
        }
        if let Some(list) = ack.list.as_ref().filter(|_| R::FOLLOWS_MEMBERSHIP) {
            self.on_list(ack, list, &mut effect);
        }
        if self.heard_of(ack.voter) {
            effect.shortened = ack.terms.is_some_and(|terms| self.adopt_epoch(now, terms));
            let membership = ack.list_version.membership;
            let grant = ack.terms.map(|terms| (terms.epoch, terms.grant_ms));
            self.votes.record(Vote { voter: ack.voter, membership, seq: ack.seq, grant });
        }
        if self.renew(now) {
            self.base_seq = ack.seq;
            effect.renewed = true;
        }
        effect.renewed |= effect.shortened;
        effect
    }

    /// R3: records the list that the voter vouches for. Adopts a newer list, its ID and contents together, once a majority of
    /// the current list vouches for it.
    fn on_list(&mut self, ack: &Ack, list: &Arc<VoterList>, effect: &mut HostEffect) {
        let held = self.grant.list.version();
        if list.version() != ack.list_version || !self.heard_of(ack.voter) {
            return;
        }
        if !self.offers.record(held, ack.voter, list) {
            return;
        }
        if let Some(adopted) = self.offers.adoptable::<R>(&self.grant.list) {
            self.offers.forget_older(adopted.version());
            self.grant.list = Arc::unwrap_or_clone(adopted);
            effect.list_adopted = true;
        }
        effect.targets_changed = self.list_targets();
        let list = &self.grant.list;
        let offers = &self.offers;
        self.votes.retain(|voter| is_named(list, offers, voter));
    }

    /// R15: adopts a newer epoch. One ack is enough, because it repeats a committed entry. Returns whether the deadline
    /// moved to an earlier time.
    fn adopt_epoch(&mut self, now: HostInstant, terms: AckTerms) -> bool {
        if terms.epoch <= self.held.map_or(Epoch(0), |held| held.epoch) {
            return false;
        }
        let was_confirmed = self.unconfirmed_epoch().is_none();
        self.held = Some(HeldEpoch::adopt(self.held, self.grant.ttl_ms, terms));
        self.grant.heartbeat_ms = self.grant.heartbeat_ms.min(terms.heartbeat_ms);
        self.grant.kill_budget_ms = self.grant.kill_budget_ms.min(terms.kill_budget_ms);
        let before = self.deadline;
        if R::NEW_EPOCH_SHORTENS_LEASE {
            self.deadline = before.map(|deadline| deadline.earliest(now.plus_ms(terms.limit_ms.into())));
        }
        let shortened = self.deadline != before;
        if was_confirmed && !shortened {
            self.confirm_epoch(terms.epoch);
        }
        shortened
    }

    /// R3, R15: extends the deadline to the latest time that a majority of the membership held covers, each voter up to the
    /// send time of its newest acked heartbeat plus its grant. Returns whether the deadline moved.
    pub(super) fn renew(&mut self, now: HostInstant) -> bool {
        let membership = &self.grant.list.membership;
        let covers = |vote: &Vote| {
            let (epoch, grant_ms) = vote.grant.unwrap_or((Epoch(0), self.grant.ttl_ms));
            let worth_ms = self.held.map_or(self.grant.ttl_ms, |held| held.worth_ms::<R>(epoch, grant_ms));
            Some(R::lease_base(self.sends.get(vote.seq)?, now).plus_ms(worth_ms.into()))
        };
        let until = if R::LEASE_NEEDS_MAJORITY {
            let counts = |vote: &Vote| !R::FOLLOWS_MEMBERSHIP || vote.membership == membership.id;
            self.votes.majority_covers(membership, |vote| covers(vote).filter(|_| counts(vote)))
        } else {
            self.votes.iter().filter_map(|vote| covers(&vote)).reduce(HostInstant::latest)
        };
        // Acks that were delayed by nearly a TTL grant a lease whose kill time has already passed.
        let Some(until) = until.filter(|until| !reached(now, self.kill_at_of(*until))) else { return false };
        let deadline = self.deadline.map_or(until, |known| known.latest(until));
        let moved = self.deadline.replace(deadline) != Some(deadline);
        self.phase = Phase::Active;
        self.adopt_larger_timing(now, deadline) || moved
    }

    /// R15: a larger kill budget moves the kill to an earlier time, so it waits for a lease that has room for it. Returns
    /// whether the timing changed.
    fn adopt_larger_timing(&mut self, now: HostInstant, deadline: HostInstant) -> bool {
        let Some(HeldEpoch { heartbeat_ms, kill_budget_ms, .. }) = self.held else { return false };
        let room_ms = u64::from(kill_budget_ms) + MARGIN_IN_HEARTBEATS * u64::from(heartbeat_ms);
        let differs = (heartbeat_ms, kill_budget_ms) != (self.grant.heartbeat_ms, self.grant.kill_budget_ms);
        let adopts = differs && !reached(now.plus_ms(room_ms), deadline);
        if adopts {
            self.grant.heartbeat_ms = heartbeat_ms;
            self.grant.kill_budget_ms = kill_budget_ms;
        }
        adopts
    }
}
