//! The list of HTTP routes, and the ingress nodes.

use maud::{Markup, html};
use muster_view::route::{IngressNode, Route, RouteCertificate, RouteList};
use muster_view::state::{CertificateState, IngressState, RouteState};

use crate::list::{self, Filter};
use crate::state::Tone;
use crate::text::{self, number, plural};
use crate::widget::{self, pill};
use crate::{Context, Loaded};

/// The number of serving nodes that a route names.
const NAMED_NODES: usize = 3;
/// The number of ingress nodes that are listed.
const MAX_NODES: usize = 20;

/// Renders the list of routes.
pub fn render(context: &Context<'_>, list: Loaded<'_, RouteList>) -> Markup {
    let content = match list {
        Ok(list) => {
            html! { (routes(context, &list.routes)) @if !list.routes.is_empty() { (nodes(&list.ingress_nodes)) } }
        }
        Err(error) => html! { .card { (widget::error(error)) } },
    };
    widget::page(context, "routes", "Routes", &content)
}

/// A link to the URL of a route. A wildcard has no address to open.
pub(super) fn link(url: &str) -> Markup {
    let is_address = (url.starts_with("https://") || url.starts_with("http://")) && !url.contains('*');
    html! { @if is_address { a href=(url) target="_blank" rel="noopener noreferrer" { (url) } } @else { (url) } }
}

fn routes(context: &Context<'_>, all: &[Route]) -> Markup {
    let filter = Filter::of(context.route);
    let is_match = |route: &&Route| {
        let certificate = route.certificate.as_ref().map_or("none", |it| it.state.as_str());
        filter.matches(&[&route.url, &route.service, route.state.as_str(), certificate])
    };
    let mut matching: Vec<&Route> = all.iter().filter(is_match).collect();
    matching.sort_by_key(|route| {
        tone(route).min(route.certificate.as_ref().map_or(Tone::Plain, certificate_tone))
    });
    let (shown, pager) = list::paginate(context.route, &matching);
    let head = html! {
        th { "URL" } th { "State" } th { "Service" } th.r.wide { "Ready" }
        th.r.wide { "Requests/s" } th.r.wide { "Errors" } th.r.wide { "Latency" } th.wide { "Nodes" } th { "Certificate" }
        th.wide { "Expires" } th.wide { "Rules" } th { "Details" }
    };
    let rows = html! { @for route in shown { (row(context, route)) } };
    let content = html! {
        @if all.is_empty() { (widget::empty("No routes", "Add host = \"NAME\" to a port in a service file.")) }
        @else if shown.is_empty() { (widget::no_match()) }
        @else { (widget::table("Routes", &head, &rows)) (pager) }
        (widget::command("musterctl route list"))
    };
    let tools = html! { .tools { (list::filter_box(context.route, "Filter by host, service or state")) } };
    widget::card("routes", &plural(matching.len(), "route"), "problems first", &tools, &content)
}

fn row(context: &Context<'_>, route: &Route) -> Markup {
    let due = |ms| text::due(ms, context.now_ms);
    let certificate = route.certificate.as_ref();
    html! {
        tr data-key=(route.url) data-route=(route.url) data-state=(route.state) {
            td { b { (link(&route.url)) } }
            td { (pill((tone(route), route.state.as_str()))) }
            td { (widget::service_link(&route.service)) }
            td.r.wide { (number(route.ready_instances)) }
            @for figure in route.traffic_figures() { td.r.wide { (figure) } }
            td.wide { (route.served_by(NAMED_NODES)) }
            td {
                @if let Some(certificate) = certificate {
                    (pill((certificate_tone(certificate), certificate.state.as_str())))
                    span.dim.wide { " " (certificate.origin()) }
                } @else { span.dim { "none" } }
            }
            td.wide title=[certificate.and_then(|it| it.not_after.as_deref())] {
                (certificate.and_then(|it| it.not_after_ms).map(due).unwrap_or_default())
            }
            td.wide.wrap { (route.handling()) }
            td.dim.wrap { (route.details(due)) }
        }
    }
}

fn nodes(all: &[IngressNode]) -> Markup {
    let mut sorted: Vec<&IngressNode> = all.iter().collect();
    sorted.sort_by_key(|node| node_tone(node));
    let head = html! { th { "Node" } th { "HAProxy" } th { "Problems" } };
    let rows = html! {
        @for node in sorted.iter().take(MAX_NODES) {
            tr data-key=(node.node) data-ingress=(node.node) data-state=(node.state) {
                td { b { (widget::node_link(&node.node)) } }
                td { (pill((node_tone(node), node.state.as_str()))) }
                td.dim.wrap { (node.problems.join("; ")) }
            }
        }
    };
    let content = html! {
        @if all.is_empty() { (widget::empty("No ingress nodes", "No node satisfies the cluster setting ingress.require.")) }
        @else { (widget::table("Ingress nodes", &head, &rows)) }
        @if all.len() > MAX_NODES { p.text { (number(all.len() - MAX_NODES)) " more." } }
    };
    let up = all.iter().filter(|node| node.state == IngressState::Up).count();
    widget::card(
        "ingress",
        "Ingress nodes",
        &format!("{} of {} up", number(up), number(all.len())),
        &html! {},
        &content,
    )
}

fn tone(route: &Route) -> Tone {
    match route.state {
        RouteState::Ready => Tone::Ok,
        RouteState::Pending => Tone::Info,
        RouteState::Down => Tone::Bad,
        RouteState::Stopped => Tone::Plain,
        RouteState::Undetermined | RouteState::Unknown(_) => Tone::Warn,
    }
}

fn certificate_tone(certificate: &RouteCertificate) -> Tone {
    match certificate.state {
        CertificateState::Valid if certificate.last_failure.is_none() => Tone::Ok,
        CertificateState::Pending => Tone::Info,
        CertificateState::Expired | CertificateState::Missing => Tone::Bad,
        CertificateState::Valid
        | CertificateState::Expiring
        | CertificateState::Undetermined
        | CertificateState::Unknown(_) => Tone::Warn,
    }
}

fn node_tone(node: &IngressNode) -> Tone {
    match node.state {
        IngressState::Up if node.problems.is_empty() => Tone::Ok,
        IngressState::Starting => Tone::Info,
        IngressState::Failed | IngressState::Lost => Tone::Bad,
        IngressState::Up | IngressState::Undetermined | IngressState::Unknown(_) => Tone::Warn,
    }
}
