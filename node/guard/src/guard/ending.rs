//! Stops tasks when the lease expires, when the controller requests a release, and when the guard shuts down.

use muster_core::id::{Generation, SlotId};
use muster_core::time::HostInstant;
use serde::{Deserialize, Serialize};

use super::Guard;
use super::tasks::{Asked, Task};
use crate::clock;
use crate::launch::Isolation;
use crate::notify::WatchdogPing;
use crate::priority;
use crate::protocol::{LeasePhase, Refusal, Reply};
use crate::report::report;

/// How long a stopping guard keeps sending `Fenced`, in nanoseconds. If no voter responds, the message stays in the crash recovery
/// file for the next guard.
const FENCED_FOR_NS: u64 = 3_000_000_000;

/// The state of a graceful shutdown of the guard.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Stopping {
    /// Overrides the tasks' own grace periods.
    grace_ms: Option<u64>,
    asked: Option<Asked>,
    /// When to stop waiting for a response to `Fenced`. Set once all tasks have stopped.
    give_up_at_ns: Option<u64>,
}

/// Without namespaces, a process can outlive its init and its shim. `kill_strays` kills such processes and returns whether none is left.
fn nothing_runs(
    shims_are_gone: bool,
    tasks_are_gone: bool,
    isolation: Isolation,
    kill_strays: impl FnOnce() -> bool,
) -> bool {
    shims_are_gone && tasks_are_gone && (isolation != Isolation::Nothing || kill_strays())
}

impl Guard {
    /// Kills all tasks that depend on the lease, and the bound shims (R4). Runs in every iteration of the loop during the killing
    /// phase. Once everything bound has exited and been cleaned up, it advances the lease to the phase that sends `Fenced`.
    pub(super) fn kill_bound(&mut self, now: HostInstant) {
        // The inits act before their shims are killed, because the chain of exits can block on locks (`timer_page.rs`).
        for task in self.tasks.all.iter_mut().filter(|task| task.is_alive() && task.ends_with_lease()) {
            task.kill(now.boottime_ns);
        }
        for shim in self.shims.all.iter_mut().filter(|shim| shim.is_bound()) {
            shim.end(now.boottime_ns, self.tasks.have_an_init_that_kills(shim.number));
        }
        if self.isolation == Isolation::Nothing {
            self.kill_strays();
        }

        self.check_children();
        if self.nothing_bound_is_left()
            && let Some(session) = &mut self.session
        {
            session.lease.nothing_left(now);
            report!("session {}: no exclusive tasks remain", session.id());
        }
    }

    /// Whether all bound shims and inits have exited, each with its PID namespace, and all bound tasks have been cleaned up.
    fn nothing_bound_is_left(&mut self) -> bool {
        let shims_are_gone = self.shims.bound_are_gone();
        let tasks_are_gone = !self.tasks.all.iter().any(|task| task.is_bound() && task.has_processes());
        if !nothing_runs(shims_are_gone, tasks_are_gone, self.isolation, || self.kill_strays()) {
            self.awaits_clean_up = false;
            return false;
        }

        self.shims.all.retain(|shim| !shim.is_bound());

        // No process is left, so a bound task that still counts as alive awaits its clean-up.
        self.awaits_clean_up = self.tasks.hold_a_lease();
        !self.awaits_clean_up
    }

    /// Gives up the lease, which kills all tasks that depend on it.
    pub(super) fn end_session(&mut self) {
        let now = clock::now();
        if let Some(session) = &mut self.session {
            session.lease.end(now);
        }
        self.keep_lease(now);
    }

    /// Handles a release that the controller has requested. If no agent is connected to do so, the guard stops the bound tasks
    /// gracefully and ends the session.
    pub(super) fn advance_release(&mut self, now: HostInstant) {
        let Some(session) = &mut self.session else { return };
        let is_releasing = session.release && session.phase(now) <= LeasePhase::Valid;
        // An agent that has just disconnected counts as present until `forget_gone_clients` has cleared any stale release request.
        let agent_present = self.clients.iter().any(super::Client::came_as_agent);
        if agent_present || !is_releasing {
            return;
        }

        // A failing clean-up must not block the release of the other slots. The session then ends without `Fenced`.
        let have_stopped =
            self.stop_in_order(now, None, |task| task.is_bound() && task.clean_up_failure().is_none());
        if have_stopped {
            self.end_session();
        }
    }

    /// Starts a graceful shutdown of the guard.
    pub(super) fn begin_to_stop(&mut self, grace_ms: Option<u64>, asked: Option<Asked>) {
        if self.stopping.is_none() {
            report!("stopping all tasks, then this guard");
            crate::notify::stopping();
            self.watchdog_ping = WatchdogPing::default();
            self.stopping = Some(Stopping { grace_ms, asked, give_up_at_ns: None });
        }
    }

    /// Advances a shutdown. Returns true when the guard may exit.
    pub(super) fn advance_shutdown(&mut self, now: HostInstant) -> bool {
        let Some(stopping) = &self.stopping else { return false };

        // The lease is renewed while the tasks stop, so that they get their grace periods.
        let have_stopped = self.stop_in_order(now, stopping.grace_ms, |task| !task.order.spec.stops_last);
        if !have_stopped {
            for task in &mut self.tasks.all {
                task.limit_writing(now.boottime_ns);
            }
            return false;
        }
        self.end_session();

        // The clean-up of any remaining task was given up. The crash recovery file passes it to the next guard, with the `Fenced` message.
        let unclean_task = self.tasks.all.iter().find(|task| task.is_alive() && task.is_bound());
        let unclean_generation = unclean_task.map(|task| task.order.generation);
        let is_session_ended =
            self.session.as_mut().is_none_or(|session| session.phase(now) == LeasePhase::Ended);
        let awaits_voters = !is_session_ended && unclean_generation.is_none();

        let Some(stopping) = &mut self.stopping else { return false };
        let give_up_at_ns = *stopping.give_up_at_ns.get_or_insert(now.boottime_ns + FENCED_FOR_NS);
        if awaits_voters && now.boottime_ns < give_up_at_ns {
            return false;
        }

        // Only the tasks that stop last are left, such as the voter process (R28).
        if !self.stop_in_order(now, Some(0), |_| true) {
            return false;
        }

        self.finish_shutdown(unclean_generation);
        true
    }

    /// The last steps before the guard exits. `unclean_generation` is that of a bound task whose clean-up was given up.
    fn finish_shutdown(&mut self, unclean_generation: Option<Generation>) {
        if unclean_generation.is_some() {
            report!(
                "exiting without notifying the voters: the next guard on this host continues the clean-up"
            );
        }
        self.disarm_watchdog();

        let asked = self.stopping.as_mut().and_then(|stopping| stopping.asked.take());
        let outcome = match unclean_generation {
            Some(running) => Err(Refusal::SlotBusy { running }),
            None => Ok(Reply::Ok),
        };
        self.answer(asked, outcome);

        for shim in &self.shims.all {
            shim.kill();
        }
        self.renew_note();

        // Removing a cgroup can busy-wait for a thread of lower priority (`reaping.rs`).
        priority::leave_realtime();
        self.cgroups.remove();
    }

    /// Gracefully stops the tasks that `which` selects, in reverse start order within each slot. Returns true when none is left,
    /// except those whose clean-up was given up.
    fn stop_in_order(&mut self, now: HostInstant, grace_ms: Option<u64>, which: fn(&Task) -> bool) -> bool {
        let is_left = |task: &&Task| task.is_alive() && !task.is_given_up() && which(task);
        let remaining: Vec<(SlotId, u64)> = self
            .tasks
            .all
            .iter()
            .filter(is_left)
            .map(|task| (task.order.slot.clone(), task.number))
            .collect();

        for (slot, number) in &remaining {
            // A later task may use resources that this one set up.
            let has_later_task = remaining
                .iter()
                .any(|(other_slot, other_number)| other_slot == slot && other_number > number);
            if has_later_task {
                continue;
            }

            let running = self.tasks.all.iter_mut().find(|task| task.number == *number && task.is_running());
            if let Some(task) = running {
                let grace_ms = grace_ms.unwrap_or(task.order.spec.stop_grace_ms);
                task.stop(now.boottime_ns, grace_ms);
            }
        }
        remaining.is_empty()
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
