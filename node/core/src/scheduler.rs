//! Where instances should run: pure functions from a state to a plan.
//!
//! ```text
//!            ┌─ tidy ─ place ─ retarget ─ drain ─ wishes ─ violations ─ rollout ─┐
//!   State ─▶ Desk (a working copy, judged by apply) ◀── until nothing changes ───┘ ─▶ failback ─▶ Plan
//! ```
//! Each pass asks a [`question`](question::Question): filters refuse nodes and say why, scores decide between the
//! rest. Same state and time, same plan. A plan that was applied leaves nothing to plan, with one exception: what was
//! placed beside a service that moves in the same plan follows it in the next.

mod agenda;
mod backoff;
mod budget;
mod desk;
mod drain;
mod explain;
mod filter;
mod fit;
mod group;
mod item;
mod losses;
mod misplaced;
mod moves;
mod occupancy;
mod pending;
mod place;
mod preempt;
mod question;
mod rebalance;
mod refused;
mod residents;
mod rollout;
mod score;
mod simulate;
mod survive;
mod tidy;
mod wakeup;

pub(crate) use crate::plan;

use crate::id::SessionId;
use crate::plan::Plan;
use crate::state::State;
use crate::time::Stamp;
use desk::Desk;

pub(crate) use desk::is_brake_on;
pub(crate) use fit::Fit;
pub(crate) use group::named_by;
pub(crate) use occupancy::{Occupancy, carriers};

pub use budget::{Budget, MAX_DETAILS_BYTES};
pub use explain::{
    Explanation, WAITING_FOR_HOSTS, best_elsewhere, check_move, drain_blocked, explain, explain_service,
};
pub use item::{Item, ItemAction, NodeVerdict, items_of_plan};
pub use losses::Losses;
pub use misplaced::{Misplaced, misplaced};
pub use question::Candidate;
pub use rebalance::rebalance;
pub use refused::{Refused, Resource, ago, span};
pub use simulate::{drain_preview, keeps_quorum, plan_for_services, rebalance_items, reports, simulate};
pub use survive::{MAX_COMBINATIONS, Survival, survive};

/// A pass acts on what earlier ones did; the longest chains follow `with` from service to service.
const MAX_PASSES: usize = 64;

/// What is to be done now. Empty when all is as it should be, or has to wait: see [`next_wakeup`].
#[must_use]
pub fn plan(state: &State, now: Stamp) -> Plan {
    let mut desk = Desk::new(state, now);
    run_passes(&mut desk);
    desk.into_plan(state.topology)
}

/// The plan that goes with the close of a session: see [`Losses::plan`].
#[must_use]
pub fn plan_after_loss(state: &State, session: SessionId, now: Stamp) -> Plan {
    Losses::new(state, &[session].into(), now).plan(session)
}

/// When time alone will change the plan: a drain's deadline, the end of a wait for a lost host, of a pause after
/// failures, of the brake.
#[must_use]
pub fn next_wakeup(state: &State, now: Stamp) -> Option<Stamp> {
    wakeup::next(state, now)
}

fn run_passes(desk: &mut Desk<'_>) {
    // After how many steps nothing needful was left.
    let mut settled_at = None;
    let mut needful = |desk: &mut Desk<'_>| {
        let before = desk.steps();
        if settled_at != Some(before) {
            needful(desk);
            settled_at = Some(before).filter(|before| desk.steps() == *before);
        }
    };
    until_settled(desk, &mut needful);
    // Improvements come last: what is needful has the first choice.
    until_settled(desk, |desk| {
        moves::fail_back(desk);
        needful(desk);
    });
}

/// One pass for who knows that all was at rest but what is on the agenda: nobody else is looked at.
fn run_agenda(desk: &mut Desk<'_>) {
    urgent(desk);
    restarts(desk);
}

fn needful(desk: &mut Desk<'_>) {
    urgent(desk);
    moves::leave_violated(desk);
    restarts(desk);
}

fn urgent(desk: &mut Desk<'_>) {
    tidy::tidy(desk);
    place::place_vacant(desk);
    moves::retarget(desk);
    drain::drain(desk);
    moves::grant_wishes(desk);
}

fn restarts(desk: &mut Desk<'_>) {
    moves::leave_missing(desk);
    rollout::roll_out(desk);
}

fn until_settled(desk: &mut Desk<'_>, mut pass: impl FnMut(&mut Desk<'_>)) {
    for _ in 0..MAX_PASSES {
        let before = desk.steps();
        pass(desk);
        if desk.steps() == before {
            return;
        }
    }
}
