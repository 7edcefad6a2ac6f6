//! The attempts of jobs (LEASES.md R23). The guard starts each task of an attempt at most once, enforces the time limit, and
//! keeps the outcome, so that none of these depends on the agent.

use muster_core::id::{Generation, SlotId, TaskName};
use serde::{Deserialize, Serialize};

use super::Guard;
use super::tasks::{SLOTS_MAX, Task, Tasks};
use crate::clock;
use crate::protocol::{
    AttemptOrder, AttemptRecord, Binding, ExitHow, Refusal, StartTask, TaskState, Verdict,
};

const NS_PER_MS: u64 = 1_000_000;

/// The record of one attempt.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Attempt {
    slot: SlotId,
    generation: Generation,
    /// By `CLOCK_BOOTTIME`.
    deadline_ns: Option<u64>,
    /// The remaining time, which replaces the deadline during a suspension (R29).
    #[serde(skip)]
    paused_ns: Option<u64>,
    started: Vec<TaskName>,
    succeeded: Vec<TaskName>,
    verdict: Option<Verdict>,
}

impl Attempt {
    /// Whether the task belongs to this attempt. The helpers that write the tasks' files share the slot, but are not exclusive.
    fn has(&self, order: &StartTask) -> bool {
        order.binding == Binding::Exclusive && order.generation == self.generation && order.slot == self.slot
    }

    fn remaining_ns(&self, now_ns: u64) -> Option<u64> {
        self.deadline_ns.map(|at_ns| at_ns.saturating_sub(now_ns)).or(self.paused_ns)
    }

    fn check_deadline(&mut self, now_ns: u64) {
        if self.deadline_ns.is_some_and(|at_ns| at_ns <= now_ns) {
            self.verdict.get_or_insert(Verdict::TimedOut);
        }
    }

    fn record_end(&mut self, task: &Task) {
        let name = task.order.task.clone();
        if self.succeeded.contains(&name) {
            return;
        }

        // A task that was asked to stop has not succeeded, whatever its exit status (R23).
        let was_asked = task.doomed || matches!(task.state, TaskState::Stopping { .. });
        let own_exit = if was_asked { None } else { task.how };
        let verdict = match (task.refusal.clone(), own_exit) {
            (Some(Refusal::NoValidLease), _) | (None, None) => Verdict::Interrupted { task: name },
            (Some(refusal), _) => Verdict::Refused { task: name, refusal },
            (None, Some(ExitHow::Code(0))) if !task.is_holder() => return self.succeeded.push(name),
            (None, Some(how)) => Verdict::Exited { task: name, how, was_ready: task.is_ready },
        };

        // Only the first event that ends the attempt counts.
        self.verdict.get_or_insert(verdict);
    }

    /// Stops its tasks together, and then the holders of their mounts, the newest first.
    fn stop_tasks(&self, tasks: &mut [Task], now_ns: u64) {
        let is_left = |task: &Task| task.is_alive() && self.has(&task.order);
        let has_users = tasks.iter().any(|task| is_left(task) && !task.is_holder());
        let newest = tasks.iter().filter(|task| is_left(task)).map(|task| task.number).max();

        for task in tasks.iter_mut().filter(|task| is_left(task)) {
            let is_next = !task.is_holder() || (!has_users && Some(task.number) == newest);
            if is_next && !task.doomed && !matches!(task.state, TaskState::Stopping { .. }) {
                task.stop(now_ns, task.order.spec.stop_grace_ms);
            }
        }
    }
}

impl Tasks {
    fn revoked_in(&self, slot: &SlotId) -> Option<Generation> {
        self.revoked.iter().find(|entry| entry.slot == *slot).map(|entry| entry.generation)
    }

    /// The index of the attempt's record. A new record replaces that of the slot's previous attempt.
    fn open_attempt(&mut self, order: &AttemptOrder, now_ns: u64) -> Result<usize, Refusal> {
        let known = self.attempts.iter().position(|attempt| attempt.slot == order.slot);
        let recorded = known.map(|index| self.attempts[index].generation);
        if let Some(index) = known
            && recorded == Some(order.generation)
        {
            return Ok(index);
        }

        // The record of a later attempt has the effect of a revocation.
        if let Some(revoked) = recorded.max(self.revoked_in(&order.slot))
            && revoked >= order.generation
        {
            return Err(Refusal::GenerationRevoked { revoked });
        }
        if let Some(task) = self.all.iter().find(|task| task.order.slot == order.slot && task.is_alive()) {
            return Err(Refusal::SlotBusy { running: task.order.generation });
        }

        self.attempts.retain(|attempt| attempt.slot != order.slot);
        if self.attempts.len() >= SLOTS_MAX {
            return Err(Refusal::TooMany { what: "jobs".to_owned(), limit: SLOTS_MAX as u64 });
        }
        self.attempts.push(Attempt {
            slot: order.slot.clone(),
            generation: order.generation,
            deadline_ns: order.timeout_ms.map(|ms| now_ns.saturating_add(ms.saturating_mul(NS_PER_MS))),
            paused_ns: None,
            started: Vec::new(),
            succeeded: Vec::new(),
            verdict: None,
        });
        Ok(self.attempts.len() - 1)
    }

    /// Carries out an order, and returns the record.
    fn attempt(&mut self, order: AttemptOrder, now_ns: u64) -> Result<AttemptRecord, Refusal> {
        let index = self.open_attempt(&order, now_ns)?;
        let attempt = &mut self.attempts[index];
        attempt.check_deadline(now_ns);
        if attempt.verdict.is_none() {
            attempt.verdict = order.verdict;
        }

        let alive: Vec<&Task> =
            self.all.iter().filter(|task| task.is_alive() && attempt.has(&task.order)).collect();
        let ready = alive.iter().filter(|task| task.is_running() && task.is_ready);
        let is_gone = |name: &&TaskName| alive.iter().all(|task| task.order.task != **name);
        Ok(AttemptRecord {
            started: attempt.started.clone(),
            ready: ready.map(|task| task.order.task.clone()).collect(),
            succeeded: attempt.succeeded.iter().filter(is_gone).cloned().collect(),
            verdict: attempt.verdict.clone(),
            is_alive: !alive.is_empty(),
            remaining_ms: attempt.remaining_ns(now_ns).map(|remaining_ns| remaining_ns.div_ceil(NS_PER_MS)),
            is_session_ending: false,
        })
    }

    /// Refuses a second start of a task in one attempt, any start after its end, and a start in an earlier attempt.
    pub(super) fn check_is_unspent(&mut self, order: &StartTask, now_ns: u64) -> Result<(), Refusal> {
        let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.slot == order.slot) else {
            return Ok(());
        };
        attempt.check_deadline(now_ns);

        let is_spent = attempt.verdict.is_some() || attempt.started.contains(&order.task);
        if order.generation < attempt.generation || (attempt.has(order) && is_spent) {
            return Err(Refusal::Spent { generation: order.generation });
        }
        Ok(())
    }

    /// Records the start of a task, before its command can be executed.
    pub(super) fn spend(&mut self, order: &StartTask) {
        if let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.has(order)) {
            attempt.started.push(order.task.clone());
        }
    }

    /// Records the end of a task's command. Only the first call for a task has an effect.
    pub(super) fn record_end(&mut self, number: u64) {
        if let Some(task) = self.all.iter().find(|task| task.number == number)
            && let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.has(&task.order))
        {
            attempt.record_end(task);
        }
    }

    /// Enforces time limits, and stops the tasks of attempts that have ended.
    pub(super) fn advance_attempts(&mut self, now_ns: u64) {
        for attempt in &mut self.attempts {
            attempt.check_deadline(now_ns);
            if attempt.verdict.is_some() {
                attempt.stop_tasks(&mut self.all, now_ns);
            }
        }
    }

    /// Stops the clocks of all attempts for a suspension.
    pub(super) fn pause_attempts(&mut self, now_ns: u64) {
        for attempt in &mut self.attempts {
            attempt.paused_ns = attempt.remaining_ns(now_ns);
            attempt.deadline_ns = None;
        }
    }

    pub(super) fn continue_attempts(&mut self, now_ns: u64) {
        for attempt in &mut self.attempts {
            let deadline_ns =
                attempt.paused_ns.take().map(|remaining_ns| now_ns.saturating_add(remaining_ns));
            attempt.deadline_ns = attempt.deadline_ns.or(deadline_ns);
        }
    }

    /// The earliest time limit of an attempt in progress.
    pub(super) fn next_timeout_ns(&self) -> Option<u64> {
        let in_progress = self.attempts.iter().filter(|attempt| attempt.verdict.is_none());
        in_progress.filter_map(|attempt| attempt.deadline_ns).min()
    }

    /// Drops the record of a slot if it is revoked, which prevents further starts in its place.
    pub(super) fn forget_attempt(&mut self, slot: &SlotId) {
        let revoked = self.revoked_in(slot);
        self.attempts.retain(|attempt| attempt.slot != *slot || Some(attempt.generation) > revoked);
    }
}

impl Guard {
    /// Answers [`crate::protocol::Request::Attempt`].
    pub(super) fn attempt(&mut self, order: AttemptOrder) -> Result<AttemptRecord, Refusal> {
        let now = clock::now();
        let record = self.tasks.attempt(order, now.boottime_ns)?;
        Ok(AttemptRecord {
            is_session_ending: self.stopping.is_some() || !self.may_start_bound(now),
            ..record
        })
    }
}

#[cfg(test)]
mod tests;
