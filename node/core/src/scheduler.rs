//! The scheduler: pure functions that compute a placement plan from a state.
//!
//! ```text
//!            ┌─ tidy ─ place ─ retarget ─ drain ─ requests ─ violations ─ rollout ─┐
//!   State ─▶ PlanContext (a copy, validated by apply) ◀── until nothing changes ───┘ ─▶ failback ─▶ Plan
//! ```
//! Each pass runs a [`query`](placement_query::PlacementQuery): filters reject nodes with a reason, and scores rank the rest.
//! The same state and time always produce the same plan. Applying a plan leaves nothing to plan, with two exceptions. An
//! instance with affinity to a service that moves in the same plan follows it in the next plan. An instance that a plan still
//! places in the way of a higher-priority one after [`MAX_REPETITIONS`] is preempted by the next plan.

mod backoff;
mod blocked;
mod budget;
mod deferral;
mod drain;
mod explain;
mod extra;
mod filter;
mod fit;
mod group;
mod host_filter;
mod item;
mod losses;
mod misplaced;
mod moves;
mod occupancy;
mod pending;
mod place;
mod placement_query;
mod plan_context;
mod preempt;
mod probes;
mod rebalance;
mod refused;
mod residents;
mod rollout;
mod score;
mod simulate;
mod survive;
mod tidy;
mod wakeup;
mod work_queue;

pub(crate) use crate::plan;

use crate::id::SessionId;
use crate::plan::Plan;
use crate::state::State;
use crate::time::Timestamp;
use plan_context::{PlanContext, Reservations};

pub(crate) use fit::Fit;
pub(crate) use group::named_by;
pub(crate) use host_filter::host_objection;
pub(crate) use occupancy::{Occupancy, carriers};
pub use plan_context::is_mass_failure;

pub use blocked::{BlockedStop, blocked_stops};
pub use budget::{Budget, MAX_DETAILS_BYTES};
pub use deferral::{irreplaceable, suspension_limits};
pub use explain::{
    Explanation, WAITING_FOR_HOSTS, best_elsewhere, check_move, drain_blocked, explain, explain_service,
    why_not_replaced,
};
pub use item::{Item, ItemAction, NodeVerdict, items_of_plan};
pub use losses::Losses;
pub use misplaced::{Misplaced, misplaced};
pub use placement_query::Candidate;
pub use probes::failed_probe;
pub use rebalance::rebalance;
pub use refused::{Refused, Resource, ago, span};
pub use score::Factor;
pub use simulate::preview::preview;
pub use simulate::{
    can_replace, drain_preview, keeps_majority, keeps_quorum, plan_for_services, rebalance_items, reports,
    simulate,
};
pub use survive::{MAX_COMBINATIONS, Survival, survive};

/// Each pass builds on the previous ones; the longest chains follow `with` from service to service.
const MAX_PASSES: usize = 64;
/// Each repetition costs a whole plan, and may find only one more node to reserve.
const MAX_REPETITIONS: usize = 2;

/// Computes the actions that are due now. The plan is empty if the cluster is in its desired state or has to wait; see
/// [`next_wakeup`].
#[must_use]
pub fn plan(state: &State, now: Timestamp) -> Plan {
    let mut context = PlanContext::new(state, now);
    if !state.is_held() {
        run_passes(&mut context);
    }

    // If the plan has placed an instance on a node that it reserves later, plan again with that reservation made first.
    // Otherwise the next plan would preempt an instance that this one starts.
    let mut reservations = Reservations::new();
    for _ in 0..MAX_REPETITIONS {
        if context.kept_too_late.is_empty() {
            break;
        }
        reservations.append(&mut context.kept_too_late);
        context = PlanContext::new(state, now);
        run_passes_with(&mut context, reservations.clone());
    }

    context.into_plan(state.topology)
}

/// The plan that accompanies the close of a session; see [`Losses::plan`].
#[must_use]
pub fn plan_after_loss(state: &State, session: SessionId, now: Timestamp) -> Plan {
    Losses::new(state, &[session].into(), now).plan(session)
}

/// The next time at which the plan can change without a state change: a drain deadline, or the end of the wait for a lost host,
/// of a backoff after failures, or of mass-failure protection.
#[must_use]
pub fn next_wakeup(state: &State, now: Timestamp) -> Option<Timestamp> {
    if state.is_held() {
        return None;
    }
    wakeup::next(state, now)
}

fn run_passes(context: &mut PlanContext<'_>) {
    // The step count at which no required action was left. The required passes are skipped until there is another step.
    let mut settled_at = None;
    let mut run_required = |context: &mut PlanContext<'_>| {
        let before = context.steps();
        if settled_at == Some(before) {
            return;
        }
        required_passes(context);
        settled_at = if context.steps() == before { Some(before) } else { None };
    };
    until_settled(context, &mut run_required);

    // Optimisations come last, so that required actions have the first choice of nodes.
    until_settled(context, |context| {
        moves::fail_back(context);
        run_required(context);
    });
}

/// Runs the passes with nodes that are reserved from the start, and then without, because the reservations may have become
/// unnecessary. Only then is an instance preempted.
fn run_passes_with(context: &mut PlanContext<'_>, reservations: Reservations) {
    context.keep_early(reservations);
    context.no_preemption = true;
    run_passes(context);

    context.keep_early(Reservations::new());
    context.no_preemption = false;
    run_passes(context);
}

/// A single pass over the work queue only, for callers that know that all other slots are settled.
fn run_work_queue(context: &mut PlanContext<'_>) {
    urgent(context);
    restarts(context);
}

fn required_passes(context: &mut PlanContext<'_>) {
    urgent(context);
    moves::leave_violated(context);
    probes::follow_ingress(context);
    restarts(context);
}

fn urgent(context: &mut PlanContext<'_>) {
    tidy::tidy(context);
    place::place_vacant(context);
    moves::retarget(context);
    drain::drain(context);
    moves::move_to_requested_nodes(context);
}

fn restarts(context: &mut PlanContext<'_>) {
    moves::leave_missing(context);
    rollout::roll_out(context);
}

fn until_settled(context: &mut PlanContext<'_>, mut pass: impl FnMut(&mut PlanContext<'_>)) {
    for _ in 0..MAX_PASSES {
        let before = context.steps();
        pass(context);
        if context.steps() == before {
            return;
        }
    }
}
