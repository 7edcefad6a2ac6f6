//! Keeps the records of failovers up to date, and starts drills.

use std::sync::Arc;

use super::{Applied, Effect};
use crate::command::Observation;
use crate::event::{Event, EventKind};
use crate::id::{NodeId, Revision, ServiceName, SessionId, SlotId};
use crate::plan::Target;
use crate::refusal::Refusal;
use crate::spec::Mode;
use crate::state::State;
use crate::state::failover::{DrillCommand, FailoverCause, FailoverRecord, STABLE_AFTER};
use crate::state::rules::Rules;
use crate::state::slot::{InstanceState, Phase, Placement, Slot};
use crate::time::Timestamp;

/// The circumstances under which a failover begins.
#[derive(Clone, Copy)]
pub(super) struct Outage {
    pub(super) cause: FailoverCause,
    pub(super) drill: Option<Revision>,
    pub(super) last_heartbeat: Option<Timestamp>,
}

impl State {
    /// Opens a record for an instance that was lost on `from`. A further loss before it is healthy continues the record.
    pub(super) fn open_failover(&mut self, slot: &SlotId, from: NodeId, outage: Outage) {
        if !self.replica_sets.contains_key(&slot.service) {
            self.reset_healthy(slot);
            self.open_record_of(slot, from, outage);
        } else if self.is_primary(slot) {
            self.open_primary_failover(slot, from, outage);
        }
    }

    /// A promotable service has one record, from the loss of its primary until the next one accepts writes.
    pub(super) fn open_primary_failover(&mut self, slot: &SlotId, from: NodeId, outage: Outage) {
        if self.lost_primary(&slot.service).is_none() {
            self.open_record_of(slot, from, outage);
        }
    }

    fn lost_primary(&self, service: &ServiceName) -> Option<SlotId> {
        let first_slot = SlotId { service: service.clone(), index: 0 };
        let (slot, _) = self.failovers.open.range(first_slot..).next()?;
        (slot.service == *service).then(|| slot.clone())
    }

    pub(super) fn record_promotion(&mut self, service: &ServiceName, node: NodeId) {
        let to = self.node_name(node);
        let now = self.now;

        if let Some(slot) = self.lost_primary(service)
            && let Some(record) = self.open_record(&slot)
        {
            record.to = to;
            record.placed = Some(now);
            record.started = Some(now);
        }
    }

    pub(super) fn finish_primary_failover(
        &mut self,
        service: &ServiceName,
        node: NodeId,
        events: &mut Vec<Event>,
    ) {
        let now = self.now;

        // `open_record` limits the record's times to the present before it is finished.
        if let Some(slot) = self.lost_primary(service)
            && self.open_record(&slot).is_some()
            && let Some(record) = self.failovers.finish(&slot, Some(now))
        {
            events.push(self.recovery_event(&record, node));
        }
    }

    fn open_record_of(&mut self, slot: &SlotId, from: NodeId, outage: Outage) {
        if !self.has_rules(Rules::Recovered) || !self.wants(slot) {
            return;
        }
        let Some(service) = self.services.get(&slot.service) else { return };
        let Some(name) = self.node_name(from) else { return };

        let never_fails_over = matches!(service.spec.mode, Mode::Everywhere | Mode::Job)
            || service.spec.pinned
            || self.home_of(slot).is_some();
        let runs_elsewhere = |placement: &Placement| placement.node != from && placement.is_running();
        let is_served = self.slots.get(slot).is_some_and(|slot| slot.placements.iter().any(runs_elsewhere));
        if never_fails_over || is_served || self.failovers.open.contains_key(slot) {
            return;
        }

        let record = FailoverRecord {
            revision: self.revision,
            slot: slot.clone(),
            cause: outage.cause,
            drill: outage.drill,
            from: name,
            to: None,
            rto: service.spec.rto,
            last_heartbeat: outage.last_heartbeat.map(|at| at.min(self.now)),
            detected: self.now,
            placed: None,
            started: None,
            healthy: None,
        };
        self.failovers.open.insert(slot.clone(), Arc::new(record));
    }

    /// Returns the open record of a slot. Its times are limited to the present, which a clock correction may have set back.
    fn open_record(&mut self, slot: &SlotId) -> Option<&mut FailoverRecord> {
        // `get_mut` would copy the shared nodes of the map even if the key is absent.
        self.failovers.open.get(slot)?;
        let now = self.now;
        let record = Arc::make_mut(self.failovers.open.get_mut(slot)?);

        record.detected = record.detected.min(now);
        let optional_times =
            [&mut record.last_heartbeat, &mut record.placed, &mut record.started, &mut record.healthy];
        for time in optional_times.into_iter().flatten() {
            *time = now.min(*time);
        }
        Some(record)
    }

    pub(super) fn record_placement(&mut self, slot: &SlotId, node: NodeId) {
        let to = self.node_name(node);
        let now = self.now;

        if !self.replica_sets.contains_key(&slot.service)
            && let Some(record) = self.open_record(slot)
        {
            record.to = to;
            record.placed = Some(now);
            record.started = None;
            record.healthy = None;
        }
    }

    pub(super) fn record_observation(&mut self, seen: &Observation, events: &mut Vec<Event>) {
        let is_running = seen.state == InstanceState::Running;
        let current = self.slots.get(&seen.slot).and_then(Slot::current);
        if !is_running && current.is_some_and(|placement| placement.generation == seen.generation) {
            self.reset_healthy(&seen.slot);
        }

        let is_up =
            matches!(seen.state, InstanceState::Starting | InstanceState::Running | InstanceState::Unhealthy);
        if !is_up || !self.failovers.open.contains_key(&seen.slot) {
            return;
        }
        // The record of a promotable service follows its primary, not the reports of its instances.
        if self.replica_sets.contains_key(&seen.slot.service) {
            return;
        }

        let placement = self.slots.get(&seen.slot).and_then(|slot| slot.placement(seen.generation));
        let Some(placement) = placement else { return };
        if placement.phase != Phase::Active {
            return;
        }

        let placed_at = placement.since;
        let running_since = placement.observed.since;
        let must_stay_up = self.has_rules(Rules::V0_3) && self.has_crashed(seen);
        let to = self.node_name(seen.node);
        let now = self.now;
        let Some(record) = self.open_record(&seen.slot) else { return };

        let is_original = to.as_ref() == Some(&record.from) && seen.generation.0 < record.revision.0;
        if is_original {
            // The original instance has returned with its node (R13). It counts only if it is healthy before a replacement.
            if !is_running {
                return;
            }
            record.placed = None;
            record.started = None;
        } else {
            // A replacement may have been placed before the failure, for a planned move.
            record.placed = Some(placed_at.max(record.detected));
            if record.started.is_none() || record.to != to {
                record.started = Some(now);
            }
        }
        record.to = to;

        if !is_running {
            return;
        }
        if must_stay_up {
            // `finish_stable_failovers` ends the record if the instance stays healthy.
            let started = record.started.unwrap_or(record.detected);
            record.healthy = Some(running_since.max(started).min(now));
        } else if let Some(record) = self.failovers.finish(&seen.slot, Some(now)) {
            events.push(self.recovery_event(&record, seen.node));
        }
    }

    /// Whether the observed instance has crashed during its failover, or caused it by crashing.
    fn has_crashed(&self, seen: &Observation) -> bool {
        let Some(record) = self.failovers.open.get(&seen.slot) else { return false };
        let Some(slot) = self.slots.get(&seen.slot) else { return false };

        let replacement_restarted = seen.restarts > 0 && seen.generation.0 >= record.revision.0;
        let has_failed_since = slot.failures.last().is_some_and(|failure| failure.at > record.detected);
        record.cause == FailoverCause::InstanceFailed || replacement_restarted || has_failed_since
    }

    /// Notes that an instance whose failover is still open is down again.
    fn reset_healthy(&mut self, slot: &SlotId) {
        if self.failovers.open.get(slot).is_some_and(|record| record.healthy.is_some())
            && let Some(record) = self.open_record(slot)
        {
            record.healthy = None;
        }
    }

    /// The open failovers whose instances have stayed healthy for [`STABLE_AFTER`] at `now`, and their nodes.
    /// The next command ends them.
    pub fn stable_failovers(&self, now: Timestamp) -> impl Iterator<Item = (&SlotId, NodeId)> {
        let healthy = self.failovers.open.iter().filter(|(_, record)| record.healthy.is_some());
        healthy.filter_map(move |(id, _)| {
            let slot = self.slots.get(id)?;
            let stable = slot.placements.iter().find(|placement| placement.has_run_for(STABLE_AFTER, now))?;
            Some((id, stable.node))
        })
    }

    pub(super) fn finish_stable_failovers(&mut self, events: &mut Vec<Event>) {
        let stable: Vec<_> =
            self.stable_failovers(self.now).map(|(slot, node)| (slot.clone(), node)).collect();

        for (slot, node) in stable {
            let healthy = self.open_record(&slot).and_then(|record| record.healthy);
            if let Some(record) = self.failovers.finish(&slot, healthy) {
                events.push(self.recovery_event(&record, node));
            }
        }
    }

    fn recovery_event(&self, record: &FailoverRecord, node: NodeId) -> Event {
        let took_ms = record.duration().unwrap_or_default().as_millis();
        let missed = match record.rto {
            Some(rto) if record.missed_rto() => format!(", which exceeds its rto of {} ms", rto.as_millis()),
            Some(_) | None => String::new(),
        };

        let slot = &record.slot;
        let name = self.name_of(node);
        let subject = if self.replica_sets.contains_key(&slot.service) {
            format!("the primary of service {}", slot.service)
        } else {
            format!("instance {slot}")
        };

        let message = format!("{subject} recovered on {name} in {took_ms} ms{missed}");
        self.instance_event(EventKind::InstanceRecovered, slot, node, message)
            .with("cause", record.cause.as_str())
            .with("from", &record.from)
            .with("duration_ms", took_ms)
            .with("rto_missed", record.missed_rto())
    }

    /// Ends the records of instances that are no longer wanted.
    pub(super) fn abandon_unwanted_failovers(&mut self) {
        for slot in self.failovers.open.clone().keys() {
            if !self.wants(slot) {
                self.failovers.finish(slot, None);
            }
        }
    }

    pub(super) fn start_drill(&mut self, command: &DrillCommand, events: &mut Vec<Event>) -> Applied {
        if let Some(why) = self.drill_objection() {
            return Err(Refusal::Drill(why));
        }

        match command {
            DrillCommand::Node(session) => self.drill_node(*session, events),
            DrillCommand::Instance { slot, to } => self.drill_instance(slot, *to, events),
        }
    }

    fn drill_node(&mut self, id: SessionId, events: &mut Vec<Event>) -> Applied {
        let node = self.sessions.get(&id).ok_or(Refusal::NoSuchSession(id))?.node;
        if let Some(why) = self.min_ready_obstacle_on(node, self.now) {
            return Err(Refusal::Drill(why));
        }

        self.failovers.drilled = Some((id, self.revision));
        let message = format!("drill: the voters ignore the heartbeats of node {}", self.name_of(node));
        events.push(self.node_event(EventKind::DrillStarted, node, message).with("session", id));
        Ok(Effect::CHANGED)
    }

    fn drill_instance(&mut self, slot: &SlotId, to: NodeId, events: &mut Vec<Event>) -> Applied {
        let is_bound = self.is_pinned(&slot.service)
            || self.home_of(slot).is_some()
            || matches!(
                self.existing_service(&slot.service)?.spec.mode,
                Mode::Everywhere | Mode::Promotable(_) | Mode::Job
            );
        let only_placement =
            self.slots.get(slot).filter(|slot| slot.placements.len() == 1).and_then(Slot::current);
        let running = match only_placement {
            Some(placement) if !is_bound && placement.is_running() && placement.node != to => placement,
            Some(_) | None => {
                return Err(Refusal::Drill(format!("instance {slot} is not running, or cannot fail over")));
            }
        };
        let from = running.node;
        let generation = running.generation;

        let target = Target { node: to, session: self.existing_node(to)?.session };
        if target.session.is_none() {
            return Err(Refusal::Drill(format!("the target node {} is lost", self.name_of(to))));
        }

        self.revoke(slot, generation, Some(target), "a drill killed it", events)
            .map_err(|why| Refusal::Drill(why.to_string()))?;
        let outage = Outage { cause: FailoverCause::Drill, drill: Some(self.revision), last_heartbeat: None };
        self.open_failover(slot, from, outage);

        let message = format!("drill: instance {slot} is killed on {}", self.name_of(from));
        events.push(self.instance_event(EventKind::DrillStarted, slot, from, message));
        Ok(Effect::TOPOLOGY)
    }
}
