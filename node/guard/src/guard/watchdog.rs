//! Feeds the hardware watchdog (LEASES.md R22).
//!
//! A task with [`TaskSpec::watchdog`](crate::protocol::TaskSpec::watchdog) is *covered*. The guard feeds the device only
//! while every covered task that is running or not yet cleaned up has a valid lease, so anything that outlasts its lease
//! by the timeout resets the host. Once armed, the device and its timeout are fixed until the guard stops, because the
//! cluster waits for the timeout that was reported.

use muster_core::time::HostInstant;
use serde::{Deserialize, Serialize};

use super::Guard;
use super::tasks::Task;
use crate::clock;
use crate::protocol::{ArmedWatchdog, LeasePhase, Refusal, WatchdogConfig};
use crate::report::report;
use crate::watchdog_device::WatchdogDevice;

/// The device is fed at least this many times per timeout.
const FEEDS_PER_TIMEOUT: u64 = 4;
/// The longest interval between two feeds, or two attempts to open a predecessor's device, in nanoseconds. A clean-up
/// after a lapse has at least the timeout minus this interval.
const MAX_INTERVAL_NS: u64 = 1_000_000_000;

/// The guard's watchdog.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Watchdog {
    /// Without `device`: the settings of a crashed predecessor, whose timer is still running.
    config: Option<WatchdogConfig>,
    device: Option<WatchdogDevice>,
    /// Why the last attempt to open or feed it failed.
    failure: Option<String>,
    /// When to feed or open it next, on `CLOCK_BOOTTIME`.
    due_ns: u64,
    /// Whether feeding is suspended.
    is_suspended: bool,
}

impl Watchdog {
    /// Takes over the watchdog of a crashed predecessor, if it had one.
    pub(crate) fn inherited(config: Option<WatchdogConfig>) -> Self {
        Self { config, ..Self::default() }
    }

    /// The settings of a device whose timer may be running.
    pub(crate) fn config(&self) -> Option<&WatchdogConfig> {
        self.config.as_ref()
    }

    /// When [`Guard::feed_watchdog_if_due`] has work to do.
    pub(crate) fn due_at_ns(&self) -> Option<u64> {
        (self.config.is_some() && !self.is_suspended).then_some(self.due_ns)
    }

    /// Returns the device if it is armed and working.
    pub(crate) fn working(&self) -> Result<&WatchdogDevice, Refusal> {
        let reason = match (&self.device, &self.failure, &self.config) {
            (Some(device), None, _) => return Ok(device),
            (_, Some(failure), _) => failure,
            (None, None, Some(_)) => "a task of the previous guard is not cleaned up yet",
            (None, None, None) => "none is armed; set guard.watchdog in agent.toml and restart the agent",
        };
        Err(Refusal::Watchdog { reason: reason.to_owned() })
    }

    /// Feeds the device, or arms it if it is not open yet, and schedules the next call.
    fn feed_or_open(&mut self, now_ns: u64) {
        let Some(config) = &self.config else { return };
        let path = config.device.display();

        let outcome = match &self.device {
            Some(device) => device.feed(),
            None => match WatchdogDevice::arm(config) {
                Ok(device) => {
                    let WatchdogDevice { identity, timeout_ms, .. } = &device;
                    report!("watchdog {path} ({identity}) is armed, timeout {timeout_ms} ms");
                    self.device = Some(device);
                    Ok(())
                }
                Err(error) => Err(error),
            },
        };

        // A failure recurs at every attempt, so only a change is logged.
        let failure = outcome.err().map(|error| error.to_string());
        if failure != self.failure
            && let Some(failure) = &failure
        {
            report!("cannot use watchdog {path}: {failure}");
        }
        self.failure = failure;

        let interval_ns = match &self.device {
            Some(device) => {
                let timeout_ns = u64::from(device.timeout_ms) * 1_000_000;
                MAX_INTERVAL_NS.min(timeout_ns / FEEDS_PER_TIMEOUT)
            }
            None => MAX_INTERVAL_NS,
        };
        self.due_ns = now_ns.saturating_add(interval_ns);
    }
}

fn is_covered(task: &Task) -> bool {
    task.order.spec.watchdog && task.is_alive()
}

impl Guard {
    /// Feeds the watchdog if that is due and allowed. Opening the device also restarts its timer, so the same rule applies.
    pub(super) fn feed_watchdog_if_due(&mut self) {
        if self.watchdog.config.is_none() {
            return;
        }

        // Read here, so that as little time as possible passes between the check and the feed.
        let now = clock::now();
        let is_suspended = self.covered_task_outlives_lease(now);
        if !is_suspended && now.boottime_ns >= self.watchdog.due_ns {
            self.watchdog.feed_or_open(now.boottime_ns);
        }

        let was_suspended = std::mem::replace(&mut self.watchdog.is_suspended, is_suspended);
        if is_suspended && !was_suspended {
            report!("not feeding the watchdog until the tasks that it covers are gone and cleaned up");
        } else if was_suspended && !is_suspended {
            report!("feeding the watchdog again");
        }
    }

    fn covered_task_outlives_lease(&mut self, now: HostInstant) -> bool {
        let mut valid_session = None;
        if let Some(session) = &mut self.session
            && session.phase(now) == LeasePhase::Valid
        {
            valid_session = Some(session.id());
        }

        // The lease of a new session does not count for a task of an earlier one that still awaits its clean-up.
        self.tasks.all.iter().any(|task| is_covered(task) && Some(task.order.session) != valid_session)
    }

    /// Arms the watchdog unless one is armed, and returns the one in effect.
    pub(super) fn arm_watchdog(&mut self, config: WatchdogConfig) -> Result<ArmedWatchdog, Refusal> {
        if self.stopping.is_some() {
            return Err(Refusal::Stopping);
        }

        // A predecessor's device comes first: its timer is running.
        self.feed_watchdog_if_due();
        if self.watchdog.device.is_none() && !self.watchdog.is_suspended {
            self.open_watchdog(&config);
        }

        let device = self.watchdog.working()?;
        Ok(ArmedWatchdog {
            guard_boot: self.boot,
            config: self.watchdog.config.clone().unwrap_or(config),
            timeout_ms: device.timeout_ms,
            identity: device.identity.clone(),
        })
    }

    /// Tries once to arm a device. [`Watchdog::working`] returns the result.
    fn open_watchdog(&mut self, config: &WatchdogConfig) {
        // A successor has to know about the device before its timer starts.
        self.watchdog.config = Some(config.clone());
        match self.note_for_successor() {
            Ok(()) => self.watchdog.feed_or_open(clock::now().boottime_ns),
            Err(error) => {
                self.watchdog.failure = Some(format!("cannot write the crash recovery file: {error}"));
            }
        }

        if self.watchdog.device.is_none() {
            // The agent retries.
            self.watchdog.config = None;
            self.renew_note();
        }
    }

    /// Disarms the watchdog when the guard exits, unless a covered task could not be cleaned up.
    pub(super) fn disarm_watchdog(&mut self) {
        if self.tasks.all.iter().any(is_covered) {
            report!(
                "leaving the watchdog armed: it resets this host unless the next guard completes the clean-up"
            );
            return;
        }

        // A predecessor's device may not have been opened yet.
        self.feed_watchdog_if_due();
        let Some(device) = self.watchdog.device.take() else { return };
        match device.disarm() {
            Ok(()) => {
                self.watchdog.config = None;
                report!("the watchdog is disarmed");
            }
            Err(error) => report!("cannot disarm the watchdog: {error}"),
        }
    }
}
