//! The networks of an instance, on which each container has its own address, and the settings for name resolution.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::str::FromStr;

use super::ContainerSpec;
use super::options::{MAX_OPTION_ENTRIES, is_host_name};
use crate::spec::validate::{SpecError, wrong};
use crate::spec::{ServiceSpec, TaskSpec};

/// The maximum number of networks of one service. Docker's default address pools hold about 30 for the whole host.
pub const MAX_NETWORKS: usize = 16;
/// The kernel's limit for a host name. It also applies to the name of a network.
const MAX_NAME_BYTES: usize = 64;
/// A longer prefix leaves no address for a container.
const PREFIXES: RangeInclusive<u32> = 8..=30;

/// An IPv4 subnet. Its first host address is the gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subnet {
    /// The network address.
    pub base: Ipv4Addr,
    /// The prefix length.
    pub prefix: u32,
}

impl Subnet {
    fn host_mask(self) -> u32 {
        u32::MAX.checked_shr(self.prefix).unwrap_or(0)
    }

    /// The address of the host on this subnet.
    #[must_use]
    pub fn gateway(self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.base).saturating_add(1))
    }

    /// The addresses that containers can have.
    fn usable(self) -> std::ops::Range<u32> {
        u32::from(self.gateway()).saturating_add(1)..(u32::from(self.base) | self.host_mask())
    }

    /// Gives each container its fixed address, or the lowest free one. `None` if the subnet is too small.
    #[must_use]
    pub fn assign(self, fixed: &[Option<Ipv4Addr>]) -> Option<Vec<Ipv4Addr>> {
        let mut free = self.usable().map(Ipv4Addr::from).filter(|address| !fixed.contains(&Some(*address)));
        fixed.iter().map(|address| address.or_else(|| free.next())).collect()
    }

    fn overlaps(self, other: Self) -> bool {
        let mask = self.host_mask() | other.host_mask();
        u32::from(self.base) | mask == u32::from(other.base) | mask
    }

    fn is_valid(self) -> bool {
        PREFIXES.contains(&self.prefix) && u32::from(self.base) & self.host_mask() == 0
    }
}

impl FromStr for Subnet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |(base, prefix): (&str, &str)| {
            Some(Self { base: base.parse().ok()?, prefix: prefix.parse().ok()? })
        };
        let subnet = text.split_once('/').and_then(parse).filter(|subnet| subnet.is_valid());
        subnet.ok_or_else(|| format!("{text:?} is not an IPv4 subnet with a prefix length of 8 to 30"))
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix)
    }
}

/// One entry of a container's `networks`. All settings but `address` apply to the whole network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attachment {
    /// The container's address. Default: the lowest free one.
    pub address: Option<Ipv4Addr>,
    /// Default: chosen by the engine.
    pub subnet: Option<Subnet>,
    /// Whether the network has no route to the outside.
    pub internal: bool,
    /// Whether the name is that of an existing network of the engine, which Muster neither creates nor removes.
    pub external: bool,
}

/// A network, with the settings of all its containers combined.
#[derive(Clone, Debug, Default)]
pub struct Network<'a> {
    /// The subnet, if a container declares it.
    pub subnet: Option<Subnet>,
    /// Whether a container declares it as internal.
    pub internal: bool,
    /// Whether a container declares it as external.
    pub external: bool,
    /// Its containers, in the order of the tasks.
    pub members: Vec<(&'a TaskSpec, &'a ContainerSpec, Attachment)>,
}

/// The networks of a service, by name.
#[must_use]
pub fn of_service(spec: &ServiceSpec) -> BTreeMap<&str, Network<'_>> {
    let mut all: BTreeMap<&str, Network<'_>> = BTreeMap::new();
    for (task, container) in containers(spec) {
        for (name, attachment) in &container.options.networks {
            let network = all.entry(name).or_default();
            network.subnet = network.subnet.or(attachment.subnet);
            network.internal |= attachment.internal;
            network.external |= attachment.external;
            network.members.push((task, container, *attachment));
        }
    }
    all
}

fn containers(spec: &ServiceSpec) -> impl Iterator<Item = (&TaskSpec, &ContainerSpec)> {
    spec.tasks.iter().filter_map(|task| Some((task, task.driver.as_container()?)))
}

/// Checks the keys of one container.
pub(super) fn check(container: &ContainerSpec, at: &str) -> Result<(), SpecError> {
    let options = &container.options;
    let key = |name: &str| format!("{at}.{name}");
    if container.network.is_some() && !options.networks.is_empty() {
        let remedy = "remove network; to join a network of the engine as well, list it in networks with external = true";
        return Err(wrong(key("networks"), "cannot be combined with network", remedy));
    }
    let names = options.networks.keys().map(|name| ("networks", name));
    let mut names = names.chain(options.hostname.iter().map(|name| ("hostname", name)));
    if let Some((of, name)) = names.find(|(_, name)| name.len() > MAX_NAME_BYTES || !is_host_name(name)) {
        return Err(wrong(
            key(of),
            format!("{name:?} is not valid"),
            "use at most 64 letters, digits, '.', '_' and '-'",
        ));
    }
    for (name, count) in [("extra_hosts", options.extra_hosts.len()), ("dns", options.dns.len())] {
        if count > MAX_OPTION_ENTRIES {
            return Err(wrong(key(name), format!("has {count} entries"), "declare at most 64"));
        }
    }
    if let Some(entry) = options.extra_hosts.iter().find(|entry| !is_hosts_entry(entry)) {
        let remedy = "write it as \"NAME:ADDRESS\" or \"NAME:host-gateway\"";
        return Err(wrong(key("extra_hosts"), format!("{entry:?} is not valid"), remedy));
    }
    match options.dns.iter().find(|server| server.parse::<IpAddr>().is_err()) {
        Some(server) => Err(wrong(key("dns"), format!("{server:?} is not valid"), "use an IP address")),
        None => Ok(()),
    }
}

/// Whether this is a valid entry of `extra_hosts`.
#[must_use]
pub fn is_hosts_entry(entry: &str) -> bool {
    entry.split_once(':').is_some_and(|(name, address)| {
        is_host_name(name) && (address == "host-gateway" || address.parse::<IpAddr>().is_ok())
    })
}

/// Checks that the containers of a service agree about their networks.
pub(super) fn check_service(spec: &ServiceSpec) -> Result<(), SpecError> {
    let at = |task: &TaskSpec, key: &str| format!("task.{}.container.{key}", task.name);
    let sharing: Vec<_> = containers(spec).filter(|(_, container)| container.shares_network()).collect();
    let with_names = sharing.iter().find_map(|(task, container)| Some((task, container.options.name_key()?)));
    if sharing.len() > 1
        && let Some((task, key)) = with_names
    {
        let remedy = "give each container its own address with networks = [\"default\"]";
        return Err(wrong(at(task, key), "cannot be set for a container that shares its network", remedy));
    }
    let all = of_service(spec);
    for (count, (name, network)) in all.iter().enumerate() {
        let overlap = || {
            let shares_addresses =
                |other: &Network<'_>| other.subnet.zip(network.subnet).is_some_and(|(a, b)| a.overlaps(b));
            let (other, _) = all.iter().take(count).find(|(_, other)| shares_addresses(other))?;
            Some((format!("its subnet overlaps that of network {other}"), "use separate subnets"))
        };
        for (position, (task, _, _)) in network.members.iter().enumerate() {
            let too_many = (count >= MAX_NETWORKS)
                .then(|| ("exceeds the service's limit".to_owned(), "use at most 16 networks"));
            if let Some((problem, remedy)) = too_many.or_else(|| conflict(network, position)).or_else(overlap)
            {
                return Err(wrong(at(task, &format!("networks.{name}")), problem, remedy));
            }
        }
    }
    Ok(())
}

/// The problem with the settings of one member, and its remedy.
fn conflict(network: &Network<'_>, position: usize) -> Option<(String, &'static str)> {
    let (earlier, [(_, container, own), ..]) = network.members.split_at_checked(position)? else {
        return None;
    };
    if let Some((other, ..)) = earlier.iter().find(|(_, other, _)| other.engine != container.engine) {
        return Some((
            format!("task {} joins it with another engine", other.name),
            "use the same engine for both",
        ));
    }
    if let Some((other, ..)) =
        earlier.iter().find(|(.., other)| own.address.is_some() && other.address == own.address)
    {
        return Some((format!("task {} has the same address", other.name), "use another address"));
    }
    if network.external {
        let problem = "is external, so its settings belong to the engine".to_owned();
        return (own.subnet.is_some() || own.internal).then_some((problem, "remove subnet and internal"));
    }
    let Some(subnet) = network.subnet else {
        return own
            .address
            .map(|_| ("has an address but no subnet".to_owned(), "add subnet, as in \"10.201.0.0/24\""));
    };
    if !subnet.is_valid() {
        return Some((format!("{subnet} is not a valid subnet"), "write it as \"10.201.0.0/24\""));
    }
    if own.subnet.is_some_and(|own| own != subnet) {
        return Some((format!("an earlier task declares the subnet {subnet}"), "declare the subnet once"));
    }
    if let Some(address) = own.address.filter(|address| !subnet.usable().contains(&u32::from(*address))) {
        let remedy = "use an address of the subnet other than its first two and its last";
        return Some((format!("a container in {subnet} cannot have the address {address}"), remedy));
    }
    let problem =
        || (format!("{subnet} is too small for {} containers", network.members.len()), "use a larger subnet");
    (subnet.usable().len() < network.members.len()).then(problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_addresses_avoid_the_gateway_the_fixed_ones_and_the_broadcast_address() {
        let subnet: Subnet = "172.20.0.0/29".parse().unwrap();
        let host = |last| Ipv4Addr::new(172, 20, 0, last);
        assert_eq!(subnet.assign(&[None, Some(host(2)), None]).unwrap(), [host(3), host(2), host(4)]);
        assert_eq!(subnet.assign(&[None; 5]).unwrap().last(), Some(&host(6)));
        assert_eq!(subnet.assign(&[None; 6]), None);
    }

    #[test]
    fn a_subnet_overlaps_those_that_it_contains() {
        let [wide, inside, beside] =
            ["10.1.0.0/16", "10.1.7.0/24", "10.1.8.0/24"].map(|text| text.parse::<Subnet>().unwrap());
        assert!(wide.overlaps(inside) && inside.overlaps(wide) && inside.overlaps(inside));
        assert!(!inside.overlaps(beside));
    }

    #[test]
    fn only_ipv4_networks_with_room_for_a_container_are_subnets() {
        for text in ["172.20.0.1/24", "172.20.0.0", "10.0.0.0/31", "0.0.0.0/0", "10.0.0.0/99", "fd00::/64"] {
            assert!(text.parse::<Subnet>().is_err(), "{text}");
        }
        assert_eq!("10.0.0.0/8".parse::<Subnet>().unwrap().to_string(), "10.0.0.0/8");
    }
}
