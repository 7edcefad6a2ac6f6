//! A guard that suspends its tasks instead of killing them (R29). It may stall before each step that changes the timer or the tasks.
//!
//! ```text
//!   Halting ──▶ Postponing ──▶ Postponed ──▶ Arming ──▶ Armed ──▶ Thawing
//! ```
//!
//! A renewal before the proof leads from `Halting` to `Thawing`. If the new lease is about to expire, `Armed` leads to `Postponing`.

use std::time::Duration;

use muster_core::detector::Deferral;
use muster_core::id::NodeId;
use muster_core::lease::Phase;
use muster_core::time::HostInstant;

use super::clocks::{MS, Time};
use super::events::Event;
use super::host::Task;
use super::ledger::Slot;
use super::world::{World, log_event};

/// The slot whose task is not frozen, but withdraws an address and confirms that.
pub(super) const ADDRESS: Slot = 1;
/// The limit of a suspension, in TTLs.
const LIMIT_TTLS: u64 = 8;
/// The usual maximum of the time that freezing or a withdrawal takes.
const HALTS_WITHIN: Time = 2 * MS;
/// The guard's polling interval while a step is outstanding.
const HURRIED_LOOK: Time = 2 * MS;

/// A suspension in progress.
#[derive(Clone, Copy, Debug)]
pub struct Suspension {
    /// Unique within the run.
    number: u64,
    until: HostInstant,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The guard waits for the proof that no task runs.
    Halting,
    /// The guard is about to set the timer to this value, after the limit.
    Postponing(u64),
    Postponed,
    /// The guard is about to set the timer to this value, for the new lease.
    Arming(u64),
    /// The shim has confirmed the timer.
    Armed,
    /// The guard is about to thaw the tasks.
    Thawing,
}

impl Suspension {
    /// Whether renewals must leave the timer alone.
    pub(super) fn holds_timer(self) -> bool {
        matches!(self.stage, Stage::Postponing(_) | Stage::Postponed | Stage::Arming(_))
    }
}

impl World {
    /// Begins, continues or ends a suspension. Returns the time until the guard must look again, if it is short.
    pub(super) fn update_suspension(&mut self, id: NodeId) -> Option<Time> {
        let needs_confirmation = self.protocol.habits.withdrawal_is_confirmed;
        let host = &mut self.hosts[id];
        let now = host.now(self.now);
        let is_halted =
            |(slot, task): (&Slot, &Task)| task.is_halted || (*slot == ADDRESS && !needs_confirmation);
        let (is_idle, is_proven) = (host.tasks.is_empty(), host.tasks.iter().all(is_halted));
        let guard = host.guard.as_mut().filter(|_| !host.shim_dead && !host.lacks_epochs)?;
        let lease = guard.lease.as_mut()?;
        if is_idle && lease.phase(now) == Phase::Suspended {
            lease.end(now);
        }
        if lease.phase(now) >= Phase::Killing {
            return None;
        }
        let Some(suspension) = &mut guard.suspension else {
            let due = lease.suspend_at().filter(|_| !is_idle)?.shortest_since(now);
            if lease.must_suspend(now) {
                self.begin_suspension(id, now);
            }
            return Time::try_from(due.as_nanos()).ok().map(|due| due.max(MS));
        };
        let may_resume = lease.may_resume(now);
        let next = match suspension.stage {
            Stage::Halting | Stage::Armed if lease.resume(now) => Stage::Thawing,
            Stage::Halting | Stage::Armed if is_proven && lease.tasks_frozen(now, suspension.until) => {
                Stage::Postponing(suspension.until.plus_ms(1000).boottime_ns)
            }
            Stage::Postponed if may_resume => Stage::Arming(lease.timer_boottime_ns(now)?),
            Stage::Postponed => return None,
            _ => return Some(HURRIED_LOOK),
        };
        suspension.stage = next;
        let number = suspension.number;
        if self.is_unlucky() {
            self.tally.fault("guard stopped within a suspension");
            self.hosts[id].guard_frozen_until = self.now + self.a_while();
            log_event!(self, "host {id}: the guard stalls at {next:?}");
        }
        self.after(MS / 50, Event::SuspensionStep { host: id, number });
        Some(HURRIED_LOOK)
    }

    fn begin_suspension(&mut self, id: NodeId, now: HostInstant) {
        let (number, until) = (self.number(), now.plus_ms(LIMIT_TTLS * u64::from(self.ttl_ms)));
        log_event!(self, "host {id}: suspends its tasks");
        self.tally.suspensions += 1;
        self.will_arm(id, now);
        for slot in self.hosts[id].tasks.keys().copied().collect::<Vec<_>>() {
            let mut delay = self.rng.below(HALTS_WITHIN);
            if self.is_unlucky() || (slot == ADDRESS && self.withdrawals_hang) {
                self.tally.fault("task slow to halt");
                delay += if self.withdrawals_hang { 4 * self.ttl() } else { self.a_while() };
            }
            self.after(delay, Event::Halts { host: id, slot, number });
        }
        if let Some(guard) = &mut self.hosts[id].guard {
            guard.suspension = Some(Suspension { number, until, stage: Stage::Halting });
        }
    }

    /// A task is frozen or has withdrawn its address, unless that order was cancelled.
    pub(super) fn task_halts(&mut self, id: NodeId, slot: Slot, number: u64) {
        let host = &mut self.hosts[id];
        if host.suspension().is_some_and(|suspension| suspension.number == number)
            && let Some(task) = host.tasks.get_mut(&slot)
        {
            task.is_halted = true;
            log_event!(self, "host {id}: slot {slot} is halted");
        }
    }

    /// The guard executes the step on which it has decided.
    pub(super) fn take_suspension_step(&mut self, id: NodeId, number: u64) {
        let timer = self.number();
        let host = &mut self.hosts[id];
        let Some(guard) = host.guard.as_mut().filter(|_| !host.shim_dead) else { return };
        let Some(suspension) = guard.suspension.as_mut().filter(|it| it.number == number) else { return };
        let (value, next) = match suspension.stage {
            Stage::Postponing(value) => (value, Stage::Postponed),
            Stage::Arming(value) => (value, Stage::Armed),
            Stage::Thawing => return self.thaw(id),
            Stage::Halting | Stage::Postponed | Stage::Armed => return,
        };
        // The shim reads no further order once its timer is due.
        let now_ns = host.clocks.read(self.now).boottime_ns;
        if host.timer.is_some_and(|(armed, _)| now_ns < armed) {
            (suspension.stage, host.timer) = (next, Some((value, timer)));
            log_event!(self, "host {id}: the timer is {next:?}");
            self.expect_timer(id);
        }
    }

    fn thaw(&mut self, id: NodeId) {
        let host = &mut self.hosts[id];
        let now_ns = host.now(self.now).boottime_ns;
        let Some(guard) = host.guard.as_mut().filter(|_| host.timer.is_some_and(|(armed, _)| now_ns < armed))
        else {
            return;
        };
        guard.suspension = None;
        host.tasks.values_mut().filter(|task| task.dying.is_none()).for_each(|task| task.is_halted = false);
        log_event!(self, "host {id}: resumes its tasks");
        self.tally.resumed_suspensions += 1;
        for slot in self.slots() {
            self.check_slot(slot);
        }
    }

    /// Tells a leader's detector which sessions may have suspended tasks. A restarted host has reported that it has none (R26).
    pub(super) fn set_deferrals(&mut self, id: NodeId) {
        let (habits, suspend_for) =
            (self.protocol.habits, Duration::from_millis(LIMIT_TTLS * u64::from(self.ttl_ms)));
        let Some(replica) = self.replicas.get_mut(&id) else { return };
        let Some(leading) = &mut replica.leading else { return };
        for open in replica.ledger.sessions.values().map(|session| session.open) {
            let is_irreplaceable = habits.awaits_only_host && self.only_host == Some(open.node);
            let waits = (is_irreplaceable || habits.wait_matches_outage)
                && replica.ledger.slots.values().flatten().any(|held| held.session == open.session)
                && self.hosts.get(&open.node).is_some_and(|host| host.session() == Some(open.session));
            let deferral =
                if waits { Deferral { suspend_for, is_irreplaceable } } else { Deferral::default() };
            leading.detector.set_deferral(open.session, deferral);
        }
    }

    fn is_unlucky(&mut self) -> bool {
        !self.healed && !self.theme.is_gentle() && self.rng.percent(10)
    }
}
