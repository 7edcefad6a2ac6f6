//! The effect of one further failure, worst first.
//!
//! Losses of the quorum follow from the status. Only a fixed number of the other cases is simulated.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Markup, html};
use muster_view::node::Node;
use muster_view::state::{AgentState, NodeRole};
use muster_view::status::Status;

use super::what_if::{Loss, QUORUM_LOST, Simulation};
use crate::route::Page;
use crate::state::{self, Tone};
use crate::text::{number, plural};
use crate::{Loaded, widget};

/// The maximum number of simulations for one rendering.
pub const MAX_CASES: usize = 10;
/// With more nodes than this, a simulation is expensive: no zones and fewer nodes are simulated.
pub const LARGE_CLUSTER_NODES: usize = 50;
/// The maximum number of simulations in a large cluster.
const MAX_CASES_LARGE: usize = 2;
/// The number of different results that are listed.
const MAX_ROWS: usize = 5;
/// The number of cases that are named for one result.
const MAX_NAMED: usize = 6;

/// The single failures of a cluster.
#[derive(Debug, Default)]
pub struct Cases {
    /// Failures that lose the quorum.
    pub fatal: Vec<Loss>,
    /// Failures to simulate: zones, then the nodes with the most instances.
    pub simulated: Vec<Loss>,
    /// The number of all other failures.
    pub skipped: usize,
}

/// Selects the failures to show.
pub fn cases(status: &Status) -> Cases {
    let mut alive: Vec<&Node> = status.nodes.iter().filter(|node| node.session.is_some()).collect();
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    alive.iter().filter_map(|node| state::zone(node)).for_each(|zone| *zones.entry(zone).or_default() += 1);
    let is_large = alive.len() > LARGE_CLUSTER_NODES;
    let limit = if is_large { MAX_CASES_LARGE } else { MAX_CASES };
    let critical =
        status.cluster.voting.as_ref().map(|voting| voting.critical_zones.as_slice()).unwrap_or_default();
    let mut cases = Cases::default();
    // The loss of a zone with one node is the loss of that node.
    for (zone, _) in zones.into_iter().filter(|(_, nodes)| *nodes > 1) {
        let loss = Loss { zones: vec![zone.to_owned()], ..Loss::default() };
        if critical.iter().any(|critical| critical == zone) {
            cases.fatal.push(loss);
        } else if !is_large && cases.simulated.len() < limit / 2 {
            cases.simulated.push(loss);
        } else {
            cases.skipped += 1;
        }
    }
    alive.sort_by_key(|node| Reverse(node.instances));
    for node in alive {
        let loss = Loss { nodes: vec![node.name.clone()], ..Loss::default() };
        let is_last_voter =
            status.cluster.quorum.margin == 0 && node.role == NodeRole::Voter && node.agent == AgentState::Up;
        if is_last_voter {
            cases.fatal.push(loss);
        } else if cases.simulated.len() < limit {
            cases.simulated.push(loss);
        } else {
            cases.skipped += 1;
        }
    }
    cases
}

/// Renders the cases. The simulations belong to the first of `Cases::simulated`; the rest count as skipped.
pub fn fragment(status: &Status, loaded: Loaded<'_, (Cases, Vec<Simulation>)>) -> Markup {
    if !status.has_quorum() {
        // This fragment is loaded separately and may be older than its page, which alone reports an outage.
        return widget::empty(
            "Not simulated",
            "A simulation needs a leader that reaches a majority of the voters.",
        );
    }
    let (cases, results) = match loaded {
        Ok(loaded) => loaded,
        Err(error) => return widget::error(error),
    };
    let mut groups: BTreeMap<_, Vec<&Loss>> = BTreeMap::new();
    for loss in &cases.fatal {
        groups.entry((Tone::Bad, Reverse([0; 4]), QUORUM_LOST.to_owned())).or_default().push(loss);
    }
    for (loss, result) in cases.simulated.iter().zip(results) {
        let (tone, verdict) = result.verdict(status);
        let impact = if result.quorum_lost { [0; 4] } else { result.impact() };
        groups.entry((tone, Reverse(impact), verdict)).or_default().push(loss);
    }
    groups
        .values_mut()
        .for_each(|losses| losses.sort_by(|a, b| (&a.zones, &a.nodes).cmp(&(&b.zones, &b.nodes))));
    let unlisted: usize = groups.values().skip(MAX_ROWS).map(Vec::len).sum();
    let skipped = cases.skipped + unlisted + cases.simulated.len().saturating_sub(results.len());
    html! {
        ul.rows {
            @for ((tone, _, verdict), losses) in groups.iter().take(MAX_ROWS) {
                li data-verdict=(tone.class()) {
                    (widget::tone_icon(*tone))
                    div { b { (links(losses)) } p { (verdict) } }
                }
            }
            @if skipped > 0 {
                li {
                    (widget::tone_icon(Tone::Plain))
                    div {
                        b { a href=(Page::WhatIf.href()) { (plural(skipped, "other case")) } }
                        p { "Not checked here. Select a node or zone under What if." }
                    }
                }
            }
        }
        @if let Some(revision) = results.iter().map(|result| result.plan.revision).min() {
            p.text.computed { "Simulated at revision " (number(revision)) }
        }
        (widget::command("musterctl simulate --survive 1"))
    }
}

fn links(losses: &[&Loss]) -> Markup {
    html! {
        @for (position, loss) in losses.iter().take(MAX_NAMED).enumerate() {
            @if position > 0 { @if position + 1 == losses.len() { " or " } @else { ", " } }
            a href=(loss.route(Page::WhatIf).href()) { (loss.label()) }
        }
        @if losses.len() > MAX_NAMED { " or " (number(losses.len() - MAX_NAMED)) " more" }
    }
}
