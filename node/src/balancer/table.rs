//! Derives the load balancer's table from the replicated state.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use muster_balancer::table::{Admission, Backend, Port, Table};
use muster_core::id::ServiceName;
use muster_core::spec::{Mode, PortSpec, ServedBy};
use muster_core::state::State;
use muster_core::state::endpoint::{Endpoint, Readiness};

/// A client waits for an instance for this long, or for two leases if that is longer, so that the wait covers a failover.
const MIN_WAIT_MS: u32 = 5000;
/// A connect may take a quarter of the lease, but at least this long.
const MIN_CONNECT_TIMEOUT_MS: u32 = 100;

/// Keeps the table of the latest state. While no port is published, only a change of the services costs time.
pub(super) struct Tables {
    listen: Vec<IpAddr>,
    state: Arc<State>,
    publishers: Vec<ServiceName>,
    table: Arc<Table>,
}

impl Tables {
    pub fn new(listen: Vec<IpAddr>) -> Self {
        Self { listen, state: Arc::default(), publishers: Vec::new(), table: Arc::default() }
    }

    /// Returns the table of this state. It is the same allocation for as long as its contents stay the same.
    pub fn of(&mut self, state: &Arc<State>) -> Arc<Table> {
        let previous = std::mem::replace(&mut self.state, Arc::clone(state));
        let has_same_services = previous.services.ptr_eq(&state.services);
        if !has_same_services {
            let publishers =
                state.services.iter().filter(|(_, service)| service.spec.published_ports().next().is_some());
            self.publishers = publishers.map(|(name, _)| name.clone()).collect();
        }
        let is_unchanged = has_same_services
            && previous.slots.ptr_eq(&state.slots)
            && previous.nodes.ptr_eq(&state.nodes)
            && previous.sessions.ptr_eq(&state.sessions)
            && previous.replica_sets.ptr_eq(&state.replica_sets)
            && lease_ms(&previous) == lease_ms(state);
        let is_unused = self.publishers.is_empty() && self.table.ports.is_empty();
        if !is_unchanged && (!is_unused || !previous.sessions.ptr_eq(&state.sessions)) {
            let table = self.build(state);
            if table != *self.table {
                self.table = Arc::new(table);
            }
        }
        Arc::clone(&self.table)
    }

    fn build(&self, state: &State) -> Table {
        let mut ports = Vec::new();
        for service in self.publishers.iter().filter_map(|name| state.services.get(name)) {
            let spec = &service.spec;
            let endpoints: Vec<_> = state.endpoints(&spec.name).collect();
            for port in &spec.named_ports {
                let Some(number) = port.publish else { continue };
                let backends = endpoints.iter().filter_map(|endpoint| backend(endpoint, port, spec.mode));
                ports.push(Port { number, service: spec.name.to_string(), backends: backends.collect() });
            }
        }
        Table {
            listen: self.listen.clone(),
            connect_timeout_ms: (lease_ms(state) / 4).max(MIN_CONNECT_TIMEOUT_MS),
            wait_ms: lease_ms(state).saturating_mul(2).max(MIN_WAIT_MS),
            sessions: state.sessions.keys().map(|session| session.0).collect(),
            ports,
        }
    }
}

fn lease_ms(state: &State) -> u32 {
    state.cluster.as_ref().map_or(0, |cluster| cluster.timing.lease_ttl_ms)
}

/// Returns the entry of an instance for a published port, if its version has that port.
fn backend(endpoint: &Endpoint<'_>, published: &PortSpec, mode: Mode) -> Option<Backend> {
    // During an update, the instance may run a version in which the port has another name, number or header.
    let same_number = endpoint.ports.iter().find(|own| own.publish == published.publish);
    let own = same_number.or_else(|| endpoint.ports.iter().find(|own| own.name == published.name))?;
    let admission = match endpoint.readiness {
        _ if !endpoint.serves(published.served_by) => match published.served_by {
            ServedBy::Primary => Admission::Demoted,
            ServedBy::Replica => Admission::Closed,
        },
        Readiness::Ready => Admission::Ready,
        // If the instance's own port is now published, its node's balancer may have taken it over, which would form a loop.
        Readiness::Lost if !mode.needs_lease() && Some(own.port) != published.publish => Admission::Fallback,
        _ => Admission::Closed,
    };
    Some(Backend {
        address: SocketAddr::new(*endpoint.addresses.first()?, own.port),
        generation: endpoint.generation.0,
        session: endpoint.node.session.filter(|_| endpoint.readiness != Readiness::Lost).map(|id| id.0),
        is_exclusive: mode.is_exclusive() || endpoint.role == Some(ServedBy::Primary),
        proxy_protocol: own.proxy_protocol,
        admission,
    })
}
