//! `links`: host names and ports at which a container reaches the published ports of other services.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::options::{MAX_OPTION_ENTRIES, is_host_name};
use super::{ContainerSpec, PidNamespace};
use crate::id::SecretName;
use crate::spec::file::SecretEntry;
use crate::spec::file::table::table;
use crate::spec::validate::{SpecError, wrong};

/// One name and port in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub host: String,
    pub port: u16,
    /// The published port to which its connections are forwarded.
    pub to: u16,
    /// The password with which each connection logs in to Redis first.
    pub redis_password: Option<SecretName>,
}

table!(
    /// A host name and a port at which a container reaches another service.
    LinkEntry, "link" {
        /// The host name in the container, such as `db`. Required.
        host: Option<String>,
        /// The port at that name, such as 5432. Required.
        port: Option<u16>,
        /// The published port to which the connections are forwarded. Required.
        to: Option<u16>,
        /// The secret with which each connection logs in to Redis, for a client that has no password. Default: none.
        redis_password: Option<SecretEntry>,
    }
);

impl LinkEntry {
    pub(super) fn read(self, at: &str) -> Result<Link, SpecError> {
        let Self { host: Some(host), port: Some(port), to: Some(to), redis_password } = self else {
            let remedy = "write { host = \"db\", port = 5432, to = 15432 }";
            return Err(wrong(format!("{at}.links"), "has an incomplete entry", remedy));
        };
        Ok(Link { host, port, to, redis_password: redis_password.and_then(|entry| entry.secret) })
    }
}

impl From<Link> for LinkEntry {
    fn from(link: Link) -> Self {
        let redis_password = link.redis_password.map(|name| SecretEntry { secret: Some(name) });
        Self { host: Some(link.host), port: Some(link.port), to: Some(link.to), redis_password }
    }
}

impl ContainerSpec {
    /// Its links, each with the loopback address of its host name.
    pub fn link_addresses(&self) -> impl Iterator<Item = (&Link, Ipv4Addr)> {
        let links = &self.options.links;
        links.iter().map(|link| {
            let first = links.iter().zip(1..=u8::MAX).find(|(other, _)| other.host == link.host);
            (link, Ipv4Addr::new(127, 0, 54, first.map_or(0, |(_, number)| number)))
        })
    }
}

pub(super) fn check(container: &ContainerSpec, at: &str) -> Result<(), SpecError> {
    let links = &container.options.links;
    let fail = |problem: String, remedy| Err(wrong(format!("{at}.links"), problem, remedy));
    if links.len() > MAX_OPTION_ENTRIES {
        return fail(format!("has {} entries", links.len()), "declare at most 64");
    }
    let has_other_network =
        container.network.as_deref().is_some_and(|name| name == "host" || name.contains(':'));
    if !links.is_empty() && (has_other_network || container.options.pid_namespace == PidNamespace::Engine) {
        let problem =
            "needs a network namespace of the container's own, and a pid_namespace other than \"engine\"";
        return fail(problem.to_owned(), "connect to the published port instead");
    }

    let mut seen = BTreeSet::new();
    for Link { host, port, to, .. } in links {
        if !is_host_name(host) || *port == 0 || *to == 0 {
            return fail(
                format!("{host:?} with port {port} is not valid"),
                "use a host name, and ports from 1 to 65535",
            );
        }
        if !seen.insert((host, port)) {
            return fail(format!("has {host}:{port} twice"), "remove one of them");
        }
    }
    Ok(())
}
