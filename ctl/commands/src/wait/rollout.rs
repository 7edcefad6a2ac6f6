//! Interprets the state of a rollout for commands that wait for a service to run.

use muster_proto::v1 as pb;
use muster_view::rollout::{release_remedy, remedy};
use muster_view::state::{HasState, RolloutState};

use crate::failure::Failure;

/// The error if it is certain that the rollout will not update all instances. `declared` is the revision of the caller's own
/// spec.
pub fn ended(service: &pb::ServiceStatus, declared: Option<u64>) -> Option<Failure> {
    let rollout = service.rollout_status.as_ref()?;
    let (name, why) = (&service.name, &rollout.message);
    let (message, hint) = match rollout.state() {
        RolloutState::Paused => {
            let release = service.release.as_ref().map(|release| release_remedy(name, &release.awaited));
            (format!("the rollout of {name} is paused: {why}"), release.unwrap_or_else(|| remedy(name)))
        }
        // An earlier revert is irrelevant to a caller that has applied another spec since.
        RolloutState::Reverted if declared.is_some_and(|declared| service.revision > declared) => (
            format!("{name} was reverted to its previous spec: {why}"),
            format!("'musterctl service history {name}' shows what happened"),
        ),
        RolloutState::Done
        | RolloutState::Running
        | RolloutState::Canary
        | RolloutState::Reverted
        | RolloutState::Unknown(_) => return None,
    };
    Some(Failure::Ended { message, hint: Some(hint) })
}

/// Whether the service's own release command has halted its rollout.
pub fn has_failed_release(service: &pb::ServiceStatus) -> bool {
    service.release.as_ref().is_some_and(|release| release.failed)
}

/// The release commands that the service's new version waits for.
pub fn awaited_release(service: &pb::ServiceStatus) -> Option<String> {
    let awaited = &service.release.as_ref()?.awaited;
    (!awaited.is_empty()).then(|| format!("the release command of {}", awaited.join(" and ")))
}

/// Whether the canary instances are running and await an operator's approval.
pub fn awaits_approval(service: &pb::ServiceStatus) -> bool {
    service.rollout_status.as_ref().is_some_and(|rollout| rollout.state() == RolloutState::Canary)
}

/// Whether new instances are still being monitored for stability.
pub fn is_watched(service: &pb::ServiceStatus) -> bool {
    service.rollout_status.as_ref().is_some_and(|rollout| rollout.state() == RolloutState::Running)
}
