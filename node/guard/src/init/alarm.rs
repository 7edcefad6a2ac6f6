//! An absolute timer that wakes an init at its kill time.
//!
//! A `poll` timeout is not sufficient. It uses `CLOCK_MONOTONIC`, which stops while the host is suspended, and a wait that is
//! interrupted, for example by the cgroup freezer, restarts with its remaining time. A task could then run for up to one lease
//! duration after the host resumes. An absolute `CLOCK_BOOTTIME` timer fires immediately on resume.
//!
//! After a VM pause, that holds only if the guest's clock has advanced across the pause. In either case, the task can run until
//! the init is scheduled (LEASES.md R12).

use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

/// A timerfd that is readable from its expiry time onwards.
pub(super) struct Alarm {
    timer: TimerFd,
    at_ns: Option<u64>,
}

impl Alarm {
    /// Creates a disarmed alarm.
    pub(super) fn new() -> nix::Result<Self> {
        let flags = TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK;
        Ok(Self { timer: TimerFd::new(ClockId::CLOCK_BOOTTIME, flags)?, at_ns: None })
    }

    /// Sets the expiry time on `CLOCK_BOOTTIME`; `None` disarms the alarm. The descriptor is never read: setting a different time
    /// resets it, and setting the same time leaves it expired.
    pub(super) fn set(&mut self, at_ns: Option<u64>) -> nix::Result<()> {
        if self.at_ns == at_ns {
            return Ok(());
        }
        match at_ns {
            // A value of 0 would disarm the timer.
            Some(at_ns) => {
                let at = TimeSpec::from_duration(Duration::from_nanos(at_ns.max(1)));
                self.timer.set(Expiration::OneShot(at), TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
            }
            None => self.timer.unset()?,
        }
        self.at_ns = at_ns;
        Ok(())
    }

    pub(super) fn fd(&self) -> i32 {
        self.timer.as_fd().as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::{Signal, kill};
    use nix::sys::wait::{WaitStatus, waitpid};

    use super::*;
    use crate::clock;
    use crate::kernel::{self, Fork};

    const SECOND_NS: u64 = 1_000_000_000;

    fn is_due(alarm: &Alarm) -> bool {
        kernel::wait_readable(alarm.timer.as_fd(), 0).expect("it can be waited for")
    }

    #[test]
    fn alarm_stays_due_until_it_is_reset() {
        let mut alarm = Alarm::new().expect("a timer");
        assert!(!is_due(&alarm));
        for past_ns in [0, 1, clock::now().boottime_ns] {
            alarm.set(Some(past_ns)).expect("it can be set");
            assert!(is_due(&alarm) && is_due(&alarm), "{past_ns}");
        }
        alarm.set(Some(clock::now().boottime_ns + 1000 * SECOND_NS)).expect("it can be set");
        assert!(!is_due(&alarm));
        alarm.set(Some(1)).expect("it can be set");
        alarm.set(None).expect("it can be unset");
        assert!(!is_due(&alarm));
    }

    /// A wait with a relative timeout would resume with its remaining second.
    #[test]
    fn process_stopped_past_its_alarm_wakes_immediately() {
        let at_ns = clock::now().boottime_ns + SECOND_NS;
        let Fork::Parent(pid) = kernel::fork(0).expect("a process") else {
            let waited = Alarm::new().and_then(|mut alarm| {
                alarm.set(Some(at_ns))?;
                while !kernel::wait_readable(alarm.timer.as_fd(), -1).unwrap_or(true) {}
                Ok(())
            });
            kernel::exit_now(i32::from(waited.is_err()));
        };
        let waits = || std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|s| s.contains(") S "));
        let until = |reached: &dyn Fn() -> bool| {
            while !reached() {
                std::thread::sleep(Duration::from_millis(1));
            }
        };
        until(&waits);
        kill(pid, Signal::SIGSTOP).expect("it can be stopped");
        until(&|| clock::now().boottime_ns > at_ns);
        let continued_ns = clock::now().boottime_ns;
        kill(pid, Signal::SIGCONT).expect("it can go on");
        assert_eq!(waitpid(pid, None), Ok(WaitStatus::Exited(pid, 0)));
        assert!(clock::now().boottime_ns - continued_ns < SECOND_NS / 2);
    }
}
