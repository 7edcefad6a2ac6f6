//! IPv4 networks, and the choice of a host's address in the cluster.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use muster_core::problem::public_ports::is_public;

use super::facts::Facts;

/// The interfaces of container engines, hypervisors, virtual IPs and an unused tunnel, by the start of their names.
const LOCAL_INTERFACES: [&str; 9] =
    ["docker", "br-", "podman", "cni", "veth", "virbr", "lxdbr", "muster", "wg-muster"];

/// Parses `ADDRESS/PREFIX`, or a single address.
pub fn parse(text: &str) -> Option<Ipv4Net> {
    text.parse().ok().or_else(|| text.parse::<Ipv4Addr>().ok().map(Ipv4Net::from))
}

/// Chooses the address of a new node: its only one in `network`, or else its only private one. Among several, that in the
/// subnet of a member is preferred, and then that at which ssh has reached the host.
pub fn choose_address(
    facts: &Facts,
    network: Option<Ipv4Net>,
    members: &[Ipv4Addr],
) -> Result<Ipv4Addr, String> {
    let is_eligible = |(interface, own): &(&str, Ipv4Net)| match network {
        Some(network) => network.contains(&own.addr()),
        None => !is_public(own.addr().into()) && !LOCAL_INTERFACES.iter().any(|it| interface.starts_with(it)),
    };
    let own = facts.pairs("address").filter_map(|(interface, text)| Some((interface, parse(text)?)));
    let own: Vec<Ipv4Net> = own.filter(is_eligible).map(|(_, own)| own).collect();
    let near_member = own.iter().find(|it| members.iter().any(|member| it.contains(member)));
    let reached = own.iter().find(|it| Some(IpAddr::V4(it.addr())) == facts.reached());
    match (near_member.or(reached), own.as_slice(), network) {
        (Some(chosen), _, _) | (None, [chosen], _) => Ok(chosen.addr()),
        (None, [], Some(network)) => Err(format!("it has no address in {network}; correct --network")),
        (None, [], None) => {
            Err("it has no private address; add --wireguard, or name the cluster's network with --network"
                .to_owned())
        }
        (None, several, _) => {
            let several: Vec<String> = several.iter().map(ToString::to_string).collect();
            Err(format!("it has the addresses {}; choose one network with --network", several.join(" and ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_chosen_only_if_the_choice_is_clear() {
        let public = "reached=203.0.113.1\naddress=eth0 203.0.113.1/24\naddress=docker0 172.17.0.1/16\n";
        let one = format!("{public}address=eth1 10.0.0.1/32\n");
        let two = format!("{one}address=eth2 10.1.0.1/24\n");
        let choose = |text: &str, network: &str, members: &[Ipv4Addr]| {
            let chosen = choose_address(&Facts::parse(text), parse(network), members);
            chosen.map_or_else(|obstacle| obstacle, |address| address.to_string())
        };
        assert!(choose(public, "", &[]).contains("--wireguard"));
        assert_eq!(choose(public, "203.0.113.0/24", &[]), "203.0.113.1");
        assert_eq!(choose(&one, "", &[]), "10.0.0.1");
        assert!(choose(&two, "", &[]).contains("--network"));
        assert_eq!(choose(&two, "10.1.0.0/16", &[]), "10.1.0.1");
        assert_eq!(choose(&two, "", &[Ipv4Addr::new(10, 1, 0, 9)]), "10.1.0.1");
        assert_eq!(choose(&format!("reached=10.1.0.1\n{two}"), "", &[]), "10.1.0.1");
    }
}
