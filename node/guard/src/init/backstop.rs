//! Kills a task at its deadline from a process of ordinary priority (LEASES.md R4).
//!
//! The guard, the shim and the init have real-time priority, and Linux stops all such processes on a CPU once they have used
//! 95 % of its time. If a virtual machine is paused while one of them runs, the whole pause counts as their CPU time. After the
//! resume they cannot run for 5 % of the pause, not even to exit on SIGKILL, while the task can. The process that runs the
//! task's health checks is in the task's scheduling class, so it can run whenever the task can.

use std::os::fd::OwnedFd;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::alarm::Alarm;
use crate::clock;
use crate::launch::Isolation;
use crate::timer_page::{INIT_KILLS_WITHIN_NS, TimerView};

/// The delay after the init's own time. The shim's timer has then expired as well, so this never shortens a lease.
const DELAY_NS: u64 = 2 * INIT_KILLS_WITHIN_NS;

/// The health check process's view of the task's kill deadline.
pub(super) struct Backstop {
    timer: TimerView,
    alarm: Alarm,
}

impl Backstop {
    /// Maps the timer page. Returns `None` for a task without a PID namespace, where a signal to all processes would reach the host's.
    pub(super) fn new(isolation: Isolation, page: &OwnedFd) -> Option<Self> {
        if isolation == Isolation::Nothing {
            return None;
        }
        Some(Self { timer: TimerView::map(page).ok()?, alarm: Alarm::new().ok()? })
    }

    fn due_ns(&self) -> Option<u64> {
        self.timer.init_kills_at_ns().map(|at_ns| at_ns.saturating_add(DELAY_NS))
    }

    /// Sets the alarm to the current deadline, and returns the descriptor that becomes readable then.
    pub(super) fn arm(&mut self) -> nix::Result<i32> {
        self.alarm.set(self.due_ns())?;
        Ok(self.alarm.fd())
    }

    /// Kills every process of the namespace except the init and the caller, if the deadline has passed. Returns whether it has.
    pub(super) fn kill_if_due(&self) -> bool {
        // The clock is read first: a renewal between the two readings must not be missed.
        let now_ns = clock::now().boottime_ns;
        let is_due = self.due_ns().is_some_and(|due_ns| due_ns <= now_ns);
        if is_due {
            let _nobody = kill(Pid::from_raw(-1), Signal::SIGKILL);
        }
        is_due
    }
}
