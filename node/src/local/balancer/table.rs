//! Derives the load balancer's table from the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use imbl::ordmap::DiffItem;
use muster_balancer::table::{Admission, Backend, Port, Route, RouteId, Table};
use muster_base::routing::ROUTE_VALIDITY;
use muster_config::Config;
use muster_core::id::{BootId, NodeId, ServiceName};
use muster_core::spec::{PortSpec, ServedBy, ServiceSpec};
use muster_core::state::State;
use muster_core::state::endpoint::{Endpoint, Readiness};
use muster_core::state::node::Node;
use muster_core::state::service::Service;

use super::direct::{DirectPort, DirectPorts};
use super::routes::{MovedRoutes, health_id, route_id};

/// A client waits for an instance for this long, or for two leases if that is longer, so that the wait covers a failover.
const MIN_WAIT_MS: u32 = 5000;
/// A routed request waits this many times as long, which also covers the start of an exclusive instance. Unlike a TCP client,
/// a browser does not try again.
const ROUTE_WAIT_FACTOR: u32 = 3;
/// The longest wait of a routed request. The ingress waits longer for a response.
const MAX_ROUTE_WAIT: Duration = Duration::from_secs(600);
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
    me: NodeId,
    /// `balancer.enabled`, which does not apply to routes.
    publishes: bool,
    listen: Vec<IpAddr>,
    guard: Option<BootId>,
    moved: MovedRoutes,
    state: Arc<State>,
    agent_ports: BTreeMap<u16, &'static str>,
    /// The services with a published or routed port.
    publishers: BTreeSet<ServiceName>,
    pub conflicts: Vec<Conflict>,
    table: Arc<Table>,
    /// Like the table, it is the same allocation for as long as its contents stay the same.
    pub direct: Arc<DirectPorts>,
}

impl Tables {
    pub fn new(config: &Config, me: NodeId) -> Self {
        Self {
            me,
            publishes: config.balancer.enabled,
            guard: None,
            moved: MovedRoutes::default(),
            listen: config.balancer.listen.clone(),
            state: Arc::default(),
            agent_ports: muster_config::balancer::agent_ports(config, &config.balancer.listen),
            publishers: BTreeSet::new(),
            conflicts: Vec::new(),
            table: Arc::default(),
            direct: Arc::default(),
        }
    }

    /// Sets the guard from which the names of the routes' sockets are derived. Until then, tables have no routes.
    pub fn set_guard(&mut self, guard: BootId) {
        if self.guard.replace(guard) != Some(guard) {
            (self.state, self.moved) = Default::default();
        }
    }

    /// Returns the table of this state. It is the same allocation for as long as its contents stay the same.
    pub fn of(&mut self, state: &Arc<State>) -> Arc<Table> {
        let previous = std::mem::replace(&mut self.state, Arc::clone(state));
        let has_same_services = previous.services.ptr_eq(&state.services);
        if !has_same_services {
            self.find_publishers(state);
            self.moved.update(&previous, state, muster_base::clock::monotonic());
        }
        let is_used = !self.publishers.is_empty() || !self.table.is_empty();
        if !previous.sessions.ptr_eq(&state.sessions)
            || (is_used && (!has_same_services || self.is_affected(&previous, state)))
        {
            let (table, direct) = self.build(state);
            if direct != *self.direct {
                self.direct = Arc::new(direct);
            }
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
            if service.spec.is_balanced() {
                self.publishers.insert(name.clone());
            }
            if !self.publishes {
                continue;
            }

            for port in service.spec.published_ports() {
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
            || !Arc::ptr_eq(&previous.ingress.settings, &state.ingress.settings)
            || !previous.nodes.ptr_eq(&state.nodes)
            || (!previous.replica_sets.ptr_eq(&state.replica_sets)
                && self.publishers.iter().any(has_other_members))
            || previous.slots.diff(&state.slots).any(|change| match change {
                DiffItem::Add(slot, _)
                | DiffItem::Remove(slot, _)
                | DiffItem::Update { new: (slot, _), .. } => self.publishers.contains(&slot.service),
            })
    }

    fn build(&self, state: &State) -> (Table, DirectPorts) {
        let mut ports = Vec::new();
        let mut routes = BTreeMap::new();
        let mut direct = DirectPorts::new();
        let sessions: BTreeSet<u64> = state.live_sessions().map(|session| session.id.0).collect();
        let wait_ms = lease_ms(state).saturating_mul(2).max(MIN_WAIT_MS);
        let me = state.nodes.get(&self.me);
        let is_ingress = me.is_some_and(|node| state.is_ingress_node(node));
        let guard = if is_ingress { self.guard } else { None };

        for service in self.publishers.iter().filter_map(|name| state.services.get(name)) {
            let spec = &service.spec;
            let of_service: Vec<_> = state.endpoints(&spec.name).collect();
            for port in &spec.named_ports {
                let endpoints: Vec<_> = of_service.iter().map(|endpoint| endpoint.for_port(port)).collect();
                let none_is_ready = !endpoints.iter().any(Endpoint::is_ready);
                let backends = |is_route: bool| {
                    let entry = |endpoint: &Endpoint<'_>| {
                        let is_unproven = is_route && is_unproven(state, service, endpoint);
                        Some(Backend { is_unproven, ..backend(endpoint, port, spec, me, none_is_ready)? })
                    };
                    endpoints.iter().filter_map(entry).collect()
                };

                let publish =
                    port.publish.filter(|number| self.publishes && !self.agent_ports.contains_key(number));
                if let Some(number) = publish {
                    ports.push(Port { number, service: spec.name.to_string(), backends: backends(false) });
                }

                if port.route.is_some()
                    && let Some(guard) = guard
                {
                    let id = route_id(guard, &spec.name, &port.name);
                    let longest = if service.wanted { MAX_ROUTE_WAIT } else { Duration::ZERO };
                    let longest = u32::try_from(longest.as_millis()).unwrap_or(u32::MAX);
                    let wait_ms = wait_ms.saturating_mul(ROUTE_WAIT_FACTOR).min(longest);
                    let is_sticky = port.route.as_ref().is_some_and(|route| route.rules.sticky);
                    let route = Route {
                        id,
                        service: spec.name.to_string(),
                        wait_ms,
                        is_sticky,
                        backends: backends(true),
                    };
                    // I22.
                    let is_http2 = port.route.as_ref().is_some_and(|route| route.rules.http2);
                    let candidates: &[Backend] = if is_sticky || is_http2 { &[] } else { &route.backends };
                    let instances = DirectPort::new(candidates, &endpoints, |it| sessions.contains(&it));
                    direct.insert((spec.name.clone(), port.name.clone()), instances);
                    routes.insert(id, route);
                }
            }
        }

        let alias = |(id, target): (RouteId, RouteId)| Some(Route { id, ..routes.get(&target)?.clone() });
        let aliases: Vec<_> =
            guard.into_iter().flat_map(|guard| self.moved.ids(guard)).filter_map(alias).collect();
        let table = Table {
            listen: self.listen.clone(),
            connect_timeout_ms: (lease_ms(state) / 4).max(MIN_CONNECT_TIMEOUT_MS),
            wait_ms,
            validity_ms: u32::try_from(ROUTE_VALIDITY.as_millis()).ok(),
            sessions,
            ports,
            health: if routes.is_empty() { None } else { guard.map(health_id) },
            routes: routes.into_values().chain(aliases).collect(),
        };
        (table, direct)
    }
}

fn lease_ms(state: &State) -> u32 {
    state.cluster.as_ref().map_or(0, |cluster| cluster.timing.lease_ttl_ms)
}

/// Returns whether an update needs evidence that this instance serves.
fn is_unproven(state: &State, service: &Service, endpoint: &Endpoint<'_>) -> bool {
    let placement = state.slots.get(endpoint.slot).and_then(|slot| slot.placement(endpoint.generation));
    let needs_evidence = placement.is_some_and(|placement| service.needs_evidence_of(placement));
    needs_evidence && service.progress.began.is_some()
}

/// Returns the entry of an instance for a published or routed port, if its version has that port.
fn backend(
    endpoint: &Endpoint<'_>,
    published: &PortSpec,
    spec: &ServiceSpec,
    me: Option<&Node>,
    none_is_ready: bool,
) -> Option<Backend> {
    let mode = spec.mode;
    // During an update, the instance may run a version in which the port has another name, number or header.
    let find = |is_same: &dyn Fn(&PortSpec) -> bool| endpoint.ports.iter().find(|own| is_same(own));
    let own = find(&|own| own.publish.is_some() && own.publish == published.publish)
        .or_else(|| find(&|own| own.name == published.name))
        .or_else(|| find(&|own| own.route.is_some() && own.route == published.route))?;
    let number = own.number(endpoint.assigned)?;

    let admission = match endpoint.readiness {
        _ if !endpoint.serves(published.served_by) => match published.served_by {
            ServedBy::Primary => Admission::Demoted,
            ServedBy::Replica => Admission::Closed,
        },
        Readiness::Ready => Admission::Ready,
        // If the instance's own port is now published, its node's balancer may have taken it over, which would form a loop.
        Readiness::Lost if !mode.needs_lease() && Some(number) != published.publish => Admission::Fallback,
        Readiness::Unhealthy if endpoint.is_last_resort && none_is_ready => Admission::Fallback,
        _ => Admission::Closed,
    };
    let session = if endpoint.readiness == Readiness::Lost { None } else { endpoint.node.session };

    Some(Backend {
        address: SocketAddr::new(*endpoint.addresses.first()?, number),
        generation: endpoint.generation.0,
        session: session.map(|id| id.0),
        is_exclusive: mode.is_exclusive() || endpoint.role == Some(ServedBy::Primary),
        proxy_protocol: own.proxy_protocol,
        admission,
        is_remote: me
            .zip(published.near.as_ref())
            .is_some_and(|(me, label)| me.is_remote(endpoint.node, label)),
        is_unproven: false,
    })
}
