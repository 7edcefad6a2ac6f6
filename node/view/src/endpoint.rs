//! Named ports and endpoints.

use std::collections::BTreeMap;

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::state::EndpointState;
use crate::{route, some};

/// `service endpoints`.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct EndpointList {
    /// The revision of the state from which the endpoints were read.
    pub revision: u64,
    /// One entry for each service.
    pub services: Vec<ServiceEndpoints>,
}

/// The endpoints of one service.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ServiceEndpoints {
    /// Service name.
    pub service: String,
    /// exclusive, replicated, everywhere or promotable.
    pub mode: String,
    /// The named ports of the current service spec.
    pub ports: Vec<Port>,
    /// The ready endpoints; with `--all`, also the others.
    pub endpoints: Vec<Endpoint>,
}

/// A named port of a service.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Port {
    /// Port name.
    pub name: String,
    /// The port that each instance opens; 0 if it is automatic.
    pub port: u32,
    /// Whether Muster assigns each instance a port of its own. The endpoints have the numbers.
    pub automatic: bool,
    /// The port in the container to which an automatic port is forwarded; otherwise null.
    pub container_port: Option<u32>,
    /// The port of the load balancers; null if the port is not published.
    pub publish: Option<u32>,
    /// The longest wait for open connections before a planned stop; 0 if connections are not drained.
    pub drain_ms: u64,
    /// Whether the load balancers send a PROXY protocol header.
    pub proxy_protocol: bool,
    /// primary or replica for a promotable service; otherwise null.
    pub role: Option<String>,
    /// The node label by which each node prefers local instances; null if all instances are equal.
    pub near: Option<String>,
    /// The URLs of its routes, for an ingress on the standard ports.
    pub urls: Vec<String>,
}

/// An instance, as its clients see it. During a replacement, two endpoints have the same `instance`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Endpoint {
    /// SERVICE/INDEX.
    pub instance: String,
    /// The node on which the instance is placed.
    pub node: String,
    /// Placement number.
    pub generation: u64,
    /// The node's service addresses: at most one IPv4 and one IPv6 address.
    pub addresses: Vec<String>,
    /// The numbers of the ports that the instance serves, by name.
    pub ports: BTreeMap<String, u32>,
    /// ADDRESS:PORT for each of these ports, with the first address.
    pub address_port: BTreeMap<String, String>,
    /// primary or replica for a promotable service; otherwise null.
    pub role: Option<String>,
    /// Whether clients may be sent to the instance.
    pub ready: bool,
    /// ready, starting, unhealthy, leaving, lost, not_serving or no_address.
    pub state: EndpointState,
    /// The reason why the instance is not ready.
    pub reason: Option<String>,
}

impl Port {
    /// The host port for display: its number, or `auto`.
    #[must_use]
    pub fn host_port(&self) -> String {
        if self.automatic { "auto".to_owned() } else { self.port.to_string() }
    }

    /// Converts the ports of a service that has this mode.
    pub(crate) fn all(wire: Vec<pb::NamedPort>, mode: &str) -> Vec<Self> {
        let convert = |port: pb::NamedPort| Self {
            role: (mode == "promotable").then(|| if port.replica { "replica" } else { "primary" }.to_owned()),
            name: port.name,
            port: port.port,
            automatic: port.automatic.is_some(),
            container_port: port.automatic.and_then(|automatic| automatic.container_port),
            publish: port.publish,
            drain_ms: port.drain_ms.unwrap_or_default(),
            proxy_protocol: port.proxy_protocol,
            near: port.near,
            urls: port.route.as_ref().map(urls).unwrap_or_default(),
        };
        wire.into_iter().map(convert).collect()
    }
}

fn urls(spec: &pb::RouteSpec) -> Vec<String> {
    let has_certificate = !matches!(spec.certificate, Some(pb::route_spec::Certificate::None(_)));
    spec.hosts.iter().map(|host| route::url(has_certificate, host, &spec.path)).collect()
}

impl From<pb::ServiceEndpoints> for ServiceEndpoints {
    fn from(wire: pb::ServiceEndpoints) -> Self {
        Self {
            service: wire.service,
            ports: Port::all(wire.ports, &wire.mode),
            mode: wire.mode,
            endpoints: wire.endpoints.into_iter().map(Endpoint::from).collect(),
        }
    }
}

impl From<pb::Endpoint> for Endpoint {
    fn from(wire: pb::Endpoint) -> Self {
        let ports: BTreeMap<String, u32> = wire.ports.into_iter().collect();
        let joined = |(name, port): (&String, &u32)| {
            Some((name.clone(), address_port(wire.addresses.first()?, *port)))
        };
        Self {
            address_port: ports.iter().filter_map(joined).collect(),
            instance: wire.instance,
            node: wire.node,
            generation: wire.generation,
            addresses: wire.addresses,
            ports,
            role: some(&wire.role),
            ready: wire.ready,
            reason: reason(&wire.state.as_str().into()).map(str::to_owned),
            state: wire.state.as_str().into(),
        }
    }
}

/// Formats ADDRESS:PORT, with an IPv6 address in brackets.
pub fn address_port(address: &str, port: u32) -> String {
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

fn reason(state: &EndpointState) -> Option<&'static str> {
    match state {
        EndpointState::Starting => Some("it is not running or not healthy yet"),
        EndpointState::Unhealthy => Some("a health check fails, or a task has exited"),
        EndpointState::Leaving => Some("it is draining its connections or stopping"),
        EndpointState::Lost => Some("its node is lost"),
        EndpointState::NotServing => Some("it neither accepts writes nor replicates"),
        EndpointState::NoAddress => Some("its node has no usable address; set node.service_address"),
        EndpointState::Ready | EndpointState::Unknown(_) => None,
    }
}

impl ServiceEndpoints {
    /// The names of all ports, including those that only instances of a previous service spec have. Names may repeat.
    pub fn port_names(&self) -> impl Iterator<Item = &str> {
        let served = self.endpoints.iter().flat_map(|endpoint| endpoint.ports.keys());
        self.ports.iter().map(|port| &port.name).chain(served).map(String::as_str)
    }

    /// Removes all other ports, and the endpoints that do not serve this one.
    pub fn retain_port(&mut self, name: &str) {
        self.ports.retain(|port| port.name == name);
        self.endpoints.retain_mut(|endpoint| {
            endpoint.ports.retain(|port, _| port == name);
            endpoint.address_port.retain(|port, _| port == name);
            !endpoint.ports.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(address: &str, port: &str) -> pb::Endpoint {
        let ports = [(port.to_owned(), 5432)].into_iter().collect();
        pb::Endpoint { addresses: vec![address.to_owned()], ports, ..Default::default() }
    }

    #[test]
    fn selecting_a_port_keeps_only_the_instances_that_serve_it() {
        let endpoints = vec![endpoint("10.0.0.1", "write"), endpoint("fd00::2", "read")];
        let mut service = ServiceEndpoints::from(pb::ServiceEndpoints { endpoints, ..Default::default() });
        assert_eq!(service.port_names().collect::<Vec<_>>(), ["write", "read"]);
        service.retain_port("read");
        let left: Vec<&str> = service.endpoints.iter().map(|it| it.address_port["read"].as_str()).collect();
        assert_eq!(left, ["[fd00::2]:5432"]);
    }
}
