//! The `HOST:PORT` address of another agent. The host may be a name, which is resolved again for each connection.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;

use super::DEFAULT_PORT;

/// The address of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Address(String);

impl Address {
    /// Reads HOST:PORT, HOST, an IP address with or without a port.
    ///
    /// # Errors
    /// A message that states the accepted forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wrong = || format!("'{text}' is not an address; write HOST:PORT, IP:PORT or [IPV6]:PORT");
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Ok(SocketAddr::new(ip, DEFAULT_PORT).into());
        }
        if let Ok(address) = text.parse::<SocketAddr>() {
            return if address.port() == 0 { Err(wrong()) } else { Ok(address.into()) };
        }
        let (host, port) = text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port)));
        let port =
            port.map_or(Ok(DEFAULT_PORT), str::parse).ok().filter(|port| *port > 0).ok_or_else(wrong)?;
        let is_label = |label: &str| {
            let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
            !label.is_empty() && label.len() < 64 && label.chars().all(legal)
        };
        // A host that ends in a number is meant to be an IP address.
        let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
        let is_name = host.len() < 254 && host.trim_end_matches('.').split('.').all(is_label);
        if !is_name || last.chars().all(|c| c.is_ascii_digit()) {
            return Err(wrong());
        }
        Ok(Self(format!("{host}:{port}")))
    }

    /// HOST:PORT.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The socket address, unless the host is a name.
    #[must_use]
    pub fn ip(&self) -> Option<SocketAddr> {
        self.0.parse().ok()
    }
}

impl TryFrom<String> for Address {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self(address.to_string())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses_are_taken_with_and_without_a_port() {
        let read = |text: &str| Address::parse(text).map(|address| address.to_string());
        for (written, meant) in [
            ("10.0.0.1:7430", "10.0.0.1:7430"),
            ("10.0.0.1", "10.0.0.1:7420"),
            ("fd00::1", "[fd00::1]:7420"),
            ("[fd00::1]:1", "[fd00::1]:1"),
            ("n1", "n1:7420"),
            ("db-1.example.org:7430", "db-1.example.org:7430"),
        ] {
            assert_eq!(read(written).as_deref(), Ok(meant));
        }
        for wrong in [
            "",
            ":7420",
            "n1:",
            "n1:0",
            "n1:99999",
            "10.0.0:7420",
            "10.0.0.256",
            "http://n1",
            "a b",
            "n1:1:2",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
