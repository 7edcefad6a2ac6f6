//! Keeps the ports of a published or routed service closed for a while before another service opens them.
//!
//! A load balancer with an outdated table uses an instance only while its port keeps accepting connections. The delay makes
//! every such load balancer notice that the instance is gone.

use std::collections::BTreeMap;

use muster_base::routing::port_reuse_delay;
use muster_core::id::{NodeId, ServiceName};
use muster_core::spec::ServiceSpec;
use muster_core::state::State;
use muster_core::time::Timing;
use tokio::time::Instant;

/// The ports of this host to which load balancers may connect.
#[derive(Debug, Default)]
pub(in crate::agent) struct ReleasedPorts {
    /// The published service that has each port.
    owners: BTreeMap<u16, ServiceName>,
    /// The previous owner of a port, and the time from which another service may open it.
    released: BTreeMap<u16, (ServiceName, Instant)>,
}

impl ReleasedPorts {
    /// Follows the placements on this node.
    pub fn take_state(&mut self, state: &State, node: NodeId, now: Instant) {
        let placed = state.placements_on(node).filter_map(|(slot, placement)| {
            let service = state.services.get(&slot.service)?;
            Some((service.spec.is_balanced(), service.running_spec(placement)))
        });
        let specs: Vec<_> = placed.collect();
        let placed = specs.iter().map(|(is_balanced, spec)| (*is_balanced, &**spec));
        let lease = state.cluster.as_ref().map_or(Timing::LAN, |cluster| cluster.timing).ttl();
        self.update(placed, now, now + port_reuse_delay(lease));
    }

    fn update<'a>(
        &mut self,
        placed: impl Iterator<Item = (bool, &'a ServiceSpec)>,
        now: Instant,
        reusable_at: Instant,
    ) {
        let before = std::mem::take(&mut self.owners);
        for (is_balanced, spec) in placed {
            // An outdated table may still list a port that is no longer published.
            let is_routed = |port: &u16| is_balanced || before.get(port) == Some(&spec.name);
            let ports = spec.named_ports.iter().map(|named| named.port).filter(is_routed);
            self.owners.extend(ports.map(|port| (port, spec.name.clone())));
        }
        self.released.retain(|_, (_, until)| *until > now);
        for (port, service) in before {
            // A successor that was still waiting has never opened the port.
            let is_waiting = self.released.get(&port).is_some_and(|(previous, _)| *previous != service);
            if self.owners.get(&port) != Some(&service) && !is_waiting {
                self.released.insert(port, (service, reusable_at));
            }
        }
    }

    /// Returns the time before which no task of this service may start, if it reserves a port that another has released.
    pub fn reusable_at(&self, spec: &ServiceSpec, now: Instant) -> Option<Instant> {
        let released = spec.ports.iter().filter_map(|port| self.released.get(port));
        released
            .filter(|(previous, until)| *previous != spec.name && *until > now)
            .map(|(_, until)| *until)
            .max()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use muster_core::spec::{Mode, PortSpec};

    use super::*;

    fn server(name: &str) -> ServiceSpec {
        let http = PortSpec::new("http", 8080);
        let spec = ServiceSpec::with_defaults(ServiceName::new(name).unwrap(), Mode::Exclusive, Vec::new());
        ServiceSpec { ports: [http.port].into(), named_ports: vec![http], ..spec }
    }

    #[test]
    fn only_another_service_waits_and_only_for_a_port_that_was_published() {
        let (shop, admin, now) = (server("shop"), server("admin"), muster_base::clock::monotonic());
        let later = now + Duration::from_secs(5);
        for was_published in [true, false] {
            let mut ports = ReleasedPorts::default();
            for placed in [(was_published, &shop), (false, &shop), (false, &admin)] {
                ports.update([placed].into_iter(), now, later);
            }
            assert_eq!(ports.reusable_at(&admin, now), was_published.then_some(later));
            assert_eq!([ports.reusable_at(&shop, now), ports.reusable_at(&admin, later)], [None, None]);
        }
    }
}
