//! Handles late plans, which were computed from an earlier state. Steps affected by the intervening changes are skipped and
//! replanned; the rest are applied as if they had preceded those changes. Decision 36 explains why this is safe.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::assigned;
use crate::event::Event;
use crate::id::{Generation, Revision, SlotId};
use crate::plan::{Action, ActionKind, Plan, Target};
use crate::scheduler::{Occupancy, carriers, is_mass_failure, named_by};
use crate::state::State;
use crate::state::rules::Rules;
use crate::state::slot::{InstanceState, Placement, Slot};

impl State {
    /// Runs the steps of a late plan that are still valid, and returns whether any ran. The other steps are skipped without an
    /// event, because the next plan handles them.
    pub(super) fn run_late(&mut self, plan: &Plan, events: &mut Vec<Event>) -> bool {
        if !self.has_rules(Rules::V0_1B)
            || plan.base < self.modified_revision.all
            || plan.base > self.topology
        {
            return false;
        }

        let mut occupancy = self.occupancy_of_targets(plan, destination);
        let mut has_run_any = false;
        let mut left_out = BTreeSet::new();
        for action in &plan.actions {
            // A step depends on the earlier steps for the same slot.
            let holds = !left_out.contains(&action.slot) && self.still_holds(action, plan.base, &occupancy);
            if holds && self.run_action(action, &mut occupancy, events).is_ok() {
                has_run_any = true;
            } else {
                left_out.insert(&action.slot);
            }
        }

        if has_run_any {
            self.finish_removals(events);
        }
        has_run_any
    }

    /// Returns the applicable part of the plan that accompanies the loss of a host. Its assignments are always kept and
    /// validated individually, so a failover takes one commit despite concurrent changes. Its other steps, such as preemptions,
    /// apply only to the state for which they were planned.
    pub(in crate::state::apply) fn plan_of_loss<'a>(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        if !self.has_rules(Rules::V0_1B) || plan.base == self.topology {
            return Cow::Borrowed(plan);
        }
        let assignments = plan.actions.iter().filter(|action| assigned(&action.kind).is_some());
        Cow::Owned(Plan { base: plan.base, actions: assignments.cloned().collect() })
    }

    /// Whether none of the step's inputs has changed since `base`, and its target can take the instance after the earlier steps.
    fn still_holds(&self, action: &Action, base: Revision, occupancy: &Occupancy) -> bool {
        if self.depends_on_cluster(action) {
            return false;
        }

        let services = named_by(self, &action.slot.service);
        let current_nodes = self.slots.get(&action.slot).into_iter().flat_map(carriers);
        let target_node = destination(&action.kind).map(|target| target.node);
        let are_inputs_unchanged = services.into_iter().all(|name| self.spares_service(name, base))
            && current_nodes.chain(target_node).all(|node| self.spares_node(node, base));

        are_inputs_unchanged && self.would_arrive(action, occupancy)
    }

    /// Whether a step depends on the whole cluster, so that any change may invalidate it. This applies to a preemption, to the
    /// replacement of a lost instance while mass-failure protection is active, and to a rollout restart while too few other
    /// instances run. Their crashes change no scheduler input, because their hosts restart them locally.
    fn depends_on_cluster(&self, action: &Action) -> bool {
        let slot = self.slots.get(&action.slot);
        let current = slot.and_then(Slot::current);
        match action.kind {
            ActionKind::Revoke { generation, target: None } => {
                let placement = slot.and_then(|slot| slot.placement(generation));
                let node = placement.and_then(|placement| self.nodes.get(&placement.node));
                let is_drained = node.is_some_and(|node| node.drain.is_some());
                let has_successor =
                    current.is_some_and(|current| current.generation != generation && current.is_running());
                // Any other stop of a wanted instance is treated as a preemption.
                self.wants(&action.slot) && !is_drained && !has_successor
            }
            ActionKind::Assign(_) => {
                let replaces_lost = current.is_some_and(|current| current.session.is_none());
                replaces_lost && is_mass_failure(self, self.now)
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
        let Some(placement) = self.slots.get(id).and_then(|slot| slot.placement(generation)) else {
            return false;
        };
        if !placement.is_running() || !service.is_outdated(placement) {
            return false;
        }

        let is_down = |other: &&Placement| {
            other.session.is_some() && !other.is_running() && other.observed.state != InstanceState::Stopped
        };
        let others = self.slots_of(&id.service).filter(|(other, _)| *other != id);
        let down = others.filter_map(|(_, slot)| slot.current()).filter(is_down).count();
        let max_parallel = usize::try_from(service.spec.update.max_parallel).unwrap_or(usize::MAX);
        down >= max_parallel
    }

    /// Whether the target of a move can take the instance, so that nothing is stopped for a move that cannot finish. The move
    /// may depend on an earlier step that was skipped.
    fn would_arrive(&self, action: &Action, occupancy: &Occupancy) -> bool {
        let ActionKind::Revoke { generation, target: Some(target) } = action.kind else { return true };
        let placement = self.slots.get(&action.slot).and_then(|slot| slot.placement(generation));
        let from = placement.map(|placement| placement.node);
        // A restart in place adds no load to the node.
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
