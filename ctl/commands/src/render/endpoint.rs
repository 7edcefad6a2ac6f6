//! Named ports and endpoints as text.

use muster_view::endpoint::{Endpoint, EndpointList, Port, address_port};

use crate::output::table::Cell;
use crate::output::{Screen, Table, View};
use crate::time_format;

/// The number of a port's URLs that are shown; `route list` has all.
const SHOWN_URLS: usize = 5;

/// The URLs of a port's routes; `None` if it has none.
pub fn urls_text(port: &Port) -> Option<String> {
    let (shown, more) = port.urls.split_at(port.urls.len().min(SHOWN_URLS));
    let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
    (!shown.is_empty()).then(|| format!("{}{more}", shown.join(", ")))
}

/// Describes a named port on one line.
pub fn port_text(port: &Port) -> String {
    let parts = [
        Some(format!("{} {}", port.name, port.host_port())),
        port.container_port.map(|inside| format!("container port {inside}")),
        port.role.as_ref().map(|role| format!("role {role}")),
        port.publish.map(|publish| format!("published on {publish}")),
        port.near.as_ref().map(|label| format!("prefers the same {label}")),
        port.proxy_protocol.then(|| "PROXY protocol".to_owned()),
        (port.drain_ms > 0).then(|| format!("drains for up to {}", time_format::limit(port.drain_ms))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// The port name and the address of each row of an endpoint.
fn rows(endpoint: &Endpoint) -> Vec<(&str, String)> {
    if endpoint.ports.is_empty() || endpoint.addresses.is_empty() {
        return vec![("", endpoint.addresses.join(", "))];
    }
    let ports = endpoint.ports.iter();
    let rows = ports.flat_map(|(name, port)| {
        endpoint.addresses.iter().map(move |address| (name.as_str(), address_port(address, *port)))
    });
    rows.collect()
}

impl View for EndpointList {
    fn table(&self, screen: &Screen) -> String {
        if self.services.is_empty() {
            return "no service has named ports; add [[service.port]] to a service file\n".to_owned();
        }
        let table = Table::new().shrinks("INSTANCE").shrinks("NODE").wide("GENERATION").fixed("ROLE");
        let mut table = table.shrinks("PORT").fixed("ADDRESS").fixed("STATE").wraps("REASON");
        for endpoint in self.services.iter().flat_map(|service| &service.endpoints) {
            for (port, address) in rows(endpoint) {
                table.row([
                    endpoint.instance.as_str().into(),
                    endpoint.node.as_str().into(),
                    endpoint.generation.to_string().into(),
                    endpoint.role.clone().unwrap_or_default().into(),
                    port.into(),
                    address.into(),
                    Cell::state(&endpoint.state),
                    endpoint.reason.clone().unwrap_or_default().into(),
                ]);
            }
        }
        let mut text = if table.is_empty() { String::new() } else { table.draw(screen) };
        for service in self.services.iter().filter(|service| service.endpoints.is_empty()) {
            text.push_str(&format!("service {} has no ready endpoints\n", service.service));
        }
        for service in &self.services {
            for (port, urls) in service.ports.iter().filter_map(|port| Some((port, urls_text(port)?))) {
                text.push_str(&format!("port {} of {} serves {urls}\n", port.name, service.service));
            }
        }
        text
    }

    /// ADDRESS:PORT for each port of each endpoint; only the address if the service has no named ports.
    fn names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for service in &self.services {
            for endpoint in &service.endpoints {
                let is_bare = service.ports.is_empty() && endpoint.ports.is_empty();
                if is_bare && let Some(address) = endpoint.addresses.first() {
                    names.push(address.clone());
                }
                names.extend(endpoint.address_port.values().cloned());
            }
        }
        names
    }
}
