//! Applies placement commands and validates them against R10.

mod late;
mod ports;
mod reports;
mod task_updates;

use std::collections::BTreeSet;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{Generation, NodeId, Revision, ServiceName, SlotId};
use crate::plan::{Action, ActionKind, Plan, Target};
use crate::reason::Reason;
use crate::refusal::Refusal;
use crate::scheduler::{Fit, Occupancy};
use crate::spec::{Fence, Mode, ServiceSpec};
use crate::state::State;
use crate::state::rules::Rules;
use crate::state::session::{Contact, Session};
use crate::state::slot::{InstanceState, Observed, Phase, Placement, Slot};

/// The result of validating a plan step.
type StepResult = Result<(), Reason>;

impl State {
    pub(super) fn apply_plan(&mut self, plan: &Plan, events: &mut Vec<Event>) -> Applied {
        if plan.base != self.topology {
            if self.run_late(plan, events) {
                return Ok(Effect::TOPOLOGY);
            }
            return Err(Refusal::StalePlan { base: plan.base, topology: self.topology });
        }

        self.run_actions(plan, events);
        Ok(if plan.actions.is_empty() { Effect::NONE } else { Effect::TOPOLOGY })
    }

    /// Runs each valid action. A rejected action is skipped and reported in an event.
    pub(super) fn run_actions(&mut self, plan: &Plan, events: &mut Vec<Event>) {
        let mut occupancy = self.occupancy_of_targets(plan, assigned);
        for action in &plan.actions {
            if let Err(why) = self.run_action(action, &mut occupancy, events) {
                let message = format!("a plan step for instance {} was rejected: {why}", action.slot);
                let event = self.service_event(EventKind::PlanRefused, &action.slot.service, message);
                events.push(Event { instance: Some(action.slot.clone()), ..event });
            }
        }
        self.finish_removals(events);
    }

    /// Computes the occupancy of all the plan's target nodes in a single pass.
    fn occupancy_of_targets(&self, plan: &Plan, target_of: fn(&ActionKind) -> Option<Target>) -> Occupancy {
        // Below this level, `check_fit` reads no occupancy.
        if !self.has_rules(Rules::V0_1B) {
            return Occupancy::default();
        }

        let mut services = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for action in &plan.actions {
            if let Some(target) = target_of(&action.kind) {
                services.insert(&action.slot.service);
                nodes.insert(target.node);
            }
        }

        let nodes = nodes.iter().filter_map(|node| self.nodes.get(node));
        Occupancy::of(self, nodes, |service| services.contains(service))
    }

    /// Runs one action as `apply` would, without events. The scheduler uses this to try its steps.
    pub(crate) fn try_action(&mut self, action: &Action, occupancy: &mut Occupancy) -> StepResult {
        self.run_action(action, occupancy, &mut Vec::new())
    }

    fn run_action(
        &mut self,
        action: &Action,
        occupancy: &mut Occupancy,
        events: &mut Vec<Event>,
    ) -> StepResult {
        let slot = &action.slot;
        if self.is_held() {
            return Err("a disaster recovery is not finished".into());
        }
        if let Some(why) = self.need_against(action) {
            return Err(why.into());
        }
        if let ActionKind::Assign(target) = action.kind {
            let left = self.slots.get(slot).and_then(Slot::current).map(|placement| placement.node);
            self.check_assignment(slot, target)?;
            self.check_fit(slot, target, left, occupancy)?;
        }

        // The slot's load is subtracted before the step and added after it, even if the step is refused.
        occupancy.charge_in(self, slot, false);
        let done = match action.kind {
            ActionKind::Assign(target) => {
                self.place(slot, target, &action.reason, events);
                Ok(())
            }
            ActionKind::Revoke { generation, target } => {
                self.revoke(slot, generation, target, &action.reason, events)
            }
            ActionKind::Abandon { generation } => self.abandon(slot, generation),
            ActionKind::Keep { generation } => self.keep(slot, generation, &action.reason, events),
            ActionKind::Update { generation } => self.update_tasks(slot, generation, events),
        };
        occupancy.charge_in(self, slot, true);
        done
    }

    /// The second step of a planned move: places an instance that has stopped on `from` on its target.
    fn arrive(
        &mut self,
        slot: &SlotId,
        from: NodeId,
        target: Target,
        reason: &str,
        events: &mut Vec<Event>,
    ) -> StepResult {
        self.check_assignment(slot, target)?;

        // A restart in place adds no load to the node.
        if target.node != from && self.has_rules(Rules::V0_1B) {
            let occupancy =
                Occupancy::of(self, self.nodes.get(&target.node), |service| *service == slot.service);
            self.check_fit(slot, target, Some(from), &occupancy)?;
        }

        self.place(slot, target, reason, events);
        Ok(())
    }

    /// Repeats the scheduler's time-independent checks, because the target may have changed since planning. For example, when
    /// two hosts are lost in the same round, both plans are computed from the same state.
    fn check_fit(
        &self,
        slot: &SlotId,
        target: Target,
        left: Option<NodeId>,
        occupancy: &Occupancy,
    ) -> StepResult {
        if !self.has_rules(Rules::V0_1B) {
            return Ok(());
        }

        let node = self.nodes.get(&target.node).ok_or("the node has left")?;
        if let Some(fit) = Fit::new(self, occupancy, slot, left)
            && let Some(site) = occupancy.site(self, node)
            && let Some(why) = fit.objection(&site)
        {
            return Err(format!("{} {why}", node.name).into());
        }
        Ok(())
    }

    /// R10: the named session must be open and belong to the target node, and an exclusive slot must be free.
    fn check_assignment(&self, slot: &SlotId, target: Target) -> StepResult {
        let service = self.services.get(&slot.service).ok_or("the service is not declared")?;
        if !service.wanted {
            return Err("the service is stopped".into());
        }
        if service.is_held_for_release() {
            return Err("the service waits for a release command".into());
        }

        let session =
            target.session.and_then(|id| self.sessions.get(&id)).ok_or("the session is not open")?;
        if session.node != target.node {
            return Err("the session belongs to another node".into());
        }
        if session.contact != Contact::Heard {
            return Err("the node's lease is overdue".into());
        }

        let held = self.slots.get(slot).map_or(&[][..], |entry| &entry.placements);
        if matches!(service.spec.mode, Mode::Exclusive | Mode::Job) {
            if slot.index != 0 {
                return Err("an exclusive service has only one slot".into());
            }
            if !held.is_empty() {
                return Err("the slot is occupied".into());
            }
        }
        if service.spec.mode == Mode::Job && !service.wants_run() {
            return Err("the job has no run to start".into());
        }

        if !self.has_current_copy(service, target.node) {
            return Err("the node has no current copy of the volumes".into());
        }
        if self.free_ports(slot, target.node).is_none() {
            return Err("the node has no free automatic port".into());
        }
        if self.fencing.holds.contains_key(slot) {
            return Err("the slot waits for the fence of its previous host".into());
        }

        self.check_mode_rules(&service.spec, slot, held, session)
    }

    /// The remaining checks of an assignment to the node of `session`, which depend on the service's mode. `held` are the slot's
    /// placements.
    fn check_mode_rules(
        &self,
        spec: &ServiceSpec,
        slot: &SlotId,
        held: &[Placement],
        session: &Session,
    ) -> StepResult {
        let node = session.node;
        match spec.mode {
            Mode::Exclusive | Mode::Job => {
                if spec.fence == Some(Fence::Watchdog) && session.watchdog.is_none() {
                    return Err("the node has no watchdog".into());
                }
                check_enforcement(spec, session)
            }
            Mode::Promotable(_) => {
                if !held.is_empty() {
                    return Err("the slot is occupied".into());
                }
                check_enforcement(spec, session)?;
                self.member_objection(slot, node).map_or(Ok(()), |why| Err(why.into()))
            }
            Mode::Replicated { count } => {
                // The extra instance of an update uses the first slot after the regular ones.
                let count = u64::from(count);
                if slot.index > count || (slot.index == count && !self.may_add_extra_instance(spec)) {
                    return Err("the slot exceeds the service's instance count".into());
                }
                if spec.pinned {
                    return self.pinning_objection(slot, node).map_or(Ok(()), |why| Err(why.into()));
                }
                self.check_further_placement(held, node)
            }
            Mode::Everywhere => {
                if slot.index != node.0 {
                    return Err("the slot belongs to another node".into());
                }
                self.check_further_placement(held, node)
            }
        }
    }

    /// The placements of a slot must differ in their nodes, and in their generations, which are the revisions that made them.
    fn check_further_placement(&self, held: &[Placement], node: NodeId) -> StepResult {
        if held.iter().any(|placement| placement.node == node) {
            return Err("the slot is already placed on that node".into());
        }
        if held.iter().any(|placement| placement.generation.0 == self.revision.0) {
            return Err("the slot was already placed by this plan".into());
        }
        Ok(())
    }

    /// Returns the revision that identifies the service spec that a new instance runs.
    fn current_spec_revision(&self, service: &ServiceName) -> Revision {
        if !self.has_rules(Rules::V0_1B) {
            return Revision(0);
        }
        self.services.get(service).map_or(Revision(0), |service| service.made())
    }

    /// The instance that a new placement in this slot replaces. That is still the old one if a replacement moves during its trial.
    fn replaced_in(&self, slot: &SlotId) -> Option<&Placement> {
        let entry = self.slots.get(slot)?;
        if !self.has_rules(Rules::V0_6) {
            return entry.current();
        }
        let oldest_active = entry.placements.iter().find(|placement| placement.phase == Phase::Active);
        oldest_active.or(entry.current())
    }

    fn place(&mut self, slot: &SlotId, target: Target, reason: &str, events: &mut Vec<Event>) {
        let service = self.services.get(&slot.service);
        // The revision of the previous version, if the instance has to run that one.
        let fallback = match service {
            Some(service) if self.fallback_for(service, slot).is_some() => service.progress.fallback,
            _ => None,
        };
        let is_extra =
            service.is_some_and(|service| self.allows_extra_instance(&service.spec)) && !self.wants(slot);
        let ports = self.free_ports(slot, target.node).unwrap_or_default();
        if fallback.is_none() {
            self.limit_fallback(&slot.service);
        }

        let observed = Observed { state: InstanceState::Placed, since: self.now, restarts: 0, message: None };
        let placement = Placement {
            node: target.node,
            session: target.session,
            generation: Generation(self.revision.0),
            phase: Phase::Active,
            observed,
            reason: reason.to_owned(),
            since: self.now,
            on_trial: fallback.is_none() && self.is_trial(&slot.service, self.replaced_in(slot)),
            made: fallback.unwrap_or_else(|| self.current_spec_revision(&slot.service)),
            ports,
            is_extra,
            update: None,
        };
        let entry = self.slots.entry(slot.clone()).or_default();
        entry.placements.push(placement);
        entry.requested_node = None;
        entry.vacant_since = None;

        let host = self.name_of(target.node);
        let version = match fallback {
            Some(made) => format!(" with the previous version (revision {made})"),
            None => String::new(),
        };
        let message = format!("instance {slot} was placed on {host}{version}: {reason}");
        let event = self.instance_event(EventKind::InstancePlaced, slot, target.node, message);
        events.push(event.with("generation", self.revision).with("reason", reason));

        self.begin_attempt(slot, target.node);
        self.pin_member(slot, target.node);
        self.pin_instance(slot, target.node, events);
        if !is_extra {
            self.bind_instance(slot, target.node, events);
        }
        self.record_placement(slot, target.node);
        // This may have been the last instance that the rollout could restart.
        self.evaluate_needs_of(&slot.service, events);
    }

    fn abandon(&mut self, slot: &SlotId, generation: Generation) -> StepResult {
        let placement = self.held(slot, generation)?;
        if placement.session.is_some() || self.is_exclusive(&slot.service) {
            return Err("its node still holds it".into());
        }
        self.forget_placement(slot, generation);
        Ok(())
    }

    /// Every planned stop passes through here, so that concurrent operations cannot together break `min_ready`.
    pub(super) fn revoke(
        &mut self,
        slot: &SlotId,
        generation: Generation,
        target: Option<Target>,
        reason: &str,
        events: &mut Vec<Event>,
    ) -> StepResult {
        let placement = self.held(slot, generation)?;
        if let Some(why) = self.min_ready_obstacle(slot, generation, self.now) {
            return Err(why);
        }

        let node = placement.node;
        let since = match placement.phase {
            Phase::Revoking { target: old, .. } if old == target => return Ok(()),
            // Only the target changes; the stop has already begun.
            Phase::Revoking { since, .. } => since,
            Phase::Active | Phase::Orphaned { .. } => self.now,
        };
        self.edit_placement(slot, generation, |placement| {
            placement.phase = Phase::Revoking { target, since };
            // The reason for the move becomes the reason of the placement on the target.
            reason.clone_into(&mut placement.reason);
        });

        let host = self.name_of(node);
        let message = match target {
            Some(target) if target.node == node => {
                format!("instance {slot} is restarting on {host}: {reason}")
            }
            Some(target) => {
                format!("instance {slot} is moving from {host} to {}: {reason}", self.name_of(target.node))
            }
            None => format!("instance {slot} is being stopped on {host}: {reason}"),
        };
        let mut event = self
            .instance_event(EventKind::InstanceRevoked, slot, node, message)
            .with("generation", generation)
            .with("reason", reason);
        if let Some(target) = target {
            event = event.with("to", self.name_of(target.node));
        }
        events.push(event);
        Ok(())
    }

    /// R13: keeps an orphaned instance that has returned, and revokes its replacements.
    fn keep(
        &mut self,
        slot: &SlotId,
        generation: Generation,
        reason: &str,
        events: &mut Vec<Event>,
    ) -> StepResult {
        if self.is_exclusive(&slot.service) {
            return Err("an exclusive slot has at most one placement".into());
        }
        let kept_node = self.held(slot, generation)?.node;

        // Checked for all replacements at once, so that a refused step changes nothing.
        let stops = |id: &SlotId, placement: &Placement| id == slot && placement.generation != generation;
        if let Some(why) = self.min_ready_obstacle_to(&slot.service, stops, self.now) {
            return Err(why);
        }

        let placements = self.slots.get(slot).map_or(&[][..], |entry| &entry.placements);
        let others: Vec<Generation> = placements
            .iter()
            .map(|placement| placement.generation)
            .filter(|other| *other != generation)
            .collect();
        for other in others {
            self.revoke(slot, other, None, reason, events)?;
        }

        self.bind_instance(slot, kept_node, events);

        // The last placement of a slot is its current one.
        if let Some(entry) = self.slots.get_mut(slot) {
            entry
                .placements
                .sort_by_key(|placement| (placement.generation == generation, placement.generation));
        }
        Ok(())
    }

    pub(super) fn move_instance(
        &mut self,
        slot: &SlotId,
        to: Option<NodeId>,
        events: &mut Vec<Event>,
    ) -> Applied {
        self.check_is_no_job(&slot.service, "moved")?;
        if self.existing_service(&slot.service)?.spec.mode.is_promotable() {
            return self.replace_member(slot, to, events);
        }
        if self.is_pinned(&slot.service) {
            return self.move_pinned(slot, to, events);
        }

        // A bound instance exists while it is not placed, because its data does.
        let is_bound = self.wants(slot) && to.is_some() && self.home_of(slot).is_some();
        let entry = self.slots.get(slot).cloned().or_else(|| is_bound.then(Slot::default));
        let entry = entry.ok_or_else(|| Refusal::NoSuchInstance(slot.clone()))?;
        let target = match to {
            None => None,
            Some(node) => {
                let node = self.existing_node(node)?;
                Some(Target { node: node.id, session: node.session })
            }
        };
        let current = entry.current().filter(|placement| placement.session.is_some());
        if current.is_some_and(|placement| Some(placement.node) == to) {
            return Ok(Effect::NONE);
        }

        self.slots.insert(slot.clone(), Slot { requested_node: to, ..entry.clone() });
        // A non-exclusive instance gets its replacement first, which the scheduler places when it sees `requested_node`.
        if let Some(placement) = current
            && self.is_exclusive(&slot.service)
        {
            let revoked = self.revoke(slot, placement.generation, target, "an operator asked for it", events);
            debug_assert!(revoked.is_ok(), "the placement was read from the slot");
        }

        let destination = match to {
            Some(node) => format!("to {}", self.name_of(node)),
            None => "elsewhere".to_owned(),
        };
        let message = format!("instance {slot} was requested to move {destination}");
        let event = self.service_event(EventKind::MoveRequested, &slot.service, message);
        events.push(Event { instance: Some(slot.clone()), ..event });
        Ok(Effect::TOPOLOGY)
    }

    fn held(&self, slot: &SlotId, generation: Generation) -> Result<&Placement, &'static str> {
        self.slots.get(slot).and_then(|s| s.placement(generation)).ok_or("there is no such placement")
    }

    pub(super) fn edit_placement(
        &mut self,
        slot: &SlotId,
        generation: Generation,
        edit: impl FnOnce(&mut Placement),
    ) {
        if let Some(entry) = self.slots.get_mut(slot)
            && let Some(placement) =
                entry.placements.iter_mut().find(|placement| placement.generation == generation)
        {
            edit(placement);
        }
    }

    /// Removes a placement, and also its slot if that holds no state worth keeping.
    pub(super) fn forget_placement(&mut self, slot: &SlotId, generation: Generation) {
        let is_wanted = self.wants(slot);
        let Some(entry) = self.slots.get_mut(slot) else { return };
        entry.placements.retain(|placement| placement.generation != generation);

        let is_vacant = entry.placements.is_empty();
        if is_vacant && is_wanted && entry.vacant_since.is_none() {
            entry.vacant_since = Some(self.now);
        }
        if entry.is_blank() || (is_vacant && !is_wanted) {
            self.slots.remove(slot);
        }
    }
}

fn check_enforcement(spec: &ServiceSpec, session: &Session) -> StepResult {
    if !spec.is_enforced_by(session.enforcement) {
        return Err("the node has no kernel enforcement of its lease".into());
    }
    Ok(())
}

/// Returns the target on which an action places its slot immediately.
fn assigned(kind: &ActionKind) -> Option<Target> {
    match *kind {
        ActionKind::Assign(target) => Some(target),
        ActionKind::Revoke { .. }
        | ActionKind::Abandon { .. }
        | ActionKind::Keep { .. }
        | ActionKind::Update { .. } => None,
    }
}
