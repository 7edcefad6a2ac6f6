//! Decides whether closing an expired session would help (LEASES.md R29).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::budget::Budget;
use super::plan;
use super::simulate::{longest_replace_after, settle};
use crate::control_plane::{Facts, next_change};
use crate::id::{NodeId, ServiceName, SessionId, SlotId};
use crate::spec::Mode;
use crate::state::session::{Contact, Session};
use crate::state::slot::{Phase, Placement};
use crate::state::{State, features};

/// The longest `suspend_for` of each session that may have suspended tasks which should resume.
#[must_use]
pub fn suspension_limits(state: &State) -> BTreeMap<SessionId, Duration> {
    let mut limits = BTreeMap::new();
    if state.pause.is_some() || !state.has_features(features::LEVEL_15_SUSPENSION) {
        return limits;
    }
    for (service, id, slot) in state.slots_with_services() {
        let Some((service, placement)) = service.zip(slot.current()) else { continue };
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
    let mut closed =
        silent.iter().fold(State { now: facts.now, ..state.clone() }, |state, id| state.without_session(*id));
    for job in kept.iter().flat_map(|session| jobs_due_again(state, session)) {
        closed.simulate_run(job);
    }
    // An overdue session blocks every change of the membership (R14).
    if next_change(&closed, &Facts { sessions_in_time: true, guards_adopted: true, ..facts.clone() })
        .is_some()
    {
        return BTreeSet::new();
    }
    let is_replaced = |after: &State, node: NodeId| {
        let slots = state.placements_on(node).filter_map(|(id, _)| after.slots.get(id));
        slots.flat_map(|slot| &slot.placements).any(|it| it.node != node && it.session.is_some())
    };
    // One plan decides an ordinary failover. A preemption needs more.
    let then = facts.now.plus(longest_replace_after(state));
    let planned = closed.with_plan(&plan(&closed, then));
    kept.retain(|session| !is_replaced(&planned, session.node));
    if !kept.is_empty() {
        let settled = settle(planned, then, budget);
        kept.retain(|session| !budget.has_ended() && !is_replaced(&settled, session.node));
    }
    kept.into_iter().map(|session| session.id).collect()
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
    let is_settled = |(id, placement): (&SlotId, &Placement)| {
        let Some(service) = state.services.get(&id.service) else { return false };
        placement.phase == Phase::Active
            && state.wants(id)
            && state.slots.get(id).is_some_and(|slot| slot.requested_node.is_none())
            && !service.is_outdated(placement)
            && service.declaration_of(placement).fence.or(service.spec.fence).is_none()
            // The result of a run that cannot be suspended is known already.
            && (service.spec.mode != Mode::Job || !service.declaration_of(placement).suspension_limit().is_zero())
            && state.replica_sets.get(&id.service).is_none_or(|set| set.members.len() == 1)
    };
    !state.placements_on(node).all(is_settled)
        || state.volumes.sets.values().any(|set| set.copy_on(node).is_some() && set.copies.len() > 1)
}
