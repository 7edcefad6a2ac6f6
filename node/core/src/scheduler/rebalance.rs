//! Rebalances on an operator's request: moves running instances to clearly better nodes, each at most once.

use super::budget::Budget;
use super::moves::{relocate, settled};
use super::placement_query::{Choice, PlacementQuery, Purpose};
use super::plan_context::PlanContext;
use super::score::INSTANCE;
use crate::id::{NodeId, SlotId};
use crate::plan::Plan;
use crate::spec::Mode;
use crate::state::State;
use crate::time::Timestamp;

/// Plans the moves that clearly improve the balance: each must gain at least the score of one instance on a node.
#[must_use]
pub fn rebalance(state: &State, now: Timestamp, budget: &Budget<'_>) -> Plan {
    let mut context = PlanContext::new(state, now);

    for service in context.services_in_order() {
        if service.spec.mode == Mode::Everywhere {
            continue;
        }
        for slot in context.wanted_slots(&service) {
            if !budget.lasts() {
                return context.into_plan(state.topology);
            }

            let Some(from) = settled(&context, &slot) else { continue };
            let is_only_placement = context.slot(&slot).is_some_and(|entry| entry.placements.len() == 1);
            if from.is_running()
                && is_only_placement
                && let Some(choice) = clearly_better(&context, &slot, from.node)
            {
                relocate(&mut context, &slot, &from, &choice, "rebalanced");
            }
        }
    }

    context.into_plan(state.topology)
}

/// The best other node, if the move gains enough.
fn clearly_better(context: &PlanContext<'_>, slot: &SlotId, from: NodeId) -> Option<Choice> {
    let query = PlacementQuery::new(context, slot, Purpose::Improve(from))?;
    let choice = query.choose()?;

    let there = context.site(choice.target.node)?;
    let here = context.site(from)?;
    let gain = query.score(&there) - query.score(&here);
    (gain >= INSTANCE).then_some(choice)
}
