//! The barrier of a primary, and changes of the quorum (P9, P10).

use std::collections::BTreeSet;
use std::time::Duration;

use super::rules::Rules;
use super::{Change, Context, MemberId, Quorum, ReplicaSet, slots};
use crate::spec::WhenAlone;

/// How long a running standby may be disconnected before `when_alone = "go-on"` stops waiting for it.
const RECONNECT_TIME: Duration = Duration::from_secs(5);
/// How long the target of a switchover may take to catch up, including the primary's checkpoint.
const SWITCHOVER_TIME: Duration = Duration::from_secs(120);

impl Quorum {
    pub(super) fn alone(primary: MemberId) -> Self {
        Self { members: [primary].into(), confirmed_by: 0 }
    }

    /// The members of both quorums, with the lower number of confirmations. An election that satisfies the result also
    /// satisfies `self`, so it can take the place of `self` at any time.
    fn widened(&self, other: &Self) -> Self {
        Self {
            members: &self.members | &other.members,
            confirmed_by: self.confirmed_by.min(other.confirmed_by),
        }
    }

    fn count(&self, counts: impl Fn(MemberId) -> bool) -> u32 {
        self.members.iter().map(|id| u32::from(counts(*id))).sum()
    }
}

impl ReplicaSet {
    /// The quorum that the primary is directed to use.
    #[must_use]
    pub fn active_quorum(&self) -> &Quorum {
        self.next_quorum.as_ref().unwrap_or(&self.quorum)
    }

    /// Whether a member belongs to the quorum, or to the one that is replacing it.
    #[must_use]
    pub fn is_in_quorum(&self, id: MemberId) -> bool {
        self.quorum.members.contains(&id) || self.active_quorum().members.contains(&id)
    }

    /// The number of standbys in the active quorum that replicate from the primary.
    #[must_use]
    pub fn confirming_standbys(&self, context: &Context) -> u32 {
        self.active_quorum().count(|id| self.is_streaming(context, id))
    }

    /// Both quorums stay recorded, so a change can be reversed at any time.
    pub(super) fn reverse_quorum_change(&mut self) {
        if let Some(next) = &mut self.next_quorum {
            std::mem::swap(&mut self.quorum, next);
            self.renew_barrier();
        }
    }

    /// Takes the steps that wait for standbys to reach the barrier.
    pub(super) fn pass_barrier<R: Rules>(&mut self, context: &Context, changes: &mut Vec<Change>) {
        let is_reported = self.barrier().is_some();
        let quorum = self.active_quorum();
        let is_confirmed =
            is_reported && quorum.count(|id| self.has_reached_barrier(id)) >= quorum.confirmed_by;

        // P10: the new quorum now has every write that the old one has acknowledged.
        let may_drop_old_quorum = is_confirmed || (is_reported && !R::CHANGE_NEEDS_BARRIER);
        if may_drop_old_quorum && let Some(next) = self.next_quorum.take() {
            if next != self.quorum {
                changes.push(Change::QuorumChanged);
            }
            self.quorum = next;
        }

        // P9: a second failover can no longer discard the records that the primary has inherited.
        let may_open = is_confirmed || (is_reported && !R::OPEN_NEEDS_BARRIER);
        if may_open
            && let Some(primary) = self.primary_mut()
            && !primary.is_open
        {
            primary.is_open = true;
            changes.push(Change::Opened(primary.member));
        }

        self.advance_switchover(context, changes);
    }

    /// Whether a standby has reached the current barrier.
    fn has_reached_barrier(&self, id: MemberId) -> bool {
        let Some(barrier) = self.barrier() else { return false };
        self.members.get(&id).is_some_and(|member| member.report.has_reached(barrier))
    }

    /// Stops the primary once the target of its switchover has caught up, or abandons the switchover.
    fn advance_switchover(&mut self, context: &Context, changes: &mut Vec<Change>) {
        let Some((target, since)) = self.primary().and_then(|primary| primary.switchover) else { return };

        // P16: a failover slot that the target lacks would be lost.
        let awaits_slots = !self.has_failover_slots(target) && context.now < since.plus(slots::SYNC_TIME);
        let is_target_ready = self.has_reached_barrier(target) && context.is_live(target) && !awaits_slots;

        let Some(primary) = self.primary_mut() else { return };
        if primary.is_stopping {
            return;
        }

        if is_target_ready {
            primary.is_stopping = true;
            changes.push(Change::StopPrimary(primary.member));
        } else if !context.is_live(target) || context.now >= since.plus(SWITCHOVER_TIME) {
            primary.switchover = None;
            changes.push(Change::SwitchoverAbandoned(target));
        }
    }

    /// Whether a standby replicates, or is expected to reconnect in a moment.
    fn is_available(&self, context: &Context, id: MemberId) -> bool {
        let Some(primary) = self.primary() else { return false };
        let Some(member) = self.members.get(&id) else { return false };

        // A new primary gives every standby the full time to connect.
        let is_recent = |down_since| context.now < primary.since.max(down_since).plus(RECONNECT_TIME);
        id != primary.member && context.is_live(id) && member.down_since.is_none_or(is_recent)
    }

    /// A primary that is not open yet keeps a raised number of confirmations, such as the declared one after a disaster recovery.
    fn keeps_raised_confirmations(&self, context: &Context) -> bool {
        context.is_level_14 && self.primary().is_some_and(|primary| !primary.is_open)
    }

    /// P10: whether `go-on` lowers the confirmations only after the primary has reported a barrier since the loss of a standby.
    ///
    /// The primary may have failed together with the standby. It would never apply the lower quorum, but the election would have
    /// to satisfy it, and would need responses from the failed hosts. A primary that is not open has just responded to an election.
    /// During a switchover, a barrier waits for a checkpoint, and commits must not wait that long.
    pub(super) fn lowers_on_response(&self, context: &Context) -> bool {
        context.is_level_14
            && context.policy.when_alone == WhenAlone::GoOn
            && self.primary().is_some_and(|primary| primary.is_open && primary.switchover.is_none())
    }

    /// The quorum that the set should have with this primary.
    fn desired_quorum(&self, context: &Context, primary: MemberId) -> Quorum {
        let policy = context.policy;
        let current = &self.quorum;

        let raised =
            if self.keeps_raised_confirmations(context) { self.active_quorum().confirmed_by } else { 0 };
        let kept_confirmations = current.confirmed_by.max(raised).min(policy.confirmed_by());

        // P7: a member joins only once it is in sync.
        let mut members = BTreeSet::from([primary]);
        for (id, member) in &self.members {
            if !member.is_retiring && (current.members.contains(id) || self.is_in_sync(context, *id)) {
                members.insert(*id);
            }
        }

        // A retiring member stays until its replacement is in sync, if it works or the quorum would be too small.
        for id in &current.members {
            let is_useful = members.len() < policy.count as usize && self.is_streaming(context, *id);
            if is_useful || members.len() <= kept_confirmations as usize {
                members.insert(*id);
            }
        }

        // More confirmations are required only once the standbys for them replicate; otherwise commits would wait.
        let mut desired = Quorum { members, confirmed_by: 0 };
        let ready = desired.count(|id| self.is_streaming(context, id) && self.is_in_sync(context, id));
        let standbys = desired.count(|id| id != primary);
        desired.confirmed_by = kept_confirmations.min(standbys).max(ready.min(policy.confirmed_by()));

        let awaits_primary = self.lowers_on_response(context) && self.barrier().is_none();
        if policy.when_alone == WhenAlone::GoOn && !awaits_primary {
            let available = desired.count(|id| self.is_available(context, id));
            desired.confirmed_by = desired.confirmed_by.min(available);
        }
        desired
    }

    /// P10: begins a change of the quorum, or reverses or widens one that cannot finish.
    pub(super) fn plan_quorum(&mut self, context: &Context) {
        let primary = match self.primary() {
            Some(primary) if !primary.is_stopping && context.is_wanted => primary.member,
            _ => return,
        };

        let desired = self.desired_quorum(context, primary);
        let can_confirm = |quorum: &Quorum| {
            quorum.members.contains(&primary)
                && quorum.count(|id| self.is_available(context, id)) >= quorum.confirmed_by
        };

        let Some(next) = &self.next_quorum else {
            if desired != self.quorum && can_confirm(&desired) {
                self.next_quorum = Some(desired);
                self.renew_barrier();
            }
            return;
        };

        // A change that can finish does so before another one begins.
        if can_confirm(next) {
            return;
        }

        let may_reverse =
            self.quorum.confirmed_by >= desired.confirmed_by || !self.keeps_raised_confirmations(context);
        if can_confirm(&self.quorum) && *next != desired && may_reverse {
            self.reverse_quorum_change();
            return;
        }

        let widened = next.widened(&desired);
        if can_confirm(&widened) {
            self.next_quorum = Some(widened);
            self.renew_barrier();
        }
    }
}
