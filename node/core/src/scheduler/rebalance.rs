//! Rebalances on an operator's request: moves running instances to clearly better nodes, each at most once.

use super::budget::Budget;
use super::moves::{relocate, settled};
use super::placement_query::{PlacementQuery, Purpose};
use super::plan_context::PlanContext;
use super::score::INSTANCE;
use crate::plan::Plan;
use crate::spec::Mode;
use crate::state::State;
use crate::state::slot::Placement;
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
            let single = context.slot(&slot).is_some_and(|s| s.placements.len() == 1);
            let Some(from) = settled(&context, &slot).filter(Placement::is_running).filter(|_| single) else {
                continue;
            };
            let better =
                PlacementQuery::new(&context, &slot, Purpose::Improve(from.node)).and_then(|query| {
                    let choice = query.choose()?;
                    let gain = query.score(&context.site(choice.target.node)?)
                        - query.score(&context.site(from.node)?);
                    (gain >= INSTANCE).then_some(choice)
                });
            if let Some(choice) = better {
                relocate(&mut context, &slot, &from, &choice, "rebalanced");
            }
        }
    }
    context.into_plan(state.topology)
}
