//! The `vip` driver: a virtual IP that moves with its service.

use std::net::IpAddr;

use super::DriverTable;
use super::LOG_REFERENCE;
use crate::spec::file::TaskEntry;
use crate::spec::file::read::missing;
use crate::spec::file::table::table;
use crate::spec::validate::{SpecError, wrong};
use crate::spec::{Enforcement, HealthSpec, HostPath, Mode, Restart, TaskSpec};

/// The maximum length of an interface name.
const MAX_INTERFACE_BYTES: usize = 15;
/// Exit status: another machine has the address.
pub const TAKEN: i32 = 98;
/// Exit status: the host is on no network that contains the address, or lacks the specified interface.
pub const NO_NETWORK: i32 = 99;
/// Exit status: the host already has the address, configured by other means or for another task.
pub const OWN: i32 = 100;
/// Exit status: the interface is administratively down. (101 is the status of a panic.)
pub const DOWN: i32 = 110;
/// Exit status: the interface has no carrier.
pub const NO_CARRIER: i32 = 111;
/// Exit status: the host has no route for replies to the address's subnet.
pub const NO_ROUTE: i32 = 112;
/// Exit status: IPv6 is disabled on the interface.
pub const NO_IPV6: i32 = 113;
/// Exit status: the gateway does not answer.
pub const NO_GATEWAY: i32 = 114;
/// Exit status: no TUN device can be created.
pub const NO_TUN: i32 = 115;
/// Exit status: the task lacks a capability.
pub const NOT_PERMITTED: i32 = 116;

/// A virtual IP in the network of its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipSpec {
    pub address: IpAddr,
    /// The network interface; `None` selects the one with an address in the same subnet.
    pub interface: Option<String>,
    /// The prefix length of its subnet, for which the holder adds a route; none: the host has its own route.
    pub prefix_length: Option<u32>,
    /// A neighbour that must answer ARP requests or neighbour solicitations.
    pub gateway: Option<IpAddr>,
    /// Whether the address is left to another machine that answers for it.
    pub conflict_check: bool,
    /// Whether it is announced with ARP or NDP. Otherwise a router or a cloud delivers its packets, and no link is checked.
    pub announce: bool,
}

table!(
    /// The `vip` driver, which holds a virtual IP address.
    VipEntry, "vip" {
        /// An unused IPv4 or IPv6 address, without a prefix length. Required.
        address: Option<String>,
        /// The interface on which the address is announced. Default: the one with an address in the same subnet.
        interface: Option<String>,
        /// The prefix length of the subnet, if the hosts have no address in it. It requires `interface`.
        prefix_length: Option<u32>,
        /// A neighbor that must respond on the interface. Default: none.
        gateway: Option<String>,
        /// Whether the task fails if another machine responds for the address. Default: true.
        conflict_check: Option<bool>,
        /// Whether the address is announced with ARP or neighbor discovery. Default: true.
        announce: Option<bool>,
    }
);

impl VipEntry {
    /// Converts the entry to a spec. `path` is its key path, for errors.
    pub(in crate::spec) fn read(self, path: &str) -> Result<VipSpec, SpecError> {
        let at = format!("{path}.address");
        let text = self.address.ok_or_else(|| missing(&*at, "add address = \"10.0.0.50\""))?;
        let remedy = "write only the address, such as \"10.0.0.50\"";
        let parse = |key: &str, text: &str, remedy: &'static str| {
            text.parse::<IpAddr>()
                .map_err(|_| wrong(format!("{path}.{key}"), format!("'{text}' is not an IP address"), remedy))
        };
        let with_prefix = "write only the address; set the prefix length with prefix_length";
        if self.announce == Some(false) && self.conflict_check.is_some() {
            return Err(needs_announce(path, "conflict_check"));
        }
        Ok(VipSpec {
            address: parse("address", &text, if text.contains('/') { with_prefix } else { remedy })?,
            interface: self.interface,
            prefix_length: self.prefix_length,
            gateway: self.gateway.map(|text| parse("gateway", &text, remedy)).transpose()?,
            conflict_check: self.conflict_check.unwrap_or(true),
            announce: self.announce.unwrap_or(true),
        })
    }
}

fn needs_announce(at: &str, key: &str) -> SpecError {
    wrong(format!("{at}.{key}"), "has no effect with announce = false", "remove one of them")
}

impl VipSpec {
    /// This address, with defaults for all other keys.
    #[must_use]
    pub fn new(address: IpAddr) -> Self {
        Self {
            address,
            interface: None,
            prefix_length: None,
            gateway: None,
            conflict_check: true,
            announce: true,
        }
    }

    /// The requirement that a host reports as missing when it cannot serve the address.
    #[must_use]
    pub fn need(&self) -> HostPath {
        HostPath::Vip(self.address.to_string())
    }

    fn check_prefix_length(&self, at: &str) -> Result<(), SpecError> {
        let Some(length) = self.prefix_length else { return Ok(()) };
        let at = format!("{at}.prefix_length");
        let longest = if self.address.is_ipv4() { 32 } else { 128 };
        if !(1..=longest).contains(&length) {
            return Err(wrong(
                at,
                format!("{length} is out of range"),
                "use 1 to 32 for IPv4, or 1 to 128 for IPv6",
            ));
        }
        if self.interface.is_none() {
            return Err(wrong(at, "needs an interface for the subnet's route", "add interface = \"eth1\""));
        }
        Ok(())
    }

    fn check_gateway(&self, at: &str) -> Result<(), SpecError> {
        let Some(gateway) = self.gateway else { return Ok(()) };
        let problem = if gateway.is_ipv4() != self.address.is_ipv4() {
            "is not of the same IP version as the address"
        } else if gateway == self.address {
            "is the virtual IP itself"
        } else if gateway.is_unspecified() || gateway.is_loopback() || gateway.is_multicast() {
            "is not the address of a neighbour"
        } else {
            return Ok(());
        };
        let remedy = "use the address of a router on the same link";
        Err(wrong(format!("{at}.gateway"), format!("{gateway} {problem}"), remedy))
    }

    /// Whether other machines can reach a host at this address.
    fn is_usable(&self) -> bool {
        let is_special = match self.address {
            IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
            IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
        };
        !(is_special
            || self.address.is_unspecified()
            || self.address.is_loopback()
            || self.address.is_multicast())
    }
}

impl DriverTable for VipSpec {
    fn name(&self) -> &'static str {
        "vip"
    }

    fn enforcement(&self) -> Enforcement {
        Enforcement::Kernel
    }

    fn print(&self, task: &mut TaskEntry) {
        task.vip = Some(VipEntry {
            address: Some(self.address.to_string()),
            interface: self.interface.clone(),
            prefix_length: self.prefix_length,
            gateway: self.gateway.map(|gateway| gateway.to_string()),
            conflict_check: (!self.conflict_check).then_some(false),
            announce: (!self.announce).then_some(false),
        });
    }

    fn check(&self, at: &str) -> Result<(), SpecError> {
        if !self.is_usable() {
            let problem =
                format!("{} is not an address at which other machines can reach a host", self.address);
            return Err(wrong(format!("{at}.address"), problem, "use a free address in the hosts' network"));
        }
        let link_keys = [
            ("interface", self.interface.is_some()),
            ("prefix_length", self.prefix_length.is_some()),
            ("gateway", self.gateway.is_some()),
            ("conflict_check", !self.conflict_check),
        ];
        if let Some((key, _)) = link_keys.iter().find(|(_, is_set)| *is_set && !self.announce) {
            return Err(needs_announce(at, key));
        }
        self.check_prefix_length(at)?;
        self.check_gateway(at)?;
        let is_name = |name: &str| {
            (1..=MAX_INTERFACE_BYTES).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/')
        };
        match self.interface.as_deref().filter(|name| !is_name(name)) {
            Some(name) => Err(wrong(
                format!("{at}.interface"),
                format!("'{name}' is not a valid interface name"),
                "use the name that 'ip link' shows, or omit the key",
            )),
            None => Ok(()),
        }
    }

    fn check_use(&self, at: &str, task: &TaskSpec, mode: Mode) -> Result<(), SpecError> {
        if !mode.is_exclusive() {
            let remedy = "move it to an exclusive service, which can be colocated with this one using with = [\"...\"]";
            return Err(wrong(
                at,
                "requires an exclusive service: a virtual IP is on one host at a time",
                remedy,
            ));
        }
        if task.restart == Restart::Once {
            return Err(wrong(at, "is held continuously and never finishes", "remove once = true"));
        }
        Ok(())
    }

    /// A server that starts after this task may listen on the address.
    fn own_check(&self) -> Option<&'static HealthSpec> {
        Some(&super::IS_READY)
    }

    fn meaning(&self, status: i32) -> Option<String> {
        let address = self.address;
        let interface = self.interface.clone().unwrap_or_else(|| format!("the interface of {address}"));
        match status {
            TAKEN => Some(format!(
                "another machine has {address}; see {LOG_REFERENCE} for which one; if the network answers on \
                 behalf of a failed host, set conflict_check = false"
            )),
            DOWN => Some(format!("{interface} is down")),
            NO_CARRIER => Some(format!("{interface} has no carrier")),
            NO_ROUTE => Some(format!("the host has no route to the subnet of {address}; set prefix_length")),
            NO_IPV6 => Some(format!("IPv6 is disabled on {interface}")),
            NO_GATEWAY => {
                self.gateway.map(|gateway| format!("the gateway {gateway} does not respond on {interface}"))
            }
            NO_TUN => Some("the host cannot create a TUN device; it needs /dev/net/tun".to_owned()),
            NOT_PERMITTED => Some(
                "the guard may not configure the network; it needs CAP_NET_ADMIN and CAP_NET_RAW".to_owned(),
            ),
            NO_NETWORK => Some(match &self.interface {
                Some(name) => format!("the host has no interface {name} with a hardware address"),
                None => format!("the host is not on a network that contains {address}"),
            }),
            OWN => Some(format!(
                "{address} is already configured on the host; use a free address ({LOG_REFERENCE} shows the \
                 interface)"
            )),
            _ => None,
        }
    }
}
