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
    /// Processes an ack. The caller has checked that killing has not begun (R4).
    pub(super) fn on_ack(&mut self, now: HostInstant, ack: &Ack) -> HostEffect {
        if self.sends.get(ack.seq).is_none() {
            // Ignore the ack: this session never sent that heartbeat, or sent it too long ago to renew the lease.
            return HostEffect::default();
        }
        let mut effect = HostEffect { release: ack.release, ..HostEffect::default() };

        if R::FOLLOWS_MEMBERSHIP
            && let Some(list) = &ack.list
        {
            self.on_list(ack, list, &mut effect);
        }

        if self.heard_of(ack.voter) {
            if let Some(terms) = ack.terms {
                effect.shortened = self.adopt_epoch(now, terms);
            }
            self.votes.record(Vote {
                voter: ack.voter,
                membership: ack.list_version.membership,
                seq: ack.seq,
                grant: ack.terms.map(|terms| (terms.epoch, terms.grant_ms)),
            });
        }

        let is_renewed = self.renew(now);
        if is_renewed {
            // Only the saved state has this number, because a guard of 0.6.0 requires it.
            self.base_seq = ack.seq;
        }
        // The kernel timers must also follow a deadline that has moved to an earlier time.
        effect.renewed = is_renewed || effect.shortened;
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

        // The number of votes is bounded, so former voters must make room for new ones.
        self.votes.retain(|voter| is_named(&self.grant.list, &self.offers, voter));
    }

    /// R15: adopts a newer epoch. One ack is enough, because it repeats a committed entry. Returns whether the deadline
    /// moved to an earlier time.
    fn adopt_epoch(&mut self, now: HostInstant, terms: AckTerms) -> bool {
        if terms.epoch <= self.held.map_or(Epoch(0), |held| held.epoch) {
            return false;
        }

        let was_confirmed = self.unconfirmed_epoch().is_none();
        self.held = Some(HeldEpoch::adopt(self.held, self.grant.ttl_ms, terms));

        // Smaller values apply at once. Larger ones wait for `adopt_larger_timing`.
        self.grant.heartbeat_ms = self.grant.heartbeat_ms.min(terms.heartbeat_ms);
        self.grant.kill_budget_ms = self.grant.kill_budget_ms.min(terms.kill_budget_ms);

        let previous_deadline = self.deadline;
        if R::NEW_EPOCH_SHORTENS_LEASE
            && let Some(deadline) = previous_deadline
        {
            let limit = now.plus_ms(terms.limit_ms.into());
            self.deadline = Some(deadline.earliest(limit));
        }
        let shortened = self.deadline != previous_deadline;

        // If no timer can be armed beyond the new limit, the confirmation need not wait for the shims.
        if was_confirmed && !shortened {
            self.confirm_epoch(terms.epoch);
        }
        shortened
    }

    /// R3, R15: extends the deadline to the latest time that a majority of the membership held covers, each voter up to the
    /// send time of its newest acked heartbeat plus its grant. Returns whether the deadline or the timing has changed, so that
    /// the timers must be armed again.
    pub(super) fn renew(&mut self, now: HostInstant) -> bool {
        let Some(until) = self.covered_until(now) else { return false };

        // Acks that were delayed by nearly a TTL grant a lease whose kill time has already passed.
        if reached(now, self.kill_at_of(until)) {
            return false;
        }

        let deadline = self.deadline.map_or(until, |known| known.latest(until));
        let moved = self.deadline != Some(deadline);
        self.deadline = Some(deadline);
        self.phase = Phase::Active;

        let timing_changed = self.adopt_larger_timing(now, deadline);
        moved || timing_changed
    }

    /// R3: the latest time that a majority covers with acks that name the adopted membership.
    fn covered_until(&self, now: HostInstant) -> Option<HostInstant> {
        if !R::LEASE_NEEDS_MAJORITY {
            let ends = self.votes.iter().filter_map(|vote| self.end_of_grant(&vote, now));
            return ends.reduce(HostInstant::latest);
        }

        let membership = &self.grant.list.membership;
        self.votes.majority_covers(membership, |vote| {
            if R::FOLLOWS_MEMBERSHIP && vote.membership != membership.id {
                return None;
            }
            self.end_of_grant(vote, now)
        })
    }

    /// The time up to which one vote covers the lease; `None` if the send time of its heartbeat is no longer known.
    fn end_of_grant(&self, vote: &Vote, now: HostInstant) -> Option<HostInstant> {
        let sent = self.sends.get(vote.seq)?;

        // R15: until an epoch is known, every vote is worth the session's TTL. A grant of an older epoch may be worth less
        // than it states.
        let (epoch, grant_ms) = vote.grant.unwrap_or((Epoch(0), self.grant.ttl_ms));
        let worth_ms = self.held.map_or(self.grant.ttl_ms, |held| held.worth_ms::<R>(epoch, grant_ms));
        Some(R::lease_base(sent, now).plus_ms(worth_ms.into()))
    }

    /// R15: a larger kill budget moves the kill to an earlier time, so it waits for a lease that has room for it. Returns
    /// whether the timing changed.
    fn adopt_larger_timing(&mut self, now: HostInstant, deadline: HostInstant) -> bool {
        let Some(HeldEpoch { heartbeat_ms, kill_budget_ms, .. }) = self.held else { return false };
        if heartbeat_ms == self.grant.heartbeat_ms && kill_budget_ms == self.grant.kill_budget_ms {
            return false;
        }

        let room_ms = u64::from(kill_budget_ms) + MARGIN_IN_HEARTBEATS * u64::from(heartbeat_ms);
        let lacks_room = reached(now.plus_ms(room_ms), deadline);
        if lacks_room {
            return false;
        }

        self.grant.heartbeat_ms = heartbeat_ms;
        self.grant.kill_budget_ms = kill_budget_ms;
        true
    }
}
