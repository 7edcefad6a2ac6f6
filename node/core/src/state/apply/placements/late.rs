//! Handles late plans, which were computed from an earlier state. Steps affected by the intervening changes are skipped and
//! replanned; the rest are applied as if they had preceded those changes. Decision 36 explains why this is safe.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::assigned;
use crate::event::Event;
use crate::id::{Generation, Revision, SlotId};
use crate::plan::{Action, ActionKind, Plan, Target};
use crate::scheduler::{Occupancy, carriers, is_mass_failure, named_by};
use crate::state::slot::{InstanceState, Slot};
use crate::state::{State, features};

impl State {
    /// Runs the steps of a late plan that are still valid, and returns whether any ran. The other steps are skipped without an
    /// event, because the next plan handles them.
    pub(super) fn run_late(&mut self, plan: &Plan, events: &mut Vec<Event>) -> bool {
        if !self.has_features(features::LEVEL_6_DRIVERS)
            || plan.base < self.modified_revision.all
            || plan.base > self.topology
        {
            return false;
        }
        let mut occupancy = self.occupancy_of_targets(plan, destination);
        let mut is_of_use = false;
        let mut left_out = BTreeSet::new();
        for action in &plan.actions {
            // A step depends on the earlier steps for the same slot.
            let holds = !left_out.contains(&action.slot) && self.still_holds(action, plan.base, &occupancy);
            if holds && self.run_action(action, &mut occupancy, events).is_ok() {
                is_of_use = true;
            } else {
                left_out.insert(&action.slot);
            }
        }
        if is_of_use {
            self.finish_removals(events);
        }
        is_of_use
    }

    /// Returns the applicable part of the plan that accompanies the loss of a host. Its assignments are always kept and
    /// validated individually, so a failover takes one commit despite concurrent changes. Its other steps, such as preemptions,
    /// apply only to the state for which they were planned.
    pub(in crate::state::apply) fn plan_of_loss<'a>(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        if !self.has_features(features::LEVEL_6_DRIVERS) || plan.base == self.topology {
            return Cow::Borrowed(plan);
        }
        let assignments = plan.actions.iter().filter(|action| assigned(&action.kind).is_some());
        Cow::Owned(Plan { base: plan.base, actions: assignments.cloned().collect() })
    }

    /// Whether none of the step's inputs has changed since `base`, and its target can take the instance after the earlier steps.
    fn still_holds(&self, action: &Action, base: Revision, occupancy: &Occupancy) -> bool {
        let slot = self.slots.get(&action.slot);
        let target = destination(&action.kind);
        let mut nodes = slot.into_iter().flat_map(carriers).chain(target.map(|target| target.node));
        !self.depends_on_cluster(action)
            && named_by(self, &action.slot.service).into_iter().all(|name| self.spares_service(name, base))
            && nodes.all(|node| self.spares_node(node, base))
            && self.would_arrive(action, occupancy)
    }

    /// Whether a step depends on the whole cluster, so that any change may invalidate it. This applies to a preemption, to the
    /// replacement of a lost instance while mass-failure protection is active, and to a rollout restart while too few other
    /// instances run. Their crashes change no scheduler input, because their hosts restart them locally.
    fn depends_on_cluster(&self, action: &Action) -> bool {
        let slot = self.slots.get(&action.slot);
        let current = slot.and_then(Slot::current);
        match action.kind {
            ActionKind::Revoke { generation, target: None } => {
                let node = slot.and_then(|slot| slot.placement(generation)).map(|p| p.node);
                let is_drained =
                    node.and_then(|node| self.nodes.get(&node)).is_some_and(|n| n.drain.is_some());
                let has_successor = current.is_some_and(|p| p.generation != generation && p.is_running());
                self.wants(&action.slot) && !is_drained && !has_successor
            }
            ActionKind::Assign(_) => {
                current.is_some_and(|p| p.session.is_none()) && is_mass_failure(self, self.now)
            }
            ActionKind::Revoke { generation, target: Some(_) } => {
                self.is_needed_by_rollout(&action.slot, generation)
            }
            ActionKind::Abandon { .. } | ActionKind::Keep { .. } | ActionKind::Update { .. } => false,
        }
    }

    /// Whether a rollout would restart this running instance while `max_parallel` or more other instances are already down.
    fn is_needed_by_rollout(&self, id: &SlotId, generation: Generation) -> bool {
        let Some(service) = self.services.get(&id.service) else { return false };
        let here = self.slots.get(id).and_then(|slot| slot.placement(generation));
        if !here.is_some_and(|p| p.is_running() && service.is_outdated(p)) {
            return false;
        }
        let others = self.slots_of(&id.service).filter(|(other, _)| *other != id);
        let down = others
            .filter_map(|(_, slot)| slot.current())
            .filter(|p| p.session.is_some() && !p.is_running() && p.observed.state != InstanceState::Stopped);
        let most = usize::try_from(service.spec.update.max_parallel).unwrap_or(usize::MAX);
        down.count() >= most
    }

    /// Whether the target of a move can take the instance, so that nothing is stopped for a move that cannot finish. The move
    /// may depend on an earlier step that was skipped.
    fn would_arrive(&self, action: &Action, occupancy: &Occupancy) -> bool {
        let ActionKind::Revoke { generation, target: Some(target) } = action.kind else { return true };
        let from = self.slots.get(&action.slot).and_then(|slot| slot.placement(generation)).map(|p| p.node);
        from == Some(target.node) || self.check_fit(&action.slot, target, from, occupancy).is_ok()
    }
}

/// Returns the target to which an action takes its slot, either immediately or after a revocation.
fn destination(kind: &ActionKind) -> Option<Target> {
    match *kind {
        ActionKind::Assign(target) => Some(target),
        ActionKind::Revoke { target, .. } => target,
        ActionKind::Abandon { .. } | ActionKind::Keep { .. } | ActionKind::Update { .. } => None,
    }
}
