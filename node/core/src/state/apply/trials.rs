//! Applies the reports of the ingress nodes about the first requests of new instances (INGRESS.md O7).

use std::collections::BTreeSet;

use crate::event::Event;
use crate::id::{NodeId, ServiceName};
use crate::problem::HostReport;
use crate::state::State;
use crate::state::slot::Placement;
use crate::state::trial::{Evidence, TrialReport, TrialResult};

impl State {
    /// Follows a change of one host's report, which has already been stored. Returns whether that has changed a rollout.
    pub(super) fn evaluate_trials(
        &mut self,
        ingress: NodeId,
        before: &HostReport,
        report: &HostReport,
        events: &mut Vec<Event>,
    ) -> bool {
        let earlier = self.services.clone();
        for trial in report.trials.difference(&before.trials) {
            self.conclude_trial(ingress, trial, events);
        }

        let changed = report.trials.symmetric_difference(&before.trials);
        let names: BTreeSet<&ServiceName> = changed.map(|trial| &trial.slot.service).collect();
        for name in names {
            self.update_awaited_evidence(name);
        }
        !self.services.ptr_eq(&earlier)
    }

    /// Settles the evidence if the instance has served, and halts the rollout if it has failed.
    fn conclude_trial(&mut self, ingress: NodeId, trial: &TrialReport, events: &mut Vec<Event>) {
        let name = &trial.slot.service;
        let Some(placement) = self.reported_placement(trial).cloned() else { return };
        let fault = match trial.result {
            TrialResult::Pending => return,
            TrialResult::Served => return self.set_evidence(name, Evidence::Settled),
            TrialResult::Errors => "it has failed its requests for a minute",
            TrialResult::Hangs => "it has left its requests unanswered for a minute",
            TrialResult::Unreachable => {
                "it has accepted no connection at its port for a minute; make it listen there on all addresses, or add \
                 a health check if it needs longer to start"
            }
        };

        let why = format!("{fault} (seen by the ingress on {})", self.name_of(ingress));
        self.evaluate_rollout(&trial.slot, &placement, &why, events);
        // A revert starts a new rollout, which needs its own evidence.
        if self.services.get(name).is_some_and(|service| service.is_paused()) {
            self.set_evidence(name, Evidence::Settled);
        }
    }

    /// Evidence is awaited for as long as any ingress expects it.
    fn update_awaited_evidence(&mut self, name: &ServiceName) {
        let Some(service) = self.services.get(name) else { return };
        if service.progress.evidence == Evidence::Settled {
            return;
        }

        let is_pending = |trial: &TrialReport| {
            let is_of_service = trial.slot.service == *name && trial.result == TrialResult::Pending;
            // A late report must not reopen a rollout that has finished.
            is_of_service
                && self.reported_placement(trial).is_some_and(|it| self.decides_rollout(service, it))
        };
        let reporting = self.nodes.values().filter(|node| self.reports_probes(node.id));
        let is_awaited = reporting.flat_map(|node| &node.report.trials).any(is_pending);
        self.set_evidence(name, if is_awaited { Evidence::Awaited } else { Evidence::Absent });
    }

    /// The placement that a report concerns, if the current rollout needs evidence of it.
    fn reported_placement(&self, trial: &TrialReport) -> Option<&Placement> {
        let service = self.services.get(&trial.slot.service)?;
        let placement = self.slots.get(&trial.slot)?.placement(trial.generation)?;
        service.needs_evidence_of(placement).then_some(placement)
    }

    fn set_evidence(&mut self, name: &ServiceName, evidence: Evidence) {
        let is_other = self.services.get(name).is_some_and(|service| service.progress.evidence != evidence);
        if is_other && let Ok(service) = self.existing_service_mut(name) {
            service.progress.evidence = evidence;
        }
    }
}
