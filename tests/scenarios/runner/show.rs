//! Formats the output of a scenario.

use muster_core::id::SlotId;
use muster_core::plan::Plan;
use muster_core::scheduler::{Budget, Item, ItemAction, items_of_plan};
use muster_core::spec::Driver;
use muster_core::state::State;
use muster_core::state::slot::{Phase, Placement};

use crate::cluster::Cluster;

pub fn plan(cluster: &Cluster, state: &State, plan: &Plan) -> Vec<String> {
    items(&items_of_plan(state, plan, cluster.now, &Budget::untimed()))
}

/// One line per item. An unplaced item is followed by each node's reason for rejecting it.
pub fn items(items: &[Item]) -> Vec<String> {
    if items.is_empty() {
        return vec!["nothing to do".to_owned()];
    }
    let verdicts = |item: &Item| {
        let is_unplaced = item.action == ItemAction::Unplaced;
        item.refusals.iter().filter(|_| is_unplaced).map(verdict).collect::<Vec<_>>()
    };
    items.iter().flat_map(|item| std::iter::once(line(item)).chain(verdicts(item))).collect()
}

pub fn explained(items: &[Item]) -> Vec<String> {
    let lines = |item: &Item| {
        let scored = |v: &muster_core::scheduler::NodeVerdict| {
            let scores = if v.reasons.is_empty() { v.scores.join(", ") } else { String::new() };
            format!("{} {scores}", verdict(v)).trim_end().to_owned()
        };
        std::iter::once(line(item)).chain(item.refusals.iter().map(scored)).collect::<Vec<_>>()
    };
    items.iter().flat_map(lines).collect()
}

fn line(item: &Item) -> String {
    let subject = item.instance.as_ref().map_or_else(|| item.service.to_string(), SlotId::to_string);
    let from = item.node.as_deref().map(|n| format!(" {n}")).unwrap_or_default();
    let to = item.to.as_deref().map(|n| format!(" -> {n}")).unwrap_or_default();
    format!("{} {subject}{from}{to}: {}", item.action.as_str(), item.reason)
}

fn verdict(verdict: &muster_core::scheduler::NodeVerdict) -> String {
    let why = if verdict.reasons.is_empty() { "eligible".to_owned() } else { verdict.reasons.join("; ") };
    format!("  {}: {why}", verdict.node)
}

pub fn placements(state: &State) -> Vec<String> {
    let line = |(id, slot): (&SlotId, &muster_core::state::slot::Slot)| {
        let all: Vec<String> = slot.placements.iter().map(|p| placement(state, p)).collect();
        format!("{id}: {}", if all.is_empty() { "nowhere".to_owned() } else { all.join(", ") })
    };
    if state.slots.is_empty() {
        return vec!["nothing is placed".to_owned()];
    }
    state.slots.iter().map(line).collect()
}

fn placement(state: &State, p: &Placement) -> String {
    let node = state.name_of(p.node);
    match p.phase {
        Phase::Active => format!("{node} {}", p.observed.state.as_str()),
        Phase::Revoking { target: None, .. } => format!("{node} (to stop)"),
        Phase::Revoking { target: Some(t), .. } => format!("{node} (to go to {})", state.name_of(t.node)),
        Phase::Orphaned { .. } => format!("{node} (lost)"),
    }
}

/// The letters from which scenarios build digests.
pub const DIGESTS: [&str; 3] = ["a", "b", "c"];

pub fn digest(letter: &str) -> String {
    format!("sha256:{}", letter.repeat(64))
}

/// The command or image that the current instance of each slot runs.
pub fn versions(state: &State) -> Vec<String> {
    let lines = state.slots_with_services().filter_map(|(service, id, slot)| {
        let placement = slot.current()?;
        let spec = service?.version_of(placement).resolved();
        let runs = match &spec.tasks[0].driver {
            Driver::Container(container) => container.image.clone(),
            Driver::Exec(exec) => exec.command.join(" "),
            other => panic!("scenarios have no {other:?}"),
        };
        let shorten = |text: String, letter| text.replace(&digest(letter), &format!("<{letter}>"));
        Some(format!("{id}: {} {}", state.name_of(placement.node), DIGESTS.into_iter().fold(runs, shorten)))
    });
    lines.collect()
}
