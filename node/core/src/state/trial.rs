//! The trial of a new version. It lasts for `min_healthy`, and for a routed service until the version has served (INGRESS.md O7).

use std::time::Duration;

use super::State;
use super::service::Service;
use super::slot::{Phase, Placement};
use crate::id::{Generation, NodeId, ServiceName, SlotId};
use crate::state::rules::Rules;
use crate::time::Timestamp;

/// The longest wait for evidence. An ingress decides within a minute, so this applies only if its report does not arrive.
pub const EVIDENCE_LIMIT: Duration = Duration::from_secs(70);

/// The evidence that the new version of a rollout serves its routes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Evidence {
    /// No ingress expects any.
    #[default]
    Absent,
    /// An ingress expects it, so the trials of new instances continue.
    Awaited,
    /// An instance has served, or the decision is left to an operator.
    Settled,
}

/// The experience of one ingress with a new instance.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TrialReport {
    /// The instance.
    pub slot: SlotId,
    /// Its placement.
    pub generation: Generation,
    /// The result so far.
    pub result: TrialResult,
}

/// The result of a new instance's first requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrialResult {
    /// It has not served yet, although the route has visitors, or it does not accept connections yet.
    Pending,
    /// It has had more good responses than failures.
    Served,
    /// It has failed its requests for a minute.
    Errors,
    /// It has left its requests unanswered for a minute.
    Hangs,
    /// It has accepted no connection for a minute.
    Unreachable,
}

/// The instance whose failure has halted a rollout. Its output has the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailedInstance {
    /// The index of its slot.
    pub index: u64,
    /// Its node.
    pub node: NodeId,
    /// When it was placed. Earlier output of the slot belongs to other instances.
    pub placed: Timestamp,
}

impl Service {
    /// How long a new instance must run before the rollout continues.
    #[must_use]
    pub fn trial_time(&self) -> Duration {
        let min_healthy = self.spec.update.min_healthy;
        match self.progress.evidence {
            Evidence::Awaited => min_healthy.max(EVIDENCE_LIMIT),
            Evidence::Absent | Evidence::Settled => min_healthy,
        }
    }

    /// Whether an instance was started by a rollout, and has not passed its trial yet.
    #[must_use]
    pub fn is_on_trial(&self, placement: &Placement, now: Timestamp) -> bool {
        placement.on_trial && !placement.has_run_for(self.trial_time(), now)
    }

    /// Whether a report of an ingress about this instance would be evidence for the current rollout.
    #[must_use]
    pub fn needs_evidence_of(&self, placement: &Placement) -> bool {
        placement.on_trial && !self.is_outdated(placement) && self.progress.evidence != Evidence::Settled
    }
}

impl State {
    /// The current placements of a service, and the old instances that run on while their replacements are on trial.
    pub(super) fn active_placements<'a>(
        &'a self,
        name: &'a ServiceName,
    ) -> impl Iterator<Item = &'a Placement> {
        let keeps_old = self.has_rules(Rules::V0_6);
        self.slots_of(name).flat_map(move |(_, slot)| {
            let older = slot.placements.iter().rev().skip(1);
            let kept = older.filter(move |placement| keeps_old && placement.phase == Phase::Active);
            slot.current().into_iter().chain(kept)
        })
    }
}
