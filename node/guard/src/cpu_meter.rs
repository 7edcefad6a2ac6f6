//! Measures for how long a process has been busy without a pause, to find a real-time process that busy-waits in the kernel.
//!
//! `RLIMIT_RTTIME` and CPU timers cannot do this: their signals take effect only when the process leaves the kernel.

use std::time::Duration;

use nix::time::ClockId;
use nix::unistd::Pid;

/// A process that uses less CPU time than this between two samples has paused. It is half a time slice of `SCHED_RR`, so a
/// process that shares its CPU with other busy real-time processes still counts as busy.
pub(crate) const BUSY: Duration = Duration::from_millis(50);
/// The most that one sample counts. The pause of a virtual machine is charged to the process that was running, but only once.
const SAMPLE_MAX: Duration = Duration::from_millis(150);

/// The CPU time of one process.
#[derive(Debug, Default)]
pub(crate) struct CpuMeter {
    /// The process's total at the previous sample.
    total: Option<Duration>,
    busy_for: Duration,
}

impl CpuMeter {
    /// Returns the CPU time that the process has used since it last paused. Samples must be at least [`BUSY`] apart.
    pub(crate) fn sample(&mut self, pid: Pid) -> Duration {
        self.record(cpu_time(pid))
    }

    fn record(&mut self, total: Option<Duration>) -> Duration {
        let previous = std::mem::replace(&mut self.total, total);
        let used = match (previous, total) {
            (Some(previous), Some(total)) => total.saturating_sub(previous),
            _ => Duration::ZERO,
        };

        self.busy_for = if used < BUSY { Duration::ZERO } else { self.busy_for + used.min(SAMPLE_MAX) };
        self.busy_for
    }
}

/// The CPU time of a process, or `None` if it has exited. This does not use `/proc`, where a lookup can itself busy-wait.
pub(crate) fn cpu_time(pid: Pid) -> Option<Duration> {
    let time = ClockId::pid_cpu_clock_id(pid).and_then(ClockId::now).ok()?;
    Some(Duration::new(time.tv_sec().try_into().ok()?, time.tv_nsec().try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_time_adds_up_until_the_process_pauses() {
        let mut meter = CpuMeter::default();
        let totals_ms = [5000, 5100, 5160, 5209, 9000];
        let busy_ms = totals_ms.map(|ms| meter.record(Some(Duration::from_millis(ms))).as_millis());
        assert_eq!(busy_ms, [0, 100, 160, 0, 150]);
        assert_eq!(meter.record(None), Duration::ZERO);
    }

    #[test]
    fn only_an_existing_process_has_a_cpu_time() {
        assert!(cpu_time(Pid::this()) > Some(Duration::ZERO));
        assert_eq!(cpu_time(Pid::from_raw(5_000_000)), None);
    }
}
