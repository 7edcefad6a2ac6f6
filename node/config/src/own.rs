//! The addresses that this host advertises.
//!
//! Other agents can be given host names, which are resolved again for each connection. Guards send heartbeats only to
//! IP addresses, and a failover must not wait for a name server, so a name is advertised together with its current IP
//! addresses.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use nix::sys::socket::SockaddrIn;

use super::ConfigError;
use super::address::Address;
use muster_base::loopback::{is_loopback, is_loopback_ip};

/// How often names are resolved again to detect changed addresses. Until the other nodes learn of a change, no heartbeats arrive
/// here.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);
/// The same interval while a name cannot be resolved.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The configured addresses of this host.
#[derive(Clone, Debug)]
pub struct OwnAddresses {
    pub(super) advertised: Vec<Address>,
    pub(super) listen: Vec<SocketAddr>,
}

impl OwnAddresses {
    /// The addresses to advertise, each HOST:PORT, with IP addresses first.
    ///
    /// # Errors
    /// A name that can't be resolved.
    pub async fn now(&self) -> Result<Vec<String>, ConfigError> {
        let mut found = Vec::new();
        for address in &self.advertised {
            match address.ip() {
                Some(ip) => found.push(ip),
                None => found.extend(self.resolve(address).await?),
            }
        }
        let names = self.advertised.iter().filter(|address| address.ip().is_none());
        let mut all: Vec<String> = Vec::new();
        for address in found.iter().map(ToString::to_string).chain(names.map(ToString::to_string)) {
            if !all.contains(&address) {
                all.push(address);
            }
        }
        Ok(all)
    }

    async fn resolve(&self, name: &Address) -> Result<Vec<SocketAddr>, ConfigError> {
        let unusable =
            |problem| ConfigError::Value { key: "node.advertise", value: name.to_string(), problem };
        let resolved = tokio::net::lookup_host(name.as_str()).await;
        let resolved = resolved.map_err(|error| unusable(format!("the name can't be resolved: {error}")))?;
        let usable = self.usable(resolved.collect());
        match usable.first() {
            Some(here) if is_loopback_ip(here.ip()) && !is_loopback(name.as_str()) => Err(unusable(format!(
                "this host resolves its name to {}, which other hosts cannot reach: correct /etc/hosts, \
                 or set node.listen to the host's IP address",
                here.ip()
            ))),
            _ => Ok(usable),
        }
    }

    /// Selects the resolved addresses that other hosts can use. Many hosts resolve their own name to a loopback address; the
    /// listening addresses are then more useful.
    fn usable(&self, resolved: BTreeSet<SocketAddr>) -> Vec<SocketAddr> {
        let serves = |found: &&SocketAddr| {
            // A socket on [::] accepts both families.
            let is_any = |listen: &SocketAddr| listen.is_ipv6() && listen.ip().is_unspecified();
            self.listen.iter().any(|listen| listen.is_ipv4() == found.is_ipv4() || is_any(listen))
        };
        let is_elsewhere = |address: &&SocketAddr| !is_loopback_ip(address.ip());
        let outside: Vec<SocketAddr> = resolved.iter().filter(is_elsewhere).filter(serves).copied().collect();
        if !outside.is_empty() {
            return outside;
        }
        let own = self.listen.iter().filter(|address| !address.ip().is_unspecified());
        let own: Vec<SocketAddr> = own.filter(is_elsewhere).copied().collect();
        if own.is_empty() { resolved.into_iter().collect() } else { own }
    }

    /// [`Self::now`], as soon as all names can be resolved.
    pub async fn known(&self) -> Vec<String> {
        let mut is_logged = false;
        loop {
            match self.now().await {
                Ok(addresses) => return addresses,
                Err(error) if !is_logged => {
                    tracing::warn!(%error, "cannot advertise this node's addresses yet");
                    is_logged = true;
                }
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until the addresses differ from `old`. Never returns if none of them is a name.
    pub async fn changed(&self, old: &[String]) {
        if self.advertised.iter().all(|address| address.ip().is_some()) {
            std::future::pending::<()>().await;
        }
        loop {
            tokio::time::sleep(RESOLVE_INTERVAL).await;
            // A temporary failure of the name server changes nothing.
            if self.now().await.is_ok_and(|now| now != old) {
                return;
            }
        }
    }
}

/// The only address of this host that other hosts may be able to reach; `None` if there are several.
#[must_use]
pub fn only_address_of_host() -> Option<IpAddr> {
    let interfaces = nix::ifaddrs::getifaddrs().ok()?;
    let addresses =
        interfaces.filter_map(|interface| interface.address?.as_sockaddr_in().map(SockaddrIn::ip));
    let mut others = addresses.filter(|ip| !ip.is_loopback() && !ip.is_link_local());

    let first = others.next()?;
    if others.next().is_some() {
        return None;
    }
    Some(IpAddr::V4(first))
}

/// The first of these addresses that belongs to this host now. A test with `bind` would accept any under `ip_nonlocal_bind`.
#[must_use]
pub fn first_address_of_host(candidates: impl IntoIterator<Item = IpAddr>) -> Option<IpAddr> {
    let own = LazyCell::new(interface_addresses);
    // The loopback interface lists only one address of its IPv4 network.
    candidates.into_iter().find(|ip| (ip.is_ipv4() && ip.is_loopback()) || own.contains(ip))
}

fn interface_addresses() -> BTreeSet<IpAddr> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let addresses = interfaces.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::from(v6.ip())))
    });
    addresses.collect()
}

#[cfg(test)]
mod tests {
    use muster_base::loopback::are_loopback;

    use super::*;

    fn own(advertised: &[&str], listen: &[&str]) -> OwnAddresses {
        let advertised = advertised.iter().map(|text| Address::parse(text).unwrap()).collect();
        OwnAddresses { advertised, listen: listen.iter().map(|text| text.parse().unwrap()).collect() }
    }

    #[test]
    fn an_address_that_can_merely_be_bound_does_not_belong_to_the_host() {
        let (multicast, loopback) = (IpAddr::from([224, 0, 0, 1]), IpAddr::from([127, 0, 0, 2]));
        assert_eq!(first_address_of_host([multicast]), None);
        assert_eq!(first_address_of_host([multicast, loopback]), Some(loopback));
    }

    #[tokio::test]
    async fn ips_are_advertised_unchanged_and_names_with_their_addresses() {
        let plain = own(&["10.0.0.1:7420", "10.1.0.1:7420"], &["10.0.0.1:7420"]);
        assert_eq!(plain.now().await.unwrap(), ["10.0.0.1:7420", "10.1.0.1:7420"]);
        let named = own(&["localhost:7420"], &["10.0.0.1:7420"]);
        assert_eq!(named.now().await.unwrap(), ["10.0.0.1:7420", "localhost:7420"]);
        let alone = own(&["localhost:7420"], &["127.0.0.1:7420"]).now().await.unwrap();
        assert!(alone.contains(&"127.0.0.1:7420".to_owned()) && are_loopback(&alone), "{alone:?}");
    }

    #[test]
    fn resolved_loopback_address_is_only_a_last_resort() {
        let host = own(&["n1:7420"], &["0.0.0.0:7420"]);
        let found = |texts: &[&str]| {
            let resolved = texts.iter().map(|text| text.parse().unwrap()).collect();
            host.usable(resolved).iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(found(&["127.0.1.1:7420", "10.0.0.7:7420"]), ["10.0.0.7:7420"]);
        assert_eq!(found(&["127.0.1.1:7420"]), ["127.0.1.1:7420"], "nothing better is known");
    }
}
