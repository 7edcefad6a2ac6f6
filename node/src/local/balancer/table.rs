//! Derives the load balancer's table from the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use muster_balancer::table::{Admission, Backend, Port, Table};
use muster_base::routing::ROUTE_VALIDITY;
use muster_config::Config;
use muster_core::id::ServiceName;
use muster_core::spec::{Mode, PortSpec, ServedBy};
use muster_core::state::State;
use muster_core::state::endpoint::{Endpoint, Readiness};

/// A client waits for an instance for this long, or for two leases if that is longer, so that the wait covers a failover.
const MIN_WAIT_MS: u32 = 5000;
/// A connect may take a quarter of the lease, but at least this long.
const MIN_CONNECT_TIMEOUT_MS: u32 = 100;

/// A published port that this node leaves out, because its agent listens there.
pub(super) struct Conflict {
    pub service: ServiceName,
    pub port: u16,
    /// The key of `agent.toml`.
    pub key: &'static str,
}

/// Keeps the table of the latest state. Changes to the instances of other services do not rebuild it.
pub(super) struct Tables {
    listen: Vec<IpAddr>,
    state: Arc<State>,
    agent_ports: BTreeMap<u16, &'static str>,
    publishers: BTreeSet<ServiceName>,
    pub conflicts: Vec<Conflict>,
    table: Arc<Table>,
}

impl Tables {
    pub fn new(config: &Config) -> Self {
        Self {
            listen: config.balancer.listen.clone(),
            state: Arc::default(),
            agent_ports: muster_config::balancer::agent_ports(config),
            publishers: BTreeSet::new(),
            conflicts: Vec::new(),
            table: Arc::default(),
        }
    }

    /// Returns the table of this state. It is the same allocation for as long as its contents stay the same.
    pub fn of(&mut self, state: &Arc<State>) -> Arc<Table> {
        let previous = std::mem::replace(&mut self.state, Arc::clone(state));
        let has_same_services = previous.services.ptr_eq(&state.services);
        if !has_same_services {
            self.find_publishers(state);
        }
        let is_used = !self.publishers.is_empty() || !self.table.ports.is_empty();
        if !previous.sessions.ptr_eq(&state.sessions)
            || (is_used && (!has_same_services || self.is_affected(&previous, state)))
        {
            let table = self.build(state);
            if table != *self.table {
                self.table = Arc::new(table);
            }
        }
        Arc::clone(&self.table)
    }

    fn find_publishers(&mut self, state: &State) {
        self.publishers.clear();
        self.conflicts.clear();
        for (name, service) in &state.services {
            for port in service.spec.published_ports() {
                self.publishers.insert(name.clone());
                if let Some(&key) = self.agent_ports.get(&port) {
                    self.conflicts.push(Conflict { service: name.clone(), port, key });
                }
            }
        }
    }

    /// Returns whether the table may differ between two states with the same services and sessions.
    fn is_affected(&self, previous: &State, state: &State) -> bool {
        let has_other_members = |name: &ServiceName| {
            previous.replica_sets.get(name).map(Arc::as_ptr) != state.replica_sets.get(name).map(Arc::as_ptr)
        };
        lease_ms(previous) != lease_ms(state)
            || !previous.nodes.ptr_eq(&state.nodes)
            || (!previous.replica_sets.ptr_eq(&state.replica_sets)
                && self.publishers.iter().any(has_other_members))
            || previous.slots.diff(&state.slots).any(|change| match change {
                DiffItem::Add(slot, _)
                | DiffItem::Remove(slot, _)
                | DiffItem::Update { new: (slot, _), .. } => self.publishers.contains(&slot.service),
            })
    }

    fn build(&self, state: &State) -> Table {
        let mut ports = Vec::new();
        for service in self.publishers.iter().filter_map(|name| state.services.get(name)) {
            let spec = &service.spec;
            let endpoints: Vec<_> = state.endpoints(&spec.name).collect();
            for port in &spec.named_ports {
                let Some(number) = port.publish.filter(|number| !self.agent_ports.contains_key(number))
                else {
                    continue;
                };
                let backends = endpoints.iter().filter_map(|endpoint| backend(endpoint, port, spec.mode));
                ports.push(Port { number, service: spec.name.to_string(), backends: backends.collect() });
            }
        }
        Table {
            listen: self.listen.clone(),
            connect_timeout_ms: (lease_ms(state) / 4).max(MIN_CONNECT_TIMEOUT_MS),
            wait_ms: lease_ms(state).saturating_mul(2).max(MIN_WAIT_MS),
            validity_ms: u32::try_from(ROUTE_VALIDITY.as_millis()).ok(),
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
