//! Finds the instances that need a restart before they can be suspended (LEASES.md R29).

use super::{Problem, kind};
use crate::id::{NodeId, SlotId};
use crate::spec::Mode;
use crate::state::State;

/// The maximum number of instances that are reported individually. It leaves room in the report for other problems.
const MAX_NAMED: usize = 8;

/// The advice for a node whose guard runs these slots without a suspension limit.
#[must_use]
pub fn problems(state: &State, node: NodeId, without_suspension: &[SlotId]) -> Vec<Problem> {
    let name = state.name_of(node);
    let mut slots = without_suspension.iter().filter(|slot| needs_restart(state, node, slot));
    let named = slots.by_ref().take(MAX_NAMED).map(|slot| {
        let message = format!(
            "{slot} on {name} was started before the upgrade, so a network outage kills it instead of suspending it; run \
             'musterctl service restart {}' at a convenient time",
            slot.service
        );
        Problem::new(kind::NOT_SUSPENDABLE, message).of(&slot.service)
    });
    let mut problems: Vec<Problem> = named.collect();
    if slots.next().is_some() {
        let message = format!(
            "more instances on {name} cannot be suspended yet; restart the listed ones to see their names"
        );
        problems.push(Problem::new(kind::NOT_SUSPENDABLE, message));
    }
    problems
}

/// The run of a job ends by itself, and a rollout replaces an outdated instance.
fn needs_restart(state: &State, node: NodeId, slot: &SlotId) -> bool {
    let placement = state.slots.get(slot).and_then(|slot| slot.current());
    placement.zip(state.services.get(&slot.service)).is_some_and(|(placement, service)| {
        placement.node == node
            && service.spec.mode != Mode::Job
            && !service.is_outdated(placement)
            && !service.spec.suspension_limit().is_zero()
    })
}
