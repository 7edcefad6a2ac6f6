//! The list of nodes.

use maud::{Markup, html};
use muster_view::node::Node;
use muster_view::size;
use muster_view::state::{AgentState, NodeState};
use muster_view::usage::HostUsage;

use crate::list::{self, Filter};
use crate::route::{Action, Page};
use crate::text::{self, number};
use crate::{Context, chart, state, widget};

/// Renders the list of nodes.
pub fn render(context: &Context<'_>) -> Markup {
    let filter = Filter::of(context.route);
    let zone = context.route.get("zone");
    let matching = by_severity(context.status.nodes.iter().filter(|node| {
        let own = state::zone(node);
        (zone.is_none() || zone == own)
            && filter.matches_named(
                &node.name,
                &[role(context, node), state::node(node).1, own.unwrap_or_default()],
            )
    }));
    let (shown, pager) = list::paginate(context.route, &matching);
    let head = html! {
        th { "Name" } th { "State" } th { "Role" } th.wide { "Zone" } th.r.wide { "Instances" }
        th.r.wide { "Lease left" } th.wide { "Used memory" } th.wide { "Disk" } th.wide { "Reserved" }
    };
    let rows = html! { @for node in shown { (row(context, node)) } };
    let tools = html! {
        .tools {
            @if zone.is_some() { a.link href=(Page::Nodes.href()) { "All zones" } }
            (list::filter_box(context.route, "Filter by name, state, role or zone"))
        }
    };
    let content = html! {
        @if shown.is_empty() { (widget::no_match()) } @else { (widget::table("Nodes", &head, &rows)) (pager) }
    };
    let place = zone.map(|zone| format!(" in zone {zone}")).unwrap_or_default();
    let title = text::plural(matching.len(), "node") + &place;
    widget::page(
        context,
        "nodes",
        "Nodes",
        &widget::card("nodes", &title, "problems first", &tools, &content),
    )
}

fn row(context: &Context<'_>, node: &Node) -> Markup {
    html! {
        tr data-key=(node.name) data-node=(node.name) data-state=(node.state) {
            td { b { (widget::node_link(&node.name)) } }
            td { (widget::pill(state::node(node))) }
            td.dim { (role(context, node)) }
            td.wide { (state::zone(node).unwrap_or("–")) }
            td.r.wide { (number(node.instances)) }
            td.r.wide { @if let Some(headroom) = node.lease.headroom_ms { (number(headroom)) " ms" } @else { "–" } }
            td.wide { @if let Some(space) = &node.space { (memory_meter(space)) } @else { "–" } }
            td.wide { @if let Some(space) = &node.space { (disk_meter(space)) } @else { "–" } }
            td.dim.wrap.wide { (reserved(node)) }
        }
    }
}

pub(super) fn memory_meter(space: &HostUsage) -> Markup {
    let label = format!(
        "{} of {}",
        size::with_tenths(space.memory_used_bytes),
        size::with_tenths(space.memory_total_bytes)
    );
    chart::size_meter(space.memory_used_bytes, space.memory_total_bytes, &label)
}

pub(super) fn disk_meter(space: &HostUsage) -> Markup {
    let used = space.disk_total_bytes.saturating_sub(space.disk_free_bytes);
    chart::size_meter(
        used,
        space.disk_total_bytes,
        &format!("{} disk free", size::with_tenths(space.disk_free_bytes)),
    )
}

/// The resources that the node's instances have requested.
pub(super) fn reserved(node: &Node) -> String {
    let cpu = text::cpu(node.used.cpu_millis, node.capacity.cpu_millis);
    format!("{cpu}, {}", text::memory(node.used.memory_mib, node.capacity.memory_mib))
}

/// Sorts nodes by severity, and otherwise keeps their order.
pub(super) fn by_severity<'a>(nodes: impl Iterator<Item = &'a Node>) -> Vec<&'a Node> {
    let mut sorted: Vec<&Node> = nodes.collect();
    sorted.sort_by_cached_key(|node| state::node(node).0);
    sorted
}

pub(super) fn role<'a>(context: &Context<'_>, node: &'a Node) -> &'a str {
    if context.status.leader() == node.name { "leader" } else { node.role.as_str() }
}

/// The button that crashes or restarts a node of `muster dev`.
pub(super) fn demo_button(context: &Context<'_>, node: &Node, class: &str) -> Markup {
    // Without a quorum, the state of a crashed node cannot change, so both buttons are offered.
    let is_up = node.state == NodeState::Alive && node.agent != AgentState::Down;
    let is_known = !context.status.cluster.stale;
    html! {
        @if context.is_demo {
            @if is_up { (widget::action(context, Action::Crash, &node.name, "Crash", class)) }
            @if !is_up || !is_known { (widget::action(context, Action::RestartNode, &node.name, "Restart", class)) }
        }
    }
}
