//! The host's interfaces, and which of them can serve a virtual IP. The holder and the agent apply the same rules.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use muster_core::spec::VipSpec;
use muster_guard::lan::frame::Mac;
use muster_guard::lan::{self, GatewayProbe};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrStorage};

use super::{HoldError, failed};

/// Any port serves for a route lookup; nothing is sent.
const DISCARD_PORT: u16 = 9;
/// `IFF_RUNNING` alone can lag behind the carrier by a second; `IFF_LOWER_UP` alone ignores a port that awaits 802.1X.
const CARRIER: InterfaceFlags = InterfaceFlags::IFF_RUNNING.union(InterfaceFlags::IFF_LOWER_UP);

/// A snapshot of the host's interfaces and their addresses.
#[derive(Debug)]
pub struct Interfaces {
    links: Vec<(Interface, InterfaceFlags)>,
    subnets: Vec<Subnet>,
}

/// An interface with a MAC address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    /// An interface that is recreated gets another index.
    pub index: u32,
    pub mac: Mac,
}

/// An address of the host with its network mask.
#[derive(Clone, Debug)]
struct Subnet {
    interface: String,
    flags: InterfaceFlags,
    address: IpAddr,
    mask: IpAddr,
}

impl Subnet {
    fn contains(&self, address: IpAddr) -> bool {
        self.address.is_ipv4() == address.is_ipv4()
            && bits(self.mask) != 0
            && (bits(self.address) ^ bits(address)) & bits(self.mask) == 0
    }
}

impl Interfaces {
    /// Reads them from the kernel.
    pub fn read() -> Result<Self, HoldError> {
        let all: Vec<_> = getifaddrs().map_err(failed("list the host's interfaces"))?.collect();
        let link = |entry: &InterfaceAddress| {
            let link = entry.address.as_ref()?.as_link_addr()?;
            let index = u32::try_from(link.ifindex()).ok()?;
            let mac = mac_of(link)?;
            Some((Interface { name: entry.interface_name.clone(), index, mac }, entry.flags))
        };
        let subnet = |entry: &InterfaceAddress| {
            // An IPv4 address can have a label such as eth0:1.
            let interface = entry.interface_name.split(':').next()?.to_owned();
            let address = ip(entry.address.as_ref()?)?;
            let mask = ip(entry.netmask.as_ref()?)?;
            Some(Subnet { interface, flags: entry.flags, address, mask })
        };
        Ok(Self {
            links: all.iter().filter_map(link).collect(),
            subnets: all.iter().filter_map(subnet).collect(),
        })
    }

    /// The interface on which a holder could start now. The device of another holder is no obstacle.
    pub fn check(&self, vip: &VipSpec) -> Result<Interface, HoldError> {
        self.check_unused(vip.address)?;
        self.locate(vip)
    }

    /// Fails if the host has the address by other means than a holder. An unannounced address needs no other check.
    pub fn check_unused(&self, address: IpAddr) -> Result<(), HoldError> {
        match self.owners(address).find(|name| !lan::is_holder_device(name)) {
            Some(name) => Err(HoldError::Own { address, interface: name.to_owned() }),
            None => Ok(()),
        }
    }

    /// The interface through which clients reach the address, if it is usable.
    pub(super) fn locate(&self, vip: &VipSpec) -> Result<Interface, HoldError> {
        let address = vip.address;
        let name = vip.interface.as_deref().or_else(|| self.nearest(address));
        let name = name.ok_or(HoldError::NoNetwork(address))?;
        let found = self.links.iter().find(|(interface, _)| interface.name == name);
        let (interface, flags) = found.ok_or_else(|| HoldError::NoInterface(name.to_owned()))?;
        if !flags.contains(InterfaceFlags::IFF_UP) {
            return Err(HoldError::Down(name.to_owned()));
        }
        if !flags.contains(CARRIER) {
            return Err(HoldError::NoCarrier(name.to_owned()));
        }
        if vip.prefix_length.is_none() && !self.is_on_link(name, address) && !has_route_near(address) {
            return Err(HoldError::NoRoute { address, interface: name.to_owned() });
        }
        let has_ipv6 = || self.subnets_of(name).any(|subnet| subnet.address.is_ipv6());
        if vip.prefix_length.is_some() && address.is_ipv6() && !has_ipv6() {
            return Err(HoldError::NoIpv6(name.to_owned()));
        }
        Ok(interface.clone())
    }

    /// The interface whose subnet contains the address; of several, the one with the longest prefix.
    fn nearest(&self, address: IpAddr) -> Option<&str> {
        let is_candidate = |subnet: &&Subnet| {
            subnet.flags.contains(InterfaceFlags::IFF_BROADCAST) && subnet.contains(address)
        };
        let rank = |subnet: &&Subnet| {
            (subnet.flags.contains(InterfaceFlags::IFF_UP), bits(subnet.mask), subnet.flags.contains(CARRIER))
        };
        self.subnets.iter().filter(is_candidate).max_by_key(rank).map(|subnet| subnet.interface.as_str())
    }

    fn subnets_of<'a>(&'a self, interface: &'a str) -> impl Iterator<Item = &'a Subnet> {
        self.subnets.iter().filter(move |subnet| subnet.interface == interface)
    }

    /// Whether one of the interface's own subnets contains the address.
    pub(super) fn is_on_link(&self, interface: &str, address: IpAddr) -> bool {
        self.subnets_of(interface).any(|subnet| subnet.contains(address))
    }

    /// Whether the interface is up and has the address.
    pub(super) fn is_configured(&self, interface: &str, address: IpAddr) -> bool {
        self.subnets_of(interface)
            .any(|subnet| subnet.address == address && subnet.flags.contains(InterfaceFlags::IFF_UP))
    }

    /// The interfaces that have the address, however it was configured.
    pub(super) fn owners(&self, address: IpAddr) -> impl Iterator<Item = &str> {
        let owners = self.subnets.iter().filter(move |subnet| subnet.address == address);
        owners.map(|subnet| subnet.interface.as_str())
    }

    /// The MAC addresses of all interfaces.
    pub(super) fn macs(&self) -> Vec<Mac> {
        self.links.iter().map(|(interface, _)| interface.mac).collect()
    }

    /// The probe for a host that does not hold the virtual IP, and so must not send from it. IPv6 needs a source address:
    /// a solicitation without one would make the duplicate address detection of a booting router fail.
    pub fn gateway_probe(&self, interface: &Interface, gateway: IpAddr) -> Option<GatewayProbe> {
        let own = || self.subnets_of(&interface.name);
        let source = own().find(|subnet| subnet.contains(gateway)).map(|subnet| subnet.address);
        let source = source.or_else(|| match gateway {
            IpAddr::V4(_) => Some(Ipv4Addr::UNSPECIFIED.into()),
            IpAddr::V6(_) => own()
                .map(|subnet| subnet.address)
                .find(|address| matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local())),
        })?;
        Some(GatewayProbe { gateway, source, interface: interface.index, mac: interface.mac })
    }
}

/// Whether the host has a route to the neighbouring address. The address itself is local while it is held.
fn has_route_near(address: IpAddr) -> bool {
    let (any, neighbour): (IpAddr, IpAddr) = match address {
        IpAddr::V4(v4) => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::from_bits(v4.to_bits() ^ 1).into()),
        IpAddr::V6(v6) => (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::from_bits(v6.to_bits() ^ 1).into()),
    };
    UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((neighbour, DISCARD_PORT))).is_ok()
}

fn mac_of(link: &LinkAddr) -> Option<Mac> {
    link.addr().filter(|mac| *mac != [0; 6] && link.halen() == 6)
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
}

/// As a number, so that networks can be compared.
fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u128::from(v4.to_bits()),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_knows_its_own_addresses() {
        let interfaces = Interfaces::read().unwrap();
        let found = |address: &str| interfaces.owners(address.parse().unwrap()).next();
        assert_eq!(found("127.0.0.1"), Some("lo"));
        assert_eq!(found("192.0.2.1"), None, "an address for documents");
    }

    #[test]
    fn the_link_is_the_one_in_the_same_network() {
        let subnet = |interface: &str, address: &str, mask: &str| Subnet {
            interface: interface.to_owned(),
            flags: InterfaceFlags::IFF_UP | InterfaceFlags::IFF_BROADCAST,
            address: address.parse().unwrap(),
            mask: mask.parse().unwrap(),
        };
        let subnets = vec![
            subnet("eth0", "10.0.0.1", "255.0.0.0"),
            subnet("eth1", "10.0.0.2", "255.255.255.0"),
            subnet("eth2", "fd00::1", "ffff:ffff:ffff:ffff::"),
            subnet("tun0", "10.0.0.3", "0.0.0.0"),
        ];
        let interfaces = Interfaces { links: Vec::new(), subnets };
        for (address, expected) in [
            ("10.0.0.50", Some("eth1")),
            ("10.9.0.50", Some("eth0")),
            ("192.168.0.1", None),
            ("fd00::50", Some("eth2")),
            ("fd01::50", None),
        ] {
            assert_eq!(interfaces.nearest(address.parse().unwrap()), expected, "{address}");
        }
    }
}
