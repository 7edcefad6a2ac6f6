//! Rollout progress.

use muster_core::problem::kind;
use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::health;
use crate::service::{Instance, Rollout, Service};
use crate::state::RolloutState;

/// The advice that every command gives for a rollout that has failed and is paused.
pub fn remedy(service: &str) -> String {
    health::remedy(kind::ROLLOUT_PAUSED, None, Some(service)).unwrap_or_default()
}

/// `service rollout status`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Progress {
    /// Service name.
    pub name: String,
    /// Rollout progress.
    #[serde(flatten)]
    pub rollout: Rollout,
    /// The service's instances.
    pub instances: Vec<Instance>,
}

impl From<pb::ServiceStatus> for Progress {
    fn from(wire: pb::ServiceStatus) -> Self {
        let Service { name, rollout_status, instances, .. } = wire.into();
        Self { name, rollout: rollout_status.unwrap_or_default(), instances }
    }
}

impl Progress {
    /// Returns whether the rollout waits for an operator or was reverted.
    pub fn needs_attention(&self) -> bool {
        match self.rollout.state {
            RolloutState::Paused | RolloutState::Canary | RolloutState::Reverted => true,
            RolloutState::Done | RolloutState::Running | RolloutState::Unknown(_) => false,
        }
    }
}
