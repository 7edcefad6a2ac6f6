//! `check`: reports problems that need attention before they cause an outage.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::problem::kind;
use muster_core::time::Timing;
use muster_proto::v1 as pb;
use muster_view::plan::{Item, Plan};
use muster_view::state::{AgentState, NodeState, PlanAction, ServiceState};
use muster_view::status::Status;

use super::Run;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::plain::one_line;

/// The agents' code for what did not end in time.
const TIMED_OUT: &str = "MU2010";

/// Shows what needs attention.
///
/// # Errors
/// As of any call. After what is known was shown: [`Failure::NoQuorum`]; or that the time was up, unless something needs
/// attention anyway.
pub async fn check(run: &mut Run) -> Result<Exit, Failure> {
    let status = Status::from(run.status().await?);
    let mut items = of_cluster(&status);
    items.extend(of_nodes(&status));
    items.extend(of_services(&status));
    let (mut incomplete, mut cut_short) = (None, None);
    if status.has_quorum() && status.nodes.len() > 1 {
        let request = pb::SimulateRequest { survive: 1, stale: run.stale, ..Default::default() };
        let worst = run.client.simulate(request).await?;
        incomplete = (!worst.incomplete.is_empty()).then(|| worst.incomplete.clone());
        let unknown = || {
            format!(
                "could not determine whether the cluster survives the loss of each host: {}",
                worst.incomplete
            )
        };
        cut_short = worst.cut_short.then(unknown);
        items.extend(of_loss(&status, worst));
    }
    let mut summary = match items.len() {
        0 => "nothing needs attention".to_owned(),
        1 => "1 item needs attention".to_owned(),
        more => format!("{more} items need attention"),
    };
    if let Some(unknown) = &cut_short {
        summary.push_str(&format!("; {unknown}"));
    }
    let (changes, revision) = (!items.is_empty(), status.cluster.revision);
    run.out.show(&Plan { items, summary, changes, revision, incomplete, ..Plan::default() })?;
    let advice = status.cluster.problems.iter().filter(|problem| problem.advisory);
    for problem in
        advice.filter(|problem| [kind::PENDING_RESTART, kind::LOCAL_DATA].contains(&problem.kind.as_str()))
    {
        run.out.note(&one_line(&problem.message));
    }
    if !status.has_quorum() {
        return Err(Failure::NoQuorum("the quorum is lost".to_owned()));
    }
    match cut_short {
        _ if changes => Ok(Exit::Attention),
        Some(message) => {
            Err(Failure::Remote { code: TIMED_OUT.to_owned(), message, hint: None, exit: Exit::TimedOut })
        }
        None => Ok(Exit::Done),
    }
}

fn attention(reason: String) -> Item {
    Item { action: PlanAction::Attention, reason: Some(reason), ..Item::default() }
}

fn of_cluster(status: &Status) -> Vec<Item> {
    let cluster = &status.cluster;
    let of_warning = |warning: &String| {
        let problem = cluster.problems.iter().find(|problem| problem.message == *warning);
        let (node, service) = problem
            .map(|p| (Some(p.node.clone()).filter(|node| !node.is_empty()), p.service.clone()))
            .unwrap_or_default();
        Item { node, service, ..attention(warning.clone()) }
    };
    let mut items: Vec<Item> = cluster.warnings.iter().map(of_warning).collect();
    let is_single_voter_reported = cluster.problems.iter().any(|problem| problem.kind == kind::SINGLE_VOTER);
    let quorum = cluster.quorum;
    if cluster.leader.is_none() {
        items.push(attention("the cluster has no leader".to_owned()));
    }
    if quorum.margin < 0 {
        let text = format!("the quorum is lost: {} of {} voters are alive", quorum.alive, quorum.voters);
        items.push(attention(text));
    } else if quorum.margin == 0 && !is_single_voter_reported {
        let text = match quorum.voters {
            1 => "the cluster has only one voter and fails if that host is lost; join two more hosts"
                .to_owned(),
            voters if quorum.alive == voters => {
                "no voter may fail: all are alive, but not all can commit".to_owned()
            }
            voters => format!("no further voter may fail: {} of {voters} are alive", quorum.alive),
        };
        items.push(attention(text));
    }
    items
}

fn of_nodes(status: &Status) -> Vec<Item> {
    let mut items = Vec::new();
    for node in &status.nodes {
        let mut tell =
            |reason: String| items.push(Item { node: Some(node.name.clone()), ..attention(reason) });
        if node.state.is_unresponsive() {
            tell(format!("the node is {}", node.state));
        }
        // An agent whose log is stalled is shown as down, and has its own warning.
        let mut problems = status.cluster.problems.iter().filter(|problem| problem.node == node.name);
        let is_stalled =
            problems.any(|problem| [kind::DISK_HUNG, kind::LOG_STALLED].contains(&problem.kind.as_str()));
        if node.agent == AgentState::Down && node.state == NodeState::Alive && !is_stalled {
            tell("the node's agent is not responding; the guard keeps its services running".to_owned());
        }
        if node.lease_is_short() {
            let left = node.lease.headroom_ms.unwrap_or_default();
            tell(format!("the node's lease is about to expire: {left} of {} ms left", node.lease.ttl_ms));
        } else if node.lease_was_short() {
            let (least, ttl) = (node.lease.least_ms.unwrap_or_default(), node.lease.ttl_ms);
            tell(format!(
                "the node's lease fell to {least} of {ttl} ms within the last 10 minutes, so its services \
                 nearly stopped; check its CPU load and network{}",
                recommendation(least, ttl)
            ));
        }
        for blocked in node.drain.iter().flat_map(|drain| &drain.blocked) {
            tell(format!("the drain is blocked by {}: {}", blocked.instance, blocked.reason));
        }
    }
    items
}

/// Recommends the fastest timing profile that would have absorbed the longest measured gap between renewals.
fn recommendation(least_ms: i64, ttl_ms: u32) -> String {
    let gap_ms = u64::from(ttl_ms).saturating_sub(u64::try_from(least_ms).unwrap_or(0));
    match Timing::profile_for(Duration::from_millis(gap_ms)) {
        Some((name, _)) => format!(
            ", or run 'musterctl cluster set timing.profile={name}', which absorbs a gap of {gap_ms} ms"
        ),
        None => ", or raise timing.lease_ttl_ms".to_owned(),
    }
}

fn of_services(status: &Status) -> Vec<Item> {
    let degraded = status.services.iter().filter(|service| !service.is_in_desired_state());
    degraded
        .filter(|service| !is_reported(status, &service.name, &[kind::NO_PRIMARY, kind::COMMITS_BLOCKED]))
        .map(|service| {
            let counts = || format!("{} of {} instances are running", service.running, service.wanted);
            let reason = service.reason.clone().unwrap_or_else(counts);
            let item = attention(match service.job.as_ref().and_then(|job| job.current.as_ref()) {
                Some(run) if service.state == ServiceState::Unplaced => format!(
                    "run {} cannot be placed: {reason}; see 'musterctl service explain {1}', or use 'musterctl job cancel {1}'",
                    run.id, service.name
                ),
                _ => format!("the service is {}: {reason}", service.state),
            });
            Item { service: Some(service.name.clone()), ..item }
        })
        .collect()
}

/// Whether the warnings already include a problem of one of these kinds for a service.
fn is_reported(status: &Status, service: &str, kinds: &[&str]) -> bool {
    let mut problems = status.cluster.problems.iter().filter(|problem| !problem.advisory);
    problems
        .any(|problem| problem.service.as_deref() == Some(service) && kinds.contains(&problem.kind.as_str()))
}

/// Instances that would run nowhere, and promotable services that would not commit, after the worst loss of one host.
fn of_loss(status: &Status, worst: pb::PlanReply) -> Vec<Item> {
    if worst.quorum_lost {
        // That no voter may fail is said already, and it is the cause of all the rest.
        return Vec::new();
    }
    let homeless =
        worst.items.into_iter().filter(|item| PlanAction::from(item.action.as_str()) == PlanAction::Unplaced);
    let known = [kind::NO_PRIMARY, kind::COMMITS_BLOCKED, kind::CANNOT_FAIL_OVER, kind::FAILOVER_PAUSED];
    let is_promotable =
        |name: &str| status.services.iter().any(|s| s.name == name && s.replication.is_some());
    // The result must not depend on whether a job happens to be running.
    let jobs: BTreeSet<&str> =
        status.services.iter().filter(|service| service.job.is_some()).map(|job| job.name.as_str()).collect();
    // A service that is pinned to its data is not expected to fail over.
    let pinned = status.cluster.problems.iter().filter(|it| it.advisory && it.kind == kind::LOCAL_DATA);
    let pinned: BTreeSet<&str> = pinned.filter_map(|problem| problem.service.as_deref()).collect();
    homeless
        .filter(|item| !pinned.contains(item.service.as_str()))
        .filter(|item| !jobs.contains(item.service.as_str()))
        .filter(|item| !is_reported(status, &item.service, &known))
        .map(Item::from)
        .map(|item| {
            let is_outage = item.node.is_some() && item.service.as_deref().is_some_and(is_promotable);
            let effect = if is_outage { "the service would accept no writes" } else { "could not be placed" };
            let why = item.reason.clone().unwrap_or_else(|| "no node is eligible".to_owned());
            let loss = item.node.as_deref().map_or("of one host".to_owned(), |node| format!("of {node}"));
            let item_reason = format!("{effect} after the loss {loss}: {why}");
            Item { action: PlanAction::Attention, reason: Some(item_reason), ..item }
        })
        .collect()
}
