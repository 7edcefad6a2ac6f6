//! Counts the open TCP connections of an instance, from the kernel's socket tables in `/proc`.
//!
//! A port that a container publishes is forwarded by address translation, so its connections appear only in the table of the
//! container's network namespace. Reading that table needs no capability.

mod container;
pub mod listening;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use muster_core::id::SlotId;
use muster_core::spec::ServiceSpec;

pub use self::table::listeners;
pub(crate) use self::table::{Namespace, Table};

/// The number of open connections, by host port.
pub(crate) type Counts = BTreeMap<u16, u64>;

/// The listening sockets behind the host ports of one instance.
#[derive(Debug)]
pub(crate) struct Sockets {
    /// The namespace and the port in it, and the host ports that lead there.
    ports: BTreeMap<(Namespace, u16), Vec<u16>>,
    /// See [`crate::agent::LocalInstance::loopback_address`].
    loopback_address: Option<IpAddr>,
}

impl Sockets {
    /// Finds the namespace of each port. Only a port that a container publishes needs a request to its engine.
    pub async fn locate(
        slot: &SlotId,
        spec: &ServiceSpec,
        ports: &BTreeSet<u16>,
        loopback_address: Option<IpAddr>,
    ) -> io::Result<Self> {
        let mut sockets = Self { ports: BTreeMap::new(), loopback_address };
        for &port in ports {
            let socket = match container::mapping(spec, port) {
                Some(mapping) => (Namespace::Process(mapping.pid(slot).await?), mapping.inside),
                None => (Namespace::Host, port),
            };
            sockets.ports.entry(socket).or_default().push(port);
        }
        Ok(sockets)
    }

    /// The namespaces whose tables must be read.
    pub fn namespaces(&self) -> BTreeSet<Namespace> {
        self.ports.keys().map(|(namespace, _)| *namespace).collect()
    }

    /// Counts the connections in the table of one namespace. Host ports that lead to the same socket cannot be told apart, so
    /// the lowest gets all of its connections.
    pub fn count(&self, namespace: Namespace, table: &Table) -> Counts {
        let own = if namespace == Namespace::Host { self.loopback_address } else { None };
        let is_own = |address: IpAddr| own.is_none_or(|own| address == own || !address.is_loopback());
        let here = self.ports.iter().filter(|((of, _), _)| *of == namespace);
        here.filter_map(|((_, port), outside)| Some((*outside.first()?, table.count(*port, is_own))))
            .collect()
    }
}
