//! Finds the backends of routes, the databases and the targets of links that a host offers on a public address. The host cannot know whether a
//! firewall protects them, so this is only advice.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::{Problem, kind};
use crate::id::{NodeId, ServiceName};
use crate::spec::ServiceSpec;
use crate::spec::driver::container::Protocol;
use crate::state::State;

/// The most problems of one host. Advice must leave room in its report.
const MAX_REPORTED: usize = 4;

const OF_CONTAINER: &str = "in the container's ports, write \"service:HOST_PORT:CONTAINER_PORT\", because an engine's rules \
    precede those of ufw";
const OF_POSTGRES: &str =
    "set the parameter listen_addresses = \"${MUSTER_ADDRESS}\", and restart the service";
const OF_PROGRAM: &str = "make the program listen on the node's service address";
const OF_BALANCER: &str = "set balancer.listen in agent.toml to the node's service address";

/// Whether an address can be reached from the internet. The ranges for documentation count as public.
#[must_use]
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            // Carrier-grade NAT, which Tailscale uses, and the range for benchmarks.
            let is_shared = matches!(v4.octets(), [100, 64..=127, ..] | [198, 18 | 19, ..]);
            !(is_shared || v4.is_private() || v4.is_loopback() || v4.is_link_local() || v4.is_unspecified())
        }
        IpAddr::V6(v6) => matches!(v6.segments(), [0x2000..=0x3fff, ..]),
    }
}

/// Warns about the newly published ports of containers that the load balancer opens for the wrong clients. A port that a link
/// uses is meant for other services, and any other for visitors.
#[must_use]
pub fn port_warnings(state: &State, specs: &[ServiceSpec], listen: &[IpAddr]) -> Vec<String> {
    let linked = link_targets(specs);
    let is_open = listen.iter().any(|address| address.is_unspecified() || is_public(*address));
    let addresses: Vec<String> = listen.iter().map(ToString::to_string).collect();
    let warning = |spec: &ServiceSpec| {
        spec.containers().next()?;
        let known = state.services.get(&spec.name);
        let is_new =
            |port: &u16| known.is_none_or(|known| known.spec.published_ports().all(|it| it != *port));
        let mut new_ports = spec.published_ports().filter(is_new);
        if is_open {
            let port = new_ports.find(|port| linked.contains(port))?;
            return Some(format!(
                "service {}: port {port} is meant for the links of other containers, but everyone who reaches a host can \
                 connect to it; unless a firewall closes it, {OF_BALANCER}, and to 127.0.0.1",
                spec.name
            ));
        }
        let port = new_ports.find(|port| !listen.is_empty() && !linked.contains(port))?;
        Some(format!(
            "service {}: port {port} is open only on private addresses ({} on this host), so visitors from the internet cannot \
             reach it; for HTTP, give it a host name (host, in x-muster or in the port); otherwise add the public address to \
             balancer.listen in each agent.toml, and let a firewall close the other published ports there",
            spec.name,
            addresses.join(", ")
        ))
    };
    specs.iter().filter_map(warning).collect()
}

fn link_targets<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> BTreeSet<u16> {
    let containers = specs.into_iter().flat_map(ServiceSpec::containers);
    containers.flat_map(|it| &it.options.links).map(|link| link.to).collect()
}

/// The network of one host.
pub struct HostNetwork {
    /// The public addresses of its interfaces.
    pub public: BTreeSet<IpAddr>,
    /// Its listening TCP sockets.
    pub listeners: BTreeSet<SocketAddr>,
}

impl HostNetwork {
    /// The first public address that reaches a socket with this address. `None` stands for all addresses.
    fn reached_at(&self, bound: Option<IpAddr>) -> Option<IpAddr> {
        // An IPv6 socket on all addresses usually accepts IPv4 too.
        let covers = |bound: IpAddr, public: IpAddr| {
            bound == public || (bound.is_unspecified() && (bound.is_ipv6() || public.is_ipv4()))
        };
        self.public.iter().copied().find(|public| bound.is_none_or(|bound| covers(bound, *public)))
    }

    fn listens_at(&self, port: u16) -> Option<IpAddr> {
        let sockets = self.listeners.iter().filter(|socket| socket.port() == port);
        sockets.filter_map(|socket| self.reached_at(Some(socket.ip()))).min()
    }

    /// The public address of an instance's port, and the remedy. An engine may forward a port without listening on it.
    fn exposure(&self, spec: &ServiceSpec, port: u16, own: &[IpAddr]) -> Option<(IpAddr, &'static str)> {
        let mappings = spec.containers().flat_map(|container| &container.ports);
        let mapped = mappings.filter(|it| it.outside == port && it.protocol == Protocol::Tcp);
        let forwarded =
            mapped.flat_map(|it| it.addresses(own)).filter_map(|bound| self.reached_at(bound)).min();
        let remedy = if postgres_port(spec) == Some(port) { OF_POSTGRES } else { OF_PROGRAM };
        forwarded.map(|address| (address, OF_CONTAINER)).or_else(|| Some((self.listens_at(port)?, remedy)))
    }

    /// The advice for this node.
    #[must_use]
    pub fn problems(&self, state: &State, node: NodeId) -> Vec<Problem> {
        let own = state.nodes.get(&node).map(|node| node.service_addresses()).unwrap_or_default();
        // A node on a loopback address is part of a trial on one machine.
        if own.iter().any(IpAddr::is_loopback) {
            return Vec::new();
        }
        let mut found: BTreeSet<(&ServiceName, u16, IpAddr, &str)> = BTreeSet::new();
        for (slot, placement) in state.placements_on(node) {
            let Some(service) = state.services.get(&slot.service) else { continue };
            let spec = &service.running_spec(placement);
            let private =
                spec.named_ports.iter().filter(|it| it.route.is_some() || spec.mode.is_promotable());
            for port in private.map(|it| it.port).chain(postgres_port(spec)) {
                let exposure = self.exposure(spec, port, &own);
                found.extend(exposure.map(|(address, remedy)| (&slot.service, port, address, remedy)));
            }
        }
        let specs = || state.services.values().map(|service| &*service.spec);
        let linked = link_targets(specs());
        for spec in specs() {
            for port in
                spec.published_ports().filter(|port| spec.mode.is_promotable() || linked.contains(port))
            {
                found.extend(self.listens_at(port).map(|address| (&spec.name, port, address, OF_BALANCER)));
            }
        }
        let name = state.name_of(node);
        let problem = |(service, port, address, remedy): (&ServiceName, u16, IpAddr, &str)| {
            let remedy = if own.contains(&address) {
                "give the nodes service addresses in a private network"
            } else {
                remedy
            };
            let message = format!(
                "port {port} of service {service} is open on the public address {address} of {name}; unless a firewall \
                 closes it, {remedy}"
            );
            Problem::new(kind::PUBLIC_PORT, message).of(service)
        };
        found.into_iter().take(MAX_REPORTED).map(problem).collect()
    }
}

fn postgres_port(spec: &ServiceSpec) -> Option<u16> {
    Some(spec.replicated_task()?.driver.as_postgres()?.port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_and_shared_ranges_are_not_public() {
        for address in ["10.0.0.1", "172.17.0.1", "100.100.1.1", "127.0.0.1", "fd00::1", "fe80::1", "::1"] {
            assert!(!is_public(address.parse().unwrap()), "{address}");
        }
        for address in ["203.0.113.1", "100.128.0.1", "2001:db8::1"] {
            assert!(is_public(address.parse().unwrap()), "{address}");
        }
    }

    #[test]
    fn a_socket_is_reached_at_the_public_addresses_of_its_family() {
        let public: IpAddr = "2001:db8::1".parse().unwrap();
        let sockets = ["0.0.0.0:1", "10.0.0.1:2", "[::]:3", "[2001:db8::1]:4"];
        let listeners = sockets.iter().map(|socket| socket.parse().unwrap()).collect();
        let host = HostNetwork { public: [public].into(), listeners };
        assert_eq!(
            [1, 2, 3, 4, 5].map(|port| host.listens_at(port)),
            [None, None, Some(public), Some(public), None]
        );
    }
}
