//! Records the evidence that a node has recovered from the failure of an instance. A failback requires it.

use std::collections::BTreeSet;

use crate::id::{NodeId, SlotId};
use crate::spec::{HostPath, ServiceSpec};
use crate::state::State;
use crate::state::rules::Rules;

impl State {
    pub(super) fn resolve_failure(&mut self, id: &SlotId, node: NodeId) {
        let has_one = self.slots.get(id).is_some_and(|slot| slot.unresolved_failure(node).is_some());
        if has_one
            && self.has_rules(Rules::V0_3)
            && let Some(slot) = self.slots.get_mut(id)
        {
            slot.failures.iter_mut().filter(|f| f.node == node).for_each(|f| f.is_resolved = true);
        }
    }

    /// Resolves the failures that were recorded below feature level 14 on nodes where the instance runs again.
    pub(super) fn resolve_earlier_failures(&mut self) {
        for (id, slot) in self.slots.clone().iter().filter(|(_, slot)| !slot.failures.is_empty()) {
            for placement in slot.placements.iter().filter(|placement| placement.is_running()) {
                self.resolve_failure(id, placement.node);
            }
        }
    }

    /// Resolves the failures of services whose needs a host lacked and now has, such as the link of a virtual IP.
    pub(super) fn resolve_failures_by_paths(
        &mut self,
        node: NodeId,
        lacked: &BTreeSet<HostPath>,
        missing: &BTreeSet<HostPath>,
    ) {
        if lacked.is_empty() {
            return;
        }
        let needs_any = |spec: &ServiceSpec, paths: &BTreeSet<HostPath>| {
            let is_among = |need: &HostPath| paths.iter().any(|path| path.concerns(need));
            // A pull says nothing about the cause of a failure.
            spec.needs().any(|need| !matches!(*need, HostPath::Image(_)) && is_among(&need))
                || spec.vips().any(|vip| is_among(&vip.need()))
        };
        let recovered = self.slots_with_services().filter(|(service, _, slot)| {
            slot.unresolved_failure(node).is_some()
                && service.is_some_and(|it| needs_any(&it.spec, lacked) && !needs_any(&it.spec, missing))
        });
        for id in recovered.map(|(_, id, _)| id.clone()).collect::<Vec<_>>() {
            self.resolve_failure(&id, node);
        }
    }
}
