//! Ends a rollout whose requirements no host meets, before any instance is stopped for it.

use crate::event::Event;
use crate::id::{NodeId, ServiceName, SlotId};
use crate::scheduler::{Fit, Occupancy};
use crate::spec::{HostPath, Mode};
use crate::state::node::Node;
use crate::state::service::Service;
use crate::state::slot::Placement;
use crate::state::{State, features};

impl State {
    /// Re-evaluates the rollouts that depend on host requirements. Returns whether there are any.
    pub(super) fn evaluate_needs(&mut self, events: &mut Vec<Event>) -> bool {
        let depends = |service: &&Service| {
            let goes_on = service.wanted && !service.is_paused();
            goes_on && self.checks_hosts_for(&service.spec) && self.has_outdated(service)
        };
        let services = self.services.values().map(|service| &**service).filter(depends);
        let names: Vec<ServiceName> = services.map(|service| service.spec.name.clone()).collect();
        for name in &names {
            self.evaluate_needs_of(name, events);
        }
        !names.is_empty()
    }

    /// Halts a rollout if none of the remaining instances can be restarted, because no eligible host meets the requirements.
    pub(super) fn evaluate_needs_of(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let service = self.services.get(name).filter(|s| s.wanted && !s.is_paused());
        let Some(service) = service.filter(|_| self.has_features(features::LEVEL_5_HOST_PROBES)) else {
            return;
        };
        if !self.checks_hosts_for(&service.spec) {
            return;
        }
        let current = self.slots_of(name).filter_map(|(id, slot)| Some((id, slot.current()?)));
        let current = current.filter(|(id, p)| p.session.is_some() && self.wants(id));
        let (left, new): (Vec<_>, Vec<_>) = current.partition(|(_, p)| service.is_outdated(p));
        let Some(why) = self.lacks_all(service, &left) else { return };
        // New instances that are already running are not stopped because another host lacks a requirement.
        self.halt_rollout(name, why, new.is_empty(), events);
    }

    /// The reason why none of these instances can be restarted anywhere, once every eligible host has probed the requirements.
    fn lacks_all(&self, service: &Service, left: &[(&SlotId, &Placement)]) -> Option<String> {
        let lacking = |node: NodeId| {
            let session = self.session_of(node).filter(|session| self.has_checked(session, service))?;
            // A missing image is being pulled.
            session.lacks(&service.spec).find(|path| !matches!(path, HostPath::Image(_)))
        };
        let (slot, first) = left.first()?;
        let path = lacking(first.node)?;
        if !left.iter().all(|(_, current)| lacking(current.node).is_some()) {
            return None;
        }
        let has_agent = |node: &&Node| self.session_of(node.id).is_some_and(|s| s.agent_gone.is_none());
        let may_take = |node: &&Node| has_agent(node) && lacking(node.id).is_none();
        let is_bound = service.spec.mode == Mode::Everywhere || self.stays_with_data(&service.spec.name);
        let others: Vec<&Node> = self.nodes.values().filter(|_| !is_bound).filter(may_take).collect();
        let occupancy = Occupancy::of(self, others.iter().copied(), |other| *other == service.spec.name);
        let can_move = |slot: &SlotId| {
            let fit = Fit::new(self, &occupancy, slot, None);
            let mut sites = others.iter().filter_map(|node| occupancy.site(self, node));
            fit.is_some_and(|fit| sites.any(|site| fit.objection(&site).is_none()))
        };
        if !others.is_empty() && left.iter().any(|(slot, _)| can_move(slot)) {
            return None;
        }
        let host = self.name_of(first.node);
        Some(format!("{slot} was not touched: {host} {path}, and no other host can take it"))
    }
}
