//! The named ports and the endpoints of a service.

use maud::{Markup, html};
use muster_view::endpoint::{Endpoint, Port, address_port};
use muster_view::service::Service;
use muster_view::state::EndpointState;

use crate::route::Page;
use crate::state::Tone;
use crate::text::{duration, number};
use crate::widget::{self, pill, property};
use crate::{Context, Loaded, list};

/// The number of a port's URLs that are listed.
const MAX_URLS: usize = 5;

pub fn card(context: &Context<'_>, service: &Service, endpoints: Loaded<'_, [Endpoint]>) -> Markup {
    let subtitle = endpoints.map_or_else(
        |_| String::new(),
        |all| {
            let ready = all.iter().filter(|endpoint| endpoint.ready).count();
            let age = if context.status.cluster.stale { " when the leader was last reached" } else { "" };
            format!("{} of {} ready{age}", number(ready), number(all.len()))
        },
    );
    let content = html! {
        dl.properties { @for port in &service.ports { (port_property(port)) (route_property(service, port)) } }
        @match endpoints {
            Err(error) => { (widget::error(error)) },
            Ok([]) => { (widget::empty("No endpoints", "The service has no instances.")) },
            // The card of the replication lists the instances of a database.
            Ok(all) if service.replication.is_some() && all.iter().all(|endpoint| endpoint.ready) => {},
            Ok(all) => { (table(context, all)) },
        }
        (widget::command(&format!("musterctl service endpoints {} --all", service.name)))
    };
    widget::card("endpoints", "Endpoints", &subtitle, &html! {}, &content)
}

fn port_property(port: &Port) -> Markup {
    let value = html! {
        (port.host_port())
        @if let Some(inside) = port.container_port { ", container port " (inside) }
        @if let Some(role) = &port.role { ", role " (role) }
        @if let Some(publish) = port.publish { ", published on " (publish) }
        @if let Some(label) = &port.near { ", prefers the same " (label) }
        @if port.proxy_protocol { ", PROXY protocol" }
        @if port.drain_ms > 0 { ", drains for up to " (duration(port.drain_ms)) }
    };
    property(&format!("Port {}", port.name), &value)
}

fn route_property(service: &Service, port: &Port) -> Markup {
    let value = html! {
        @for url in port.urls.iter().take(MAX_URLS) { div { (super::routes::link(url)) } }
        a.more href=(Page::Routes.with("q", &service.name).href()) {
            @if port.urls.len() > MAX_URLS { (number(port.urls.len() - MAX_URLS)) " more" } @else { "State and certificates" }
        }
    };
    html! { @if !port.urls.is_empty() { (property(&format!("Routes to {}", port.name), &value)) } }
}

fn tone(endpoint: &Endpoint) -> Tone {
    match endpoint.state {
        EndpointState::Ready => Tone::Ok,
        EndpointState::Starting | EndpointState::Leaving => Tone::Info,
        EndpointState::Lost | EndpointState::NoAddress => Tone::Bad,
        EndpointState::Unhealthy | EndpointState::NotServing | EndpointState::Unknown(_) => Tone::Warn,
    }
}

fn table(context: &Context<'_>, endpoints: &[Endpoint]) -> Markup {
    let mut sorted: Vec<&Endpoint> = endpoints.iter().collect();
    sorted.sort_by_key(|endpoint| tone(endpoint));
    let (shown, pager) = list::paginate(context.route, &sorted);
    let head = html! { th { "Instance" } th { "State" } th.wide { "Node" } th { "Addresses" } th.wide { "Details" } };
    let rows = html! {
        @for endpoint in shown {
            tr data-key={ (endpoint.instance) " " (endpoint.generation) } data-endpoint=(endpoint.instance)
                data-readiness=(endpoint.state) {
                td { b { (endpoint.instance) } @if let Some(role) = &endpoint.role { span.dim { " " (role) } } }
                td { (pill((tone(endpoint), &endpoint.state.as_str().replace('_', " ")))) }
                td.wide { (widget::node_link(&endpoint.node)) }
                td {
                    @for (name, port) in &endpoint.ports {
                        @for address in &endpoint.addresses {
                            div { code { (address_port(address, *port)) } span.dim { " " (name) } }
                        }
                    }
                }
                td.dim.wrap.wide { (endpoint.reason.as_deref().unwrap_or_default()) }
            }
        }
    };
    html! { (widget::table("Endpoints", &head, &rows)) (pager) }
}
