//! Places instances: requests a plan from the scheduler whenever the state changes. Planning runs outside the control
//! loop, so the state may have changed again when the plan arrives. `apply` then skips the parts that are no longer
//! valid, and the next plan uses the newest state.

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::Command;
use muster_core::id::Revision;
use muster_core::plan::Action;
use muster_core::state::State;
use tokio_util::task::AbortOnDropHandle;

use super::planner::PlanResult;
use super::{Controller, Leading, News, Proposed};
use muster_base::clock;

/// The minimum time before the same steps are proposed again, so that the log does not fill up if `apply` refuses the scheduler's
/// plan.
const SAME_PLAN_PAUSE: Duration = Duration::from_millis(500);

/// The revisions of the state for which a plan is requested.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct PlanInputs {
    pub(super) topology: Revision,
    observed: Revision,
}

impl Controller {
    pub(super) fn place(&self, leading: &mut Leading, state: &Arc<State>) {
        let at = self.proposer.now(state);
        let time_is_up = leading.replan_at.is_some_and(|due| due <= at);
        let inputs = PlanInputs { topology: state.topology, observed: state.observed };
        let is_up_to_date = leading.planned_for == Some(inputs) && !time_is_up;
        let is_busy = leading.planning.is_some() || leading.plan_in_flight;
        if is_busy || is_up_to_date {
            return;
        }

        leading.planned_for = Some(inputs);
        leading.replan_at = None;

        let planning = self.planner.plan(Arc::clone(state), at);
        let news = self.news.clone();
        leading.planning = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            if let Some(planned) = planning.await {
                let _sent = news.send(News::PlanResult(planned)).await;
            }
        })));
    }

    /// Handles a finished plan.
    pub(super) fn act_on(&self, leading: &mut Leading, state: &State, planned: PlanResult) {
        let PlanResult { plan, wakeup } = planned;
        if leading.planning.take().is_none() {
            // The plan has been abandoned.
            return;
        }

        leading.replan_at = wakeup;
        if plan.actions.is_empty() {
            return;
        }

        if let Some(wait) = leading.repeated_too_soon(&plan.actions) {
            leading.replan_at = Some(self.proposer.now(state).plus(wait));
            return;
        }

        tracing::debug!(base = %plan.base, steps = plan.actions.len(), "proposing a plan");
        leading.plan_in_flight = true;
        // Any steps that are skipped are planned again on the newest state, once the outcome is known.
        leading.planned_for = None;
        self.propose(Proposed::Plan, Command::ApplyPlan(plan));
    }
}

impl Leading {
    /// Returns the remaining wait if these are the same steps as last time. Otherwise remembers them.
    fn repeated_too_soon(&mut self, actions: &[Action]) -> Option<Duration> {
        let at = clock::monotonic();
        if let Some((last, proposed)) = &self.last_plan
            && last == actions
            && at - *proposed < SAME_PLAN_PAUSE
        {
            return Some(SAME_PLAN_PAUSE - (at - *proposed));
        }

        self.last_plan = Some((actions.to_vec(), at));
        None
    }
}
