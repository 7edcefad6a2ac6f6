//! Kills a task from a process of ordinary priority if its init has missed the kill time (LEASES.md R4).
//!
//! The guard, the shim and the init have real-time priority, and Linux stops all such processes on a CPU once they have used
//! 95 % of its time. If a virtual machine is paused while one of them runs, the whole pause counts as their CPU time. After the
//! resume they cannot run for 5 % of the pause, not even to exit on SIGKILL, while the task can. The process that runs the
//! task's health checks is in the task's scheduling class, so it can run whenever the task can.
//!
//! This assumes that the guest's `CLOCK_BOOTTIME` advances across the pause; otherwise the kill is late by the length of the
//! pause. Even if it advances, the task runs after the resume until this process is scheduled (R12).

use std::os::fd::OwnedFd;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::alarm::Alarm;
use crate::clock;
use crate::launch::Isolation;
use crate::timer_page::{INIT_KILLS_WITHIN_NS, TimerView};

/// The delay after the init's kill time, which is 5 ms before the shim's timer. The backstop thus acts 5 ms after that timer,
/// and never shortens a lease.
const DELAY_NS: u64 = 2 * INIT_KILLS_WITHIN_NS;

/// The health check process's view of the task's kill time.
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

        let timer = TimerView::map(page).ok()?;
        let alarm = Alarm::new().ok()?;
        Some(Self { timer, alarm })
    }

    fn due_ns(&self) -> Option<u64> {
        self.timer.init_kills_at_ns().map(|at_ns| at_ns.saturating_add(DELAY_NS))
    }

    /// Sets the alarm to the kill time plus `DELAY_NS`, and returns the descriptor that becomes readable then.
    pub(super) fn arm(&mut self) -> nix::Result<i32> {
        self.alarm.set(self.due_ns())?;
        Ok(self.alarm.fd())
    }

    /// Kills every process of the namespace except the init and the caller, if the backstop is due. Returns whether it is.
    pub(super) fn kill_if_due(&self) -> bool {
        // The clock is read first: a renewal between the two readings must not be missed.
        let now_ns = clock::now().boottime_ns;
        let is_due = self.due_ns().is_some_and(|due_ns| due_ns <= now_ns);
        if is_due {
            let _none_left = kill(Pid::from_raw(-1), Signal::SIGKILL);
        }
        is_due
    }
}
