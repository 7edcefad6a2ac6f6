//! Tells a service that waits for a starting dependency from one that cannot be placed.

use std::collections::BTreeSet;

use muster_proto::v1 as pb;
use muster_view::cause::waits_for_hosts;
use muster_view::state::{HasState, ServiceState};

use crate::run::find_service;
use crate::wait::volume;

/// The unplaced service that keeps `service` from running, and will not be placed without an operator: the service itself, or
/// the job of a release command that it waits for. The caller has its own limit for crashes of the `awaited` services.
pub fn unplaceable<'a>(
    status: &'a pb::ClusterStatus,
    service: &'a pb::ServiceStatus,
    awaited: &[String],
) -> Option<&'a pb::ServiceStatus> {
    let releases = service.release.iter().flat_map(|release| &release.awaited);
    let jobs = releases.filter_map(|name| {
        find_service(status, &find_service(status, name).ok()?.release.as_ref()?.job).ok()
    });
    std::iter::once(service).chain(jobs).find(|it| is_stuck(status, it, awaited, &mut BTreeSet::new()))
}

/// `path` has the services that wait for this one, so that a cycle is stuck.
fn is_stuck<'a>(
    status: &'a pb::ClusterStatus,
    service: &'a pb::ServiceStatus,
    awaited: &[String],
    path: &mut BTreeSet<&'a str>,
) -> bool {
    if service.state() != ServiceState::Unplaced || service.reason.is_empty() || waits_for_hosts(service) {
        return false;
    }
    if service.waits_for.is_empty() || !path.insert(&service.name) {
        return true;
    }
    let will_not_run = |name: &String| {
        let Ok(other) = find_service(status, name) else { return true };
        match other.state() {
            ServiceState::Stopped | ServiceState::Ended | ServiceState::Idle => true,
            ServiceState::Crashing => !awaited.contains(name),
            ServiceState::Unplaced => {
                volume::preparation(status, other).is_none() && is_stuck(status, other, awaited, path)
            }
            ServiceState::Running
            | ServiceState::Degraded
            | ServiceState::Starting
            | ServiceState::Down
            | ServiceState::Queued
            | ServiceState::Unknown(_) => false,
        }
    };
    let is_stuck = service.waits_for.iter().any(will_not_run);
    path.remove(service.name.as_str());
    is_stuck
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str, state: &str, waits_for: &[&str]) -> pb::ServiceStatus {
        let waits_for = waits_for.iter().map(ToString::to_string).collect();
        pb::ServiceStatus {
            name: name.into(),
            state: state.into(),
            reason: "why".into(),
            waits_for,
            ..Default::default()
        }
    }

    fn stuck(services: Vec<pb::ServiceStatus>) -> Option<String> {
        let status = pb::ClusterStatus { services, ..Default::default() };
        unplaceable(&status, &status.services[0], &[]).map(|service| service.name.clone())
    }

    #[test]
    fn only_a_dependency_that_can_come_up_is_waited_for() {
        let web = || service("web", "unplaced", &["db"]);
        assert_eq!(stuck(vec![web(), service("db", "starting", &[])]), None);
        let chain = vec![web(), service("db", "unplaced", &["nfs"]), service("nfs", "starting", &[])];
        assert_eq!(stuck(chain), None);
        for state in ["stopped", "crashing", "idle", "unplaced"] {
            assert_eq!(stuck(vec![web(), service("db", state, &[])]).as_deref(), Some("web"), "{state}");
        }
        assert!(stuck(vec![web()]).is_some());
        assert!(stuck(vec![web(), service("db", "unplaced", &["web"])]).is_some());
    }

    #[test]
    fn a_release_command_without_a_node_is_reported() {
        let release =
            pb::ReleaseStatus { awaited: vec!["web".into()], job: "job".into(), ..Default::default() };
        let web = || pb::ServiceStatus { release: Some(release.clone()), ..service("web", "running", &[]) };
        let with = |db| vec![web(), service("job", "unplaced", &["db"]), service("db", db, &[])];
        assert_eq!(stuck(with("starting")), None);
        assert_eq!(stuck(with("stopped")).as_deref(), Some("job"));
    }
}
