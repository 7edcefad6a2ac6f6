//! The transitions of the suspension model.

use super::{Epoch, GAINS_EVERY, Guard, Heartbeat, LONG_TTL, Order, POSTPONED, State, Suspension, TTL, Task};
use crate::Weakened as W;

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Time passes.
    Tick,
    /// The voter's clock gains a tick.
    Gain,
    SendHeartbeat,
    /// A probe overtakes the newest heartbeat, and is answered.
    Probe,
    /// The voter acks the newest heartbeat.
    Ack,
    /// The guard has a majority of acks.
    Renew,
    /// The voter promises, and the session is closed.
    Close,
    /// The session is closed by its guard's `Fenced`.
    Fenced,
    /// The voter applies the new epoch.
    ApplyEpoch,
    /// The guard learns of it from any voter.
    AdoptEpoch,
    /// The guard orders a timer for it, to be confirmed.
    ArmForEpoch,
    ConfirmEpoch,
    /// The voter applies `Settle`.
    Settle,
    /// The guard orders a timer for its lease.
    Arm,
    /// The shim handles its oldest order.
    SetTimer,
    /// The guard reads a confirmation.
    ReadReply,
    /// A process of the task leaves its cgroup.
    Escape,
    BeginSuspension,
    /// The kernel has frozen the cgroup.
    Freeze,
    AttachFilter,
    Postpone,
    /// The guard orders a timer for the new lease, to be confirmed.
    ArmForResume,
    /// The guard decides to thaw.
    Resume,
    DetachFilter,
    Thaw,
}

impl Suspension {
    pub(super) fn enabled(&self, state: &State, actions: &mut Vec<Action>) {
        let (is_valid, is_suspended) = (state.lease > 0, state.guard == Guard::Suspended);
        let is_active = state.guard == Guard::Active;
        let is_suspending = is_suspended || state.guard == Guard::Freezing;
        let has_room = state.orders[1].is_none() && state.guard != Guard::Thawing;
        let owes_reply = state.requested_resume || state.epoch == Epoch::Requested;
        let may_ask = has_room && is_valid && (!owes_reply || self.lacks(W::OldConfirmationAllowsAThaw));
        let is_acked = state.heartbeat.is_some_and(|heartbeat| heartbeat.grant.is_some());
        let is_proven = (is_suspending && state.task == Task::Frozen)
            || (is_suspending && state.task == Task::Escaped && self.lacks(W::TrustsTheCgroup))
            || (is_suspending && state.task == Task::Runs && self.lacks(W::PostponesBeforeFreeze));
        let is_proven = is_proven && (state.is_filtered || self.lacks(W::PostponesBeforeFilter));
        let detaches_early = is_suspended && is_valid && self.lacks(W::DetachesBeforeArming);
        let may_thaw = state.guard == Guard::Thawing && !state.is_filtered;
        let is_armed = (!state.is_postponed || self.lacks(W::ThawsBeforeArming))
            && (!state.requested_resume || self.lacks(W::ThawsUnconfirmed));
        let skips_shim =
            is_suspended && state.epoch == Epoch::Adopted && self.lacks(W::FrozenTasksConfirmAnEpoch);
        let is_thawed_early =
            self.lacks(W::ForeignThawDuringAStall) || (state.closed && self.lacks(W::ThawsToStop));
        let possible = [
            (Action::Tick, true),
            (Action::Gain, self.drift && state.gains_in == 0),
            (Action::SendHeartbeat, is_valid || is_suspended),
            (Action::Probe, is_suspended && !is_valid && !state.closed),
            (Action::Ack, !state.closed && !is_acked),
            (Action::Renew, (is_valid || is_suspended) && state.guard != Guard::Thawing),
            (Action::Close, state.wait == 0),
            (Action::Fenced, is_suspended && !is_valid && self.lacks(W::FencedWhileSuspended)),
            (Action::ApplyEpoch, state.limit > TTL),
            (Action::AdoptEpoch, state.epoch == Epoch::Unknown && state.guard != Guard::Thawing),
            (Action::ArmForEpoch, state.epoch == Epoch::Adopted && is_active && may_ask),
            (Action::ConfirmEpoch, (state.epoch == Epoch::Armed && is_active) || skips_shim),
            (Action::Settle, state.epoch == Epoch::Confirmed && state.limit == TTL),
            (Action::Arm, has_room && is_valid && !state.is_postponed),
            (Action::SetTimer, state.orders[0].is_some()),
            (Action::ReadReply, state.replies > 0),
            (Action::Escape, state.task == Task::Runs && !is_suspended),
            (Action::BeginSuspension, is_active && is_valid),
            (Action::Freeze, is_suspending && state.task == Task::Runs),
            (Action::AttachFilter, is_suspending),
            (Action::Postpone, has_room && is_proven && !state.is_postponed && (is_valid || is_suspended)),
            // The limit on unread confirmations matters only if a request does not wait for the previous one.
            (Action::ArmForResume, is_suspended && state.is_postponed && may_ask && state.replies < 2),
            (Action::Resume, is_suspending && is_valid && is_armed),
            (Action::DetachFilter, state.guard == Guard::Thawing || detaches_early),
            (Action::Thaw, may_thaw || (is_suspended && is_thawed_early)),
        ];
        actions.extend(possible.into_iter().filter_map(|(action, enabled)| enabled.then_some(action)));
    }

    pub(super) fn after(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Tick => self.tick(&mut next),
            Action::Gain => (next.wait, next.gains_in) = (next.wait.saturating_sub(1), GAINS_EVERY),
            Action::SendHeartbeat => {
                next.heartbeat = Some(Heartbeat { age: 0, is_overtaken: false, grant: None })
            }
            Action::Probe if self.lacks(W::ProbeRenews) => next.lease = TTL,
            Action::Probe => next.heartbeat.as_mut()?.is_overtaken = self.lacks(W::ProbeAdvancesTheSequence),
            Action::Ack => {
                let heartbeat = next.heartbeat.as_mut()?;
                heartbeat.grant = Some(next.limit);
                if !heartbeat.is_overtaken {
                    next.wait = next.wait.max(self.closing_age(next.limit));
                }
            }
            Action::Renew => next.lease = next.lease.max(self.renewal(state)?),
            Action::Close | Action::Fenced => next.closed = true,
            Action::ApplyEpoch => next.limit = TTL,
            // An epoch that does not move the deadline needs no confirmation of the shim.
            Action::AdoptEpoch if next.lease <= TTL => next.epoch = Epoch::Confirmed,
            Action::AdoptEpoch => (next.epoch, next.lease) = (Epoch::Adopted, TTL),
            Action::ArmForEpoch => {
                next.epoch = Epoch::Requested;
                send(&mut next, state.lease, true)?;
            }
            Action::ConfirmEpoch => next.epoch = Epoch::Confirmed,
            Action::Settle => next.wait = next.wait.min(self.closing_age(TTL)),
            Action::Arm => send(&mut next, state.lease, false)?,
            Action::SetTimer => {
                let Order { timer, confirm } = next.orders[0]?;
                (next.timer, next.orders) = (timer, [next.orders[1], None]);
                next.replies += u8::from(confirm);
            }
            Action::ReadReply => {
                next.replies -= 1;
                if !std::mem::take(&mut next.requested_resume) && next.epoch == Epoch::Requested {
                    next.epoch = Epoch::Armed;
                }
            }
            Action::Escape => next.task = Task::Escaped,
            Action::BeginSuspension => next.guard = Guard::Freezing,
            Action::Freeze => next.task = Task::Frozen,
            Action::AttachFilter => next.is_filtered = true,
            Action::DetachFilter => next.is_filtered = false,
            Action::Postpone => {
                (next.guard, next.is_postponed) = (Guard::Suspended, true);
                send(&mut next, POSTPONED, false)?;
            }
            Action::ArmForResume => {
                (next.is_postponed, next.requested_resume) = (false, true);
                send(&mut next, state.lease, true)?;
            }
            Action::Resume => next.guard = Guard::Thawing,
            Action::Thaw => {
                next.guard = Guard::Active;
                if next.task == Task::Frozen {
                    next.task = Task::Runs;
                }
            }
        }
        if next.timer == 0 {
            next.task = Task::Dead;
        }
        Some(next)
    }

    fn tick(&self, state: &mut State) {
        let sooner = |ticks: u8| if ticks == POSTPONED { ticks } else { ticks.saturating_sub(1) };
        for ticks in [&mut state.lease, &mut state.timer, &mut state.wait, &mut state.gains_in] {
            *ticks = sooner(*ticks);
        }
        if !self.lacks(W::RelativeTimer) {
            state.orders.iter_mut().flatten().for_each(|order| order.timer = sooner(order.timer));
        }
        let longest = if state.epoch == Epoch::Unknown { LONG_TTL } else { TTL };
        let older = state.heartbeat.map(|heartbeat| Heartbeat { age: heartbeat.age + 1, ..heartbeat });
        state.heartbeat = older.filter(|heartbeat| heartbeat.age < longest);
    }

    /// The lease that the acks of the newest heartbeat give (R3, R15).
    fn renewal(&self, state: &State) -> Option<u8> {
        let (heartbeat, is_suspended) = (state.heartbeat?, state.guard == Guard::Suspended);
        let of_another_voter = (is_suspended && self.lacks(W::ResumesOnOneAck)).then_some(TTL);
        let grant = heartbeat.grant.or(of_another_voter)?;
        let grant = if state.epoch == Epoch::Unknown { grant } else { grant.min(TTL) };
        let age = if is_suspended && self.lacks(W::ResumesFromReceipt) { 0 } else { heartbeat.age };
        Some(grant.saturating_sub(age))
    }
}

fn send(state: &mut State, timer: u8, confirm: bool) -> Option<()> {
    *state.orders.iter_mut().find(|order| order.is_none())? = Some(Order { timer, confirm });
    Some(())
}
