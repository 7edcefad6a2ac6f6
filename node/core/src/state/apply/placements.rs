//! Applies placement commands and validates them against R10.

mod late;
mod ports;
mod reports;
mod task_updates;

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{Generation, NodeId, Revision, ServiceName, SlotId};
use crate::plan::{Action, ActionKind, Plan, Target};
use crate::refusal::Refusal;
use crate::scheduler::{Fit, Occupancy};
use crate::spec::{Fence, Mode};
use crate::state::session::Contact;
use crate::state::slot::{InstanceState, Observed, Phase, Placement, Slot};
use crate::state::{State, features};

/// The result of validating a plan step. The error is the human-readable reason for the rejection.
type StepResult = Result<(), Cow<'static, str>>;

impl State {
    pub(super) fn apply_plan(&mut self, plan: &Plan, events: &mut Vec<Event>) -> Applied {
        if plan.base != self.topology {
            let is_of_use = self.run_late(plan, events);
            let stale = Refusal::StalePlan { base: plan.base, topology: self.topology };
            return if is_of_use { Ok(Effect::TOPOLOGY) } else { Err(stale) };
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
    fn occupancy_of_targets(&self, plan: &Plan, target: fn(&ActionKind) -> Option<Target>) -> Occupancy {
        if !self.has_features(features::LEVEL_3_STRICT_APPLY) {
            return Occupancy::default();
        }
        let service_and_target =
            |action: &Action| Some((action.slot.service.clone(), target(&action.kind)?.node));
        let (services, nodes): (BTreeSet<_>, BTreeSet<_>) =
            plan.actions.iter().filter_map(service_and_target).unzip();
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
            let left = self.slots.get(slot).and_then(Slot::current).map(|p| p.node);
            self.check_assignment(slot, target)?;
            self.check_fit(slot, target, left, occupancy)?;
        }
        self.charge(occupancy, slot, false);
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
        self.charge(occupancy, slot, true);
        done
    }

    fn charge(&self, occupancy: &mut Occupancy, slot: &SlotId, add: bool) {
        if let Some(entry) = self.slots.get(slot) {
            occupancy.charge(self.services.get(&slot.service), slot, entry, add);
        }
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
        if target.node != from && self.has_features(features::LEVEL_3_STRICT_APPLY) {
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
        if !self.has_features(features::LEVEL_3_STRICT_APPLY) {
            return Ok(());
        }
        let node = self.nodes.get(&target.node).ok_or("the node has left")?;
        let objection =
            Fit::new(self, occupancy, slot, left).and_then(|fit| fit.objection(&occupancy.site(self, node)?));
        objection.map_or(Ok(()), |why| Err(format!("{} {why}", node.name).into()))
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
        let session = target.session.and_then(|e| self.sessions.get(&e)).ok_or("the session is not open")?;
        if session.node != target.node {
            return Err("the session belongs to another node".into());
        }
        if session.contact != Contact::Heard {
            return Err("the node's lease is overdue".into());
        }
        let held = self.slots.get(slot).map_or(&[][..], |s| &s.placements);
        let refused = match service.spec.mode {
            Mode::Exclusive | Mode::Job if slot.index != 0 => "an exclusive service has only one slot",
            Mode::Exclusive | Mode::Job if !held.is_empty() => "the slot is occupied",
            Mode::Job if !service.wants_run() => "the job has no run to start",
            _ if !self.has_current_copy(service, target.node) => {
                "the node has no current copy of the volumes"
            }
            _ if self.free_ports(slot, target.node).is_none() => "the node has no free automatic port",
            _ if self.fencing.holds.contains_key(slot) => "the slot waits for the fence of its previous host",
            Mode::Exclusive | Mode::Job
                if service.spec.fence == Some(Fence::Watchdog) && session.watchdog.is_none() =>
            {
                "the node has no watchdog"
            }
            Mode::Exclusive | Mode::Job if !service.spec.is_enforced_by(session.enforcement) => {
                "the node has no kernel enforcement of its lease"
            }
            Mode::Promotable(_) if !held.is_empty() => "the slot is occupied",
            Mode::Promotable(_) if !service.spec.is_enforced_by(session.enforcement) => {
                "the node has no kernel enforcement of its lease"
            }
            Mode::Promotable(_) => {
                return self.member_objection(slot, target.node).map_or(Ok(()), |why| Err(why.into()));
            }
            Mode::Replicated { count }
                if slot.index > u64::from(count)
                    || (slot.index == u64::from(count) && !self.allows_extra_instance(&service.spec)) =>
            {
                "the slot exceeds the service's instance count"
            }
            Mode::Replicated { .. } if service.spec.pinned => {
                return self.pinning_objection(slot, target.node).map_or(Ok(()), |why| Err(why.into()));
            }
            Mode::Everywhere if slot.index != target.node.0 => "the slot belongs to another node",
            Mode::Replicated { .. } | Mode::Everywhere if held.iter().any(|p| p.node == target.node) => {
                "the slot is already placed on that node"
            }
            Mode::Replicated { .. } | Mode::Everywhere
                if held.iter().any(|p| p.generation.0 == self.revision.0) =>
            {
                "the slot was already placed by this plan"
            }
            Mode::Exclusive | Mode::Job | Mode::Replicated { .. } | Mode::Everywhere => return Ok(()),
        };
        Err(refused.into())
    }

    /// Returns the revision that identifies the service spec that a new instance runs.
    fn current_spec_revision(&self, service: &ServiceName) -> Revision {
        let service =
            self.services.get(service).filter(|_| self.has_features(features::LEVEL_4_TASK_OPTIONS));
        service.map_or(Revision(0), |service| service.made())
    }

    /// The instance that a new placement in this slot replaces. That is still the old one if a replacement moves during its trial.
    fn replaced_in(&self, slot: &SlotId) -> Option<&Placement> {
        let entry = self.slots.get(slot)?;
        let keeps_old = self.has_features(features::LEVEL_19_PROVEN_UPDATES);
        let oldest_active = entry.placements.iter().find(|placement| placement.phase == Phase::Active);
        if keeps_old { oldest_active.or(entry.current()) } else { entry.current() }
    }

    fn place(&mut self, slot: &SlotId, target: Target, reason: &str, events: &mut Vec<Event>) {
        let observed = Observed { state: InstanceState::Placed, since: self.now, restarts: 0, message: None };
        let service = self.services.get(&slot.service);
        let fallback = service.and_then(|s| self.fallback_for(s, slot).and(s.progress.fallback));
        let is_extra = service.is_some_and(|s| self.allows_extra_instance(&s.spec)) && !self.wants(slot);
        let ports = self.free_ports(slot, target.node).unwrap_or_default();
        if fallback.is_none() {
            self.limit_fallback(&slot.service);
        }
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
        let version = fallback.map(|made| format!(" with the previous version (revision {made})"));
        let host = self.name_of(target.node);
        let version = version.unwrap_or_default();
        let message = format!("instance {slot} was placed on {host}{version}: {reason}");
        let event = self.instance_event(EventKind::InstancePlaced, slot, target.node, message);
        events.push(event.with("generation", self.revision).with("reason", reason));
        self.begin_attempt(slot, target.node);
        self.pin_member(slot, target.node);
        self.pin_instance(slot, target.node, events);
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
            return Err(why.into());
        }
        let node = placement.node;
        let was = placement.phase;
        let since = match was {
            Phase::Revoking { since, target: old } if old == target => {
                let _ = since;
                return Ok(());
            }
            Phase::Revoking { since, .. } => since,
            Phase::Active | Phase::Orphaned { .. } => self.now,
        };
        self.edit_placement(slot, generation, |p| {
            p.phase = Phase::Revoking { target, since };
            // The reason for the move becomes the reason of the placement on the target.
            reason.clone_into(&mut p.reason);
        });
        let message = match target {
            Some(t) if t.node == node => {
                format!("instance {slot} is restarting on {}: {reason}", self.name_of(node))
            }
            Some(t) => format!(
                "instance {slot} is moving from {} to {}: {reason}",
                self.name_of(node),
                self.name_of(t.node)
            ),
            None => format!("instance {slot} is being stopped on {}: {reason}", self.name_of(node)),
        };
        let event = self.instance_event(EventKind::InstanceRevoked, slot, node, message);
        let event = event.with("generation", generation).with("reason", reason);
        events.push(
            target.into_iter().fold(event, |event, target| event.with("to", self.name_of(target.node))),
        );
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
        self.held(slot, generation)?;
        // Checked for all replacements at once, so that a refused step changes nothing.
        let stops = |id: &SlotId, p: &Placement| id == slot && p.generation != generation;
        if let Some(why) = self.min_ready_obstacle_to(&slot.service, stops, self.now) {
            return Err(why.into());
        }
        let others: Vec<_> = self.slots.get(slot).map_or_else(Vec::new, |s| {
            s.placements.iter().map(|p| p.generation).filter(|g| *g != generation).collect()
        });
        for other in others {
            self.revoke(slot, other, None, reason, events)?;
        }
        if let Some(entry) = self.slots.get_mut(slot) {
            entry.placements.sort_by_key(|p| (p.generation == generation, p.generation));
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
        let entry = self.slots.get(slot).ok_or_else(|| Refusal::NoSuchInstance(slot.clone()))?.clone();
        let target = match to {
            None => None,
            Some(node) => {
                let node = self.existing_node(node)?;
                Some(Target { node: node.id, session: node.session })
            }
        };
        let current = entry.current().filter(|p| p.session.is_some());
        if current.is_some_and(|p| Some(p.node) == to) {
            return Ok(Effect::NONE);
        }
        self.slots.insert(slot.clone(), Slot { requested_node: to, ..entry.clone() });
        // A non-exclusive instance gets its replacement first, which the scheduler places when it sees `requested_node`.
        if let Some(placement) = current.filter(|_| self.is_exclusive(&slot.service)) {
            let revoked = self.revoke(slot, placement.generation, target, "an operator asked for it", events);
            debug_assert!(revoked.is_ok(), "the placement was read from the slot");
        }
        let whither = to.map_or_else(|| "elsewhere".to_owned(), |id| format!("to {}", self.name_of(id)));
        let message = format!("instance {slot} was requested to move {whither}");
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
        let placements = self.slots.get_mut(slot).map(|s| &mut s.placements);
        if let Some(p) = placements.and_then(|all| all.iter_mut().find(|p| p.generation == generation)) {
            edit(p);
        }
    }

    /// Removes a placement, and also its slot if that holds no state worth keeping.
    pub(super) fn forget_placement(&mut self, slot: &SlotId, generation: Generation) {
        let wanted = self.wants(slot);
        let now = self.now;
        let Some(entry) = self.slots.get_mut(slot) else { return };
        entry.placements.retain(|p| p.generation != generation);
        if entry.placements.is_empty() && wanted {
            entry.vacant_since = entry.vacant_since.or(Some(now));
        }
        if entry.is_blank() || (entry.placements.is_empty() && !wanted) {
            self.slots.remove(slot);
        }
    }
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
