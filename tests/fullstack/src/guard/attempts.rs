//! The records of the attempts of jobs (LEASES.md R23). No simulated job reaches its time limit.

use muster_base::clock;
use muster_guard::protocol::{AttemptOrder, AttemptRecord, ExitHow, StartTask, TaskState, Verdict};

use super::Guard;
use crate::tasks::Ended;

impl Guard {
    /// Opens, reads or ends an attempt.
    pub(super) fn attempt(&mut self, order: AttemptOrder) -> AttemptRecord {
        let key = (order.slot.clone(), order.generation);
        let record = self.attempts.entry(key).or_default();
        record.verdict = record.verdict.take().or(order.verdict.clone());
        let record = record.clone();
        if record.verdict.is_some() {
            self.kill_slot(&order.slot);
        }

        let has_lease = self.session.as_mut().is_some_and(|it| it.lease.may_start(clock::host_now()));
        AttemptRecord { is_alive: self.is_unreported(&order), is_session_ending: !has_lease, ..record }
    }

    /// Whether the attempt has a task whose exit is not in its record yet.
    fn is_unreported(&self, order: &AttemptOrder) -> bool {
        let mut reports = self.reports.values();
        reports.any(|report| report.slot == order.slot && !matches!(report.state, TaskState::Exited { .. }))
    }

    pub(super) fn record_start(&mut self, order: &StartTask) {
        if let Some(record) = self.attempts.get_mut(&(order.slot.clone(), order.generation)) {
            record.started.push(order.task.clone());
        }
    }

    pub(super) fn record_exit(&mut self, ended: &Ended) {
        let Some(report) = self.reports.get(&ended.number) else { return };
        let Some(record) = self.attempts.get_mut(&(report.slot.clone(), report.generation)) else { return };

        let task = report.task.clone();
        let verdict = match ended.how {
            ExitHow::Code(0) => return record.succeeded.push(task),
            how @ ExitHow::Code(_) => Verdict::Exited { task, how, was_ready: false },
            _ => Verdict::Interrupted { task },
        };
        record.verdict.get_or_insert(verdict);
    }
}
