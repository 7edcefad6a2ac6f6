//! Converts an agent's report about its host.

use std::sync::Arc;

use muster_core::command::Command;
use muster_core::id::{Generation, NodeId, Revision};
use muster_core::probe::{Outcome, Probe};
use muster_core::problem::{FailingInstance, HostReport, Problem};
use muster_core::state::trial::{TrialReport, TrialResult};
use muster_proto::v1;

use crate::error::known;
use crate::error::{DecodeError, service_name};
use crate::promotion::same_variants;
use crate::slot::{slot_from_proto, slot_to_proto};

same_variants!(result_to_proto, result_from_proto, TrialResult, TrialResult, Pending Served Errors Hangs Unreachable);

fn trial_to_proto(trial: &TrialReport) -> v1::TrialReport {
    v1::TrialReport {
        slot: Some(slot_to_proto(&trial.slot)),
        generation: trial.generation.0,
        result: result_to_proto(trial.result),
    }
}

fn trial_from_proto(trial: v1::TrialReport) -> Result<TrialReport, DecodeError> {
    Ok(TrialReport {
        slot: slot_from_proto(trial.slot, "trial_report.slot")?,
        generation: Generation(trial.generation),
        result: result_from_proto(trial.result)?,
    })
}

/// An empty report is omitted, so snapshots without reports keep their encoding.
pub(crate) fn to_proto(report: &HostReport) -> Option<v1::HostReport> {
    let problem = |problem: &Problem| v1::HostProblem {
        kind: problem.kind.clone(),
        service: problem.service.as_ref().map(ToString::to_string),
        message: problem.message.clone(),
    };
    let probe = |(probe, outcome): (&Probe, &Outcome)| v1::HostProbe {
        kind: probe.kind.clone(),
        service: probe.service.as_ref().map(ToString::to_string),
        peer: probe.peer.map(|id| id.0),
        failure: outcome.failure().map(str::to_owned),
    };
    let failing = |instance: &FailingInstance| v1::FailingInstance {
        slot: Some(slot_to_proto(&instance.slot)),
        generation: instance.generation.0,
        suspect_errors: instance.suspect_errors,
    };
    (*report != HostReport::default()).then(|| v1::HostReport {
        guard_version: report.guard_version.clone(),
        problems: report.problems.iter().map(problem).collect(),
        links_checked: report.down_links.is_some(),
        down_links: report.down_links.iter().flatten().map(ToString::to_string).collect(),
        slow_voters: report.slow_voters.iter().map(|id| id.0).collect(),
        ingress: report.ingress.map(|revision| revision.0),
        probes: report.probes.iter().map(probe).collect(),
        failing_instances: report.failing_instances.iter().map(failing).collect(),
        trials: report.trials.iter().map(trial_to_proto).collect(),
    })
}

pub(crate) fn from_proto(report: Option<v1::HostReport>) -> Result<Arc<HostReport>, DecodeError> {
    let problem = |problem: v1::HostProblem| {
        let service = problem.service.map(|name| service_name(&name, "host_problem.service")).transpose()?;
        Ok(Problem { kind: problem.kind, service, message: problem.message })
    };
    let probe = |probe: v1::HostProbe| {
        let service = probe.service.map(|name| service_name(&name, "host_probe.service")).transpose()?;
        let outcome = probe.failure.map_or(Outcome::Passed, Outcome::Failed);
        Ok((Probe { service, kind: probe.kind, peer: probe.peer.map(NodeId) }, outcome))
    };
    let failing = |v1::FailingInstance { slot, generation, suspect_errors }| {
        let slot = slot_from_proto(slot, "failing_instance.slot")?;
        Ok(FailingInstance { slot, generation: Generation(generation), suspect_errors })
    };
    let report = report.unwrap_or_default();
    let failing_instances =
        report.failing_instances.into_iter().map(failing).collect::<Result<_, DecodeError>>()?;
    let probes = report.probes.into_iter().map(probe).collect::<Result<_, DecodeError>>()?;
    let problems = report.problems.into_iter().map(problem).collect::<Result<_, DecodeError>>()?;
    let address =
        |text: &String| text.parse().map_err(|_| DecodeError::Address { field: "host_report.down_links" });
    let down_links =
        report.links_checked.then(|| report.down_links.iter().map(address).collect()).transpose()?;
    let slow_voters = report.slow_voters.into_iter().map(NodeId).collect();
    let ingress = report.ingress.map(Revision);
    Ok(Arc::new(HostReport {
        guard_version: report.guard_version,
        problems,
        down_links,
        slow_voters,
        ingress,
        probes,
        failing_instances,
        trials: report.trials.into_iter().map(trial_from_proto).collect::<Result<_, _>>()?,
    }))
}

pub(crate) fn command_to_proto(node: NodeId, report: &HostReport) -> v1::ReportHost {
    v1::ReportHost { node: node.0, report: to_proto(report) }
}

pub(crate) fn command_from_proto(command: v1::ReportHost) -> Result<Command, DecodeError> {
    Ok(Command::ReportHost { node: NodeId(command.node), report: from_proto(command.report)? })
}
