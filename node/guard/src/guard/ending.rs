//! Ends: of the lease, of a session that is released, and of the guard itself.

use muster_core::id::SlotId;
use muster_core::time::HostInstant;
use serde::{Deserialize, Serialize};

use super::Guard;
use super::tasks::{Asked, Task};
use crate::clock;
use crate::launch::Isolation;
use crate::notify::WatchdogPing;
use crate::protocol::{LeasePhase, Refusal, Reply};
use crate::report::report;

/// How long a guard that ends goes on to tell the voters, in nanoseconds; its note stays for a successor.
const FENCED_FOR_NS: u64 = 3_000_000_000;

/// The guard's own orderly end.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Stopping {
    /// Replaces the tasks' own grace.
    grace_ms: Option<u64>,
    asked: Option<Asked>,
    /// Set once nothing runs any more.
    give_up_at_ns: Option<u64>,
}

/// Without namespaces a process can outlive its init and its shim; `kill_strays` says whether none has.
fn nothing_runs(
    shims_are_gone: bool,
    tasks_are_gone: bool,
    isolation: Isolation,
    kill_strays: impl FnOnce() -> bool,
) -> bool {
    shims_are_gone && tasks_are_gone && (isolation != Isolation::Nothing || kill_strays())
}

impl Guard {
    /// The lease has ended: kill everything that hangs on it, and tell the lease once nothing is left (R4).
    pub(super) fn kill_bound(&mut self, now: HostInstant) {
        for task in self.tasks.all.iter_mut().filter(|task| task.is_alive() && task.ends_with_lease()) {
            task.kill(now.boottime_ns);
        }
        for shim in self.shims.all.iter_mut().filter(|shim| shim.is_bound()) {
            shim.end(now.boottime_ns, self.tasks.have_an_init_that_kills(shim.number));
        }
        if self.isolation == Isolation::Nothing {
            self.kill_strays();
        }
        self.reap();
        if self.nothing_bound_is_left()
            && let Some(session) = &mut self.session
        {
            session.lease.nothing_left(now);
            report!("session {}: no exclusive tasks remain", session.id());
        }
    }

    /// Whether nothing that was bound to the lease runs, every shim and init being gone, each with its namespace, and
    /// all of it is cleaned up.
    fn nothing_bound_is_left(&mut self) -> bool {
        let shims_are_gone = self.shims.bound_are_gone();
        let runs = |task: &Task| task.is_alive() && task.is_bound() && !task.is_unclean();
        let tasks_are_gone = !self.tasks.all.iter().any(runs);
        let nothing_runs =
            nothing_runs(shims_are_gone, tasks_are_gone, self.isolation, || self.kill_strays());
        if nothing_runs {
            self.shims.all.retain(|shim| !shim.is_bound());
        }
        self.awaits_clean_up = nothing_runs && self.tasks.hold_a_lease();
        nothing_runs && !self.awaits_clean_up
    }

    /// Ends the session: everything exclusive is killed.
    pub(super) fn end_session(&mut self) {
        let now = clock::now();
        if let Some(session) = &mut self.session {
            session.lease.end(now);
        }
        self.keep_lease(now);
    }

    /// The controller asked for a release: while no agent is there to do it, the guard stops what is exclusive.
    pub(super) fn tend_release(&mut self, now: HostInstant) {
        // One that went just now counts until it is forgotten, and with it what was asked while it was here.
        let agent_present = self.clients.iter().any(super::Client::came_as_agent);
        let releasing = self
            .session
            .as_mut()
            .is_some_and(|session| session.release && session.phase(now) <= LeasePhase::Valid);
        if agent_present || !releasing {
            return;
        }
        // What can't be cleaned up must not hold up all others: the session then ends without Fenced.
        if self.stop_in_order(now, None, |task| task.is_bound() && task.clean_up_failure().is_none()) {
            self.end_session();
        }
    }

    /// Tells the guard to end.
    pub(super) fn begin_to_stop(&mut self, grace_ms: Option<u64>, asked: Option<Asked>) {
        if self.stopping.is_none() {
            report!("stopping all tasks, then this guard");
            crate::notify::stopping();
            self.watchdog_ping = WatchdogPing::default();
            self.stopping = Some(Stopping { grace_ms, asked, give_up_at_ns: None });
        }
    }

    /// True when the guard has nothing more to do.
    pub(super) fn tend_stopping(&mut self, now: HostInstant) -> bool {
        let Some(grace_ms) = self.stopping.as_ref().map(|stopping| stopping.grace_ms) else { return false };
        if !self.stop_in_order(now, grace_ms, |_| true) {
            self.tasks.all.iter_mut().for_each(|task| task.limit_writing(now.boottime_ns));
            return false;
        }
        self.end_session();
        // Those that are left were given up. Their clean-up stands in the note for a successor, with the session's end.
        let unclean = self.tasks.all.iter().find(|task| task.is_alive() && task.is_bound());
        let unclean = unclean.map(|task| task.order.generation);
        let is_told = self.session.as_mut().is_none_or(|session| session.phase(now) == LeasePhase::Ended);
        let Some(stopping) = &mut self.stopping else { return false };
        let give_up_at_ns = *stopping.give_up_at_ns.get_or_insert(now.boottime_ns + FENCED_FOR_NS);
        if !is_told && unclean.is_none() && now.boottime_ns < give_up_at_ns {
            return false;
        }
        if unclean.is_some() {
            report!(
                "exiting without notifying the voters: the next guard on this host continues the clean-up"
            );
        }
        let asked = stopping.asked.take();
        self.disarm_watchdog();
        self.answer(asked, unclean.map_or(Ok(Reply::Ok), |running| Err(Refusal::SlotBusy { running })));
        for shim in &self.shims.all {
            shim.kill();
        }
        self.renew_note();
        self.cgroups.remove();
        true
    }

    /// Stops the tasks that `which` names, of each slot the last started first. True when none is left but those that
    /// can't be cleaned up.
    fn stop_in_order(&mut self, now: HostInstant, grace_ms: Option<u64>, which: fn(&Task) -> bool) -> bool {
        let alive = |task: &&Task| task.is_alive() && !task.is_given_up() && which(task);
        let slots: Vec<(SlotId, u64)> =
            self.tasks.all.iter().filter(alive).map(|task| (task.order.slot.clone(), task.number)).collect();
        for (slot, number) in &slots {
            let is_last = !slots.iter().any(|(other, later)| other == slot && later > number);
            let task = self.tasks.all.iter_mut().find(|task| task.number == *number && task.is_running());
            if let (true, Some(task)) = (is_last, task) {
                let grace_ms = grace_ms.unwrap_or(task.order.spec.stop_grace_ms);
                task.stop(now.boottime_ns, grace_ms);
            }
        }
        slots.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_runs_only_when_shims_tasks_and_strays_are_all_gone() {
        let judged = |shims, tasks, strays| nothing_runs(shims, tasks, Isolation::Nothing, || strays);
        assert!(judged(true, true, true));
        assert_eq!(
            [judged(false, true, true), judged(true, false, true), judged(true, true, false)],
            [false; 3]
        );
    }
}
