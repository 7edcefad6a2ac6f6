//! Completes a problem with the severity, the remedy and the runbook from the table of kinds.

use muster_core::problem::kind::{self, Group, Kind, Remedy};
use muster_core::problem::runbook::{MANUAL_ROOT, Runbook};

use super::{Finding, Severity};
use crate::node::Node;
use crate::some;
use crate::state::{NodeState, ReplicaState, ReplicationState};
use crate::status::{Problem, Status};

/// The timeline of a promotable service until its first primary is elected.
const FIRST_TIMELINE: u64 = 1;

/// Whether a kind of problem concerns routes, their certificates or the ingress.
pub fn concerns_routes(kind: &str) -> bool {
    Kind::named(kind).is_some_and(|row| row.group == Group::Routes)
}

/// The remedy of a kind for these objects; `None` if its messages contain one.
pub(crate) fn remedy(kind: &str, node: Option<&str>, service: Option<&str>) -> Option<String> {
    match Kind::named(kind).map(|row| row.remedy) {
        Some(Remedy::InMessage) => None,
        Some(Remedy::Step(text)) => Some(
            text.replace("NODE", node.unwrap_or("NODE")).replace("SERVICE", service.unwrap_or("SERVICE")),
        ),
        None => Some(format!(
            "see '{kind}' in {MANUAL_ROOT}/docs/reference/problems.md on a host with the newest release"
        )),
    }
}

impl Finding {
    /// Creates a finding as the row of its kind declares it. A kind from a newer release is a warning.
    pub(super) fn new(kind: &str, node: Option<&str>, service: Option<&str>, message: String) -> Self {
        let row = Kind::named(kind);
        Self {
            severity: row.map_or(Severity::Warning, |row| row.severity),
            kind: kind.to_owned(),
            node: node.map(str::to_owned),
            service: service.map(str::to_owned),
            message,
            remedy: remedy(kind, node, service),
            runbook: row.and_then(|row| row.runbook).map(|runbook| runbook.path().to_owned()),
            caused_by: None,
            effect: None,
            is_repetition: false,
        }
    }
}

/// The finding for a problem that an agent reports.
pub(super) fn finding(status: &Status, problem: &Problem) -> Finding {
    let kind = problem.kind.as_str();
    let node = some(&problem.node);
    let mut finding =
        Finding::new(kind, node.as_deref(), problem.service.as_deref(), problem.message.clone());
    // `no_failover_target` is advisory only for `status --check`.
    finding.severity = if problem.advisory && kind != kind::NO_FAILOVER_TARGET {
        Severity::Advice
    } else {
        finding.severity.min(Severity::Warning)
    };
    match kind {
        kind::NO_PRIMARY => no_primary(status, finding),
        kind::STOP_BLOCKED => stop_blocked(status, finding),
        kind::LEASE_PENDING if status.cluster.pause.is_some() => {
            finding.with_runbook(Runbook::HostFailsInPause)
        }
        _ => finding,
    }
}

/// A promotable service has no `min_ready`.
fn stop_blocked(status: &Status, finding: Finding) -> Finding {
    let name = finding.service.as_deref().unwrap_or("SERVICE");
    if !status.services.iter().any(|service| service.name == name && service.replication.is_some()) {
        return finding;
    }
    let remedy = format!(
        "bring the missing standby back, lower the count with 'musterctl service scale {name}', or set when_alone = \"go-on\""
    );
    finding.with_remedy(remedy)
}

/// A forced promotion is offered only during an election among copies that have had a primary.
fn no_primary(status: &Status, finding: Finding) -> Finding {
    let name = finding.service.as_deref().unwrap_or("SERVICE");
    let service = status.services.iter().find(|service| service.name == name);
    let is_starting = service
        .and_then(|service| service.replication.as_ref())
        .is_some_and(|it| it.state == ReplicationState::Opening || it.timeline == FIRST_TIMELINE);
    let is_held = status.cluster.problems.iter().any(|problem| problem.kind == kind::RESTORE_PENDING);
    if is_starting && !is_held {
        return Finding { runbook: None, ..finding };
    }

    // Nothing needs to be given up for a copy that only an operator keeps from running.
    let instances =
        service.and_then(|service| service.replication.as_ref()).map_or(&[][..], |it| &it.instances);
    let is_restricted = |node: &&Node| {
        node.state != NodeState::Lost
            && (node.drain.is_some() || node.maintenance)
            && instances
                .iter()
                .filter(|it| !it.read_only)
                .any(|it| it.node.as_ref() == Some(&node.name) && it.state == ReplicaState::Down)
    };
    if let Some(node) = status.nodes.iter().find(is_restricted)
        && !is_held
    {
        let command = if node.maintenance { "node maintenance off" } else { "undrain" };
        let remedy = format!("let its copy on {0} start with 'musterctl {command} {0}'", node.name);
        return Finding { runbook: None, ..finding.with_remedy(remedy) };
    }

    let first = if is_held { "finish the recovery" } else { "start the hosts of its instances" };
    let remedy = format!(
        "{first}, and see 'musterctl service show {name}'; only if the missing copies are lost for good, promote one \
         with 'musterctl service promote {name} --node NODE --accept-loss'"
    );
    finding.with_remedy(remedy)
}
