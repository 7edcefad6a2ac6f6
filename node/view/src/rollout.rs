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

/// The advice for a rollout that is paused while it waits for release commands or updates; `None` if it waits for none.
pub fn release_remedy(service: &Service) -> Option<String> {
    let name = &service.name;
    let release = service.release.as_ref()?;
    let leader = release.awaited.iter().chain(&release.awaited_updates).find(|other| *other != name);
    let resume = match leader {
        None => format!("run the command again with 'musterctl service rollout resume {name}'"),
        Some(leader) => format!(
            "resume the rollout of {leader}; if that was rolled back, 'musterctl service rollout resume {name}' stops waiting"
        ),
    };

    if service.rollout_status.as_ref().is_some_and(|rollout| rollout.is_first_version) {
        return Some(format!("apply a correction, or {resume}"));
    }
    Some(format!("apply a correction, give up with 'musterctl service rollout revert {name}', or {resume}"))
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
