//! Computes the plans that accompany session closes.

use std::collections::BTreeSet;

use super::occupancy::Occupancy;
use super::plan_context::PlanContext;
use super::work_queue::WorkQueue;
use super::{place, until_settled};
use crate::id::{SessionId, SlotId};
use crate::plan::Plan;
use crate::state::State;
use crate::time::Timestamp;

/// Sessions that are given up together: none of their hosts is a target for what another one held, and what is planned for one
/// leaves room for what is planned for the next.
pub struct Losses {
    before: State,
    now: Timestamp,
    /// Without those for which there is a plan, and with what has been planned.
    after: State,
    occupancy: Occupancy,
    work_queue: WorkQueue,
    /// Whether some hosts are silent only, and may be alive.
    is_guess: bool,
}

impl Losses {
    /// Looks at the state. What the plans have in common is gathered once: a whole zone may be lost.
    #[must_use]
    pub fn new(state: &State, lost: &BTreeSet<SessionId>, now: Timestamp) -> Self {
        let PlanContext { occupancy, work_queue, .. } = PlanContext::new(state, now);
        let (before, after) = (state.clone(), state.clone());
        let mut losses = Self { before, now, after, occupancy, work_queue, is_guess: false };
        losses.close_to_all(lost);
        losses
    }

    /// Hosts that have been silent for a while, and may be given up a moment later. They take nothing over; but nobody is stopped
    /// because they might be dead: the next plan knows more.
    #[must_use]
    pub fn beside_silent(mut self, silent: &BTreeSet<SessionId>) -> Self {
        self.is_guess = !silent.is_empty();
        self.close_to_all(silent);
        self
    }

    /// What these hosts hold stays theirs until it is their turn: `apply` sees it so as well.
    fn close_to_all(&mut self, sessions: &BTreeSet<SessionId>) {
        for session in sessions {
            let node = self.before.sessions.get(session).map(|session| session.node);
            if let Some(node) = node.and_then(|node| self.after.nodes.get_mut(&node)) {
                node.cordoned = true;
            }
        }
    }

    /// The plan that goes with the close of one of them: the exclusive slots that it frees are placed in the same apply.
    /// Everything else can wait for the next plan.
    pub fn plan(&mut self, session: SessionId) -> Plan {
        let node = self.before.sessions.get(&session).map(|s| s.node);
        let held = node.into_iter().flat_map(|node| self.after.placements_on(node));
        let freed: BTreeSet<SlotId> = held.map(|(id, _)| id.clone()).collect();
        let mut occupancy = std::mem::take(&mut self.occupancy);
        let closed = self.after.without_session(session);
        for (state, add) in [(&self.after, false), (&closed, true)] {
            for id in &freed {
                if let Some(slot) = state.slots.get(id) {
                    occupancy.charge(state.services.get(&id.service), id, slot, add);
                }
            }
        }
        let mut work_queue = self.work_queue.clone();
        work_queue.held.extend(freed.iter().cloned());
        let mut context = PlanContext::with(&closed, self.now, occupancy, work_queue);
        context.freed = node.map(|node| (self.before.name_of(node), freed));
        context.stops_nobody = self.is_guess;
        until_settled(&mut context, place::place_vacant_exclusive);
        // Who waited before has had its turn, and another lost host makes no room. Room that is kept is claimed in each plan.
        if !context.keeps_any() {
            self.work_queue.retain_vacant(|_| false);
        }
        let (plan, state, occupancy) = context.into_parts(self.before.topology);
        self.occupancy = occupancy;
        // What is planned for the next one is as young.
        self.after = State { revision: self.before.revision, ..state };
        plan
    }
}
