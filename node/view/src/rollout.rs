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

/// The advice for a rollout that is paused while it waits for the release commands of `awaited`.
pub fn release_remedy(service: &str, awaited: &[String]) -> String {
    let owner = awaited.iter().find(|name| *name != service).map_or(service, String::as_str);
    let resume = if owner == service {
        format!("run the command again with 'musterctl service rollout resume {service}'")
    } else {
        format!(
            "resume the rollout of {owner}; if that was reverted, 'musterctl service rollout resume {service}' stops waiting"
        )
    };
    format!("apply a correction, give up with 'musterctl service rollout revert {service}', or {resume}")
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
