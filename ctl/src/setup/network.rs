//! IPv4 networks, and the choice of a host's address in the cluster.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use super::facts::Facts;

/// The interfaces of container engines, hypervisors, virtual IPs and an unused tunnel, by the start of their names.
const LOCAL_INTERFACES: [&str; 9] =
    ["docker", "br-", "podman", "cni", "veth", "virbr", "lxdbr", "muster", "wg-muster"];
/// RFC 6598, which Tailscale uses.
const SHARED_ADDRESSES: Network = Network { address: Ipv4Addr::new(100, 64, 0, 0), prefix: 10 };

/// An address and the length of its network's prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    pub address: Ipv4Addr,
    pub prefix: u32,
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

impl Network {
    /// Parses `ADDRESS/PREFIX`, or a single address.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = text.split_once('/').unwrap_or((text, "32"));
        Some(Self { address: address.parse().ok()?, prefix: prefix.parse().ok().filter(|it| *it <= 32)? })
    }

    fn host_bits(self) -> u32 {
        u32::MAX.checked_shr(self.prefix).unwrap_or(0)
    }

    /// The same network, named by its first address.
    pub fn base(self) -> Self {
        Self { address: Ipv4Addr::from(u32::from(self.address) & !self.host_bits()), ..self }
    }

    pub fn contains(self, address: Ipv4Addr) -> bool {
        Self { address, ..self }.base() == self.base()
    }

    /// The addresses for hosts, in ascending order.
    pub fn hosts(self) -> impl Iterator<Item = Ipv4Addr> {
        let first = u32::from(self.base().address);
        (first..first | self.host_bits()).skip(1).map(Ipv4Addr::from)
    }
}

/// Whether the address cannot be reached from the internet.
pub fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(it) => {
            it.is_private() || it.is_loopback() || it.is_link_local() || SHARED_ADDRESSES.contains(it)
        }
        IpAddr::V6(it) => it.is_loopback() || it.is_unique_local() || it.is_unicast_link_local(),
    }
}

/// Chooses the address of a new node: its only one in `network`, or else its only private one. Among several, that in the
/// subnet of a member is preferred, and then that at which ssh has reached the host.
pub fn choose_address(
    facts: &Facts,
    network: Option<Network>,
    members: &[Ipv4Addr],
) -> Result<Ipv4Addr, String> {
    let is_eligible = |(interface, own): &(&str, Network)| match network {
        Some(network) => network.contains(own.address),
        None => {
            is_private(own.address.into()) && !LOCAL_INTERFACES.iter().any(|it| interface.starts_with(it))
        }
    };
    let own = facts.pairs("address").filter_map(|(interface, text)| Some((interface, Network::parse(text)?)));
    let own: Vec<Network> = own.filter(is_eligible).map(|(_, own)| own).collect();
    let near_member = own.iter().find(|it| members.iter().any(|member| it.contains(*member)));
    let reached = own.iter().find(|it| Some(IpAddr::V4(it.address)) == facts.reached());
    match (near_member.or(reached), own.as_slice(), network) {
        (Some(chosen), _, _) | (None, [chosen], _) => Ok(chosen.address),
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
    fn a_network_has_neither_its_first_nor_its_last_address_for_hosts() {
        let hosts = |text| Network::parse(text).unwrap().hosts().map(|it| it.to_string()).collect::<Vec<_>>();
        assert_eq!(hosts("10.0.0.6/30"), ["10.0.0.5", "10.0.0.6"]);
        assert!(hosts("10.0.0.6").is_empty());
        assert!(Network::parse("0.0.0.0/0").unwrap().contains(Ipv4Addr::BROADCAST));
        assert_eq!(Network::parse("10.0.0.0/33"), None);
    }

    #[test]
    fn an_address_is_chosen_only_if_the_choice_is_clear() {
        let public = "reached=203.0.113.1\naddress=eth0 203.0.113.1/24\naddress=docker0 172.17.0.1/16\n";
        let one = format!("{public}address=eth1 10.0.0.1/32\n");
        let two = format!("{one}address=eth2 10.1.0.1/24\n");
        let choose = |text: &str, network: &str, members: &[Ipv4Addr]| {
            let chosen = choose_address(&Facts::parse(text), Network::parse(network), members);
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
