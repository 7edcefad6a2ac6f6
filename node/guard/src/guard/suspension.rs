//! Suspends the bound tasks instead of killing them, and resumes them if the session regains its lease (LEASES.md R29).
//!
//! ```text
//!   lease about to expire ──▶ freeze ──▶ attach the packet filter ──▶ proof ──▶ postpone the shim's timer
//!   lease valid again ──▶ arm the timer for it ──▶ the shim confirms ──▶ detach the filter ──▶ thaw
//! ```
//! The order of these steps is the safety argument: whenever the guard stalls, a task is either frozen or has a timer that kills
//! it before its lease expires. A slot is suspended or killed as a whole.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::id::SlotId;
use muster_core::lease::Phase;
use muster_core::time::HostInstant;

use super::Guard;
use super::connections::Connections;
use super::shims::Shim;
use super::tasks::Task;
use crate::clock;
use crate::launch::Isolation;
use crate::protocol::{Binding, Suspensions};
use crate::report::report;

const NS_PER_MS: u64 = 1_000_000;
/// The polling interval while a proof, a confirmation or the exit of a shim is outstanding.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The interval at which frozen tasks are searched for processes that were moved, which causes no event, in nanoseconds.
const VERIFY_EVERY_NS: u64 = 100_000_000;
/// The searches take at most one part in this many of the guard's time.
const VERIFY_SHARE: u64 = 20;
/// The time that shims get to confirm their timers, in nanoseconds. Meanwhile the lease prevents a failover of frozen tasks.
const RESUME_WITHIN_NS: u64 = 1_000_000_000;
/// A postponed timer fires this long after the guard would have killed the tasks, in nanoseconds.
const TIMER_DELAY_NS: u64 = 1_000_000_000;
/// The clients of frozen tasks are disconnected after this time, in nanoseconds. If only this host is isolated, a failover has
/// completed by then. If all are, TCP's back-off would delay the clients for longer than a new connection does.
const CLIENTS_WAIT_NS: u64 = 5_000_000_000;

/// A suspension in progress.
#[derive(Debug)]
pub(super) struct Suspension {
    /// The holder of a virtual IP is not frozen, but ordered to withdraw its address. It confirms that with this number, so
    /// that a confirmation from an earlier suspension does not count.
    number: u64,
    began: HostInstant,
    /// When tasks without a proof are killed if other slots under their shim would otherwise die. On `CLOCK_BOOTTIME`.
    give_up_at_ns: u64,
    /// When to verify the proofs next.
    verify_at_ns: u64,
    /// Since when the lease has allowed a resume.
    resuming_since_ns: Option<u64>,
    /// When to disconnect the clients of the frozen tasks. `None` once that is done.
    reset_clients_at_ns: Option<u64>,
}

impl Suspension {
    fn duration_ns(&self, now: HostInstant) -> u64 {
        now.boottime_ns.saturating_sub(self.began.boottime_ns)
    }

    /// When the task reaches its `suspend_for`, on `CLOCK_BOOTTIME`.
    fn ends_ns(&self, task: &Task) -> u64 {
        let limit_ns = task.order.spec.suspend_ms.saturating_mul(NS_PER_MS);
        self.began.boottime_ns.saturating_add(limit_ns)
    }
}

/// Whether the task is killed at lease expiry, for its own sake or with its shim.
fn depends_on_lease(task: &Task, bound_shims: &BTreeSet<u64>) -> bool {
    task.ends_with_lease() || bound_shims.contains(&task.shim)
}

impl Guard {
    /// Begins, continues or ends a suspension. Does nothing while the lease has time left.
    pub(super) fn advance_suspension(&mut self, now: HostInstant) {
        let Some(session) = &mut self.session else { return };
        if session.lease.phase(now) >= Phase::Killing {
            return;
        }
        let must_suspend = session.lease.must_suspend(now);
        let may_resume = session.lease.may_resume(now);

        if self.suspension.is_none() && must_suspend && self.has_suspendable_tasks() {
            self.begin_suspension(now);
        }
        if self.suspension.is_none() {
            return;
        }

        if may_resume { self.resume(now) } else { self.hold(now) }
    }

    /// The time until [`Self::advance_suspension`] has something to do.
    pub(super) fn suspension_due_in(&mut self, now: HostInstant) -> Option<Duration> {
        let Some(suspension) = &self.suspension else { return self.freeze_due_in(now) };

        let awaits_proof = |task: &Task| task.is_suspended() && !task.is_proven();
        let must_poll = suspension.resuming_since_ns.is_some()
            || now.boottime_ns <= suspension.give_up_at_ns
            || self.tasks.all.iter().any(awaits_proof)
            || self.shims.bound().any(Shim::is_ending);
        if must_poll {
            return Some(FAST_POLL_INTERVAL);
        }
        Some(clock::until(now, suspension.verify_at_ns))
    }

    /// The time until a suspension begins unless the lease is renewed.
    fn freeze_due_in(&mut self, now: HostInstant) -> Option<Duration> {
        if !self.has_suspendable_tasks() {
            return None;
        }

        let lease = &mut self.session.as_mut()?.lease;
        if lease.phase(now) != Phase::Active {
            return None;
        }
        lease.suspend_at().map(|suspend_at| suspend_at.shortest_since(now))
    }

    pub(super) fn suspension_status(&self, now: HostInstant) -> Suspensions {
        let current_ms = self.suspension.as_ref().map(|suspension| suspension.duration_ns(now) / NS_PER_MS);
        Suspensions { current_ms, ..self.suspensions }
    }

    /// See [`crate::protocol::LeaseStatus::without_suspension`].
    pub(super) fn slots_without_suspension(&self) -> Vec<SlotId> {
        let slots = self.slots(|task| task.order.binding != Binding::Free && task.order.spec.suspend_ms == 0);
        slots.into_iter().collect()
    }

    /// Whether the slot has a shim whose timer may be postponed, so that nothing may start under it and its role may not change.
    pub(super) fn is_primary_suspended(&mut self, slot: &SlotId) -> bool {
        self.suspension.is_some() && self.shims.of_slot(slot).is_some_and(|shim| shim.is_bound())
    }

    /// Handles a change in one of the task's frozen cgroups.
    pub(super) fn handle_freezer_event(&mut self, number: u64) {
        self.inspect(|task| task.number == number);
    }

    /// Kills the tasks of a slot that depend on the lease, without thawing them. A holder comes after its users (V6).
    pub(super) fn kill_lapsed(&mut self, slot: &SlotId) {
        let now_ns = clock::now().boottime_ns;
        let bound_shims = self.bound_shims();

        // The table is in start order, and a holder starts before its users.
        for task in self.tasks.all.iter_mut().rev() {
            if task.order.slot == *slot && task.is_alive() && depends_on_lease(task, &bound_shims) {
                task.lapsed = true;
                task.kill(now_ns);
            }
        }
    }

    fn has_suspendable_tasks(&self) -> bool {
        self.isolation != Isolation::Nothing
            && self.tasks.all.iter().any(|task| task.is_bound() && task.can_be_suspended())
    }

    fn bound_shims(&self) -> BTreeSet<u64> {
        self.shims.bound().map(|shim| shim.number).collect()
    }

    /// The slots that have a task with processes for which `which` is true.
    fn slots(&self, which: impl Fn(&Task) -> bool) -> BTreeSet<SlotId> {
        let tasks = self.tasks.all.iter().filter(|task| task.has_processes() && which(task));
        tasks.map(|task| task.order.slot.clone()).collect()
    }

    fn kill_slots(&mut self, slots: BTreeSet<SlotId>, why: &str) {
        for slot in slots {
            self.kill_slot(&slot, why);
        }
    }

    fn kill_slot(&mut self, slot: &SlotId, why: &str) {
        self.kill_lapsed(slot);
        report!("killing {slot}: {why}");
    }

    /// Starts to freeze the eligible slots. Their timers are postponed only later, on proof.
    fn begin_suspension(&mut self, now: HostInstant) {
        let Some(session) = &self.session else { return };
        let half_lead_ns = u64::try_from(session.lease.suspension_lead().as_nanos() / 2).unwrap_or(0);
        let give_up_at_ns = now.boottime_ns.saturating_add(half_lead_ns);
        let number = now.boottime_ns;
        self.suspension = Some(Suspension {
            number,
            began: now,
            give_up_at_ns,
            verify_at_ns: 0,
            resuming_since_ns: None,
            reset_clients_at_ns: Some(now.boottime_ns + CLIENTS_WAIT_NS),
        });

        // A timer has a margin for clock drift in proportion to the time that remained when it was armed. Arming it again
        // now reduces that margin, which leaves more time for the freeze.
        self.arm_bound_shims(now);
        self.tasks.pause_attempts(now.boottime_ns);

        // A slot is suspended as a whole, so one ineligible task excludes the others.
        let bound_shims = self.bound_shims();
        let excluded_slots = self.slots(|task| bound_shims.contains(&task.shim) && !task.can_be_suspended());
        let filter = self.packet_filter.as_ref().and_then(|loaded| loaded.as_ref().ok());
        for task in &mut self.tasks.all {
            let is_included = task.has_processes()
                && bound_shims.contains(&task.shim)
                && !excluded_slots.contains(&task.order.slot);
            if !is_included {
                continue;
            }
            if let Err(error) = task.suspend(number, now.boottime_ns, filter) {
                report!("cannot suspend task {} of {}: {error}", task.order.task, task.order.slot);
            }
        }
    }

    /// Looks for the proofs of the selected tasks, or verifies them, and kills the tasks whose proof no longer holds.
    fn inspect(&mut self, which: impl Fn(&Task) -> bool) {
        let Some(suspension) = &self.suspension else { return };

        let mut failed = Vec::new();
        for task in self.tasks.all.iter_mut().filter(|task| task.is_suspended() && which(task)) {
            if let Err(error) = task.inspect(suspension.number) {
                // It may be running, so it must not wait until the connections of frozen tasks have been reset.
                task.kill(clock::now().boottime_ns);
                failed.push((task.order.slot.clone(), error));
            }
        }

        for (slot, error) in failed {
            self.kill_slot(&slot, &format!("it is not frozen: {error}"));
        }
    }

    /// Keeps the tasks suspended while the lease is about to expire or has expired.
    fn hold(&mut self, now: HostInstant) {
        let Some(suspension) = &mut self.suspension else { return };
        suspension.resuming_since_ns = None;
        let must_verify = suspension.verify_at_ns <= now.boottime_ns;
        let proofs_are_overdue = suspension.give_up_at_ns <= now.boottime_ns;

        // The search reads `/proc` for every process of the tasks, so the clock is read again after it.
        self.inspect(|task| must_verify || !task.is_proven());
        let after_search = clock::now();
        if must_verify && let Some(suspension) = &mut self.suspension {
            let search_ns = after_search.boottime_ns.saturating_sub(now.boottime_ns);
            let pause_ns = VERIFY_EVERY_NS.max(VERIFY_SHARE * search_ns);
            suspension.verify_at_ns = after_search.boottime_ns.saturating_add(pause_ns);
        }

        self.postpone_timers();
        if proofs_are_overdue {
            let blocking = self.slots(|task| self.endangers_other_slots(task));
            self.kill_slots(blocking, "it has not stopped in time for the suspension");
        }

        let Some(suspension) = &self.suspension else { return };
        let expired =
            self.slots(|task| task.is_suspended() && suspension.ends_ns(task) <= after_search.boottime_ns);
        self.kill_slots(expired, "its suspension has reached the limit");

        self.enforce_lapse(after_search);
        self.reset_clients(after_search);
    }

    /// Whether the task has no proof, and shares its shim with a suspended slot that the unpostponed timer would kill too.
    fn endangers_other_slots(&self, task: &Task) -> bool {
        if task.is_proven() || task.doomed {
            return false;
        }
        self.tasks.all.iter().any(|other| {
            other.shim == task.shim && other.order.slot != task.order.slot && other.is_suspended()
        })
    }

    /// A client whose request was acknowledged before the freeze sends nothing more, so the packet filter cannot end its wait.
    fn reset_clients(&mut self, now: HostInstant) {
        let Some(suspension) = &mut self.suspension else { return };
        let Some(reset_at_ns) = suspension.reset_clients_at_ns else { return };
        if now.boottime_ns < reset_at_ns {
            return;
        }

        let processes = self.tasks.all.iter().filter_map(Task::frozen_processes).flatten();
        let clients = Connections::of(processes).of_clients();
        let is_done = self.resets.abort(clients, "the clients of suspended tasks");

        // The search and the aborts have a time limit, so connections may remain for another attempt.
        suspension.reset_clients_at_ns = if is_done { None } else { Some(now.boottime_ns + CLIENTS_WAIT_NS) };
    }

    /// Postpones the timer of each shim under which no process can run.
    fn postpone_timers(&mut self) {
        let Some(session) = &mut self.session else { return };
        let Some(suspension) = &self.suspension else { return };

        for shim in self.shims.all.iter_mut().filter(|shim| shim.may_be_postponed()) {
            let tasks = self.tasks.all.iter().filter(|task| task.shim == shim.number && task.has_processes());
            if !tasks.clone().all(Task::is_proven) {
                continue;
            }

            // The tasks share the timer, so it allows for the longest limit. `hold` enforces the shorter ones.
            let limits_ms = tasks.filter(|task| task.is_suspended()).map(|task| task.order.spec.suspend_ms);
            let Some(limit_ms) = limits_ms.max() else { continue };
            let until = suspension.began.plus_ms(limit_ms);

            // The lease refuses if killing has begun in the meantime.
            if session.lease.tasks_frozen(clock::now(), until) {
                // If the message cannot be sent, the timer fires at its previous value.
                let _unread = shim.postpone(until.boottime_ns.saturating_add(TIMER_DELAY_NS));
            }
        }
    }

    /// Once the lease has expired, kills everything that is not suspended, and ends the session if nothing is.
    fn enforce_lapse(&mut self, now: HostInstant) {
        let Some(session) = &mut self.session else { return };
        // The lease has this phase only from its expiry on, which is later than the start of the suspension.
        if session.lease.phase(now) != Phase::Suspended {
            return;
        }

        // Only a postponed timer shows that all tasks under a shim were proven not to run.
        let bound_shims = self.bound_shims();
        let is_postponed =
            |task: &Task| self.shims.bound().any(|shim| shim.number == task.shim && shim.is_postponed());
        let may_run = |task: &Task| !task.lapsed && !is_postponed(task);
        let unprotected = self.slots(|task| depends_on_lease(task, &bound_shims) && may_run(task));
        self.kill_slots(unprotected, "the lease has expired, and it is not suspended");
        for shim in self.shims.all.iter_mut().filter(|shim| shim.is_bound() && !shim.is_postponed()) {
            shim.end(now.boottime_ns, self.tasks.have_an_init_that_kills(shim.number));
        }

        let may_still_resume = self.stopping.is_none() && self.tasks.all.iter().any(Task::is_suspended);
        if !may_still_resume && let Some(session) = &mut self.session {
            session.lease.end(now);
        }
    }

    /// Arms the postponed timers for the new lease, and thaws the tasks once all of them are confirmed.
    fn resume(&mut self, now: HostInstant) {
        let Some(session) = &mut self.session else { return };
        let Some(suspension) = &mut self.suspension else { return };
        let resuming_since_ns = *suspension.resuming_since_ns.get_or_insert(now.boottime_ns);
        let Some(timer_ns) = session.timer_boottime_ns(now) else { return };

        for shim in self.shims.all.iter_mut().filter(|shim| !shim.dead) {
            if shim.is_ending() {
                // Killing is irrevocable (R4), so it continues under the new lease.
                shim.end(now.boottime_ns, self.tasks.have_an_init_that_kills(shim.number));
            } else if shim.is_postponed() && !shim.owes_reply() {
                // Confirmations carry no ID, so only one may be outstanding. A failed request is repeated in the next call.
                let is_earlier = shim.arm_for_resume(timer_ns).unwrap_or(false);
                // The inits are a second line of defense, and would sleep until the postponed time.
                if is_earlier {
                    self.tasks.wake_inits(shim.number);
                }
            }
        }

        // A task that ran under a postponed timer could outlast the new lease.
        if !self.shims.all.iter().all(Shim::allows_resume) {
            let waited_ns = now.boottime_ns.saturating_sub(resuming_since_ns);
            if waited_ns >= RESUME_WITHIN_NS {
                report!(
                    "session {}: a shim has not confirmed its timer, so the tasks cannot resume",
                    session.id()
                );
                session.lease.end(now);
            }
            return;
        }

        // The guard may have stalled since `now`, so the lease is checked against the current time.
        if session.lease.resume(clock::now()) {
            let duration_ns = suspension.duration_ns(now);
            self.thaw(now, duration_ns);
        }
    }

    /// Lets the suspended tasks run again, and ends the suspension.
    fn thaw(&mut self, now: HostInstant, duration_ns: u64) {
        // A dead shim may have had a postponed timer, and its inits may not have exited yet.
        let live_shims: BTreeSet<u64> =
            self.shims.bound().filter(|shim| !shim.dead).map(|shim| shim.number).collect();
        let orphaned = self.slots(|task| task.is_suspended() && !live_shims.contains(&task.shim));
        self.kill_slots(orphaned, "its shim has exited");

        let mut failed = Vec::new();
        for task in self.tasks.all.iter_mut().filter(|task| task.is_suspended()) {
            if let Err(error) = task.resume(duration_ns) {
                failed.push((task.order.slot.clone(), error));
            }
        }
        for (slot, error) in failed {
            self.kill_slot(&slot, &format!("it cannot be resumed: {error}"));
        }

        self.suspension = None;
        self.resets.repeat_now();
        self.tasks.continue_attempts(now.boottime_ns);

        let duration_ms = duration_ns / NS_PER_MS;
        self.suspensions.last_ms = duration_ms;
        self.suspensions.resumed += 1;
        self.suspensions.total_ms = self.suspensions.total_ms.saturating_add(duration_ms);
        report!("resumed after a suspension of {duration_ms} ms");
    }

    /// Killing has begun. The tasks stay frozen until they are dead.
    pub(super) fn abandon_suspension(&mut self, now: HostInstant) {
        if self.suspension.is_none() {
            return;
        }
        self.suspension = None;

        for slot in self.slots(Task::is_suspended) {
            self.kill_lapsed(&slot);
        }
        self.tasks.continue_attempts(now.boottime_ns);
    }
}
