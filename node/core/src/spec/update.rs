//! The settings for rolling a service's instances over to a new spec.

use std::time::Duration;

use super::{Check, Mode, ServiceSpec, TaskSpec};

/// The default of [`ServiceSpec::stop_timeout`].
pub(super) const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(30);

impl ServiceSpec {
    /// Whether its instances take tasks instead of connections: it is replicated and has no port, and it follows another service
    /// or needs long to stop.
    #[must_use]
    pub fn is_worker(&self) -> bool {
        let has_port = !self.named_ports.is_empty() || self.fixed_ports().next().is_some();
        let is_movable = matches!(self.mode, Mode::Replicated { .. }) && !self.pinned;
        is_movable
            && !has_port
            && (!self.placement.after.is_empty() || self.stop_timeout > DEFAULT_STOP_TIMEOUT)
    }

    /// Whether it is a worker with such long tasks that its replacement should rather share its host than wait.
    #[must_use]
    pub fn is_slow_worker(&self) -> bool {
        // A network check reveals an undeclared port, and a host runs a unit or a resource agent only once.
        let may_share_host = |task: &TaskSpec| {
            let is_program = task.driver.as_exec().is_some() || task.driver.as_container().is_some();
            is_program
                && !task.check().is_some_and(|health| matches!(health.check, Check::Tcp(_) | Check::Http(_)))
        };
        self.is_worker() && self.stop_timeout > DEFAULT_STOP_TIMEOUT && self.tasks.iter().all(may_share_host)
    }

    /// Whether an update prefers to start a new instance before it stops the old one.
    #[must_use]
    pub fn overlaps_versions(&self) -> bool {
        self.drains_connections() || self.is_worker()
    }
}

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
