//! The page of one node.

use maud::{Markup, html};
use muster_view::event::Event;
use muster_view::node::{Node, NodeProbe};
use muster_view::size;

use super::{events, nodes, service, usage, volumes};
use crate::route::{Action, Page};
use crate::state::{self, Tone};
use crate::text::{self, number};
use crate::widget::{self, action, card, property, tile};
use crate::{Context, Loaded, chart};

/// The number of problems, and of instances that block a drain, that are listed.
const MAX_REMARKS: usize = 10;
/// The number of probes that are listed.
const MAX_PROBES: usize = 50;

/// Renders the page of a node, with its events, oldest first, and its probes, failures first.
pub fn render(
    context: &Context<'_>,
    name: &str,
    events: Loaded<'_, [Event]>,
    probes: &[NodeProbe],
) -> Markup {
    let Some(node) = context.node(name) else {
        let hint = "It may have been removed. The Nodes page lists all nodes.";
        return super::not_found(context, format!("There is no node {name}"), hint);
    };
    let instances = context.status.services.iter().flat_map(|service| &service.instances);
    let instances = service::by_severity(instances.filter(|instance| instance.node.as_deref() == Some(name)));
    let events = events.map_or_else(widget::error, |events| events::brief(context, events));
    let all_events = html! { a.more href=(Page::Events.with("node", name).href()) { "All events" } };
    let content = html! {
        .title data-key="title" data-node=(name) data-state=(node.state) {
            p.name { (name) }
            (widget::pill(state::node(node)))
            span.pill.plain { (widget::icon("host", "")) (nodes::role(context, node)) }
            .acts {
                @if node.session.is_some() {
                    a.button href=(Page::WhatIf.with("node", name).href()) { "What if it fails" }
                }
                (nodes::demo_button(context, node, ""))
                @if node.drain.is_some() { (action(context, Action::Undrain, name, "Undrain", "primary")) }
                @else { (action(context, Action::Drain, name, "Drain", "primary")) }
            }
        }
        (remarks(context, node))
        dl.stats.card data-section="tiles" { (tiles(context, node)) }
        (service::instances_card(context, &instances, false))
        (volumes::of_node(context, name))
        @if !probes.is_empty() { (probes_card(name, probes)) }
        (usage::card("node", name))
        .split data-key="details" {
            (card("details", "Details", "", &html! {}, &details(context, node)))
            (card("events", "Events", "times in UTC", &all_events, &events))
        }
    };
    widget::page(context, "node", name, &content)
}

fn remarks(context: &Context<'_>, node: &Node) -> Markup {
    let problems = context.status.cluster.problems.iter().filter(|problem| problem.node == node.name);
    let blocked = node.drain.iter().flat_map(|drain| &drain.blocked);
    let obstacle = node.reboot_wait.as_ref().and_then(|wait| wait.obstacle.as_ref());
    let all: Vec<String> = problems
        .map(|problem| problem.message.clone())
        .chain(blocked.map(|blocked| format!("{} blocks the drain: {}", blocked.instance, blocked.reason)))
        .chain(obstacle.map(|obstacle| format!("The reboot waits because {obstacle}.")))
        .collect();
    html! {
        @for remark in all.iter().take(MAX_REMARKS) { p.callout { (widget::tone_icon(Tone::Warn)) span { (remark) } } }
        @if all.len() > MAX_REMARKS {
            p.callout { (number(all.len() - MAX_REMARKS)) " more; 'musterctl node show " (node.name) "' lists all." }
        }
    }
}

fn probes_card(name: &str, probes: &[NodeProbe]) -> Markup {
    let head = html! { th { "Probe" } th { "Service" } th { "Peer" } th { "Result" } th.wide { "Cause" } };
    let rows = html! {
        @for (index, probe) in probes.iter().take(MAX_PROBES).enumerate() {
            @let tone = if probe.cause.is_some() { Tone::Bad } else { Tone::Ok };
            tr data-key=(index) data-probe=(probe.kind) {
                td { (probe.kind) }
                td { @if let Some(service) = &probe.service { (widget::service_link(service)) } }
                td { @if let Some(peer) = &probe.peer { (widget::node_link(peer)) } }
                td { (widget::pill((tone, probe.result.as_str()))) }
                td.dim.wrap.wide { (probe.cause.as_deref().unwrap_or_default()) }
            }
        }
    };
    let content = html! {
        (widget::table("Probes", &head, &rows))
        @if probes.len() > MAX_PROBES {
            p.notice { (number(probes.len() - MAX_PROBES)) " more; 'musterctl node show " (name) "' lists all." }
        }
    };
    card("probes", "Probes", "results of the last minute", &html! {}, &content)
}

fn tiles(context: &Context<'_>, node: &Node) -> Markup {
    let lease = node.lease;
    let tone = if node.lease_was_short() { Tone::Warn } else { Tone::Ok };
    let headroom = html! {
        @if let Some(headroom) = lease.headroom_ms {
            (number(headroom)) small { " of " (number(lease.ttl_ms)) " ms" }
            (chart::sparkline(&(context.headroom)(&node.name), lease.ttl_ms, tone.class()))
        } @else { "–" }
    };
    let least = html! {
        @if node.session.is_none() { "no open session" }
        @else if let Some(least) = lease.least_ms { "lowest in 10 minutes: " (number(least)) " ms" }
    };
    let drain = html! {
        @if let Some(drain) = &node.drain { (number(drain.remaining)) " left to move" }
        @else if node.cordoned { "closed to new instances" }
        @else { "placed on this node" }
    };
    html! {
        (size_tile("Used memory", node.space.map(|space| (space.memory_used_bytes, space.memory_total_bytes))))
        (size_tile("Free disk space", node.space.map(|space| (space.disk_free_bytes, space.disk_total_bytes))))
        (tile("Instances", &html! { (number(node.instances)) }, &drain))
        (tile("Lease headroom", &headroom, &least))
    }
}

/// A part of a total, in bytes.
fn size_tile(label: &str, sizes: Option<(u64, u64)>) -> Markup {
    let Some((part, total)) = sizes else { return tile(label, &html! { "–" }, &html! { "not reported" }) };
    let percent = part.saturating_mul(100).checked_div(total).unwrap_or(0);
    tile(
        label,
        &html! { (size::with_tenths(part)) },
        &html! { (percent) " % of " (size::with_tenths(total)) },
    )
}

fn details(context: &Context<'_>, node: &Node) -> Markup {
    let watchdog =
        node.watchdog.as_ref().map(|w| format!("{}, {}", w.identity, text::duration(w.timeout_ms.into())));
    let links: Vec<String> =
        node.links.iter().map(|l| format!("{} ({}): {}", l.voter, l.address, l.state)).collect();
    let last_suspension = node.last_suspension.as_ref().map(|last| {
        format!("{}, ended {}", text::duration(last.duration_ms), text::ago(last.ended_ms, context.now_ms))
    });
    let texts = [
        ("Addresses", Some(node.addresses.join(", "))),
        ("Service address", Some(node.service_addresses.join(", ")).filter(|text| !text.is_empty())),
        ("Reserved", Some(nodes::reserved(node))),
        ("Agent", Some(format!("{}, version {}", node.agent, node.version))),
        ("Guard version", node.guard_version.clone()),
        ("Lease enforcement", node.enforcement.clone()),
        ("Suspended for", node.suspended_ms.map(text::duration)),
        ("Last suspension", last_suspension),
        ("Watchdog", watchdog),
        ("Pinned as", node.vote_pin.clone()),
        ("Links to voters", (!links.is_empty()).then(|| links.join("; "))),
    ];
    let times = [
        ("Lost since", &node.lost_since),
        ("Joined", &node.joined),
        ("Certificate expires", &node.certificate_ends),
    ];
    let labels = html! { ul.chips { @for (key, value) in &node.labels { li.chip { (key) "=" (value) } } } };
    html! {
        dl.properties {
            (property("Labels", &labels))
            @for (label, value) in texts { @if let Some(value) = value { (property(label, &html! { (value) })) } }
            @for (label, time) in times {
                @if let Some(time) = time { (property(label, &html! { span { (text::time(time, context.now_ms)) " UTC" } })) }
            }
        }
    }
}
