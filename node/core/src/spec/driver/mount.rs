//! The internal task that agents derive from `mounts`: it holds one file system for the tasks that start after it. Users never
//! declare it, so it is neither written to files nor sent over the wire.

use super::DriverTable;
use super::LOG_REFERENCE;
use crate::spec::file::TaskEntry;
use crate::spec::file::read::{DEFAULT_HEALTH_FAILURES, DEFAULT_HEALTH_INTERVAL, DEFAULT_HEALTH_TIMEOUT};
use crate::spec::mount::Mount;
use crate::spec::validate::{MAX_DURATION, SpecError};
use crate::spec::{Check, Enforcement, HealthSpec};

/// A file system that a holder task keeps mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldMount {
    /// The device and the mount point.
    pub mount: Mount,
    /// Whether the storage fences hosts that have lost their lease.
    pub is_fenced: bool,
    /// Whether other mounts of the instance precede this one, which may then be located inside one of them.
    pub is_further: bool,
}

/// The detected reason why a file system is not mounted. The task exits with the corresponding [`Self::status`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// There is no such device.
    NoDevice,
    /// The mount point does not exist.
    NoPath,
    /// The device does not contain a file system of this type.
    OtherType,
    /// This host uses the device already.
    InUseHere,
    /// Another host uses the device.
    InUseElsewhere,
    /// Several hosts could mount it at once.
    Unprotected,
    /// The file system must be repaired first.
    Damaged,
    /// The guard may not mount anything.
    NotAllowed,
    /// The kernel rejects the mount; the reason is in the log.
    Refused,
}

/// The first start of a volume may copy terabytes into it. The holder limits its other waits itself.
static VOLUME_IS_READY: HealthSpec = HealthSpec {
    check: Check::Notify,
    interval: DEFAULT_HEALTH_INTERVAL,
    timeout: DEFAULT_HEALTH_TIMEOUT,
    failures: DEFAULT_HEALTH_FAILURES,
    start_timeout: Some(MAX_DURATION),
    restart_after: None,
};

/// The exit status of the first obstacle.
const FIRST_STATUS: i32 = 101;

impl Obstacle {
    /// All of them, in the order of their statuses.
    pub const ALL: [Self; 9] = [
        Self::NoDevice,
        Self::NoPath,
        Self::OtherType,
        Self::InUseHere,
        Self::InUseElsewhere,
        Self::Unprotected,
        Self::Damaged,
        Self::NotAllowed,
        Self::Refused,
    ];

    /// The exit status that reports this obstacle.
    #[must_use]
    pub fn status(self) -> i32 {
        (FIRST_STATUS..).zip(Self::ALL).find(|(_, known)| *known == self).map_or(1, |(status, _)| status)
    }

    /// Describes the obstacle for this file system, with a remedy.
    #[must_use]
    pub fn describe(self, device: &str, path: &str, kind: &str) -> String {
        match self {
            Self::NoDevice => format!("the host has no {device}"),
            Self::NoPath => format!("the host has no directory {path} to mount {device} on"),
            Self::OtherType => format!(
                "{device} contains no {kind} file system; check its contents with 'lsblk -f {device}'"
            ),
            Self::InUseHere => {
                format!("{device} is in use on the host: it is already mounted, or is part of another device")
            }
            Self::InUseElsewhere => format!("another host has {device} mounted"),
            Self::Unprotected => format!(
                "nothing prevents another host from mounting {device}: enable mmp (tune2fs -O mmp {device}), or set \
                 local = true if only this host can reach it"
            ),
            Self::Damaged => format!("{device} is not clean; repair it: fsck -t {kind} {device}"),
            Self::NotAllowed => {
                "the guard may not mount file systems: it does not run as root with full capabilities"
                    .to_owned()
            }
            Self::Refused => {
                format!("cannot mount {device} at {path} as {kind}; see {LOG_REFERENCE} for the reason")
            }
        }
    }
}

impl DriverTable for HeldMount {
    fn name(&self) -> &'static str {
        "mount"
    }

    fn enforcement(&self) -> Enforcement {
        self.mount.enforcement()
    }

    fn print(&self, _task: &mut TaskEntry) {}

    fn check(&self, _at: &str) -> Result<(), SpecError> {
        Ok(())
    }

    fn own_check(&self) -> Option<&'static HealthSpec> {
        Some(if self.mount.device.is_managed() { &VOLUME_IS_READY } else { &super::IS_READY })
    }

    fn meaning(&self, status: i32) -> Option<String> {
        let Mount { device, path, kind, .. } = &self.mount;
        if device.is_managed() {
            // The agent replaces the reference to the log by the holder's last error.
            let name = device.as_str();
            return (status != 0).then(|| {
                format!("cannot mount volume {name} at {path}; see {LOG_REFERENCE} for the reason")
            });
        }
        let obstacle = Obstacle::ALL.into_iter().find(|obstacle| obstacle.status() == status)?;
        Some(obstacle.describe(device.as_str(), path, kind))
    }
}
