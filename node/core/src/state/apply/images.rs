//! Pins image tags to digests, once per revision of a service's tasks. The first report wins.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::event::{Event, EventKind};
use crate::id::{NodeId, Revision, ServiceName};
use crate::spec::driver::container::Pull;
use crate::spec::{HostPath, ServiceSpec};
use crate::state::State;
use crate::state::image::{Pins, is_pinnable, resolution};
use crate::state::rules::Rules;

impl State {
    /// Pins the digests in a host's report, and returns the entries to store. `None`: the report has no digests.
    pub(super) fn pin_reported(
        &mut self,
        node: NodeId,
        report: &BTreeSet<HostPath>,
        looked: Revision,
        events: &mut Vec<Event>,
    ) -> Option<BTreeSet<HostPath>> {
        if !self.has_rules(Rules::Recovered) || report.iter().all(|e| resolution(e).is_none()) {
            return None;
        }
        let mut missing = BTreeSet::new();
        for entry in report {
            let Some((image, digest)) = resolution(entry) else {
                missing.insert(entry.clone());
                continue;
            };
            self.pin(node, image, digest, looked, events);
            // Another host reported another digest first: this host still has to pull that one.
            if self.services.values().any(|s| s.pins.get(image).is_some_and(|pinned| pinned != digest)) {
                missing.insert(HostPath::Image(format!("{image} 0%")));
            }
        }
        Some(missing)
    }

    fn pin(&mut self, node: NodeId, image: &str, digest: &str, looked: Revision, events: &mut Vec<Event>) {
        let Some(host) = self.nodes.get(&node) else { return };
        // A digest that was resolved before the service was applied may be out of date.
        let unpinned = self.services.iter().filter(|(_, service)| {
            let mut containers = service.spec.containers().filter(|container| container.image == image);
            service.declared <= looked
                && containers.any(|container| self.accepts_pin(host, service, container))
        });
        let resolved = self.has_rules(Rules::V0_5).then_some(self.revision);
        for name in unpinned.map(|(name, _)| name.clone()).collect::<Vec<ServiceName>>() {
            if let Some(service) = self.services.get_mut(&name).map(Arc::make_mut) {
                service.pins.insert(image.to_owned(), digest.to_owned());
                service.resolved = resolved;
            }
            self.pin_release_job(&name);
            let host = self.name_of(node);
            let message = format!("{host} resolved the image {image} of service {name} to {digest}");
            events.push(Event {
                service: Some(name),
                ..self.node_event(EventKind::NodeChanged, node, message)
            });
        }
    }

    /// The pins that a new spec of a service starts with. Tasks that are unchanged, or that an instance still runs, keep all their
    /// pins, because those instances are not restarted. Changed tasks resolve a tag again only with `pull = "always"`.
    pub(super) fn inherited_pins(&self, spec: &ServiceSpec) -> Pins {
        let Some(service) = self.services.get(&spec.name) else { return Pins::new() };
        if spec.containers().next().is_none() {
            return Pins::new();
        }
        let placed = self.slots_of(&spec.name).filter_map(|(_, slot)| slot.current());
        let mut versions = std::iter::once(service.current()).chain(placed.map(|p| service.version_of(p)));
        if let Some(same) = versions.find(|version| !version.spec.needs_rollout(spec)) {
            return same.pins.clone();
        }
        let is_kept = |image: &String| {
            let users = || spec.containers().filter(|c| c.image == *image && is_pinnable(c));
            users().next().is_some() && users().all(|container| container.pull == Pull::Missing)
        };
        let mut pins = service.pins.clone();
        pins.retain(|image, _| is_kept(image));
        pins
    }
}
