//! Ends a rollout whose requirements no host meets, before any instance is stopped for it.

use crate::event::Event;
use crate::id::{NodeId, ServiceName, SlotId};
use crate::scheduler::{Fit, Occupancy};
use crate::spec::{HostPath, Mode};
use crate::state::State;
use crate::state::node::Node;
use crate::state::rules::Rules;
use crate::state::service::Service;
use crate::state::slot::Placement;

impl State {
    /// Re-evaluates the rollouts that depend on host requirements. Returns whether there are any.
    pub(super) fn evaluate_needs(&mut self, events: &mut Vec<Event>) -> bool {
        let mut names: Vec<ServiceName> = Vec::new();
        for service in self.services.values() {
            let goes_on = service.wanted && !service.is_paused();
            if goes_on && self.checks_hosts_for(&service.spec) && self.has_outdated(service) {
                names.push(service.spec.name.clone());
            }
        }

        for name in &names {
            self.evaluate_needs_of(name, events);
        }
        !names.is_empty()
    }

    /// Halts a rollout if none of the remaining instances can be restarted, because no eligible host meets the requirements.
    pub(super) fn evaluate_needs_of(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some(service) = self.services.get(name) else { return };
        if !service.wanted || service.is_paused() {
            return;
        }
        if !self.has_rules(Rules::V0_1B) || !self.checks_hosts_for(&service.spec) {
            return;
        }

        let mut outdated = Vec::new();
        let mut has_new_instance = false;
        for (id, slot) in self.slots_of(name) {
            let Some(placement) = slot.current() else { continue };
            if placement.session.is_none() || !self.wants(id) {
                continue;
            }

            if service.is_outdated(placement) {
                outdated.push((id, placement));
            } else {
                has_new_instance = true;
            }
        }

        let Some(why) = self.lacks_all(service, &outdated) else { return };
        // New instances that are already running are not stopped because another host lacks a requirement.
        let may_revert = !has_new_instance;
        self.halt_rollout(name, why, may_revert, events);
    }

    /// The reason why none of these instances can be restarted anywhere, once every eligible host has probed the requirements.
    fn lacks_all(&self, service: &Service, outdated: &[(&SlotId, &Placement)]) -> Option<String> {
        let lacking = |node: NodeId| {
            let session = self.session_of(node).filter(|session| self.has_checked(session, service))?;
            // A missing image is being pulled.
            session.lacks(&service.spec).find(|path| !matches!(path, HostPath::Image(_)))
        };

        let (slot, first) = outdated.first()?;
        let path = lacking(first.node)?;
        if outdated.iter().any(|(_, placement)| lacking(placement.node).is_none()) {
            return None;
        }

        let is_bound = service.spec.mode == Mode::Everywhere || self.stays_with_data(&service.spec.name);
        if !is_bound {
            // A host that has not probed the requirements yet may still meet them.
            let may_take = |node: &&Node| {
                let has_agent = self.session_of(node.id).is_some_and(|session| session.agent_gone.is_none());
                has_agent && lacking(node.id).is_none()
            };
            let others: Vec<&Node> = self.nodes.values().filter(may_take).collect();
            if self.can_move_any_outdated(service, outdated, &others) {
                return None;
            }
        }

        let host = self.name_of(first.node);
        Some(format!("{slot} was not touched: {host} {path}, and no other host can take it"))
    }

    /// Whether any of these instances fits on any of these nodes.
    fn can_move_any_outdated(
        &self,
        service: &Service,
        outdated: &[(&SlotId, &Placement)],
        nodes: &[&Node],
    ) -> bool {
        if nodes.is_empty() {
            return false;
        }

        let occupancy = Occupancy::of(self, nodes.iter().copied(), |other| *other == service.spec.name);
        outdated.iter().any(|(slot, _)| {
            let Some(fit) = Fit::new(self, &occupancy, slot, None) else { return false };
            let mut sites = nodes.iter().filter_map(|node| occupancy.site(self, node));
            sites.any(|site| fit.objection(&site).is_none())
        })
    }
}
