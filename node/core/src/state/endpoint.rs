//! Endpoints: the addresses of a service's instances, and whether clients may be sent to them.
//!
//! The API, DNS, the load balancer, file templates and autoscaling all use [`State::endpoints`], so they agree on readiness.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::node::Node;
use super::service::Service;
use super::slot::{InstanceState, Phase, Placement};
use super::{State, task_update};
use crate::id::{Generation, ServiceName, SlotId, TaskName};
use crate::promotion::{Activity, ReplicaSet};
use crate::spec::port::AssignedPorts;
use crate::spec::{Mode, PortSpec, ServedBy, ServiceSpec};
use crate::state::rules::Rules;

/// One placement, as its clients see it. While a replacement starts, a slot has two.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint<'a> {
    /// The instance.
    pub slot: &'a SlotId,
    /// Its placement.
    pub generation: Generation,
    /// Its node.
    pub node: &'a Node,
    /// See [`Node::service_addresses`].
    pub addresses: Vec<IpAddr>,
    /// The named ports of the version that it runs.
    pub ports: &'a [PortSpec],
    /// The numbers of its automatic ports.
    pub assigned: &'a AssignedPorts,
    /// Its role, if the service is promotable.
    pub role: Option<ServedBy>,
    /// Whether it is ready, or why not.
    pub readiness: Readiness,
    /// Whether it runs, only fails a health check or updates some tasks, and is no database. It gets clients while no instance is ready.
    pub is_last_resort: bool,
    /// The tasks that an update restarts, while the others keep their clients.
    pub restarting: Option<&'a BTreeSet<TaskName>>,
}

/// Whether clients may be sent to an instance, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It runs, is healthy and is not leaving, and its node's session is open or is about to be replaced (LEASES.md R13).
    Ready,
    /// It is not running yet, or is being restarted.
    Starting,
    /// A health check fails, or a task has exited.
    Unhealthy,
    /// Its connections are being drained, or it is being stopped.
    Leaving,
    /// Its node is lost.
    Lost,
    /// Promotable: it is neither a primary that accepts writes nor a standby that replicates without a delay.
    NotServing,
    /// Its node has no IP address for clients.
    NoAddress,
}

impl Readiness {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Starting => "starting",
            Self::Unhealthy => "unhealthy",
            Self::Leaving => "leaving",
            Self::Lost => "lost",
            Self::NotServing => "not_serving",
            Self::NoAddress => "no_address",
        }
    }
}

impl Endpoint<'_> {
    /// Whether clients may be sent to it.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.readiness == Readiness::Ready
    }

    /// The endpoint as the clients of one port see it. An update of other tasks does not affect them.
    #[must_use]
    pub fn for_port(&self, port: &PortSpec) -> Self {
        let is_spared = self.restarting.is_some_and(|tasks| task_update::is_spared(port, self.ports, tasks));
        if is_spared
            && matches!(self.readiness, Readiness::Starting | Readiness::Leaving | Readiness::Unhealthy)
        {
            return Self { readiness: Readiness::Ready, is_last_resort: false, ..self.clone() };
        }
        self.clone()
    }

    /// Whether it is among the instances that serve this role. Without a role of its own, it serves the default one.
    #[must_use]
    pub fn serves(&self, role: ServedBy) -> bool {
        self.role.unwrap_or_default() == role
    }

    /// The number of the named port, if this instance has it and serves its role.
    #[must_use]
    pub fn port(&self, name: &str) -> Option<u16> {
        self.served_ports().find_map(|(own, number)| (own == name).then_some(number))
    }

    /// The names and numbers of the ports whose role it serves.
    pub fn served_ports(&self) -> impl Iterator<Item = (&str, u16)> {
        let served = self.ports.iter().filter(|port| self.serves(port.served_by));
        served.filter_map(|port| Some((port.name.as_str(), port.number(self.assigned)?)))
    }
}

impl Service {
    /// The spec that an instance runs, with its pinned images and the numbers of its automatic ports.
    #[must_use]
    pub fn running_spec(&self, placement: &Placement) -> Arc<ServiceSpec> {
        let spec = self.version_of(placement).resolved();
        if placement.ports.is_empty() { spec } else { Arc::new(spec.with_ports(&placement.ports)) }
    }

    /// Whether this is the extra instance of an update. It becomes an ordinary one if the count is raised.
    #[must_use]
    pub fn is_extra(&self, slot: &SlotId, placement: &Placement) -> bool {
        placement.is_extra
            && matches!(self.spec.mode, Mode::Replicated { count } if slot.index >= u64::from(count))
    }
}

impl Node {
    /// The addresses at which clients reach its instances: the configured ones, or else the agent's first.
    #[must_use]
    pub fn service_addresses(&self) -> Vec<IpAddr> {
        if self.description.service_addresses.is_empty() {
            self.socket_addresses().iter().take(1).map(std::net::SocketAddr::ip).collect()
        } else {
            self.description.service_addresses.clone()
        }
    }
}

impl State {
    /// Whether an update of this service may start an instance beyond its count.
    #[must_use]
    pub fn allows_extra_instance(&self, spec: &ServiceSpec) -> bool {
        spec.updates_with_extra_instance() || (spec.is_slow_worker() && self.has_rules(Rules::V0_6))
    }

    /// Whether an update may start an extra instance now. It would have none of the local data.
    #[must_use]
    pub fn may_add_extra_instance(&self, spec: &ServiceSpec) -> bool {
        self.allows_extra_instance(spec) && self.homes_of(&spec.name).is_empty()
    }

    /// All placements of a service, ready or not, in the order of their slots.
    pub fn endpoints<'a>(&'a self, name: &'a ServiceName) -> impl Iterator<Item = Endpoint<'a>> {
        let service = self.services.get(name);
        let set = self.replica_sets.get(name);
        let placements =
            self.slots_of(name).flat_map(|(id, slot)| slot.placements.iter().map(move |p| (id, p)));
        placements.filter_map(move |(slot, placement)| {
            let node = self.nodes.get(&placement.node)?;
            if self.is_exclusive(name) && !self.is_live(node.id) {
                return None;
            }
            let addresses = node.service_addresses();
            let readiness = self.readiness(slot, placement, &addresses);
            let role =
                set.map(|set| if set.is_primary(slot.index) { ServedBy::Primary } else { ServedBy::Replica });
            let ports = &service?.declaration_of(placement).named_ports;
            // A restart does not help against a failed dependency, and must not end the traffic.
            let fails_check = match (readiness, placement.observed.state) {
                (Readiness::Unhealthy, InstanceState::Unhealthy) => true,
                (Readiness::Starting, InstanceState::Starting) => placement.observed.restarts > 0,
                _ => false,
            };
            let update =
                placement.update.as_ref().filter(|it| it.keeps_clients && placement.phase == Phase::Active);
            let is_last_resort = (fails_check || update.is_some()) && !service?.spec.mode.is_promotable();
            let generation = placement.generation;
            let assigned = &placement.ports;
            Some(Endpoint {
                slot,
                generation,
                node,
                addresses,
                ports,
                assigned,
                role,
                readiness,
                is_last_resort,
                restarting: update.map(|update| &update.tasks),
            })
        })
    }

    /// The endpoints that get clients: the ready ones, or else those that only fail their health checks. If all checks fail, the
    /// cause is probably load or a dependency, and some requests may still succeed.
    #[must_use]
    pub fn serving_endpoints<'a>(&'a self, name: &'a ServiceName) -> Vec<Endpoint<'a>> {
        let candidates = self.endpoints(name).filter(|it| it.is_ready() || it.is_last_resort);
        let (ready, failing): (Vec<_>, Vec<_>) = candidates.partition(Endpoint::is_ready);
        if ready.is_empty() { failing } else { ready }
    }

    fn readiness(&self, slot: &SlotId, placement: &Placement, addresses: &[IpAddr]) -> Readiness {
        let session = placement.session.and_then(|session| self.sessions.get(&session));
        if session.is_none_or(|session| session.deferred_close.is_some()) {
            let is_ready = self.is_presumed_running(slot, placement) && !addresses.is_empty();
            return if is_ready { Readiness::Ready } else { Readiness::Lost };
        }
        let is_serving =
            self.replica_sets.get(&slot.service).is_none_or(|set| is_serving(set, slot, placement));
        // A primary that reports a fault, such as a failing archive, still commits, and no other instance can serve its clients.
        let is_faulty_primary =
            placement.observed.state == InstanceState::Unhealthy && is_serving && self.is_primary(slot);
        let state = if is_faulty_primary { InstanceState::Running } else { placement.observed.state };
        match (placement.phase, state) {
            (Phase::Orphaned { .. }, _) => Readiness::Lost,
            (Phase::Revoking { .. }, _) | (_, InstanceState::Stopping) => Readiness::Leaving,
            (_, InstanceState::Running) if !is_serving => Readiness::NotServing,
            (_, InstanceState::Running) if addresses.is_empty() => Readiness::NoAddress,
            (_, InstanceState::Running) => Readiness::Ready,
            // A lost instance whose node has returned waits for its agent's next report.
            (_, InstanceState::Placed | InstanceState::Starting | InstanceState::Lost) => Readiness::Starting,
            (_, InstanceState::Unhealthy | InstanceState::Stopped | InstanceState::Failed) => {
                Readiness::Unhealthy
            }
        }
    }
}

/// A primary serves once it is open or its fork is confirmed (PROMOTION.md P9).
/// A standby serves while it replicates, unless it is delayed.
fn is_serving(set: &ReplicaSet, slot: &SlotId, placement: &Placement) -> bool {
    if let Some(primary) = set.primary().filter(|primary| primary.member == slot.index) {
        let admits = primary.is_open || primary.is_fork_confirmed;
        return admits && !primary.is_stopping && primary.generation == placement.generation;
    }
    !set.is_delayed(slot.index)
        && set.members.get(&slot.index).is_some_and(|member| {
            member.generation == placement.generation && member.report.activity == Activity::Streaming
        })
}
