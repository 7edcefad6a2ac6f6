//! The hardware watchdog in the guard protocol (LEASES.md R22).

use std::path::PathBuf;

use muster_core::id::BootId;
use serde::{Deserialize, Serialize};

/// The watchdog that the agent asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchdogConfig {
    /// The absolute path of the device.
    pub device: PathBuf,
    /// The requested timeout in seconds. The driver may choose another one.
    pub timeout_s: u32,
}

/// A watchdog that a guard feeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArmedWatchdog {
    /// The guard that feeds it.
    pub guard_boot: BootId,
    /// The settings with which it was armed. They stay in effect until the guard stops.
    pub config: WatchdogConfig,
    /// The timeout, as read back from the device.
    pub timeout_ms: u32,
    /// The identity that the driver reports.
    pub identity: String,
}
