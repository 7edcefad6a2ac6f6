//! Interprets the state of a rollout for commands that wait for a service to run.

use muster_proto::v1 as pb;
use muster_view::rollout::{release_remedy, remedy};
use muster_view::state::{HasState, RolloutState};

use crate::failure::Failure;
use crate::run::find_service;

/// The error if it is certain that the rollout will not update all instances. `declared` is the revision of the caller's own
/// spec.
pub fn ended(service: &pb::ServiceStatus, declared: Option<u64>) -> Option<Failure> {
    let rollout = service.rollout_status.as_ref()?;
    let name = &service.name;
    let why = &rollout.message;
    let (message, hint) = match rollout.state() {
        RolloutState::Paused => {
            let mut hint = release_remedy(&service.clone().into()).unwrap_or_else(|| remedy(name));
            if declared.is_some_and(|declared| service.revision < declared) {
                hint = format!("{name} is unchanged, so this command has not tried it again; {hint}");
            }
            (format!("the rollout of {name} is paused: {why}"), hint)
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

/// Whether the service's own release command or one of its own instances has halted its rollout.
pub fn has_own_failure(service: &pb::ServiceStatus) -> bool {
    service.release.as_ref().is_some_and(|release| release.failed)
        || service.rollout_status.as_ref().is_some_and(|rollout| rollout.failure.is_some())
}

/// The release commands that the service's new version waits for, or else the updates.
pub fn awaited_release(service: &pb::ServiceStatus) -> Option<String> {
    let pb::ReleaseStatus { awaited, awaited_updates, .. } = service.release.as_ref()?;
    if !awaited.is_empty() {
        return Some(format!("the release command of {}", awaited.join(" and ")));
    }
    (!awaited_updates.is_empty()).then(|| format!("the update of {}", awaited_updates.join(" and ")))
}

/// Whether the service's new version waits, directly or not, for an operator to approve the canaries of another service.
pub fn follows_canary(status: &pb::ClusterStatus, service: &pb::ServiceStatus) -> bool {
    let leaders = service.release.iter().flat_map(|release| &release.awaited_updates);
    // The cluster creates no cycle of waits.
    leaders
        .filter_map(|name| find_service(status, name).ok())
        .any(|leader| awaits_approval(leader) || follows_canary(status, leader))
}

/// Whether the rollout waits for a new instance to serve a route. The cluster limits that wait.
pub fn awaits_evidence(service: &pb::ServiceStatus) -> bool {
    service.rollout_status.as_ref().is_some_and(|rollout| rollout.awaits_evidence)
}

/// Whether the canary instances are running and await an operator's approval.
pub fn awaits_approval(service: &pb::ServiceStatus) -> bool {
    service.rollout_status.as_ref().is_some_and(|rollout| rollout.state() == RolloutState::Canary)
}

/// Whether new instances are still being monitored for stability.
pub fn is_watched(service: &pb::ServiceStatus) -> bool {
    service.rollout_status.as_ref().is_some_and(|rollout| rollout.state() == RolloutState::Running)
}
