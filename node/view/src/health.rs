//! The list of problems that `status`, `check`, the dashboard and the metrics show. It is a function of the status alone.

mod catalog;
mod causes;
mod check;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::problem::kind;
pub use muster_core::problem::kind::Severity;
use muster_core::problem::runbook::Runbook;
use muster_core::time::Timing;
use schemars::JsonSchema;
use serde::Serialize;

pub use self::catalog::concerns_routes;
pub(crate) use self::catalog::remedy;
pub use self::causes::{Cause, Group, grouped};
pub use self::check::Check;
use crate::node::Node;
use crate::service::Service;
use crate::some;
use crate::state::{AgentState, LocalLease, NodeRole, NodeState, ServiceState};
use crate::status::{Problem, Quorum, Status};

/// The maximum number of nodes or services that one message names.
const MAX_NAMED: usize = 10;
/// The number of nodes whose `ingress` problems are listed one by one. A missing package usually affects all nodes.
const MAX_INGRESS_NODES: usize = 3;

/// One entry in the list of problems.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Finding {
    /// critical (an outage, or data is at risk), warning or advice.
    #[schemars(with = "String")]
    pub severity: Severity,
    /// Its kind, such as `quorum_lost` or `disk_hung`.
    pub kind: String,
    /// The affected node, if any.
    pub node: Option<String>,
    /// The affected service, if any.
    pub service: Option<String>,
    /// The object and the cause.
    pub message: String,
    /// The next step; null if the message already gives it.
    pub remedy: Option<String>,
    /// The path of the runbook below `/usr/share/doc/muster`, such as `docs/runbooks/lost-quorum.md`; null if there is none.
    pub runbook: Option<String>,
    /// The finding of which this one is a consequence; null if none is known.
    pub caused_by: Option<Cause>,
    /// For a lost node: whether the sites serve, and whether they survive another failure.
    pub effect: Option<String>,
    /// Whether another finding describes the same fault. JSON and metrics have both, because scripts select them by kind.
    #[serde(skip)]
    is_repetition: bool,
}

/// The findings to display: one for each fault.
fn distinct(findings: &[Finding]) -> Vec<&Finding> {
    findings.iter().filter(|finding| !finding.is_repetition).collect()
}

impl Finding {
    /// The message, followed by the effect.
    pub fn text(&self) -> String {
        match &self.effect {
            Some(effect) => format!("{}; {effect}", self.message),
            None => self.message.clone(),
        }
    }

    fn of_cluster(kind: &str, message: String) -> Self {
        Self::new(kind, None, None, message)
    }

    /// Replaces the remedy of the kind by one for a particular situation.
    fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: Some(remedy.into()), ..self }
    }

    fn with_runbook(self, runbook: Runbook) -> Self {
        Self { runbook: Some(runbook.path().to_owned()), ..self }
    }
}

/// Lists the problems of a cluster, worst first. Among equals, the control plane comes first.
pub(crate) fn findings(status: &Status) -> Vec<Finding> {
    let cluster = &status.cluster;
    let mut found: Vec<Finding> = of_quorum(status).into_iter().collect();
    found.extend(status.nodes.iter().flat_map(|node| of_node(status, node)));
    let causes = [kind::NO_PRIMARY, kind::COMMITS_BLOCKED, kind::FENCE_PENDING, kind::VOLUME_UNAVAILABLE];
    let explained = services_with(status, &causes);
    let services = status
        .services
        .iter()
        .filter(|service| keeps_failing(service) || !explained.contains(service.name.as_str()));
    found.extend(services.flat_map(of_service));
    add_reports(status, &mut found);
    group_ingress(&mut found);
    let listed: BTreeSet<&String> = cluster.problems.iter().map(|problem| &problem.message).collect();
    let others = cluster.warnings.iter().filter(|warning| !listed.contains(warning));
    found.extend(others.map(|warning| Finding::of_cluster(kind::OTHER, warning.clone())));
    if !status.has_quorum() {
        // The lost quorum names these services, and their own remedies would not help.
        let down: BTreeSet<&str> = down_services(status).collect();
        let effects = [kind::SERVICE_DOWN, kind::NO_PRIMARY, kind::REPLICA_STALE];
        found.retain(|finding| {
            let is_down = finding.service.as_deref().is_some_and(|name| down.contains(name));
            !(is_down && effects.contains(&finding.kind.as_str()))
        });
    }
    found.sort_by_key(|finding| finding.severity);
    causes::attribute(status, &mut found);
    found
}

fn keeps_failing(service: &Service) -> bool {
    service.state == ServiceState::Crashing || service.has_crash_loop()
}

/// Adds the problems that the hosts and the leader report to the findings of nodes and services.
///
/// The finding of a failing service already describes its restart loops, unless it is that of a paused rollout. If it has the
/// kind `restart_loop` itself, it replaces the first report and takes its node.
fn add_reports(status: &Status, found: &mut Vec<Finding>) {
    let failing =
        status.services.iter().filter(|service| keeps_failing(service) && service.paused().is_none());
    let failing: BTreeSet<&String> = failing.map(|service| &service.name).collect();
    let loops = found.iter_mut().filter(|finding| finding.kind == kind::RESTART_LOOP);
    let mut loops: BTreeMap<_, _> = loops.map(|finding| (finding.service.clone(), finding)).collect();
    let mut reports = Vec::new();
    for problem in &status.cluster.problems {
        let is_repetition = problem.kind == kind::RESTART_LOOP
            && problem.service.as_ref().is_some_and(|service| failing.contains(service));
        let report = Finding { is_repetition, ..catalog::finding(status, problem) };
        match is_repetition.then(|| loops.remove(&problem.service)).flatten() {
            Some(of_service) => of_service.node = report.node,
            None => reports.push(report),
        }
    }
    found.extend(reports);
}

/// Replaces the `ingress` findings of all but the first nodes by one that names those nodes.
fn group_ingress(found: &mut Vec<Finding>) {
    let node_of = |finding: &Finding| if finding.kind == kind::INGRESS { finding.node.clone() } else { None };
    let nodes: BTreeSet<String> = found.iter().filter_map(node_of).collect();
    let others: BTreeSet<&str> = nodes.iter().skip(MAX_INGRESS_NODES).map(String::as_str).collect();
    let Some(names) = named(others.iter().copied()) else { return };
    found.retain(|finding| node_of(finding).is_none_or(|node| !others.contains(node.as_str())));
    found.push(Finding::of_cluster(kind::INGRESS, format!("the ingress also has problems on {names}")));
}

/// The services that have a problem of one of these kinds, other than an advisory one.
fn services_with<'a>(status: &'a Status, kinds: &[&str]) -> BTreeSet<&'a str> {
    let matches = |problem: &&Problem| !problem.advisory && kinds.contains(&problem.kind.as_str());
    status.cluster.problems.iter().filter(matches).filter_map(|problem| problem.service.as_deref()).collect()
}

fn down_services(status: &Status) -> impl Iterator<Item = &str> {
    let down = status.services.iter().filter(|service| service.state == ServiceState::Down);
    down.map(|service| service.name.as_str())
}

fn is_voter(node: &Node) -> bool {
    [NodeRole::Voter, NodeRole::Witness].contains(&node.role)
}

fn is_missing_voter(node: &Node) -> bool {
    is_voter(node) && node.state.is_unresponsive()
}

/// Joins the first names and counts the rest; `None` if there are none.
fn named<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<String> {
    let first = some(&names.by_ref().take(MAX_NAMED).collect::<Vec<_>>().join(", "))?;
    Some(match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    })
}

fn of_quorum(status: &Status) -> Option<Finding> {
    let cluster = &status.cluster;
    let Quorum { voters, alive, margin } = cluster.quorum;
    if margin < 0 {
        Some(lost_quorum(status))
    } else if cluster.leader.is_none() {
        Some(Finding::of_cluster(kind::NO_LEADER, "the cluster has no leader".into()))
    } else if margin > 0 || cluster.problems.iter().any(|problem| problem.kind == kind::SINGLE_VOTER) {
        None
    } else if voters == 1 {
        let message = "the cluster has only one voter and fails if that host is lost";
        Some(Finding::of_cluster(kind::SINGLE_VOTER, message.into()).with_remedy("join two more hosts"))
    } else {
        let at_risk = |cause: &str| {
            let message = format!("the loss of one more voter would stop the cluster: {cause}");
            Finding::of_cluster(kind::QUORUM_AT_RISK, message)
        };
        Some(if alive == voters {
            at_risk("all voters are alive, but not all can commit").with_remedy("repair their disks or links")
        } else {
            at_risk(&format!("{alive} of {voters} voters are alive"))
        })
    }
}

/// The voters that are reported to store no log entries.
fn stalled_voters(status: &Status) -> impl Iterator<Item = &str> {
    let kinds = [kind::DISK_HUNG, kind::DISK_FAILED, kind::LOG_STALLED];
    let is_stalled = move |node: &&Node| {
        status.cluster.problems.iter().any(|it| it.node == node.name && kinds.contains(&it.kind.as_str()))
    };
    status.nodes.iter().filter(|node| is_voter(node)).filter(is_stalled).map(|node| node.name.as_str())
}

fn lost_quorum(status: &Status) -> Finding {
    let quorum = status.cluster.quorum;
    let mut message = format!("the quorum is lost: {}", quorum.shortfall());
    let mut remedy = None;
    if quorum.is_majority_alive() {
        message
            .extend(named(stalled_voters(status)).map(|names| format!("; storing no log entries: {names}")));
        remedy =
            Some("repair the disks or links of the voters; if they are lost for good, follow the runbook");
    }
    let missing = status.nodes.iter().filter(|node| is_missing_voter(node)).map(|node| node.name.as_str());
    message.extend(named(missing).map(|names| format!("; not responding: {names}")));
    message.push_str("; nothing can fail over; ");
    match (named(down_services(status)), &status.cluster.pause) {
        (None, Some(pause)) => {
            message.push_str(&format!("services keep running under the pause until {}", pause.until));
            remedy = Some("reconnect the voters before the pause ends, and do not start services by hand");
        }
        (Some(names), Some(_)) if status.cluster.local_lease == Some(LocalLease::Valid) => {
            message
                .push_str(&format!("not all hosts hold the lease of the pause; affected services: {names}"));
        }
        (names, _) => {
            message.push_str(&effect_on_services(status));
            message.extend(names.map(|names| format!("; affected services: {names}")));
        }
    }
    let finding = Finding::of_cluster(kind::QUORUM_LOST, message);
    match remedy {
        Some(remedy) => finding.with_remedy(remedy),
        None => finding,
    }
}

/// Without a quorum, the lease of the responding host is the only evidence about services.
fn effect_on_services(status: &Status) -> String {
    let host = status.cluster.answered_by.as_deref().unwrap_or("this host");
    match &status.cluster.local_lease {
        Some(LocalLease::Valid) => {
            "services keep running because the voter processes still renew leases".to_owned()
        }
        Some(LocalLease::Suspended) => match status.nodes.iter().find_map(|node| node.suspended_ms) {
            Some(ms) => {
                format!(
                    "the exclusive tasks on {host} have been suspended for {}.{} s",
                    ms / 1000,
                    ms % 1000 / 100
                )
            }
            None => format!("the exclusive tasks on {host} are suspended"),
        },
        Some(LocalLease::Ended) => {
            format!("the lease of {host} has ended, so its exclusive tasks are stopped")
        }
        Some(LocalLease::Unknown(_)) | None => {
            "it is unknown whether exclusive services still run".to_owned()
        }
    }
}

fn of_node(status: &Status, node: &Node) -> Vec<Finding> {
    let name = &node.name;
    let warning = |kind, message| Finding::new(kind, Some(name.as_str()), None, message);
    let mut found = Vec::new();
    // A lost quorum names the missing voters itself.
    if node.state.is_unresponsive() && (status.has_quorum() || !is_missing_voter(node)) {
        let finding = if node.state == NodeState::Lost {
            warning(kind::NODE_LOST, format!("node {name} is lost"))
        } else {
            warning(kind::NODE_SUSPECT, format!("node {name} is suspect: its heartbeats are overdue"))
        };
        let is_paused = status.cluster.pause.is_some();
        found.push(if is_paused { finding.with_runbook(Runbook::HostFailsInPause) } else { finding });
    }
    // An agent whose log is stalled is shown as down, and has a problem of its own.
    let is_stall =
        |it: &Problem| it.node == *name && [kind::DISK_HUNG, kind::LOG_STALLED].contains(&&*it.kind);
    if node.agent == AgentState::Down
        && node.state == NodeState::Alive
        && !status.cluster.problems.iter().any(is_stall)
    {
        let vote = if is_voter(node) { ", but this voter cannot take part in a failover" } else { "" };
        let message =
            format!("the agent on {name} is not responding; the guard keeps its services running{vote}");
        found.push(warning(kind::AGENT_DOWN, message));
    }
    let ttl = node.lease.ttl_ms;
    if !status.has_quorum() {
        // No lease can be renewed, whatever the state of the node.
    } else if node.lease_is_short() {
        let left = node.lease.headroom_ms.unwrap_or_default();
        let message = format!("the lease of {name} is about to expire: {left} of {ttl} ms left");
        found.push(warning(kind::LEASE_SHORT, message));
    } else if node.lease_was_short() {
        let least = node.lease.least_ms.unwrap_or_default();
        let message = format!(
            "the lease of {name} fell to {least} of {ttl} ms within the last 10 minutes, so its services nearly stopped"
        );
        let remedy = format!("check the host and its network, or {}", longer_lease(status, least, ttl));
        found.push(warning(kind::LEASE_SHORT, message).with_remedy(remedy));
    }
    for blocked in node.drain.iter().flat_map(|drain| &drain.blocked) {
        let message = format!("the drain of {name} is blocked by {}: {}", blocked.instance, blocked.reason);
        let service = blocked.instance.split('/').next().unwrap_or_default();
        let first = if blocked.cause.is_min_ready() {
            format!(
                "restore the other instances of {service}, override min_ready with 'musterctl drain {name} --force'"
            )
        } else if status.volume_sets.iter().any(|set| set.in_use && set.service == service) {
            format!(
                "the service moves once its other copy is current and can take it; see 'musterctl volume show {service}'"
            )
        } else {
            "correct that cause, add capacity".to_owned()
        };
        let remedy = format!("{first}, or end the drain with 'musterctl undrain {name}'");
        found.push(warning(kind::DRAIN_BLOCKED, message).with_remedy(remedy));
    }
    found
}

/// Recommends the fastest timing profile that would have absorbed the longest measured gap between renewals.
fn longer_lease(status: &Status, least_ms: i64, ttl_ms: u32) -> String {
    let raft_heartbeat_ms = status.cluster.timing.as_ref().map_or(0, |timing| timing.raft_heartbeat_ms);
    let gap_ms = u64::from(ttl_ms).saturating_sub(u64::try_from(least_ms).unwrap_or(0));
    match Timing::profile_for(Duration::from_millis(gap_ms), raft_heartbeat_ms) {
        Some((name, _)) => {
            format!("run 'musterctl cluster set timing.profile={name}', which absorbs a gap of {gap_ms} ms")
        }
        None => "raise timing.lease_ttl_ms".to_owned(),
    }
}

fn of_service(service: &Service) -> Vec<Finding> {
    // The problems of backups describe the failures of generated jobs, but not why a run has no node.
    let is_covered = service.generated_for.is_some() && service.state != ServiceState::Unplaced;
    if service.is_in_desired_state() || is_covered {
        return Vec::new();
    }

    let Service { name, state, .. } = service;
    let counts = || format!("{} of {} instances are running", service.running, service.wanted);
    let reason = service.reason.clone().unwrap_or_else(counts);
    let is_outage = service.healthy == 0
        && service.wanted > 0
        && service.job.is_none()
        && *state != ServiceState::Starting;
    let severity = if is_outage { Severity::Critical } else { Severity::Warning };
    let of = |kind, message| Finding { severity, ..Finding::new(kind, None, Some(name.as_str()), message) };

    if let Some(paused) = service.paused() {
        let finding = of(kind::ROLLOUT_PAUSED, format!("service {name}: {paused}"));
        return vec![match crate::rollout::release_remedy(service) {
            Some(remedy) => finding.with_remedy(remedy),
            None => finding,
        }];
    }

    let run = service.job.as_ref().and_then(|job| job.current.as_ref());
    if let Some(run) = run
        && *state == ServiceState::Unplaced
    {
        let message = format!("run {} of job {name} cannot be placed: {reason}", run.id);
        let remedy = format!("see 'musterctl service explain {name}', or use 'musterctl job cancel {name}'");
        return vec![of(kind::SERVICE_UNPLACED, message).with_remedy(remedy)];
    }

    let of_state = |kind| of(kind, format!("service {name} is {state}: {reason}"));
    let kind = if *state == ServiceState::Unplaced {
        kind::SERVICE_UNPLACED
    } else if *state == ServiceState::Down {
        kind::SERVICE_DOWN
    } else if *state == ServiceState::Starting {
        kind::SERVICE_STARTING
    } else if *state == ServiceState::Crashing {
        kind::SERVICE_CRASHING
    } else if service.has_crash_loop() {
        let message = format!("service {name} is in a crash loop: {reason}");
        let remedy = format!("see 'musterctl service logs {name}'");
        let mut found = vec![of(kind::RESTART_LOOP, message).with_remedy(remedy)];
        if *state == ServiceState::Degraded {
            found.push(Finding { is_repetition: true, ..of_state(kind::SERVICE_DEGRADED) });
        }
        return found;
    } else {
        kind::SERVICE_DEGRADED
    };
    vec![of_state(kind)]
}
