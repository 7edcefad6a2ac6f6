//! The nodes on the overview, grouped by zone.

use std::collections::BTreeMap;

use maud::{Markup, html};
use muster_view::node::Node;
use muster_view::recoveries::RecoveryList;
use muster_view::service::{Instance, Service};
use muster_view::state::{InstanceState, NodeState};

use super::nodes;
use crate::route::Page;
use crate::state::{self, Tone};
use crate::text::{number, plural};
use crate::{Context, chart, widget};

/// The number of zones on the overview.
const MAX_ZONES: usize = 6;
/// The number of nodes on the overview, divided among the zones.
const MAX_NODES: usize = 12;
/// The number of instances that are named on a node's card.
const MAX_CHIPS: usize = 6;

/// An instance on a node's card.
struct Chip<'a> {
    tone: Tone,
    service: &'a Service,
    id: &'a str,
    state: InstanceState,
}

pub fn card(context: &Context<'_>, recoveries: &RecoveryList) -> Markup {
    let mut zones: BTreeMap<Option<&str>, Vec<&Node>> = BTreeMap::new();
    for node in nodes::by_severity(context.status.nodes.iter().filter(|node| node.state != NodeState::Left)) {
        zones.entry(state::zone(node)).or_default().push(node);
    }
    let mut zones: Vec<(Option<&str>, Vec<&Node>)> = zones.into_iter().collect();
    let hidden = zones.len().saturating_sub(MAX_ZONES);
    zones.sort_by_key(|(_, nodes)| nodes.first().map(|node| state::node(node).0));
    zones.truncate(MAX_ZONES);
    zones.sort_by_key(|(zone, _)| *zone);
    let each = MAX_NODES / zones.len().max(1);
    // Problems decide which nodes are shown, but not their order, so that a card stays in place when its node fails.
    for (_, nodes) in &mut zones {
        let shown = nodes.len().min(each);
        nodes[..shown].sort_by_key(|node| node.name.as_str());
    }
    let shown = zones.iter().flat_map(|(_, nodes)| nodes.iter().take(each).copied());
    let chips = chips(context, shown, recoveries);
    let content = html! {
        .zones {
            @for (zone, nodes) in &zones {
                .zone data-key=(zone.unwrap_or_default()) {
                    h3 { @if let Some(zone) = zone { "Zone " (zone) } @else { "No zone label" } }
                    .nodes {
                        @for node in nodes.iter().take(each) {
                            (node_card(context, node, chips.get(node.name.as_str()).map(Vec::as_slice).unwrap_or_default()))
                        }
                    }
                    @if nodes.len() > each {
                        a.link href=(Page::Nodes.with("zone", zone.unwrap_or_default()).href()) {
                            (plural(nodes.len() - each, "more node"))
                        }
                    }
                }
            }
        }
        @if hidden > 0 { footer { a.link href=(Page::Nodes.href()) { (plural(hidden, "more zone")) } } }
    };
    let key = html! { span.key { (widget::icon("lock", "")) "exclusive" } };
    widget::card(
        "zones",
        "Nodes by zone",
        "recent lease headroom, used memory and free disk space",
        &key,
        &content,
    )
}

/// Finds the instances of the shown nodes in one pass. A lost node also shows the instances that it lost.
fn chips<'a>(
    context: &Context<'a>,
    shown: impl Iterator<Item = &'a Node>,
    recoveries: &'a RecoveryList,
) -> BTreeMap<&'a str, Vec<Chip<'a>>> {
    let mut chips: BTreeMap<&str, Vec<Chip<'_>>> =
        shown.map(|node| (node.name.as_str(), Vec::new())).collect();
    for service in &context.status.services {
        for instance in &service.instances {
            let Instance { id, state, node, .. } = instance;
            if let Some(list) = node.as_deref().and_then(|node| chips.get_mut(node)) {
                list.push(Chip { tone: state::instance(instance), service, id, state: state.clone() });
            }
        }
    }
    for recovery in &recoveries.recoveries {
        let lost_ms =
            context.node(&recovery.from).filter(|n| n.state == NodeState::Lost).and_then(|n| n.lost_since_ms);
        let detected_ms = recovery.began_ms.saturating_add(recovery.phases.detect_ms.unwrap_or(0));
        if lost_ms.is_some_and(|lost_ms| detected_ms >= lost_ms)
            && let Some(list) = chips.get_mut(recovery.from.as_str())
            && let Some(service) = context.service(&recovery.service)
            && list.iter().all(|chip| chip.id != recovery.instance)
        {
            list.push(Chip { tone: Tone::Bad, service, id: &recovery.instance, state: InstanceState::Lost });
        }
    }
    chips.values_mut().for_each(|list| {
        list.sort_by_key(|chip| (chip.tone, !state::is_primary(chip.service, chip.id), chip.id))
    });
    chips
}

fn node_card(context: &Context<'_>, node: &Node, chips: &[Chip<'_>]) -> Markup {
    let (tone, label) = state::node(node);
    let line = if tone == Tone::Info { Tone::Ok } else { tone };
    let headroom_ms = if tone == Tone::Ok { node.lease.headroom_ms } else { None };

    html! {
        article class={ "node tone-" (tone.class()) } data-key=(node.name) data-node=(node.name) data-state=(node.state) {
            header {
                span class={ "dot " (tone.class()) } {}
                h4 { (widget::node_link(&node.name)) }
                span.dim { (nodes::role(context, node)) }
                @match headroom_ms {
                    Some(headroom) => span.ms { (number(headroom)) " ms" },
                    None => span class={ "ms " (tone.class()) } { (label) },
                }
            }
            (chart::sparkline(&(context.headroom)(&node.name), node.lease.ttl_ms, line.class()))
            ul.chips {
                @for chip in chips.iter().take(MAX_CHIPS) { (instance_chip(chip)) }
                @if chips.len() > MAX_CHIPS {
                    li.chip { a href=(Page::Node(node.name.clone()).href()) { (number(chips.len() - MAX_CHIPS)) " more" } }
                }
            }
            .foot {
                @if let Some(space) = &node.space { .meters { (nodes::memory_meter(space)) (nodes::disk_meter(space)) } }
                (nodes::demo_button(context, node, "small"))
            }
        }
    }
}

fn instance_chip(chip: &Chip<'_>) -> Markup {
    let is_exclusive = chip.service.mode == "exclusive";
    let is_lost = chip.state == InstanceState::Lost;
    html! {
        li class={ "chip " (if is_lost { "gone" } else { chip.tone.class() }) } {
            @if is_exclusive { (widget::icon("lock", "")) }
            (widget::service_link(if is_exclusive { chip.service.name.as_str() } else { chip.id }))
            @if !is_lost && state::is_primary(chip.service, chip.id) { span.role { "primary" } }
            @if chip.tone != Tone::Ok {
                @if !is_lost { (widget::icon(chip.tone.icon(), "")) }
                span.sr { " (" (chip.state) ")" }
            }
        }
    }
}
