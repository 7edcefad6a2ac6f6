//! Maps a host port to a container port.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// `[ADDRESS:]PORT:PORT[/udp]`, with the host port first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishedPort {
    /// The host address to listen on; `None` means all addresses.
    pub address: Option<IpAddr>,
    /// The port of the host.
    pub outside: u16,
    /// The port of the container.
    pub inside: u16,
    pub protocol: Protocol,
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
            Some((address, outside)) => {
                let bare = address.strip_prefix('[').and_then(|address| address.strip_suffix(']'));
                let address: IpAddr = bare.unwrap_or(address).parse().map_err(|_| PortError)?;
                (
                    Some(address)
                        .filter(|address| address.is_ipv6() == bare.is_some())
                        .ok_or(PortError)
                        .map(Some)?,
                    outside,
                )
            }
            None => (None, text),
        };
        Ok(Self { address, outside: number(outside)?, inside: number(inside)?, protocol })
    }
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(IpAddr::V6(address)) => write!(f, "[{address}]:")?,
            Some(address) => write!(f, "{address}:")?,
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
        fn whatever_is_written_is_read_in_one_way(text in r"[\[\]0-9a-f:./tcpud]{0,24}") {
            if let Ok(port) = text.parse::<PublishedPort>() {
                proptest::prop_assert_eq!(port.to_string().parse(), Ok(port));
            }
        }
    }
}
