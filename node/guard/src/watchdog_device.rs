//! A Linux watchdog device (`Documentation/watchdog/watchdog-api.rst` in the kernel's sources).
//!
//! Opening the device starts its timer, and every write restarts it. The timer keeps running when the device is closed,
//! unless the last write was the magic character. Dropping a [`WatchdogDevice`] therefore does not disarm it.

use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use serde::{Deserialize, Serialize};

use crate::handle::Handle;
use crate::protocol::WatchdogConfig;

/// From `linux/watchdog.h`.
const IOCTL_BASE: u32 = b'W' as u32;
const WDIOC_GETSUPPORT: libc::Ioctl = libc::_IOR::<Support>(IOCTL_BASE, 0);
const WDIOC_SETTIMEOUT: libc::Ioctl = libc::_IOWR::<libc::c_int>(IOCTL_BASE, 6);
const WDIOC_GETTIMEOUT: libc::Ioctl = libc::_IOR::<libc::c_int>(IOCTL_BASE, 7);
const WDIOF_SETTIMEOUT: u32 = 0x0080;
const WDIOF_MAGICCLOSE: u32 = 0x0100;
const MAGIC_CLOSE: &[u8] = b"V";
const KEEP_ALIVE: &[u8] = b"\0";
/// The longest timeout that is accepted from a driver, in seconds. A failover waits three times as long.
const MAX_TIMEOUT_S: u32 = 3600;

/// `struct watchdog_info`.
#[repr(C)]
#[derive(Default)]
struct Support {
    options: u32,
    firmware_version: u32,
    identity: [u8; 32],
}

impl Support {
    /// The driver's name, with a space for each byte that is not printable.
    fn printable_identity(&self) -> String {
        let name = self.identity.iter().take_while(|byte| **byte != 0);
        name.map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { ' ' }).collect()
    }
}

/// Why a device cannot be used, with the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WatchdogError {
    #[error(
        "another process holds it; if that is systemd, set RuntimeWatchdogSec=off in /etc/systemd/system.conf and run \
         'systemctl daemon-reexec'"
    )]
    Busy,
    #[error("it does not exist; load the watchdog's kernel module, or correct guard.watchdog in agent.toml")]
    Missing,
    #[error("it cannot be opened ({}); the guard needs write access to it", .0.desc())]
    Open(Errno),
    #[error("it is not a watchdog device; correct guard.watchdog in agent.toml")]
    NotWatchdog,
    #[error(
        "its driver does not support magic close, so a crash of the guard could disarm it; use another device"
    )]
    NoMagicClose,
    #[error("its driver rejects the timeout ({}); choose another guard.watchdog_timeout in agent.toml", .0.desc())]
    SetTimeout(Errno),
    #[error("its driver reports no timeout between 1 s and {MAX_TIMEOUT_S} s; use another device")]
    NoTimeout,
    #[error("writing to it fails ({}), so it may reset the host; check the kernel log", .0.desc())]
    Write(Errno),
}

/// An open device whose timer is running.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WatchdogDevice {
    file: Handle,
    pub(crate) identity: String,
    /// As read back from the device.
    pub(crate) timeout_ms: u32,
}

impl WatchdogDevice {
    /// Opens and arms the device. A watchdog that turns out to be unsuitable is disarmed again.
    pub(crate) fn arm(config: &WatchdogConfig) -> Result<Self, WatchdogError> {
        let flags = OFlag::O_WRONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
        let file = match open(&config.device, flags, Mode::empty()) {
            Ok(file) => Handle::from(file),
            Err(Errno::EBUSY) => return Err(WatchdogError::Busy),
            Err(Errno::ENOENT | Errno::ENODEV | Errno::ENXIO) => return Err(WatchdogError::Missing),
            Err(errno) => return Err(WatchdogError::Open(errno)),
        };

        // Nothing is written before this succeeds: a mistyped path may name a disk.
        let mut support = Support::default();
        // SAFETY: the request fills one `struct watchdog_info`, which outlives the call.
        Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), WDIOC_GETSUPPORT, &raw mut support) })
            .map_err(|_| WatchdogError::NotWatchdog)?;

        let mut device = Self { file, identity: support.printable_identity(), timeout_ms: 0 };
        let armed = device.configure(support.options, config.timeout_s).and_then(|()| device.feed());
        if let Err(error) = armed {
            // Opening the device has started its timer. A failure to stop it may reset the host, so that error takes precedence.
            device.disarm()?;
            return Err(error);
        }
        Ok(device)
    }

    fn configure(&mut self, options: u32, timeout_s: u32) -> Result<(), WatchdogError> {
        if options & WDIOF_MAGICCLOSE == 0 {
            return Err(WatchdogError::NoMagicClose);
        }

        if options & WDIOF_SETTIMEOUT != 0 {
            let wanted = libc::c_int::try_from(timeout_s).unwrap_or(libc::c_int::MAX);
            self.exchange(WDIOC_SETTIMEOUT, wanted).map_err(WatchdogError::SetTimeout)?;
        }

        // The driver may have rounded the timeout or have a fixed one, and the cluster must wait for the actual value (R22).
        let reported_s = self.exchange(WDIOC_GETTIMEOUT, 0).map_err(|_| WatchdogError::NoTimeout)?;
        let Ok(actual_s @ 1..=MAX_TIMEOUT_S) = u32::try_from(reported_s) else {
            return Err(WatchdogError::NoTimeout);
        };
        self.timeout_ms = actual_s * 1000;
        Ok(())
    }

    /// Makes a request whose argument and result are one integer.
    fn exchange(&self, request: libc::Ioctl, mut value: libc::c_int) -> nix::Result<libc::c_int> {
        // SAFETY: both requests that are passed here access one `int`, which outlives the call.
        Errno::result(unsafe { libc::ioctl(self.file.as_raw_fd(), request, &raw mut value) }).map(|_| value)
    }

    /// Restarts the timer.
    pub(crate) fn feed(&self) -> Result<(), WatchdogError> {
        self.write(KEEP_ALIVE)
    }

    /// Stops the timer, unless the driver was loaded with `nowayout`.
    pub(crate) fn disarm(self) -> Result<(), WatchdogError> {
        self.write(MAGIC_CLOSE)
    }

    fn write(&self, bytes: &[u8]) -> Result<(), WatchdogError> {
        nix::unistd::write(self.file.as_fd(), bytes).map(drop).map_err(WatchdogError::Write)
    }
}
