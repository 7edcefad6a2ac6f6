//! The list of services.

use std::collections::BTreeMap;

use maud::{Markup, html};
use muster_view::recoveries::{Recovery, RecoveryList};
use muster_view::service::Service;
use muster_view::state::{InstanceState, RecoveryState};

use super::failover;
use crate::list::{self, Filter};
use crate::route::Action;
use crate::text::{self, duration, number};
use crate::{Context, state, widget};

/// The number of nodes that are named in a row.
const MAX_NODES_NAMED: usize = 3;

/// Renders the list of services.
pub fn render(context: &Context<'_>, recoveries: &RecoveryList) -> Markup {
    let all: Vec<_> = context.status.declared_services().collect();
    let filter = Filter::of(context.route);
    let matching = all.iter().filter(|s| filter.matches_named(&s.name, &[&s.mode, state::service(s).1]));
    let matching = by_severity(matching.copied());
    let (rows, pager) = list::paginate(context.route, &matching);
    let tools = html! {
        .tools {
            (list::filter_box(context.route, "Filter by name, state or mode"))
            (widget::action(context, Action::Apply, "", "Apply", "primary"))
        }
    };
    let content = html! {
        @if all.is_empty() { (none()) }
        @else if rows.is_empty() { (widget::no_match()) }
        @else { (table(rows, recoveries)) (pager) }
    };
    let title = text::plural(matching.len(), "service");
    let card = widget::card("services", &title, "problems first", &tools, &content);
    widget::page(context, "services", "Services", &card)
}

pub(super) fn none() -> Markup {
    widget::empty(
        "No services",
        "Create one with 'musterctl service apply', or with Apply on the Services page.",
    )
}

/// Sorts services by severity, and otherwise keeps their order.
pub(super) fn by_severity<'a>(services: impl Iterator<Item = &'a Service>) -> Vec<&'a Service> {
    let mut sorted: Vec<&Service> = services.collect();
    sorted.sort_by_cached_key(|service| state::service(service).0);
    sorted
}

pub(super) fn table(services: &[&Service], recoveries: &RecoveryList) -> Markup {
    // Later records replace earlier ones, and those in progress come last.
    let latest: BTreeMap<&str, &Recovery> =
        recoveries.recoveries.iter().map(|r| (r.service.as_str(), r)).collect();
    let head = html! {
        th { "Name" } th { "State" } th { "Healthy" } th.wide { "Mode" } th.wide { "Nodes" }
        th.r.wide { "Recent recovery" }
    };
    let rows = html! {
        @for service in services {
            tr data-key=(service.name) data-service=(service.name) data-state=(service.state) {
                td.id { b { (widget::service_link(&service.name)) } }
                td { (widget::pill(state::service(service))) (reason(service)) }
                td {
                    @if service.job.is_some() { span.dim { "–" } }
                    @else { (number(service.healthy)) "/" (number(service.wanted)) (instance_cells(service)) }
                }
                td.dim.wide { (service.mode) }
                td.wide { (node_links(service)) }
                td.r.wide {
                    @if let Some(recovery) = latest.get(service.name.as_str()) { (recovery_link(recovery)) }
                    @else { span.dim { "–" } }
                }
            }
        }
    };
    widget::table("Services", &head, &rows)
}

/// The reason why a service is not in its desired state.
pub(super) fn reason(service: &Service) -> Markup {
    let reason = if service.is_in_desired_state() { None } else { service.reason.as_deref() };
    html! { @if let Some(reason) = reason { p.reason { (reason) } } }
}

pub(super) fn instance_cells(service: &Service) -> Markup {
    widget::cells(service.instances.iter().filter(|instance| !instance.superseded).map(state::instance))
}

/// Links to the nodes on which a service's instances are placed, without those that were lost. A primary comes first.
pub(super) fn node_links(service: &Service) -> Markup {
    let present = service.instances.iter().filter(|i| !i.superseded && i.state != InstanceState::Lost);
    let mut nodes: Vec<&str> = present.filter_map(|instance| instance.node.as_deref()).collect();
    let primary = service.instances.iter().find(|it| !it.superseded && state::is_primary(service, &it.id));
    let primary = primary.and_then(|instance| instance.node.as_deref());
    nodes.sort_unstable_by_key(|node| (Some(*node) != primary, *node));
    nodes.dedup();
    html! {
        @for node in nodes.iter().take(MAX_NODES_NAMED) {
            (widget::node_link(node)) " " @if Some(*node) == primary { span.role { "primary" } " " }
        }
        @if nodes.len() > MAX_NODES_NAMED { span.dim { "+" (number(nodes.len() - MAX_NODES_NAMED)) } }
        @if nodes.is_empty() { span.dim { "–" } }
    }
}

fn recovery_link(recovery: &Recovery) -> Markup {
    let is_incomplete = matches!(recovery.state, RecoveryState::InProgress | RecoveryState::Abandoned);
    let total_ms = if is_incomplete { None } else { recovery.total_ms };

    html! {
        a.bad[recovery.rto_missed] href=(failover::href(recovery)) {
            @match total_ms {
                Some(total) => {
                    (duration(total))
                    @if recovery.rto_missed { ", missed" }
                    @else if let Some(target) = recovery.rto_ms { span.dim { " of " (duration(target)) } }
                },
                None => { (state::recovery(recovery).1) },
            }
        }
    }
}
