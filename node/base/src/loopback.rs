//! Detects advertised addresses that other hosts cannot reach.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use muster_core::id::NodeId;
use muster_core::state::State;

/// Whether HOST:PORT leads to the host itself, wherever it is used.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(address) => is_loopback_ip(address.ip()),
        Err(_) => address.split(':').next().is_some_and(|host| host.eq_ignore_ascii_case("localhost")),
    }
}

/// Whether the address is a loopback address, also in its IPv4-mapped form.
#[must_use]
pub fn is_loopback_ip(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_loopback(),
        IpAddr::V6(ip) => ip == Ipv6Addr::LOCALHOST || ip.to_ipv4_mapped().is_some_and(|ip| ip.is_loopback()),
    }
}

/// Whether other hosts can't reach any of these.
#[must_use]
pub fn are_loopback(addresses: &[String]) -> bool {
    addresses.iter().all(|address| is_loopback(address))
}

/// Whether the cluster has other nodes, and they are known by addresses that lead to other hosts.
#[must_use]
pub fn has_remote_peers(state: &State, me: NodeId) -> bool {
    let others = state.nodes.values().filter(|node| node.id != me);
    others.into_iter().any(|node| !are_loopback(&node.description.addresses))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_recognized_in_every_notation() {
        for here in ["127.0.0.1:1", "127.0.1.1:7420", "[::1]:1", "localhost:7420"] {
            assert!(is_loopback(here), "{here}");
        }
        for elsewhere in ["10.0.0.1:1", "[fd00::1]:1", "n1:7420"] {
            assert!(!is_loopback(elsewhere), "{elsewhere}");
        }
    }
}
