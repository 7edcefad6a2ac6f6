//! Computes when the passage of time alone next changes the plan.

use super::backoff::{REMEMBERED, refused_until, retry_at};
use super::plan_context::{MASS_FAILURE_WINDOW, recent_losses};
use super::{drain, pending, rollout};
use crate::spec::ServiceSpec;
use crate::state::State;
use crate::state::node::Node;
use crate::state::slot::{Phase, Slot};
use crate::time::Timestamp;

/// The earliest deadline after `now`.
pub(super) fn next(state: &State, now: Timestamp) -> Option<Timestamp> {
    let switchovers = state.nodes.values().filter_map(|node| drain::wait_for_switchovers(state, node));
    let drains = state.nodes.values().filter_map(Node::drain_deadline).chain(switchovers);
    let mass_failure = recent_losses(state, now).map(|since| since.plus(MASS_FAILURE_WINDOW));
    let slots = state.slots_with_services().filter_map(|(service, _, slot)| {
        let service = service.filter(|service| service.wanted)?;
        of_slot(slot, &service.spec, now)
    });
    let ready = state.ready_times().map(|(_, _, at)| at);

    drains
        .chain(mass_failure)
        .chain(slots)
        .chain(rollout::next_steps(state))
        .chain(rollout::ends_of_settling(state))
        .chain(pending::deadlines(state, now))
        .chain(ready)
        .filter(|at| *at > now)
        .min()
}

fn of_slot(slot: &Slot, spec: &ServiceSpec, now: Timestamp) -> Option<Timestamp> {
    let exclusions = slot.failures.iter().map(|failure| refused_until(failure, spec));
    let retry = retry_at(slot, spec, now);

    // Once a failure is this old, the slot may preempt instances on that node again.
    let is_lost = slot.placements.iter().all(|placement| placement.session.is_none());
    let remembered = if is_lost { slot.failures.as_slice() } else { &[] };
    let forgotten = remembered.iter().map(|failure| failure.at.plus(REMEMBERED));

    let replacements = slot.placements.iter().filter_map(|placement| match placement.phase {
        Phase::Orphaned { since } => Some(since.plus(spec.replace_after)),
        Phase::Active | Phase::Revoking { .. } => None,
    });

    exclusions.chain(retry).chain(forgotten).chain(replacements).filter(|at| *at > now).min()
}
