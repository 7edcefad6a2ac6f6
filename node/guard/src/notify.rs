//! Status notifications to systemd (`sd_notify`), mainly for the guard.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use crate::clock;
use crate::report::report;

/// The environment variable that names systemd's notification socket.
const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
/// The watchdog timeout after which systemd kills a silent guard, in microseconds. It exceeds the time for which a hypervisor
/// typically pauses a VM. A longer lease raises it; see [`WatchdogPing::outlast`].
const SILENCE_US: u64 = 60_000_000;
/// The interval between watchdog pings, in nanoseconds.
const PING_INTERVAL_NS: u64 = 20_000_000_000;
/// How often a stopping guard rechecks whether a task is in its grace period. While none is, the unit's stop timeout is not extended.
const STOPPING_PING_INTERVAL_NS: u64 = 1_000_000_000;

/// Whether systemd expects notifications from this process.
pub(crate) fn is_wanted() -> bool {
    std::env::var_os(SOCKET_VARIABLE).is_some()
}

/// Reports readiness and enables systemd's watchdog. The guard enables it here, not in the unit file, because an older binary that
/// takes over would never send pings.
pub(crate) fn ready() {
    notify(&format!("READY=1\nWATCHDOG_USEC={SILENCE_US}"));
}

/// Reports an in-place upgrade and disables the watchdog, which the new binary may not support.
pub(crate) fn reloading() {
    notify(&format!("RELOADING=1\nMONOTONIC_USEC={}\nWATCHDOG_USEC=0", clock::monotonic_us()));
}

/// Reports that the guard is stopping. The time that this takes depends on its tasks.
pub(crate) fn stopping() {
    notify("STOPPING=1");
}

/// Whether a stopping guard has a task that is still within its grace period.
type HasTime = bool;

/// The periodic notification to systemd: a watchdog ping, or a request for more time to stop.
#[derive(Debug)]
pub(crate) struct WatchdogPing {
    is_wanted: bool,
    next_ns: u64,
    /// The watchdog timeout that systemd has, in microseconds.
    timeout_us: u64,
    /// The timeout to send with the next ping.
    wanted_timeout_us: u64,
}

impl Default for WatchdogPing {
    fn default() -> Self {
        Self { is_wanted: is_wanted(), next_ns: 0, timeout_us: SILENCE_US, wanted_timeout_us: SILENCE_US }
    }
}

impl WatchdogPing {
    /// Returns the time of the next notification on `CLOCK_BOOTTIME`.
    pub(crate) fn due_at_ns(&self) -> Option<u64> {
        self.is_wanted.then_some(self.next_ns)
    }

    /// Keeps systemd's timeout above the remaining lease, so that a stalled guard stops no task early during the long lease of
    /// a cluster pause (LEASES.md R16). The timeout is raised at once and lowered with the next regular ping.
    pub(crate) fn outlast(&mut self, lease: Duration) {
        let lease_us = u64::try_from(lease.as_micros()).unwrap_or(u64::MAX);
        let steps = lease_us.saturating_add(PING_INTERVAL_NS / 1000).div_ceil(SILENCE_US);
        self.wanted_timeout_us = steps.saturating_mul(SILENCE_US);
        if self.wanted_timeout_us > self.timeout_us {
            self.next_ns = 0;
        }
    }

    /// Sends the watchdog ping if it is due. A stopping guard instead extends its stop timeout while a task is within its grace
    /// period. Processes that survive SIGKILL are left to systemd.
    pub(crate) fn beat(&mut self, now_ns: u64, stops: Option<HasTime>) {
        if let Some(message) = self.message(now_ns, stops) {
            notify(&message);
        }
    }

    fn message(&mut self, now_ns: u64, stops: Option<HasTime>) -> Option<String> {
        if self.due_at_ns().is_none_or(|at_ns| now_ns < at_ns) {
            return None;
        }
        self.next_ns =
            now_ns + if stops == Some(false) { STOPPING_PING_INTERVAL_NS } else { PING_INTERVAL_NS };
        let timeout_us = self.wanted_timeout_us;
        let is_new = std::mem::replace(&mut self.timeout_us, timeout_us) != timeout_us;
        match stops {
            None if is_new => Some(format!("WATCHDOG=1\nWATCHDOG_USEC={timeout_us}")),
            None => Some("WATCHDOG=1".to_owned()),
            Some(has_time) => has_time.then(|| format!("EXTEND_TIMEOUT_USEC={SILENCE_US}")),
        }
    }
}

/// Connects to systemd's notification socket. Returns `None` if `NOTIFY_SOCKET` is not set.
#[must_use]
pub fn socket() -> Option<io::Result<UnixDatagram>> {
    let name = std::env::var_os(SOCKET_VARIABLE)?;
    let address = match name.as_bytes() {
        [b'@', rest @ ..] => SocketAddr::from_abstract_name(rest),
        path => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(path)),
    };
    Some(address.and_then(|address| {
        let socket = UnixDatagram::unbound()?;
        socket.connect_addr(&address)?;
        Ok(socket)
    }))
}

/// Sends a notification, or does nothing without systemd. A failure is logged, and the guard continues.
fn notify(state: &str) {
    let sent = socket().map(|socket| {
        let socket = socket?;
        socket.set_nonblocking(true)?;
        socket.send(state.as_bytes())
    });
    if let Some(Err(error)) = sent {
        report!("cannot notify systemd of {state:?}: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_outlasts_a_long_lease() {
        let mut ping = WatchdogPing { is_wanted: true, ..WatchdogPing::default() };
        let mut message = |now_ns, lease_s| {
            ping.outlast(Duration::from_secs(lease_s));
            ping.message(now_ns, None)
        };
        assert_eq!(message(1, 10).as_deref(), Some("WATCHDOG=1"));
        assert_eq!(message(2, 900).as_deref(), Some("WATCHDOG=1\nWATCHDOG_USEC=960000000"));
        assert_eq!([message(3, 900), message(4, 1)], [None, None]);
        assert_eq!(message(2 + PING_INTERVAL_NS, 1).as_deref(), Some("WATCHDOG=1\nWATCHDOG_USEC=60000000"));
    }

    #[test]
    fn systemd_watchdog_is_pinged_three_times_per_timeout() {
        let mut watchdog_ping = WatchdogPing { is_wanted: true, ..WatchdogPing::default() };
        assert_eq!(watchdog_ping.message(1, None).as_deref(), Some("WATCHDOG=1"));
        assert_eq!(watchdog_ping.message(PING_INTERVAL_NS, None), None);
        assert_eq!(
            watchdog_ping.message(PING_INTERVAL_NS + 1, Some(true)).as_deref(),
            Some("EXTEND_TIMEOUT_USEC=60000000")
        );
        assert_eq!(watchdog_ping.message(2 * PING_INTERVAL_NS + 1, Some(false)), None);
        let soon_ns = 2 * PING_INTERVAL_NS + 1 + STOPPING_PING_INTERVAL_NS;
        assert!(watchdog_ping.message(soon_ns, Some(true)).is_some(), "the next task's time has begun");
        const { assert!(3 * PING_INTERVAL_NS / 1000 <= SILENCE_US) };
        let mut unwanted = WatchdogPing { is_wanted: false, ..WatchdogPing::default() };
        assert_eq!((unwanted.due_at_ns(), unwanted.message(1, None)), (None, None));
    }
}
