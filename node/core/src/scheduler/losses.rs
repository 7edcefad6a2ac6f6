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

/// Sessions that are closed together. None of their hosts is a target for another's instances, and each plan accounts for the
/// capacity that the previous ones use.
pub struct Losses {
    before: State,
    now: Timestamp,
    /// The state without the sessions that already have a plan, and with those plans applied.
    after: State,
    occupancy: Occupancy,
    work_queue: WorkQueue,
    /// Whether some hosts are only unresponsive, and may be alive.
    is_guess: bool,
}

impl Losses {
    /// Computes the data that the plans share only once, because a whole zone may be lost.
    #[must_use]
    pub fn new(state: &State, lost: &BTreeSet<SessionId>, now: Timestamp) -> Self {
        let PlanContext { occupancy, work_queue, .. } = PlanContext::new(state, now);
        let mut losses =
            Self { before: state.clone(), now, after: state.clone(), occupancy, work_queue, is_guess: false };
        losses.close_to_all(lost);
        losses
    }

    /// Adds hosts that have been unresponsive for some time and may be declared lost shortly. They receive no instances, but
    /// nothing is preempted on the assumption that they are down; the next plan has more information.
    #[must_use]
    pub fn with_silent(mut self, silent: &BTreeSet<SessionId>) -> Self {
        self.is_guess = !silent.is_empty();
        self.close_to_all(silent);
        self
    }

    /// These hosts keep their instances until their own session is closed, which matches the view of `apply`.
    fn close_to_all(&mut self, sessions: &BTreeSet<SessionId>) {
        for id in sessions {
            if let Some(session) = self.before.sessions.get(id)
                && let Some(node) = self.after.nodes.get_mut(&session.node)
            {
                node.cordoned = true;
            }
        }
    }

    /// The plan that accompanies the close of one session: the exclusive slots that it frees are placed in the same apply.
    /// Everything else can wait for the next plan.
    pub fn plan(&mut self, session: SessionId) -> Plan {
        let node = self.before.sessions.get(&session).map(|session| session.node);
        let freed: BTreeSet<SlotId> = match node {
            Some(node) => self.after.placements_on(node).map(|(id, _)| id.clone()).collect(),
            None => BTreeSet::new(),
        };

        // Only the slots of the lost node change, so the occupancy is updated rather than rebuilt.
        let mut occupancy = std::mem::take(&mut self.occupancy);
        let closed = self.after.without_session(session);
        for id in &freed {
            occupancy.charge_in(&self.after, id, false);
        }
        for id in &freed {
            occupancy.charge_in(&closed, id, true);
        }
        let mut work_queue = self.work_queue.clone();
        work_queue.held.extend(freed.iter().cloned());

        let mut context = PlanContext::with(&closed, self.now, occupancy, work_queue);
        context.freed = node.map(|node| (self.before.name_of(node), freed));
        context.no_preemption = self.is_guess;
        until_settled(&mut context, place::place_vacant_exclusive);

        // Slots that were already vacant have been tried, and losing another host frees no capacity. Reserved capacity is claimed
        // again in each plan.
        if !context.keeps_any() {
            self.work_queue.clear_vacant();
        }

        let (plan, state, occupancy) = context.into_parts(self.before.topology);
        self.occupancy = occupancy;
        // The next session's plan starts from the same revision.
        self.after = State { revision: self.before.revision, ..state };
        plan
    }
}
