//! Applies the rule of needed members (PROMOTION.md P19) to the slots and plans of the state.

use super::State;
use super::slot::Phase;
use crate::id::{NodeId, ServiceName, SlotId};
use crate::plan::{Action, ActionKind};
use crate::promotion::DrainExemption;
use crate::state::rules::Rules;

impl State {
    /// Why a promotable service needs this instance now, so that a drain must not stop it.
    #[must_use]
    pub fn describe_need(&self, slot: &SlotId) -> Option<String> {
        let (set, context) = self.replica_set(&slot.service, self.now)?;
        Some(set.describe_need(&context, set.need_of(&context, slot.index)?))
    }

    /// Why a step of a plan must wait, if it would stop an instance that its service needs.
    pub(crate) fn need_against(&self, action: &Action) -> Option<String> {
        let ActionKind::Revoke { generation, target } = action.kind else { return None };
        let slot = &action.slot;
        if !self.has_rules(Rules::V0_6) {
            return None;
        }
        let (set, context) = self.replica_set(&slot.service, self.now)?;
        let placement = self.slots.get(slot)?.placement(generation)?;
        if placement.phase != Phase::Active {
            return None;
        }

        let node = self.nodes.get(&placement.node)?;
        let need = if node.drain.is_none() || target.is_some() {
            set.need_against_restart(&context, slot.index)?
        } else if node.drain_deadline().is_some_and(|at| at <= self.now) {
            return None;
        } else if set.is_primary(slot.index) {
            // Its stop precedes that of its last standby, when both hosts shut down.
            return None;
        } else {
            set.need_of(&context, slot.index)?
        };
        Some(set.describe_wait(&context, need))
    }

    /// Whether a service needs its instance on a drained node, which may therefore be placed there.
    pub(crate) fn is_exempt_from_drain(&self, service: &ServiceName, node: NodeId) -> bool {
        self.drain_exemptions(service).any(|exempt| exempt == node)
    }

    /// The drained nodes on which a service may place its instance.
    pub(crate) fn drain_exemptions(&self, service: &ServiceName) -> impl Iterator<Item = NodeId> {
        let members = self.replica_sets.get(service).into_iter().flat_map(|set| set.members.values());
        members.filter(|member| member.drain_exemption == DrainExemption::Granted).filter_map(|it| it.node)
    }
}
