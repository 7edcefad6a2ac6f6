//! The wait of a new version for its own release command, and for those and the updates of the services in its `placement.after`.

use std::collections::BTreeSet;

use super::State;
use super::job::Run;
use super::service::Service;
use crate::id::{Revision, ServiceName};
use crate::spec::release::job_name;

/// While a service has this record, no instance of its current version is placed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleaseWait {
    /// The revision that declared the version.
    pub since: Revision,
    /// The services whose release commands have not succeeded yet, which may include this one.
    pub services: BTreeSet<ServiceName>,
    /// The services that have not accepted their own new versions yet. Stored from feature level 19.
    pub updates: BTreeSet<ServiceName>,
    /// The unfinished run of its own command for this version.
    pub run: Option<Revision>,
}

impl ReleaseWait {
    /// Whether it waits for the release command or the update of this service.
    #[must_use]
    pub fn includes(&self, service: &ServiceName) -> bool {
        self.services.contains(service) || self.updates.contains(service)
    }
}

impl Service {
    /// Whether its current version waits for a release command, or for the update of another service.
    #[must_use]
    pub fn awaits_release(&self) -> bool {
        self.progress.release.is_some()
    }

    /// Whether its own release command has yet to succeed for its current version.
    #[must_use]
    pub fn awaits_own_release(&self) -> bool {
        self.progress.release.as_ref().is_some_and(|wait| wait.services.contains(&self.spec.name))
    }

    /// Whether no instance can be placed, because it waits for a release command and has no previous version to run.
    #[must_use]
    pub fn is_held_for_release(&self) -> bool {
        self.awaits_release() && self.fallback().is_none()
    }

    /// Names the release commands that it waits for, or else the updates.
    #[must_use]
    pub fn describe_release_wait(&self) -> Option<String> {
        let wait = self.progress.release.as_ref()?;
        let (step, services) = if wait.services.is_empty() {
            ("update", &wait.updates)
        } else {
            ("release command", &wait.services)
        };
        let names: Vec<&str> = services.iter().map(ServiceName::as_str).collect();
        Some(format!("waiting for the {step} of {}", names.join(" and ")))
    }

    /// Forgets the specs of a version that was replaced during its wait, so that no rollback can start it.
    pub(super) fn forget_unreleased(&mut self, wait: Option<&ReleaseWait>) {
        self.former.retain(|former| wait.is_none_or(|wait| former.made < wait.since));
    }
}

impl State {
    /// The job that runs the release command of a service.
    #[must_use]
    pub fn release_job(&self, service: &ServiceName) -> Option<&Service> {
        let job = self.services.get(&job_name(service))?;
        (job.spec.release_of() == Some(service)).then_some(job)
    }

    /// The latest run of a service's release command.
    #[must_use]
    pub fn latest_release_run(&self, service: &ServiceName) -> Option<&Run> {
        self.release_job(service)?.job.as_ref()?.runs().next_back()
    }
}
