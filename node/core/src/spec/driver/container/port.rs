//! Maps a host port to a container port.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

/// The word for [`HostAddress::Service`].
const SERVICE: &str = "service";

/// `[ADDRESS:]PORT:PORT[/udp]`, with the host port first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishedPort {
    /// The host address to listen on; `None` means all addresses.
    pub address: Option<HostAddress>,
    /// The port of the host.
    pub outside: u16,
    /// The port of the container.
    pub inside: u16,
    pub protocol: Protocol,
}

/// The address of the host on which a port is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostAddress {
    /// The service addresses of the node, and the loopback address for health checks.
    Service,
    /// The same address on every host.
    Ip(IpAddr),
}

impl PublishedPort {
    /// Whether it is open on all addresses, or on all of one family.
    #[must_use]
    pub fn is_on_all_addresses(self) -> bool {
        self.address.is_none_or(|address| matches!(address, HostAddress::Ip(ip) if ip.is_unspecified()))
    }

    /// Its addresses on a node with these service addresses. `None` stands for all addresses.
    #[must_use]
    pub fn addresses(self, service_addresses: &[IpAddr]) -> Vec<Option<IpAddr>> {
        match self.address {
            None => vec![None],
            Some(HostAddress::Ip(address)) => vec![Some(address)],
            Some(HostAddress::Service) => {
                // Nodes that share a machine each have a loopback address of their own.
                let has_loopback = service_addresses.iter().any(IpAddr::is_loopback);
                let loopback = (!has_loopback).then_some(IpAddr::V4(Ipv4Addr::LOCALHOST));
                service_addresses.iter().copied().chain(loopback).map(Some).collect()
            }
        }
    }
}

/// The transport protocol of a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
}

impl Protocol {
    /// The name in files, and for engines.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        }
    }
}

/// The text is not a valid port mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a valid port mapping")]
pub struct PortError;

impl FromStr for PublishedPort {
    type Err = PortError;

    fn from_str(text: &str) -> Result<Self, PortError> {
        let (text, protocol) = match text.split_once('/') {
            None | Some((_, "tcp")) => (text.trim_end_matches("/tcp"), Protocol::Tcp),
            Some((text, "udp")) => (text, Protocol::Udp),
            Some(_) => return Err(PortError),
        };
        let number = |text: &str| {
            let is_number = text.bytes().all(|digit| digit.is_ascii_digit());
            text.parse().ok().filter(|port| is_number && *port != 0_u16).ok_or(PortError)
        };
        let (text, inside) = text.rsplit_once(':').ok_or(PortError)?;
        let (address, outside) = match text.rsplit_once(':') {
            Some((SERVICE, outside)) => (Some(HostAddress::Service), outside),
            Some((address, outside)) => {
                let bare = address.strip_prefix('[').and_then(|address| address.strip_suffix(']'));
                let address: IpAddr = bare.unwrap_or(address).parse().map_err(|_| PortError)?;
                if address.is_ipv6() != bare.is_some() {
                    return Err(PortError);
                }
                (Some(HostAddress::Ip(address)), outside)
            }
            None => (None, text),
        };
        Ok(Self { address, outside: number(outside)?, inside: number(inside)?, protocol })
    }
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(HostAddress::Service) => write!(f, "{SERVICE}:")?,
            Some(HostAddress::Ip(IpAddr::V6(address))) => write!(f, "[{address}]:")?,
            Some(HostAddress::Ip(address)) => write!(f, "{address}:")?,
            None => {}
        }
        write!(f, "{}:{}", self.outside, self.inside)?;
        if self.protocol == Protocol::Udp { f.write_str("/udp") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_read_and_printed() {
        for (text, printed) in [
            ("8080:80", "8080:80"),
            ("service:8080:80", "service:8080:80"),
            ("127.0.0.1:8080:80/tcp", "127.0.0.1:8080:80"),
            ("[::1]:53:53/udp", "[::1]:53:53/udp"),
        ] {
            assert_eq!(text.parse::<PublishedPort>().unwrap().to_string(), printed);
        }
        for wrong in [
            "",
            "80",
            ":80",
            "80:",
            "0:80",
            "+1:80",
            "1:2:3",
            "::1:80:80",
            "[10.0.0.1]:1:1",
            "1:2/sctp",
            "70000:1",
        ] {
            assert_eq!(wrong.parse::<PublishedPort>(), Err(PortError), "{wrong}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_accepted_port_round_trips(text in r"[\[\]0-9a-f:./tcpud]{0,24}") {
            if let Ok(port) = text.parse::<PublishedPort>() {
                proptest::prop_assert_eq!(port.to_string().parse(), Ok(port));
            }
        }
    }
}
