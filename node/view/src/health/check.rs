//! The result of `check`: the list of problems, with a new simulation of the loss of each host.

use muster_core::problem::kind;
use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use super::{Finding, Severity, services_with};
use crate::plan::{Item, Plan};
use crate::some;
use crate::state::PlanAction;
use crate::status::Status;

/// The number of nodes whose objections one message quotes.
const MAX_OBJECTIONS: usize = 2;

/// `check`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Check {
    /// The findings other than advice, as plan items.
    #[serde(flatten)]
    pub plan: Plan,
    /// All problems, worst first.
    pub health: Vec<Finding>,
}

impl Check {
    /// `worst` is the simulation of the worst loss of one host. It replaces the leader's periodic one in the status.
    pub fn new(status: &Status, worst: Option<pb::PlanReply>) -> Self {
        let is_current = |finding: &&Finding| worst.is_none() || finding.kind != kind::NO_FAILOVER_TARGET;
        let listed = status.cluster.health.iter().filter(is_current);
        let mut all: Vec<(Finding, Item)> = listed.map(|it| (it.clone(), Item::default())).collect();
        let incomplete = worst.as_ref().and_then(|worst| some(&worst.incomplete));
        all.extend(worst.into_iter().flat_map(|worst| of_loss(status, worst)));
        all.sort_by_key(|(finding, _)| finding.severity);
        let mut items = Vec::new();
        let mut health = Vec::new();
        for (finding, item) in all {
            if finding.severity != Severity::Advice {
                let Finding { node, service, message, .. } = finding.clone();
                items.push(Item {
                    node,
                    service,
                    action: PlanAction::Attention,
                    reason: Some(message),
                    ..item
                });
            }
            health.push(finding);
        }
        super::causes::attribute(status, &mut health);
        let faults = super::grouped(&health).into_iter().filter(|it| it.finding.severity != Severity::Advice);
        let summary = match faults.count() {
            0 => "nothing needs attention".to_owned(),
            1 => "1 item needs attention".to_owned(),
            more => format!("{more} items need attention"),
        };
        let changes = !items.is_empty();
        let revision = status.cluster.revision;
        Self { plan: Plan { items, summary, changes, revision, incomplete, ..Plan::default() }, health }
    }
}

/// The first reasons of the first surviving nodes that refuse an instance, in parentheses.
fn objections(item: &Item) -> String {
    let others = item.refusals.iter().filter(|refusal| item.node.as_ref() != Some(&refusal.node));
    let texts = others.filter_map(|refusal| Some(format!("{} {}", refusal.node, refusal.reasons.first()?)));
    let first: Vec<String> = texts.take(MAX_OBJECTIONS).collect();
    if first.is_empty() { String::new() } else { format!(" ({})", first.join("; ")) }
}

/// Instances that would run nowhere, and promotable services that would not commit, after the worst loss of one host.
fn of_loss(status: &Status, worst: pb::PlanReply) -> Vec<(Finding, Item)> {
    if worst.quorum_lost {
        // `quorum_at_risk` is listed already, and is the cause of all the rest.
        return Vec::new();
    }
    let known = [
        kind::NO_PRIMARY,
        kind::COMMITS_BLOCKED,
        kind::CANNOT_FAIL_OVER,
        kind::FAILOVER_PAUSED,
        kind::VOLUME_UNAVAILABLE,
        kind::VOLUME_SUSPENDED,
        kind::VOLUME_DEGRADED,
    ];
    let mut skipped = services_with(status, &known);
    // The result must not depend on whether a job happens to be running.
    skipped.extend(status.services.iter().filter(|it| it.job.is_some()).map(|job| job.name.as_str()));
    // A service that is pinned to its data, needs both copies of its volumes or has only one is not expected to fail over.
    let by_choice = [kind::LOCAL_DATA, kind::VOLUME_NEEDS_BOTH, kind::VOLUME_SINGLE_COPY];
    let pinned = status.cluster.problems.iter().filter(|it| it.advisory && by_choice.contains(&&*it.kind));
    skipped.extend(pinned.filter_map(|problem| problem.service.as_deref()));
    let describe = |item: Item| {
        let name = item.service.as_deref().unwrap_or_default();
        let is_promotable = status.services.iter().any(|it| it.name == name && it.replication.is_some());
        let is_pinned = status.services.iter().any(|it| it.name == name && it.pinned);
        let effect = if is_promotable && item.node.is_some() {
            format!("service {name} would accept no writes")
        } else if is_pinned && item.node.is_some() {
            format!("service {name} would have too few ready instances")
        } else {
            format!("{} could not be placed", item.instance.as_deref().unwrap_or(name))
        };
        let why = item.reason.as_deref().unwrap_or("no node is eligible");
        let lost = item.node.as_deref().unwrap_or("one host");
        let message = format!("{effect} after the loss of {lost}: {why}{}", objections(&item));
        let remedy = match &item.node {
            Some(node) => format!(
                "correct that cause, or add a host or an instance; see 'musterctl simulate --lose {node}'"
            ),
            None => format!("see 'musterctl service explain {name}'"),
        };
        let finding =
            Finding::new(kind::NO_FAILOVER_TARGET, item.node.as_deref(), item.service.as_deref(), message);
        (finding.with_remedy(remedy), item)
    };
    let items = worst.items.into_iter().filter(|item| !skipped.contains(item.service.as_str()));
    items.map(Item::from).filter(|item| item.action == PlanAction::Unplaced).map(describe).collect()
}
