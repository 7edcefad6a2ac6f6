//! Counts the open TCP connections of an instance, from the kernel's socket tables in `/proc`.
//!
//! A port that a container publishes is forwarded by address translation, so its connections appear only in the table of the
//! container's network namespace. Reading that table needs no capability.

mod container;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use muster_core::id::SlotId;
use muster_core::spec::ServiceSpec;

pub(crate) use self::table::{Namespace, Table};
use crate::agent::LocalInstance;

/// The number of open connections, by host port.
pub(crate) type Counts = BTreeMap<u16, u64>;

/// Counts the connections that clients have open to these host ports of an instance, including those that reach a container
/// through a port mapping. It blocks, so call it off the runtime.
///
/// # Errors
/// If the kernel's socket table cannot be read, or the container engine does not find a container of the instance.
pub fn count(instance: &LocalInstance, spec: &ServiceSpec, ports: &BTreeSet<u16>) -> io::Result<u64> {
    let locating = Sockets::locate(&instance.slot, spec, ports, instance.loopback_address);
    let sockets = tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(locating)?;
    let mut total = 0;
    for namespace in sockets.namespaces() {
        total += sockets.count(namespace, &Table::read(namespace)?).values().sum::<u64>();
    }
    Ok(total)
}

/// The listening sockets behind the host ports of one instance.
#[derive(Debug)]
pub(crate) struct Sockets {
    /// The namespace and the port in it, and the host ports that lead there.
    ports: BTreeMap<(Namespace, u16), Vec<u16>>,
    /// See [`LocalInstance::loopback_address`].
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
        let own = self.loopback_address.filter(|_| namespace == Namespace::Host);
        let is_own = |address: IpAddr| own.is_none_or(|own| address == own || !address.is_loopback());
        let here = self.ports.iter().filter(|((of, _), _)| *of == namespace);
        here.filter_map(|((_, port), outside)| Some((*outside.first()?, table.count(*port, is_own))))
            .collect()
    }
}
