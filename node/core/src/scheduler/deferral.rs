//! Decides whether closing an expired session would help (LEASES.md R29).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::budget::Budget;
use super::plan;
use super::simulate::{longest_replace_after, settle};
use crate::control_plane::{Facts, next_change};
use crate::id::{NodeId, ServiceName, SessionId, SlotId};
use crate::spec::Mode;
use crate::state::State;
use crate::state::rules::Rules;
use crate::state::session::{Contact, Session};
use crate::state::slot::{Phase, Placement};

/// The longest `suspend_for` of each session that may have suspended tasks which should resume.
#[must_use]
pub fn suspension_limits(state: &State) -> BTreeMap<SessionId, Duration> {
    let mut limits = BTreeMap::new();
    if state.pause.is_some() || !state.has_rules(Rules::V0_4) {
        return limits;
    }

    for (service, id, slot) in state.slots_with_services() {
        let Some(service) = service else { continue };
        let Some(placement) = slot.current() else { continue };
        let limit = service.declaration_of(placement).suspension_limit();
        if !limit.is_zero()
            && placement.phase == Phase::Active
            && state.wants(id)
            && (!service.spec.mode.is_promotable() || state.is_primary(id))
            && let Some(session) = placement.session
        {
            let longest = limits.entry(session).or_insert(limit);
            *longest = limit.max(*longest);
        }
    }

    limits.retain(|id, _| state.sessions.get(id).is_some_and(|session| should_resume(state, session)));
    limits
}

fn should_resume(state: &State, session: &Session) -> bool {
    session.contact != Contact::Restarted
        && session.deferred_close.is_none_or(|deferred| !deferred.is_cancelled)
        && state.failovers.drilled.is_none_or(|(drilled, _)| drilled != session.id)
        && state.nodes.get(&session.node).is_some_and(|node| node.drain.is_none())
}

/// The `silent` sessions whose close would only kill their tasks. There are none if the budget ends.
#[must_use]
pub fn irreplaceable(
    state: &State,
    silent: &BTreeSet<SessionId>,
    facts: &Facts,
    budget: &Budget<'_>,
) -> BTreeSet<SessionId> {
    let sessions = silent.iter().filter_map(|id| state.sessions.get(id));
    let mut kept: Vec<&Session> = sessions.filter(|session| !is_close_awaited(state, session.node)).collect();
    if kept.is_empty() {
        return BTreeSet::new();
    }

    // The state if all silent sessions were closed.
    let mut closed = State { now: facts.now, ..state.clone() };
    for id in silent {
        closed = closed.without_session(*id);
    }
    for job in kept.iter().flat_map(|session| jobs_due_again(state, session)) {
        closed.simulate_run(job);
    }

    // An overdue session blocks every change of the membership (R14).
    let facts_after_close = Facts { sessions_in_time: true, guards_adopted: true, ..facts.clone() };
    if next_change(&closed, &facts_after_close).is_some() {
        return BTreeSet::new();
    }

    // One plan decides an ordinary failover. A preemption needs more.
    let then = facts.now.plus(longest_replace_after(state));
    let planned = closed.with_plan(&plan(&closed, then));
    kept.retain(|session| !is_any_replaced(state, &planned, session.node));
    if !kept.is_empty() {
        let settled = settle(planned, then, budget);
        kept.retain(|session| !budget.has_ended() && !is_any_replaced(state, &settled, session.node));
    }

    kept.into_iter().map(|session| session.id).collect()
}

/// Whether a slot that is on a node in `before` has a placement on another, live node in `after`.
fn is_any_replaced(before: &State, after: &State, node: NodeId) -> bool {
    before
        .placements_on(node)
        .filter_map(|(id, _)| after.slots.get(id))
        .flat_map(|slot| &slot.placements)
        .any(|placement| placement.node != node && placement.session.is_some())
}

/// The jobs that run in a deferred session, and have had a tick since. Another host may be able to take their next runs.
fn jobs_due_again<'a>(state: &'a State, session: &Session) -> Vec<&'a ServiceName> {
    let Some(deferred) = session.deferred_close else { return Vec::new() };
    let services = state.placements_on(session.node).map(|(id, _)| &id.service);
    services.filter(|name| state.job(name).is_some_and(|job| job.cursor.at() > deferred.since)).collect()
}

/// Whether something other than a placement waits for the close: a stop, a move, an update, a fence, the result of a killed job,
/// or the other copies of a database or volume.
fn is_close_awaited(state: &State, node: NodeId) -> bool {
    state.placements_on(node).any(|(id, placement)| awaits_close(state, id, placement))
        || state.volumes.sets.values().any(|set| set.copy_on(node).is_some() && set.copies.len() > 1)
}

/// [`is_close_awaited`] for one placement.
fn awaits_close(state: &State, id: &SlotId, placement: &Placement) -> bool {
    let Some(service) = state.services.get(&id.service) else { return true };

    let is_settled = placement.phase == Phase::Active
        && state.wants(id)
        && state.slots.get(id).is_some_and(|slot| slot.requested_node.is_none())
        && !service.is_outdated(placement);
    if !is_settled {
        return true;
    }

    let running_spec = service.declaration_of(placement);
    let has_fence = running_spec.fence.is_some() || service.spec.fence.is_some();
    // The result of a run that cannot be suspended is known already.
    let is_killed_job = service.spec.mode == Mode::Job && running_spec.suspension_limit().is_zero();
    let has_other_members = state.replica_sets.get(&id.service).is_some_and(|set| set.members.len() != 1);
    has_fence || is_killed_job || has_other_members
}
