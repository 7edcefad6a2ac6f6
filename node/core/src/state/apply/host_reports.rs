//! Stores an agent's report about its host.

use std::sync::Arc;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::NodeId;
use crate::probe::{Outcome, Probe, kind};
use crate::problem::{HostReport, MAX_PROBLEMS, Problem};
use crate::refusal::Refusal;
use crate::state::State;
use crate::state::rules::Rules;

impl State {
    pub(super) fn report_host(
        &mut self,
        id: NodeId,
        report: &Arc<HostReport>,
        events: &mut Vec<Event>,
    ) -> Applied {
        let mut report = HostReport::clone(report);
        if !self.has_rules(Rules::V0_3) {
            // Older agents do not decode these fields, so they must not affect the limits either.
            report.slow_voters.clear();
            report.ingress = None;
        }
        if !self.has_rules(Rules::V0_4) {
            report.probes.clear();
        }
        if !self.has_rules(Rules::V0_5) {
            report.failing_instances.clear();
        }
        if !self.has_rules(Rules::V0_6) {
            report.trials.clear();
        }
        if !report.is_within_limits() {
            return Err(Refusal::Limit {
                resource: "problems of limited length in a host's report",
                limit: MAX_PROBLEMS,
            });
        }
        // Older agents do not store the links.
        if !self.has_rules(Rules::Recovered) {
            report.down_links = None;
        }

        let report = &Arc::new(report);
        let node = self.nodes.get_mut(&id).ok_or_else(|| Refusal::NoSuchNode(format!("#{id}")))?;
        let before = std::mem::replace(&mut node.report, Arc::clone(report));
        let event = |kind, prefix: &str, problem: &Problem| Event {
            service: problem.service.clone(),
            ..self
                .node_event(kind, id, format!("{prefix}{}: {}", problem.kind, problem.message))
                .with("problem", &problem.kind)
        };
        // Hooks would notify operators of this advice whenever an instance moves, or a package is updated.
        let advice = [crate::problem::kind::PUBLIC_PORT, crate::problem::kind::LIBRARY_REPLACED];
        let is_event = |problem: &&Problem| !advice.contains(&problem.kind.as_str());
        let resolved = before.problems.difference(&report.problems).filter(is_event);
        events.extend(resolved.map(|problem| event(EventKind::ProblemResolved, "resolved: ", problem)));
        let found = report.problems.difference(&before.problems).filter(is_event);
        events.extend(found.map(|problem| event(EventKind::ProblemFound, "", problem)));
        let mut has_changed_update = false;
        for failing in &report.failing_instances {
            let earlier = before
                .failing_instances
                .iter()
                .find(|it| (&it.slot, it.generation) == (&failing.slot, failing.generation));
            if earlier.is_none_or(|earlier| failing.is_worse_than(earlier)) {
                has_changed_update |= self.evaluate_failing_instance(id, failing, events);
            }
        }
        has_changed_update |= self.evaluate_trials(id, &before, report, events);
        // Below the feature level of probes, both reports have none.
        if has_changed_update || !scheduler_inputs(&before).eq(scheduler_inputs(report)) {
            return Ok(Effect::TOPOLOGY);
        }
        Ok(if before == *report { Effect::NONE } else { Effect::CHANGED })
    }
}

/// The outcomes on which placement depends: all failures, and a working ingress, to which an address may move.
fn scheduler_inputs(report: &HostReport) -> impl Iterator<Item = (&Probe, &Outcome)> {
    let is_of_ingress = |name: &str| name == kind::INGRESS || kind::INGRESS_PORTS.contains(&name);
    report
        .probes
        .iter()
        .filter(move |(probe, outcome)| outcome.failure().is_some() || is_of_ingress(&probe.kind))
}
