//! The overview: the sites, an outage, problems, the latest failover, key figures, nodes, risks, services and events.

mod problems;

use maud::{Markup, html};
use muster_view::event::Event;
use muster_view::health::{Finding, Severity};
use muster_view::recoveries::RecoveryList;
use muster_view::state::NodeState;
use muster_view::status::{Quorum, Status};

use super::{events, failover, services, sites, zones};
use crate::route::Page;
use crate::state::{self, Tone};
use crate::text::{self, number};
use crate::widget::{self, card, cells, tile};
use crate::{Context, chart};

/// The number of services on the overview.
const MAX_SERVICES: usize = 8;

/// The newest events and recoveries.
#[derive(Clone, Copy)]
pub struct History<'a> {
    /// Events, oldest first.
    pub events: &'a [Event],
    /// Recoveries.
    pub recoveries: &'a RecoveryList,
    /// False if they could not be read together with the status.
    pub is_current: bool,
}

/// Renders the overview.
pub fn render(context: &Context<'_>, history: History<'_>) -> Markup {
    let status = context.status;
    let all_services =
        html! { a.more href=(Page::Services.href()) { "All " (number(status.declared_services().count())) } };
    let sorted = services::by_severity(status.declared_services());
    let services = html! {
        @if sorted.is_empty() { (services::none()) } @else {
            (services::table(&sorted[..sorted.len().min(MAX_SERVICES)], history.recoveries))
        }
    };
    let all_events = html! { a.more href=(Page::Events.href()) { "All events" } };
    // Problems precede a successful failover, whose card is green. Advice alone does not push the nodes down the page.
    let is_urgent = problems::listed(status).iter().any(|group| needs_attention(group.finding));
    let content = html! {
        (sites::card(context))
        (problems::outage(context))
        @if !history.is_current {
            p.callout data-key="outdated" {
                (widget::tone_icon(Tone::Warn))
                span { "The events and recoveries on this page could not be read again and may be out of date." }
            }
        }
        @if is_urgent { (problems::list(context)) }
        (failover::latest(context, history.recoveries))
        dl.stats.card data-section="tiles" {
            (services_tile(status)) (nodes_tile(status)) (voters_tile(status)) (lease_tile(context))
        }
        .split data-key="nodes" {
            (zones::card(context, history.recoveries))
            (card("risks", "If one more fails", "worst first", &html! {}, &widget::include(&Page::Risks.into())))
        }
        .split data-key="services" {
            (card("services", "Services", "problems first", &all_services, &services))
            (card("events", "Events", "times in UTC", &all_events, &events::brief(context, history.events)))
        }
        @if !is_urgent { (problems::list(context)) }
    };
    widget::page(context, "overview", "Overview", &content)
}

fn needs_attention(finding: &Finding) -> bool {
    finding.severity != Severity::Advice
}

fn fraction(part: usize, whole: usize, tones: impl Iterator<Item = Tone>) -> Markup {
    html! { (number(part)) small { " of " (number(whole)) } (cells(tones)) }
}

fn services_tile(status: &Status) -> Markup {
    let all: Vec<_> = status.declared_services().collect();
    let other = services::by_severity(all.iter().copied().filter(|service| !service.is_in_desired_state()));
    let names: Vec<String> =
        other.iter().map(|service| format!("{}: {}", service.name, state::service(service).1)).collect();
    let has_problem = status.cluster.health.iter().any(|it| it.service.is_some() && needs_attention(it));
    let note = html! {
        @if all.is_empty() { "no services yet" }
        @else if other.is_empty() && has_problem { em.warn { "Some need attention" } "; see above" }
        @else if other.is_empty() { "none needs attention" }
        @else { (text::names(&names, 2)) }
    };
    let value = fraction(all.len() - other.len(), all.len(), all.iter().map(|s| state::service(s).0));
    tile("Services in desired state", &value, &note)
}

fn nodes_tile(status: &Status) -> Markup {
    let members = || status.nodes.iter().filter(|node| node.state != NodeState::Left);
    let other = members().filter(|node| node.state != NodeState::Alive);
    let other: Vec<String> = other.map(|node| format!("{}: {}", node.name, node.state)).collect();
    let note = html! {
        @if !other.is_empty() { (text::names(&other, 2)) }
        @else if status.has_quorum() { "all hold a lease" }
        @else { "as last recorded, before the quorum was lost" }
    };
    let count = members().count();
    tile("Nodes alive", &fraction(count - other.len(), count, members().map(|n| state::node(n).0)), &note)
}

fn voters_tile(status: &Status) -> Markup {
    let Quorum { voters, alive, margin } = status.cluster.quorum;
    let tones = (0..voters).map(|voter| if voter < alive { Tone::Ok } else { Tone::Bad });
    let note = html! {
        @match margin {
            ..0 if status.cluster.quorum.is_majority_alive() => em.bad { "Quorum lost: too few can commit" },
            ..0 => em.bad { "Quorum lost" },
            0 => em.warn { "No further failure tolerated" },
            _ => { (margin) " may fail" },
        }
        "; "
        @if let Some(leader) = &status.cluster.leader { "leader " (leader) } @else { em.bad { "no leader" } }
    };
    tile("Voters alive", &html! { (alive) small { " of " (voters) } (cells(tones)) }, &note)
}

fn lease_tile(context: &Context<'_>) -> Markup {
    const LABEL: &str = "Lowest lease headroom";
    let alive = context.status.nodes.iter().filter(|node| node.session.is_some());
    let known = alive.filter_map(|node| Some((node.lease.least_ms.or(node.lease.headroom_ms)?, node)));
    let Some((least, node)) = known.min_by_key(|(least, _)| *least) else {
        return tile(LABEL, &html! { "–" }, &html! { "not reported by this agent" });
    };
    let tone = if node.lease_was_short() { Tone::Warn } else { Tone::Ok };
    let value = html! {
        (number(least)) small { " of " (number(node.lease.ttl_ms)) " ms" }
        (chart::sparkline(&(context.headroom)(&node.name), node.lease.ttl_ms, tone.class()))
    };
    let period = if node.lease.least_ms.is_some() { ", in the last 10 minutes" } else { ", now" };
    tile(LABEL, &value, &html! { @if tone == Tone::Warn { em.warn { "Low" } " on " } (node.name) (period) })
}
