//! The settings for rolling a service's instances over to a new spec.

use std::time::Duration;

/// `[service.update]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpdatePolicy {
    /// The maximum number of instances that are stopped or not yet healthy at the same time.
    pub max_parallel: u32,
    /// How long a new instance must be healthy before the next one is updated.
    pub min_healthy: Duration,
    /// The action taken when a new instance fails.
    pub on_failure: OnUpdateFailure,
    /// The number of new instances after which the update waits for an operator; 0 means that it does not wait.
    pub canary: u32,
    /// The time limit of the release command. `None` means [`super::release::DEFAULT_TIMEOUT`].
    pub release_timeout: Option<Duration>,
}

impl Default for UpdatePolicy {
    fn default() -> Self {
        Self {
            max_parallel: 1,
            min_healthy: Duration::from_secs(5),
            on_failure: OnUpdateFailure::Pause,
            canary: 0,
            release_timeout: None,
        }
    }
}

/// The action taken when a new instance fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnUpdateFailure {
    /// The other instances stay as they are until an operator decides.
    Pause,
    /// The service is rolled back to the previous spec.
    Revert,
}
