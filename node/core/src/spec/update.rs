//! The settings for rolling a service's instances over to a new spec.

use std::time::Duration;

/// `[service.update]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpdatePolicy {
    /// So many instances at once are stopped or not healthy yet.
    pub max_parallel: u32,
    /// A new instance must have run for so long, healthy, before the next one is touched.
    pub min_healthy: Duration,
    /// What a new instance that fails leads to.
    pub on_failure: OnUpdateFailure,
    /// After so many new instances the update waits for an operator. 0: it goes on by itself.
    pub canary: u32,
}

impl Default for UpdatePolicy {
    fn default() -> Self {
        Self {
            max_parallel: 1,
            min_healthy: Duration::from_secs(5),
            on_failure: OnUpdateFailure::Pause,
            canary: 0,
        }
    }
}

/// What happens when a new instance fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnUpdateFailure {
    /// The other instances stay as they are until an operator decides.
    Pause,
    /// The service goes back to the declaration before.
    Revert,
}
