//! Builds the status of the release commands that a service waits for.

use muster_core::spec::release::job_name;
use muster_core::state::job::RunOutcome;
use muster_core::state::service::{Halt, Service};
use muster_proto::v1;
use muster_view::state::{HasState, RolloutState, ServiceState};

use super::View;

impl View<'_> {
    /// Adapts the status of a service whose version waits for a release command, or was reverted because its own has failed.
    pub(super) fn consider_release(&self, service: &Service, status: &mut v1::ServiceStatus) {
        let name = &service.spec.name;
        let wait = service.progress.release.as_ref();
        if wait.is_none() && !matches!(service.progress.halt, Some(Halt::Reverted(_))) {
            return;
        }

        let run =
            self.state.latest_release_run(name).filter(|run| wait.is_none_or(|wait| run.id >= wait.since));
        let end = run.and_then(|run| run.end.as_ref());
        let failed = service.progress.halt.is_some()
            && end.is_some_and(|end| end.result.outcome != RunOutcome::Succeeded);
        status.release = (failed || wait.is_some()).then(|| v1::ReleaseStatus {
            awaited: wait.iter().flat_map(|wait| &wait.services).map(ToString::to_string).collect(),
            awaited_updates: wait.iter().flat_map(|wait| &wait.updates).map(ToString::to_string).collect(),
            job: self.state.release_job(name).map(|_| job_name(name).to_string()).unwrap_or_default(),
            run: run.map(|run| run.id.0),
            failed,
        });

        let is_waiting = service.wanted && !service.is_paused() && service.job.is_none();
        if !is_waiting {
            return;
        }
        let Some(mut message) = service.describe_release_wait() else { return };
        let is_unstarted = service.awaits_own_release() && wait.is_some_and(|wait| wait.run.is_none());
        if is_unstarted && let Some(obstacle) = self.state.release_obstacle(name) {
            message.push_str(&format!(", which cannot start yet, because {obstacle}"));
        }

        if status.state() == ServiceState::Unplaced && service.is_held_for_release() {
            status.state = ServiceState::Starting.to_string();
            status.reason = message.clone();
        }
        if let Some(rollout) = &mut status.rollout_status {
            rollout.state = RolloutState::Running.to_string();
            rollout.message = message;
        }
    }
}
