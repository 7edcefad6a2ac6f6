//! The table of services.

use std::sync::Arc;

use imbl::OrdMap;

use super::State;
use super::image::{Pins, Version};
use super::job::Job;
use super::pinning::Pinning;
use super::release::ReleaseWait;
use super::slot::Placement;
use super::trial::{Evidence, FailedInstance};
use crate::id::{Revision, ServiceName};
use crate::spec::{FileSpec, ServiceSpec};
use crate::time::Timestamp;

/// The number of previous specs that are retained for `rollback`.
pub const KEPT_DECLARATIONS: usize = 5;
/// The largest annotation, key and value together, in bytes.
pub const MAX_ANNOTATION_BYTES: usize = 4096;
/// The maximum number of annotations of a service.
pub const MAX_ANNOTATIONS: usize = 64;

/// A service: its spec, and the effects of operator commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// The current spec.
    pub spec: Arc<ServiceSpec>,
    /// The digests that its image tags resolved to.
    pub pins: Pins,
    /// The revision at which an image tag was last pinned, if that happened at feature level 16 or later.
    pub resolved: Option<Revision>,
    /// The revision at which the spec last changed, including by a scale or a rollback.
    pub declared: Revision,
    /// Instances placed before this revision are restarted. It is that of the last change to the tasks, or of `restart`.
    pub rollout: Revision,
    /// The progress of that rollout.
    pub progress: Progress,
    /// Whether it should run.
    pub wanted: bool,
    /// An operator has set the count of an autoscaled service.
    pub is_scaling_paused: bool,
    /// The runs of a job; present exactly if `spec` is a job.
    pub job: Option<Box<Job>>,
    /// The node of each instance, if `spec` is pinned.
    pub pinning: Pinning,
    /// It is removed as soon as it has no instances left.
    pub removing: bool,
    /// The revision that created this spec; neither a scale nor a rollback to it changes that. 0 if older agents created it.
    pub made: Revision,
    /// Previous specs, in the order in which they were last current.
    pub former: Vec<Former>,
    /// Notes set by operators and scripts.
    pub annotations: OrdMap<String, Arc<str>>,
    /// When it was created.
    pub created: Timestamp,
}

/// The state of a rollout, in which instances are restarted one after the other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The previous [`Service::rollout`], if a new spec caused this one.
    pub leaves: Option<Revision>,
    /// The reason why it was halted, if it was.
    pub halt: Option<Halt>,
    /// An operator has approved the first instances, so the rollout may continue.
    pub approved: bool,
    /// The [`Service::made`] of the version that new placements run while the rollout is paused or waits on its canaries.
    pub fallback: Option<Revision>,
    /// The new version has other images or a further volume, and has not been placed yet. While no host has them, `fallback` applies too.
    pub awaits_images: bool,
    /// The release commands that the new version waits for. Until they have succeeded, `fallback` applies too.
    pub release: Option<ReleaseWait>,
    /// Whether the new version has served its routes. This and the following fields are stored from feature level 19.
    pub evidence: Evidence,
    /// When the rollout began.
    pub began: Option<Timestamp>,
    /// The instance that has caused [`Self::halt`], if one has.
    pub failed: Option<FailedInstance>,
}

/// The consequence of a new instance's failure, with its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// It waits for an operator.
    Paused(Arc<str>),
    /// The service was rolled back to the previous spec.
    Reverted(Arc<str>),
}

impl Service {
    /// Whether an instance runs a previous spec or must be restarted. The run of a job finishes with the version that it started
    /// with.
    #[must_use]
    pub fn is_outdated(&self, placement: &Placement) -> bool {
        self.job.is_none() && (placement.started() < self.rollout || self.runs_former(placement))
    }

    /// Whether an instance runs other tasks than the current spec has.
    #[must_use]
    pub fn runs_former(&self, placement: &Placement) -> bool {
        self.former_of(placement).is_some()
    }

    /// The current spec with its pins.
    #[must_use]
    pub fn current(&self) -> Version<'_> {
        Version { spec: &self.spec, pins: &self.pins }
    }

    /// The spec and the pins that an instance runs.
    #[must_use]
    pub fn version_of(&self, placement: &Placement) -> Version<'_> {
        self.former_of(placement).unwrap_or(self.current())
    }

    /// The previous version, for as long as new placements may have to run it.
    #[must_use]
    pub fn fallback(&self) -> Option<Version<'_>> {
        let waits = self.is_rollout_waiting() || self.progress.awaits_images;
        if !waits {
            return None;
        }

        let made = self.progress.fallback?;
        let is_same_mode = |version: &Version<'_>| version.spec.mode.as_str() == self.spec.mode.as_str();
        self.former_version(made).filter(is_same_mode)
    }

    /// The version that new placements run if its images are available.
    #[must_use]
    pub fn next_version(&self) -> Version<'_> {
        match self.fallback() {
            Some(fallback) if self.is_rollout_waiting() => fallback,
            _ => self.current(),
        }
    }

    fn is_rollout_waiting(&self) -> bool {
        self.is_paused() || self.waits_after(usize::MAX) || self.awaits_release()
    }

    /// The spec that an instance runs. It keeps its own until the rollout reaches it.
    #[must_use]
    pub fn declaration_of(&self, placement: &Placement) -> &Arc<ServiceSpec> {
        self.version_of(placement).spec
    }

    /// The previous version that an instance runs, if its tasks differ from the current ones.
    fn former_of(&self, placement: &Placement) -> Option<Version<'_>> {
        let started = self.former_version(placement.made)?;
        // An instance follows changes of live files, so its last version may be newer than the one that it was started with.
        let has_live_files = started.spec.files().any(FileSpec::is_live);
        let followed =
            self.former.iter().rfind(|former| has_live_files && !former.spec.needs_rollout(started.spec));
        Some(Version { spec: followed.map_or(started.spec, |former| &former.spec), ..started })
    }

    pub(super) fn former_version(&self, made: Revision) -> Option<Version<'_>> {
        if made.0 == 0 || made == self.made() {
            return None;
        }
        let former = self.former.iter().rfind(|former| former.made == made)?;
        former.spec.needs_rollout(&self.spec).then_some(Version { spec: &former.spec, pins: &former.pins })
    }

    /// The spec created at this revision, if it is current or retained.
    #[must_use]
    pub fn kept(&self, made: Revision) -> Option<&Arc<ServiceSpec>> {
        if made.0 == 0 {
            return None;
        }
        let former = || self.former.iter().rev().find(|former| former.made == made);
        if made == self.made() { Some(&self.spec) } else { former().map(|former| &former.spec) }
    }

    /// Whether the rollout waits for an operator after a failure.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        matches!(self.progress.halt, Some(Halt::Paused(_)))
    }

    /// Whether the rollout waits for an operator's approval after this number of new instances.
    #[must_use]
    pub fn waits_after(&self, new: usize) -> bool {
        let canary = usize::try_from(self.spec.update.canary).unwrap_or(usize::MAX);
        // Only a new spec needs approval; a restart or a rollback does not.
        canary > 0 && new >= canary && self.progress.leaves.is_some() && !self.progress.approved
    }

    /// The revision that identifies the current spec.
    #[must_use]
    pub fn made(&self) -> Revision {
        if self.made.0 == 0 { self.declared } else { self.made }
    }
}

impl State {
    /// Whether a service satisfies `placement.after`: an instance is running and healthy. A job counts from its first success on,
    /// so that a later failure cannot hold up the failover of another service.
    #[must_use]
    pub fn is_running(&self, service: &ServiceName) -> bool {
        if let Some(job) = self.job(service) {
            return job.last_success.is_some();
        }
        match self.replica_sets.get(service) {
            Some(set) => set.primary().is_some_and(|primary| primary.is_open),
            None => self.slots_of(service).any(|(_, slot)| slot.placements.iter().any(Placement::is_running)),
        }
    }
}

/// A previous spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Former {
    /// The spec at the time when it was replaced.
    pub spec: Arc<ServiceSpec>,
    /// As [`Service::pins`].
    pub pins: Pins,
    /// As [`Service::made`].
    pub made: Revision,
    /// Whether it was rolled back to an older one. `rollback` then does not select it by default.
    pub left: bool,
}
