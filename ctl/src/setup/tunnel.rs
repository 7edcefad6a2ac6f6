//! Lays out the WireGuard network, and writes each host's configuration. Private keys never appear here.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::Ipv4Net;
use muster_core::problem::public_ports::is_public;

use super::facts::{Cluster, Host};
use super::network;

/// The UDP port of WireGuard.
pub const PORT: u16 = 51820;
pub const INTERFACE: &str = "wg-muster";
const DEFAULT_NETWORK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 74, 20, 0), 24);
const UNIT: &str = "wg-quick@wg-muster.service";
const FILE: &str = "/etc/wireguard/wg-muster.conf";
/// It fits into the 1460 bytes of some providers, even over IPv6.
const MTU: u32 = 1380;
/// The line in which a host keeps its own endpoint. A member's endpoint thus does not depend on the route that ssh takes.
const OWN_ENDPOINT: &str = "# PublicAddress";

/// A host of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its index among the hosts.
    pub host: usize,
    pub address: Ipv4Net,
    pub endpoint: IpAddr,
}

fn setting<'a>(host: &'a Host, key: &str) -> Option<&'a str> {
    host.facts.all("tunnel").find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "))
}

/// The host's address in the tunnel, if it has been configured.
pub fn address_of(host: &Host) -> Option<Ipv4Net> {
    network::parse(setting(host, "Address")?)
}

/// Whether the addresses of the cluster are those of the tunnel.
pub fn is_used(hosts: &[Host], cluster: &Cluster) -> bool {
    let mut addresses = hosts.iter().filter_map(address_of);
    addresses.any(|own| cluster.nodes.iter().any(|node| node.address() == Some(own.addr())))
}

/// The address at which the other hosts reach this one. Behind NAT, only this machine knows it. Hosts that share one public
/// address are behind the same router.
fn endpoint_of(host: &Host, hosts: &[Host]) -> Option<IpAddr> {
    if host.is_member() {
        return setting(host, OWN_ENDPOINT)?.parse().ok();
    }
    let is_own = |address: &IpAddr| hosts.iter().filter(|it| it.resolved == Some(*address)).count() == 1;
    host.resolved.filter(|address| is_public(*address)).filter(is_own).or_else(|| host.facts.reached())
}

/// Gives every host that stays an address and an endpoint. Addresses that are configured are kept.
pub fn lay_out(
    hosts: &[Host],
    cluster: Option<&Cluster>,
    wanted: Option<Ipv4Net>,
) -> Result<Vec<Peer>, Vec<String>> {
    let mut obstacles = Vec::new();
    // A node that is left out would lose its peers, or not know a new one.
    for node in cluster.iter().flat_map(|cluster| &cluster.nodes) {
        if hosts.iter().all(|host| host.node_name() != node.name) {
            obstacles.push(format!(
                "node {0} is missing, and WireGuard needs all hosts; name it too, or run 'musterctl node remove {0}' if it is gone",
                node.name
            ));
        }
    }
    let network = wanted.or_else(|| hosts.iter().find_map(address_of)).unwrap_or(DEFAULT_NETWORK).trunc();
    let taken: Vec<Ipv4Addr> = hosts.iter().filter_map(address_of).map(|own| own.addr()).collect();
    let mut free = network.hosts().filter(|address| !taken.contains(address));
    let mut peers: Vec<Peer> = Vec::new();
    for (index, host) in hosts.iter().enumerate().filter(|(_, host)| !host.is_leaving) {
        let address = address_of(host).or_else(|| Ipv4Net::new(free.next()?, network.prefix_len()).ok());
        let mut found = conflicts(host, network);
        match (address, endpoint_of(host, hosts)) {
            (None, _) => found.push(format!("{network} has no free address; choose a larger --network")),
            (_, None) => {
                found.push(format!("its public address is unknown; add '{OWN_ENDPOINT} = IP' to {FILE}"))
            }
            (Some(address), _)
                if address.trunc() != network || peers.iter().any(|it| it.address == address) =>
            {
                found.push(format!(
                    "its tunnel has the address {address}, which is taken or not in {network}; correct --network, or, if \
                     the tunnel is unused, stop {UNIT} and delete {FILE}"
                ));
            }
            (Some(address), Some(endpoint)) => peers.push(Peer { host: index, address, endpoint }),
        }
        obstacles.extend(found.iter().map(|obstacle| host.about(obstacle)));
    }
    if obstacles.is_empty() { Ok(peers) } else { Err(obstacles) }
}

/// The conflicts of a tunnel that is not running yet. A wider route, as to a provider's 10.0.0.0/8, would lose addresses too.
fn conflicts(host: &Host, network: Ipv4Net) -> Vec<String> {
    let mut found = Vec::new();
    if host.facts.has("active", UNIT) {
        return found;
    }
    if host.facts.has("port", &format!("udp {PORT}")) {
        found.push(format!(
            "UDP port {PORT} is in use; if it has WireGuard already, name that network with --network"
        ));
    }
    let mut routes = host.facts.all("route").filter_map(network::parse);
    if let Some(route) = routes.find(|route| route.contains(&network) || network.contains(route)) {
        found.push(format!("its route to {route} overlaps {network}; choose another --network"));
    }
    found
}

/// The configuration of one host without its private key; `None` while a public key is unknown.
pub fn configuration(own: &Peer, peers: &[Peer], hosts: &[Host]) -> Option<String> {
    // Without a routing table, wg-quick adds neither routes nor firewall rules.
    let mut text = format!(
        "[Interface]\n# Written by 'musterctl setup'.\n{OWN_ENDPOINT} = {}\nAddress = {}\nListenPort = {PORT}\nMTU = {MTU}\n\
         Table = off\n",
        own.endpoint, own.address
    );
    let mut others: Vec<&Peer> = peers.iter().filter(|peer| peer.host != own.host).collect();
    others.sort_by_key(|peer| peer.address.addr());
    for peer in others {
        text.push_str(&format!(
            "\n[Peer]\nPublicKey = {}\nEndpoint = {}\nAllowedIPs = {}/32\nPersistentKeepalive = 25\n",
            public_key(&hosts[peer.host])?,
            SocketAddr::new(peer.endpoint, PORT),
            peer.address.addr()
        ));
    }
    Some(text)
}

pub fn public_key(host: &Host) -> Option<&str> {
    host.facts.one("key")
}

/// Whether the host's tunnel runs with the configuration that it should have.
pub fn is_current(own: &Peer, peers: &[Peer], hosts: &[Host]) -> bool {
    let facts = &hosts[own.host].facts;
    let is_same = configuration(own, peers, hosts).is_some_and(|text| text.lines().eq(facts.all("tunnel")));
    is_same && facts.one("key").is_some() && facts.has("active", UNIT) && facts.has("enabled", UNIT)
}
