//! Demotes a shim or an init that occupies a CPU at real-time priority (`docs/decisions/0047`).
//!
//! Such a helper is busy-waiting in the kernel for a thread of lower priority, and SIGKILL does not stop it.
//! The guard has the same priority under `SCHED_RR`, so it still runs after each time slice.
//! It gives the helper ordinary priority for a moment, which lets the other thread finish. The shims do the same for the guard.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::time::HostInstant;
use nix::unistd::Pid;

use super::Guard;
use super::tasks::Task;
use crate::cpu_meter::{self, CpuMeter};
use crate::protocol::{DemotedProcess, Demotion};
use crate::report::report;
use crate::{clock, priority};

/// The interval at which CPU times are sampled. It equals a time slice of `SCHED_RR`.
const SAMPLE_EVERY_NS: u64 = 100_000_000;
/// The CPU time that a helper may use without a pause. Its usual work takes about a millisecond.
const BUSY_MAX: Duration = Duration::from_millis(300);
/// The duration of a demotion. On a busy host, the other thread may need this long to get a CPU.
const DEMOTION_NS: u64 = 100_000_000;
/// A shorter demotion is not worth the risk that the guard stalls during it.
const DEMOTION_MIN_NS: u64 = 10_000_000;
/// A guard that has used this much CPU time since the previous sample tells its shims that its loop still runs.
const PING_AFTER: Duration = Duration::from_millis(10);

/// The measurements, and the demotions in progress.
#[derive(Debug, Default)]
pub(super) struct Demotions {
    sample_at_ns: u64,
    own_cpu_time: Duration,
    meters: BTreeMap<Pid, CpuMeter>,
    /// The demoted helpers, each with the time at which it regains its priority.
    demoted: BTreeMap<Pid, u64>,
    /// The latest demotion and its time.
    latest: Option<(DemotedProcess, u64)>,
}

impl Demotions {
    /// See [`crate::protocol::LeaseStatus::demotion`].
    pub(super) fn latest(&self, now: HostInstant) -> Option<Demotion> {
        let (process, at_ns) = self.latest.clone()?;
        Some(Demotion { process, ago_ms: now.boottime_ns.saturating_sub(at_ns) / 1_000_000 })
    }
}

/// A shim or an init.
struct Helper<'a> {
    pid: Pid,
    /// `None` for a shim.
    task: Option<&'a Task>,
    /// Whether it takes part in the kill at lease expiry.
    enforces_lease: bool,
}

impl Helper<'_> {
    fn describe(&self) -> DemotedProcess {
        match self.task {
            Some(task) => DemotedProcess::Init {
                slot: task.order.slot.clone(),
                task: task.order.task.clone(),
                is_outdated: false,
            },
            None => DemotedProcess::Shim,
        }
    }
}

impl Guard {
    /// When [`Self::advance_demotions`] must next be called.
    pub(super) fn demotions_due_ns(&self) -> Option<u64> {
        if !self.realtime || self.shims.all.is_empty() {
            return None;
        }
        self.demotions.demoted.values().copied().chain([self.demotions.sample_at_ns]).min()
    }

    /// Ends the demotions that are due, and demotes the helpers that have been busy for too long.
    pub(super) fn advance_demotions(&mut self, now: HostInstant) {
        if !self.realtime {
            return;
        }
        if !priority::is_realtime(Pid::this()) {
            priority::raise_guard();
            report!("the guard was found without real-time priority, and has restored it");
            self.demotions.latest = Some((DemotedProcess::Guard, now.boottime_ns));
        }

        if !self.demotions.demoted.is_empty() {
            // The kill can move earlier, for example if the session is closed.
            let is_kill_near = self.allowed_by_lease_ns(now).is_none();
            self.end_demotions(|helper, until_ns| {
                until_ns <= now.boottime_ns || (is_kill_near && helper.enforces_lease)
            });
        }

        if self.demotions.sample_at_ns <= now.boottime_ns {
            self.demotions.sample_at_ns = now.boottime_ns + SAMPLE_EVERY_NS;
            self.ping_shims_if_busy();
            self.demote_busy_helpers();
        }
    }

    /// Restores the priority of all demoted helpers.
    pub(super) fn end_all_demotions(&mut self) {
        self.end_demotions(|_, _| true);
    }

    /// `is_over` receives a demoted helper and the planned end of its demotion.
    fn end_demotions(&mut self, is_over: impl Fn(&Helper<'_>, u64) -> bool) {
        let mut continued = BTreeMap::new();
        // A helper that has exited is not listed, and its PID may belong to another process.
        for helper in self.helpers() {
            let Some(&until_ns) = self.demotions.demoted.get(&helper.pid) else { continue };
            if is_over(&helper, until_ns) {
                priority::raise_helper(helper.pid);
            } else {
                continued.insert(helper.pid, until_ns);
            }
        }
        self.demotions.demoted = continued;
    }

    fn allowed_by_lease_ns(&mut self, now: HostInstant) -> Option<u64> {
        let Some(session) = &mut self.session else { return Some(DEMOTION_NS) };
        match (session.lease.timer_boottime_ns(now), session.lease.deadline()) {
            (Some(timer_ns), Some(deadline)) => demotion_ns(now.boottime_ns, timer_ns, deadline.boottime_ns),
            _ => Some(DEMOTION_NS),
        }
    }

    fn ping_shims_if_busy(&mut self) {
        let total = cpu_meter::cpu_time(Pid::this()).unwrap_or_default();
        let previous = std::mem::replace(&mut self.demotions.own_cpu_time, total);
        if total.saturating_sub(previous) >= PING_AFTER {
            self.shims.ping();
        }
    }

    fn demote_busy_helpers(&mut self) {
        let now = clock::now();
        let allowed_by_lease_ns = self.allowed_by_lease_ns(now);

        let mut demotions = std::mem::take(&mut self.demotions);
        let mut previous_meters = std::mem::take(&mut demotions.meters);
        for helper in self.helpers() {
            let mut meter = previous_meters.remove(&helper.pid).unwrap_or_default();
            let busy_for = meter.sample(helper.pid);
            demotions.meters.insert(helper.pid, meter);
            if busy_for < BUSY_MAX || !priority::is_realtime(helper.pid) {
                continue;
            }

            let allowed_ns = if helper.enforces_lease { allowed_by_lease_ns } else { Some(DEMOTION_NS) };
            let Some(allowed_ns) = allowed_ns else { continue };
            priority::lower(helper.pid);
            demotions.demoted.insert(helper.pid, now.boottime_ns + allowed_ns);

            let process = helper.describe();
            report!("demoted {process} (process {}), which used a CPU for {busy_for:.0?}", helper.pid);
            demotions.latest = Some((process, now.boottime_ns));
        }
        self.demotions = demotions;
    }

    fn helpers(&self) -> impl Iterator<Item = Helper<'_>> {
        let live_shims = self.shims.all.iter().filter(|shim| !shim.dead);
        let shims =
            live_shims.map(|shim| Helper { pid: shim.pid(), task: None, enforces_lease: shim.is_bound() });

        let inits = self.tasks.all.iter().filter(|task| task.is_alive()).filter_map(|task| {
            // A promotable task can become bound at any moment.
            Some(Helper {
                pid: task.init?.pid(),
                task: Some(task),
                enforces_lease: task.may_end_with_lease(),
            })
        });
        shims.chain(inits)
    }
}

/// For how long a helper that enforces the lease may be demoted. It must have its priority from well before the kill timer fires
/// until the lease's deadline, by which the kill is over.
fn demotion_ns(now_ns: u64, timer_ns: u64, deadline_ns: u64) -> Option<u64> {
    if deadline_ns <= now_ns {
        return Some(DEMOTION_NS);
    }
    let half_of_the_rest_ns = timer_ns.saturating_sub(now_ns) / 2;
    (half_of_the_rest_ns >= DEMOTION_MIN_NS).then_some(half_of_the_rest_ns.min(DEMOTION_NS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_demotion_overlaps_the_kill_at_lease_expiry() {
        const MS: u64 = 1_000_000;
        let allowed_ms = |now_ms| demotion_ns(now_ms * MS, 900 * MS, 1000 * MS).map(|ns| ns / MS);
        assert_eq!([0, 700, 800, 880].map(allowed_ms), [100, 100, 50, 10].map(Some));
        assert_eq!([881, 900, 999].map(allowed_ms), [None; 3]);
        assert_eq!(allowed_ms(1000), Some(100));
    }
}
