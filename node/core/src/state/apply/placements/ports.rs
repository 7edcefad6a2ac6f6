//! Assigns the automatic ports of a placement.

use std::collections::BTreeSet;

use crate::id::{NodeId, SlotId};
use crate::spec::ServiceSpec;
use crate::spec::port::{AUTOMATIC_PORTS, AssignedPorts};
use crate::state::State;

/// The search for a free port starts at a sum of the revision, the node and the slot's index with these factors. They are coprime
/// to the size of the range, so a slot returns to a number only by chance, and nodes that share a machine start far apart.
const FACTORS: [u64; 3] = [101, 1009, 17];

impl State {
    /// The automatic ports for an instance that is placed now; `None` if the node has too few.
    pub(super) fn free_ports(&self, slot: &SlotId, node: NodeId) -> Option<AssignedPorts> {
        let service = self.services.get(&slot.service)?;
        let spec = self.fallback_for(service, slot).unwrap_or(service.current()).spec;
        if spec.automatic_ports().next().is_none() {
            return Some(AssignedPorts::new());
        }

        let mut sum = 0_u64;
        for (term, factor) in [self.revision.0, node.0, slot.index].into_iter().zip(FACTORS) {
            sum = sum.wrapping_add(term.wrapping_mul(factor));
        }
        let range_size = u64::try_from(AUTOMATIC_PORTS.len()).ok()?;
        let start = usize::try_from(sum % range_size).ok()?;

        // The search wraps around at the end of the range.
        let taken = self.taken_ports(node);
        let candidates = AUTOMATIC_PORTS.skip(start).chain(AUTOMATIC_PORTS.take(start));
        let mut free = candidates.filter(|port| !taken.contains(port));
        spec.automatic_ports().map(|(name, _)| Some((name.to_owned(), free.next()?))).collect()
    }

    /// The ports of all placements on a node, whatever their phase, and the fixed ports of every version that may come to run there.
    fn taken_ports(&self, node: NodeId) -> BTreeSet<u16> {
        let specs = self.services.values().flat_map(|service| {
            std::iter::once(&service.spec).chain(service.former.iter().map(|former| &former.spec))
        });
        let assigned = self.placements_on(node).flat_map(|(_, placement)| placement.ports.values().copied());
        let all = specs.flat_map(|spec| spec.fixed_ports()).chain(assigned);
        all.filter(|port| AUTOMATIC_PORTS.contains(port)).collect()
    }

    /// An instance whose automatic port is among the fixed ports of this spec, and that port.
    pub(in crate::state::apply) fn holder_of_fixed_port(&self, spec: &ServiceSpec) -> Option<(&SlotId, u16)> {
        let fixed: BTreeSet<u16> = spec.fixed_ports().filter(|port| AUTOMATIC_PORTS.contains(port)).collect();
        if fixed.is_empty() {
            return None;
        }

        self.slots.iter().find_map(|(id, slot)| {
            let mut assigned = slot.placements.iter().flat_map(|placement| placement.ports.values());
            let port = assigned.find(|port| fixed.contains(port))?;
            Some((id, *port))
        })
    }
}
