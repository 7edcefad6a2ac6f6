//! The load balancer's listeners for routed ports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_balancer::table::RouteId;
use muster_core::id::{BootId, ServiceName};
use muster_core::spec::route::Route;
use muster_core::state::State;
use muster_core::state::ingress::MAX_ROUTED_PORTS;
use tokio::time::Instant;

/// A moved route's previous listener stays open for at least this long. That covers the reload of the ingress, and the last
/// request on each idle connection of its previous process.
const MOVED_FOR: Duration = Duration::from_secs(300);

/// A service and the name of one of its ports.
type PortName = (ServiceName, String);

/// Returns the listener of a routed port. A restarted agent derives the same one, but another user cannot predict it.
pub(in crate::local) fn route_id(guard: BootId, service: &ServiceName, port: &str) -> RouteId {
    listener(&format!("{guard} {service} {port}"))
}

/// Returns the listener of [`muster_balancer::table::Table::health`].
pub(in crate::local) fn health_id(guard: BootId) -> RouteId {
    listener(&format!("{guard} health"))
}

fn listener(seed: &str) -> RouteId {
    let mut bytes = [0; 8];
    blake3::Hasher::new().update(seed.as_bytes()).finalize_xof().fill(&mut bytes);
    RouteId(u64::from_be_bytes(bytes))
}

/// The ports that have lost their routes to one other port. Their listeners forward to that port, because the ingress keeps using
/// them until it has been reloaded.
#[derive(Default)]
pub(super) struct MovedRoutes(BTreeMap<PortName, (PortName, Instant)>);

impl MovedRoutes {
    pub fn update(&mut self, previous: &State, state: &State, now: Instant) {
        self.follow(previous.routes(), state.routes(), now);
    }

    fn follow<'a>(
        &mut self,
        before: impl Iterator<Item = Route<'a>>,
        after: impl Iterator<Item = Route<'a>>,
        now: Instant,
    ) {
        let port_of = |route: &Route<'a>| (&route.service.name, &route.port.name);
        let current: BTreeMap<_, _> = after.map(|route| ((route.host, route.path), route)).collect();
        let routed: BTreeSet<_> = current.values().map(port_of).collect();

        let mut successors: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for route in before.filter(|route| !routed.contains(&port_of(route))) {
            // Until its reload, the ingress applies the access rules of the previous port.
            let is_covered = |new: &&Route<'a>| {
                !new.rules.is_restricted()
                    || (new.rules.allow == route.rules.allow
                        && new.rules.basic_auth == route.rules.basic_auth)
            };
            let successor = current.get(&(route.host, route.path)).filter(is_covered);
            successors.entry(port_of(&route)).or_default().extend(successor.map(port_of));
        }

        self.0.retain(|(service, port), (_, since)| {
            now - *since < MOVED_FOR && !routed.contains(&(service, port))
        });

        for ((service, port), targets) in successors {
            if targets.len() == 1
                && self.0.len() < MAX_ROUTED_PORTS
                && let Some(&(to_service, to_port)) = targets.first()
            {
                let from = (service.clone(), port.clone());
                let to = (to_service.clone(), to_port.clone());
                for (target, _) in self.0.values_mut() {
                    if *target == from {
                        target.clone_from(&to);
                    }
                }
                self.0.insert(from, (to, now));
            }
        }
    }

    /// Returns each previous listener and the one that has replaced it.
    pub fn ids(&self, guard: BootId) -> impl Iterator<Item = (RouteId, RouteId)> {
        let id = move |(service, port): &PortName| route_id(guard, service, port);
        self.0.iter().map(move |(from, (to, _))| (id(from), id(to)))
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::SecretName;
    use muster_core::spec::route::{CertificateSource, Host, RoutePath, RouteSpec};
    use muster_core::spec::{Mode, PortSpec, ServiceSpec};

    use super::*;

    fn service(name: &str, hosts: &[&str]) -> ServiceSpec {
        let hosts = hosts.iter().map(|host| Host::new(host).unwrap()).collect();
        let route = RouteSpec {
            hosts,
            path: RoutePath::default(),
            certificate: CertificateSource::None,
            rules: Default::default(),
        };
        let port = PortSpec { route: Some(route), ..PortSpec::new("http", 8080) };
        let spec = ServiceSpec::with_defaults(ServiceName::new(name).unwrap(), Mode::Exclusive, Vec::new());
        ServiceSpec { named_ports: vec![port], ..spec }
    }

    fn restricted(mut spec: ServiceSpec) -> ServiceSpec {
        spec.named_ports[0].route.as_mut().unwrap().rules.basic_auth = SecretName::new("users").ok();
        spec
    }

    #[test]
    fn a_listener_follows_its_routes_only_if_the_remaining_ones_have_one_successor() {
        let (mut moved, mut previous) = (MovedRoutes::default(), Vec::<ServiceSpec>::new());
        let start = muster_base::clock::monotonic();
        for (services, elapsed, expected) in [
            (vec![service("a", &["x", "y"])], Duration::ZERO, ""),
            (vec![service("b", &["x", "y"])], Duration::ZERO, "a>b"),
            (vec![service("c", &["x", "y"])], Duration::ZERO, "a>c b>c"),
            (vec![service("a", &["x", "y"])], Duration::ZERO, "b>a c>a"),
            (vec![service("d", &["x"]), service("e", &["y"])], MOVED_FOR, ""),
            (vec![service("d", &["x", "z"])], MOVED_FOR, ""),
            (vec![service("f", &["x"])], MOVED_FOR, "d>f"),
            (vec![restricted(service("g", &["x"]))], MOVED_FOR * 2, ""),
            (vec![restricted(service("h", &["x"]))], MOVED_FOR * 2, "g>h"),
        ] {
            let before = previous.iter().flat_map(ServiceSpec::routes);
            moved.follow(before, services.iter().flat_map(ServiceSpec::routes), start + elapsed);
            let pairs: Vec<_> =
                moved.0.iter().map(|(from, (to, _))| format!("{}>{}", from.0, to.0)).collect();
            assert_eq!(pairs.join(" "), expected);
            previous = services;
        }
    }
}
