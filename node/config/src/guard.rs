//! The `[guard]` section.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::spec::duration::Time;
use serde::Deserialize;

use super::ConfigError;

/// The value of `watchdog` that disables it.
const OFF: &str = "off";
const DEFAULT_TIMEOUT: Time = Time(Duration::from_secs(10));
/// The accepted watchdog timeouts, in seconds. A failover waits for three times the timeout.
const TIMEOUTS_S: RangeInclusive<u32> = 1..=600;

/// `[guard]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GuardSection {
    /// The path of the hardware watchdog, or `off`.
    pub watchdog: String,
    /// The time without a feed after which the watchdog resets the host.
    pub watchdog_timeout: Time,
}

impl Default for GuardSection {
    fn default() -> Self {
        Self { watchdog: OFF.to_owned(), watchdog_timeout: DEFAULT_TIMEOUT }
    }
}

impl GuardSection {
    /// Returns the watchdog's device and its timeout in seconds, unless it is off.
    #[must_use]
    pub fn watchdog_settings(&self) -> Option<(PathBuf, u32)> {
        (self.watchdog != OFF).then(|| (PathBuf::from(&self.watchdog), self.timeout_s()))
    }

    fn timeout_s(&self) -> u32 {
        u32::try_from(self.watchdog_timeout.0.as_secs()).unwrap_or(u32::MAX)
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        if self.watchdog != OFF && !Path::new(&self.watchdog).is_absolute() {
            return Err(ConfigError::Value {
                key: "guard.watchdog",
                value: self.watchdog.clone(),
                problem: "use the absolute path of a device, such as \"/dev/watchdog0\", or \"off\""
                    .to_owned(),
            });
        }
        if self.watchdog_timeout.0.subsec_nanos() != 0 || !TIMEOUTS_S.contains(&self.timeout_s()) {
            return Err(ConfigError::Value {
                key: "guard.watchdog_timeout",
                value: self.watchdog_timeout.to_string(),
                problem: format!(
                    "use whole seconds from \"{}s\" to \"{}s\"",
                    TIMEOUTS_S.start(),
                    TIMEOUTS_S.end()
                ),
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn section(keys: &str) -> GuardSection {
        crate::read(Path::new("agent.toml"), &format!("[guard]\n{keys}"), &[]).unwrap().guard
    }

    #[test]
    fn a_watchdog_needs_an_absolute_path_and_whole_seconds() {
        assert_eq!(section("watchdog = \"off\"").watchdog_settings(), None);
        let armed = section("watchdog = \"/dev/watchdog1\"\nwatchdog_timeout = \"1m\"");
        assert_eq!(armed.watchdog_settings(), Some(("/dev/watchdog1".into(), 60)));
        assert!(armed.validate().is_ok());
        assert_eq!(section("watchdog = \"on\"").validate().unwrap_err().key(), Some("guard.watchdog"));
        for timeout in ["0s", "1500ms", "11m"] {
            let error = section(&format!("watchdog_timeout = {timeout:?}")).validate().unwrap_err();
            assert_eq!(error.key(), Some("guard.watchdog_timeout"), "{timeout}");
        }
    }
}
