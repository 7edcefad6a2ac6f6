//! Lists the problems that agents have reported and those derived from the state.

use muster_core::id::NodeId;
use muster_core::problem::local_data::LocalData;
use muster_core::problem::{HostReport, Problem, kind};
use muster_core::reason::Cause;
use muster_core::scheduler;
use muster_core::spec::HostPath;
use muster_core::state::features::PREVIOUS_RELEASE;
use muster_core::state::node::Node;
use muster_proto::v1;

use super::View;
use crate::ops::{backup, fence, hooks, recoveries, restore};

/// The maximum number of problems in one status.
const MAX_LISTED: usize = 1000;

/// Creates a problem that concerns no particular node or service.
pub(in crate::ops) fn cluster_problem(kind: &str, message: String) -> v1::Problem {
    v1::Problem { kind: kind.to_owned(), message, ..v1::Problem::default() }
}

/// Converts a problem that concerns no particular node.
fn from_state(problem: Problem) -> v1::Problem {
    v1::Problem {
        advisory: problem.is_advisory(),
        service: problem.service.map(|name| name.to_string()).unwrap_or_default(),
        ..cluster_problem(&problem.kind, problem.message)
    }
}

fn advice(problem: Problem) -> v1::Problem {
    v1::Problem { advisory: true, ..from_state(problem) }
}

impl View<'_> {
    /// Returns the problems, and the warnings that repeat them for clients that know only warnings.
    pub(super) fn problems(&self) -> (Vec<v1::Problem>, Vec<String>) {
        // The last report of a lost node is outdated.
        let nodes = self.state.nodes.values().filter(|node| node.session.is_some());
        let reported = nodes.flat_map(|node| {
            let own = self.report_of(node).problems.iter().cloned();
            own.chain(self.stalled_log(node)).map(|problem| (node.id, problem))
        });
        let mut all = reported.chain(self.unreachable_vips());
        let listed = all.by_ref().take(MAX_LISTED).map(|(node, problem)| v1::Problem {
            advisory: problem.is_advisory(),
            kind: problem.kind,
            node: self.state.name_of(node),
            service: problem.service.map(|name| name.to_string()).unwrap_or_default(),
            message: problem.message,
        });
        let problems: Vec<v1::Problem> = self.cluster_problems().into_iter().chain(listed).collect();
        let mut warnings: Vec<String> =
            problems.iter().filter(|p| !p.advisory).map(|p| p.message.clone()).collect();
        warnings.extend(
            Some(all.count())
                .filter(|more| *more > 0)
                .map(|more| format!("{more} more problems are not listed")),
        );
        (problems, warnings)
    }

    /// The problems that follow from the replicated state, not from a host's report.
    fn cluster_problems(&self) -> Vec<v1::Problem> {
        let sources =
            [restore::problems, fence::problems, backup::problems, recoveries::problems, hooks::problems];
        let derived = sources.into_iter().flat_map(|problems| problems(self.state, self.live_status.now));
        // Advice must not push a failure past the limit of the list.
        let (backup_advice, backup_failures): (Vec<_>, Vec<_>) =
            self.backup_problems().partition(|problem| problem.advisory);
        self.pending_upgrade()
            .into_iter()
            .chain(self.lease_problems())
            .chain(self.voting_problems())
            .chain(derived)
            .chain(self.replication_problems())
            .chain(self.state.hba_problems().map(from_state))
            .chain(self.state.image_problems().map(from_state))
            .chain(backup_failures)
            .chain(self.route_problems())
            .chain(self.volume_problems())
            .chain(self.job_problems())
            .chain(self.blocked_stops())
            .chain(self.local_data_problems())
            .chain(self.state.unused_data_problems().into_iter().map(advice))
            .chain(backup_advice)
            .chain(self.state.monitoring_advice().map(from_state))
            .take(MAX_LISTED)
            .collect()
    }

    fn pending_upgrade(&self) -> Option<v1::Problem> {
        let obstacle = self.state.require_upgraded().err().filter(|_| self.state.awaits_raise())?;
        let message = format!(
            "the cluster's state is older than Muster {PREVIOUS_RELEASE}, so this version starts nothing yet: {obstacle}"
        );
        Some(cluster_problem(kind::UPGRADE_PENDING, message))
    }

    fn backup_problems(&self) -> impl Iterator<Item = v1::Problem> {
        self.state.backup_problems(self.live_status.now).into_iter().map(from_state)
    }

    fn blocked_stops(&self) -> impl Iterator<Item = v1::Problem> + '_ {
        scheduler::blocked_stops(self.state, self.live_status.now).into_iter().map(|stop| {
            let slot = &stop.slot;
            let node = self.state.name_of(stop.node);
            let message = format!("{slot} on {node} cannot be stopped ({}): {}", stop.purpose, stop.reason);
            v1::Problem {
                service: slot.service.to_string(),
                advisory: stop.reason.cause == Cause::MinReadyTemporary,
                ..cluster_problem(kind::STOP_BLOCKED, message)
            }
        })
    }

    fn volume_problems(&self) -> impl Iterator<Item = v1::Problem> + '_ {
        let mut problems = self.state.volume_problems();
        // Advice must not push a failure past the limit of the list.
        problems.sort_by_key(|found| found.is_advisory);
        problems.into_iter().map(|found| v1::Problem {
            advisory: found.is_advisory,
            kind: found.problem.kind,
            node: found.node.map(|node| self.state.name_of(node)).unwrap_or_default(),
            service: found.problem.service.map(|name| name.to_string()).unwrap_or_default(),
            message: found.problem.message,
        })
    }

    /// In a cluster of one node, no service can move or fail over.
    fn local_data_problems(&self) -> impl Iterator<Item = v1::Problem> + '_ {
        let services =
            self.state.services.values().filter(|service| service.wanted && self.state.nodes.len() > 1);
        let problems = services.filter_map(|service| {
            if let Some(binding) = self.state.binding_problem(&service.spec) {
                return Some(advice(binding));
            }
            let data = LocalData::of(self.state, &service.spec)?;
            Some(v1::Problem {
                service: service.spec.name.to_string(),
                advisory: data.pinned_to.is_some(),
                ..cluster_problem(kind::LOCAL_DATA, data.problem(self.state).message)
            })
        });
        // Advice must not push a failure past the limit of the list.
        let (advisory, failures): (Vec<_>, Vec<_>) = problems.partition(|problem| problem.advisory);
        failures.into_iter().chain(advisory)
    }

    /// Returns whether a voter that is up can also store log entries.
    pub(super) fn can_commit(&self, voter: NodeId) -> bool {
        let is_not_replicating =
            self.state.session_of(voter).is_some_and(|session| session.agent_not_replicating);
        let is_broken = self.state.nodes.get(&voter).is_some_and(|node| {
            let mut problems = self.report_of(node).problems.iter();
            problems.any(|problem| problem.stops_the_log() || problem.kind == kind::DISK_FAILED)
        });
        !(is_not_replicating || is_broken || self.live_status.stalled.contains(&voter))
    }

    pub(super) fn report_of<'a>(&'a self, node: &'a Node) -> &'a HostReport {
        let own = self.live_status.own_report.as_ref().filter(|(id, _)| *id == node.id);
        own.map_or(&node.report, |(_, report)| report)
    }

    /// The running instances whose host reports that it cannot serve their virtual IP.
    fn unreachable_vips(&self) -> impl Iterator<Item = (NodeId, Problem)> + '_ {
        self.state.slots.iter().filter_map(|(id, slot)| {
            let placement = slot.current().filter(|placement| placement.is_running())?;
            let session =
                self.state.session_of(placement.node).filter(|session| !session.missing.is_empty())?;
            let service =
                self.state.services.get(&id.service).filter(|service| !service.is_outdated(placement))?;
            let fault = session.lacks(&service.spec).find(|need| matches!(need, HostPath::Vip(_)))?;
            let node = self.state.name_of(placement.node);
            let message =
                format!("{id} runs on {node}, which {fault}; fix the network or run 'musterctl move {id}'");
            Some((placement.node, Problem::new(kind::VIP_UNREACHABLE, message).of(&id.service)))
        })
    }

    /// Returns the leader's finding that a node does not follow the log, unless the node reports a cause itself.
    fn stalled_log(&self, node: &Node) -> Option<Problem> {
        let session = self.state.session_of(node.id)?;
        if self.report_of(node).stops_the_log() {
            return None;
        }

        let message = if session.agent_not_replicating {
            format!(
                "{} has not followed the log for {}: no new instances are placed on it; check its addresses, firewall and disk",
                node.name,
                scheduler::span(self.live_status.now.since(session.agent_gone.unwrap_or_default()))
            )
        } else if self.live_status.stalled.contains(&node.id)
            && self.live_status.voters_alive.contains(&node.id)
        {
            format!("{} responds to the leader but stores no log entries; check its disk", node.name)
        } else {
            return None;
        };
        Some(Problem::new(kind::LOG_STALLED, message))
    }
}
