//! The `[ingress]` section.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use muster_core::state::ingress::Network;
use serde::Deserialize;

use super::{ConfigError, balancer, parse};

/// The most entries of `ingress.proxy_protocol_from`.
const MAX_PROXY_NETWORKS: usize = 500;

/// `[ingress]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct IngressSection {
    /// The addresses on which routes are served. Default: all.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub listen: Vec<IpAddr>,
    /// The port for plain HTTP.
    pub http_port: u16,
    /// The port for HTTPS.
    pub https_port: u16,
    /// The addresses and networks whose connections begin with a PROXY protocol header.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub proxy_protocol_from: Vec<String>,
    /// The proxy's executable: an absolute path, or a name in the standard `PATH`.
    pub program: String,
    /// The user that the proxy runs as. Default: `haproxy`, or else as for the load balancer.
    pub user: Option<String>,
}

impl Default for IngressSection {
    fn default() -> Self {
        let listen = vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        Self {
            listen,
            http_port: 80,
            https_port: 443,
            proxy_protocol_from: Vec::new(),
            program: "haproxy".to_owned(),
            user: None,
        }
    }
}

impl IngressSection {
    /// Returns the networks of `proxy_protocol_from`.
    #[must_use]
    pub fn proxy_protocol_networks(&self) -> Vec<Network> {
        self.proxy_protocol_from.iter().filter_map(|text| Network::parse(text)).collect()
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let refuse =
            |key, value, problem: &str| Err(ConfigError::Value { key, value, problem: problem.to_owned() });
        if self.user.as_deref() == Some("") {
            return refuse("ingress.user", String::new(), "name a user, or remove the key");
        }
        if self.program.is_empty() || (self.program.contains('/') && !self.program.starts_with('/')) {
            return refuse(
                "ingress.program",
                self.program.clone(),
                "use an absolute path, or a name without '/'",
            );
        }
        for (key, port) in [("ingress.http_port", self.http_port), ("ingress.https_port", self.https_port)] {
            if port == 0 {
                return refuse(key, port.to_string(), "use 1 to 65535");
            }
        }
        if self.http_port == self.https_port {
            let problem = "it is also ingress.http_port; use different ports";
            return refuse("ingress.https_port", self.https_port.to_string(), problem);
        }
        let key = "ingress.proxy_protocol_from";
        let senders = &self.proxy_protocol_from;
        if let Some(invalid) = senders.iter().find(|text| Network::parse(text).is_none()) {
            return refuse(key, invalid.clone(), "use an address, or a network such as 192.0.2.0/24");
        }
        if senders.len() > MAX_PROXY_NETWORKS {
            let problem = format!("list at most {MAX_PROXY_NETWORKS}");
            return Err(ConfigError::Value { key, value: format!("{} networks", senders.len()), problem });
        }
        let remedy = "to exclude this node, use the cluster setting ingress.require";
        balancer::validate_addresses("ingress.listen", &self.listen, remedy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_invalid_key_is_named() {
        let valid = IngressSection::default;
        assert!(valid().validate().is_ok());
        for (key, section) in [
            ("ingress.listen", IngressSection { listen: Vec::new(), ..valid() }),
            ("ingress.http_port", IngressSection { http_port: 0, ..valid() }),
            ("ingress.https_port", IngressSection { https_port: 80, ..valid() }),
            (
                "ingress.proxy_protocol_from",
                IngressSection { proxy_protocol_from: vec!["lb".to_owned()], ..valid() },
            ),
            ("ingress.program", IngressSection { program: "bin/haproxy".to_owned(), ..valid() }),
            ("ingress.user", IngressSection { user: Some(String::new()), ..valid() }),
        ] {
            assert!(section.validate().unwrap_err().to_string().contains(key), "{key}");
        }
    }
}
