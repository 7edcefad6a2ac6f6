//! Applies the reports of guards and agents on placements.

use std::time::Duration;

use crate::command::{Observation, StopCause, Stopped};
use crate::event::{Event, EventKind};
use crate::id::{Generation, SlotId};
use crate::refusal::Refusal;
use crate::state::apply::failovers::Outage;
use crate::state::apply::{Applied, Effect};
use crate::state::crash_loop::CrashReport;
use crate::state::failover::FailoverCause;
use crate::state::slot::{Failure, InstanceState, KEPT_FAILURES, Observed, Phase, Placement};
use crate::state::task_update::UpdateStage;
use crate::state::{State, features};

impl State {
    pub(in crate::state::apply) fn stopped(&mut self, stopped: &Stopped, events: &mut Vec<Event>) -> Applied {
        let stale = || Refusal::StaleReport { slot: stopped.slot.clone(), node: stopped.node };
        let placement = self.held(&stopped.slot, stopped.generation).map_err(|_| stale())?.clone();
        let session_differs = self.is_bound_to_lease(&stopped.slot) && placement.session != stopped.session;
        if placement.node != stopped.node || session_differs || !self.is_from_holding_guard(stopped) {
            return Err(stale());
        }
        let on_trial = self.is_trial(&stopped.slot.service, Some(&placement));
        self.forget_placement(&stopped.slot, stopped.generation);
        if self.job(&stopped.slot.service).is_some() {
            self.stop_attempt(stopped, &placement, events);
            self.finish_removal(&stopped.slot.service, events);
            return Ok(Effect::TOPOLOGY);
        }
        let name = self.name_of(stopped.node);
        let in_order = match &stopped.why {
            StopCause::Revoked | StopCause::Finished(_) => {
                Some(format!("instance {} stopped on {name}", stopped.slot))
            }
            StopCause::Killed { message } => {
                Some(format!("instance {} stopped on {name}: {message}", stopped.slot))
            }
            StopCause::Failed { message, restarts } => {
                self.remember_failure(stopped, message, *restarts, events);
                let report = CrashReport::given_up(stopped.node, *restarts, message);
                self.record_crashes(&stopped.slot, &placement.observed, &report);
                let outage =
                    Outage { cause: FailoverCause::InstanceFailed, drill: None, last_heartbeat: None };
                // A replacement that fails while its predecessor still runs causes no outage.
                let remaining = self.slots.get(&stopped.slot).map_or(&[][..], |slot| &slot.placements);
                if !self.has_features(features::LEVEL_12_ENDPOINTS)
                    || !remaining.iter().any(Placement::is_running)
                {
                    self.open_failover(&stopped.slot, stopped.node, outage);
                }
                self.evaluate_rollout(&stopped.slot, &placement, message, events);
                self.forget_failure_of_other_version(&stopped.slot, &placement);
                None
            }
        };
        events.extend(in_order.map(|message| {
            self.instance_event(EventKind::InstanceStopped, &stopped.slot, stopped.node, message)
                .with("generation", stopped.generation)
        }));
        if let Phase::Revoking { target: Some(target), .. } = placement.phase {
            // The target may have been lost or taken by another instance meanwhile. The slot then stays vacant until the
            // scheduler places it.
            if let Err(why) = self.arrive(&stopped.slot, stopped.node, target, &placement.reason, events) {
                let message = format!("instance {} could not move as planned: {why}", stopped.slot);
                events.push(self.service_event(EventKind::PlanRefused, &stopped.slot.service, message));
            } else if on_trial {
                let placed = Generation(self.revision.0);
                let service = self.services.get(&stopped.slot.service);
                let fallback = service.and_then(|service| service.progress.fallback);
                self.edit_placement(&stopped.slot, placed, |p| p.on_trial = Some(p.made) != fallback);
            }
        }
        self.finish_removal(&stopped.slot.service, events);
        Ok(Effect::TOPOLOGY)
    }

    fn is_bound_to_lease(&self, slot: &SlotId) -> bool {
        self.is_exclusive(&slot.service) || self.is_primary(slot)
    }

    /// R10: only the guard that holds the session can know that an exclusive slot has stopped. The guard of a cloned host, or
    /// one with another data directory, runs nothing for the slot and would wrongly free it.
    fn is_from_holding_guard(&self, stopped: &Stopped) -> bool {
        if !self.has_features(features::LEVEL_3_STRICT_APPLY) || !self.is_bound_to_lease(&stopped.slot) {
            return true;
        }
        let holder = stopped.session.and_then(|id| self.sessions.get(&id)).map(|session| session.guard_boot);
        holder.is_some() && holder == stopped.guard_boot
    }

    fn remember_failure(&mut self, stopped: &Stopped, message: &str, restarts: u32, events: &mut Vec<Event>) {
        // Failures of an unwanted slot are not stored, because they would prevent the removal of its service.
        if self.wants(&stopped.slot) {
            let restarts = self.has_features(features::LEVEL_15_PROBES).then_some(restarts);
            let node = stopped.node;
            let message = message.to_owned();
            let failure = Failure { node, at: self.now, message, is_resolved: false, restarts };
            let slot = self.slots.entry(stopped.slot.clone()).or_default();
            slot.failures.push(failure);
            if slot.failures.len() > KEPT_FAILURES {
                slot.failures.remove(0);
            }
        }
        let text = format!("instance {} failed on {}: {message}", stopped.slot, self.name_of(stopped.node));
        events.push(
            self.instance_event(EventKind::InstanceFailed, &stopped.slot, stopped.node, text)
                .with("generation", stopped.generation)
                .with("error", message),
        );
    }

    pub(in crate::state::apply) fn observe(
        &mut self,
        seen: &Observation,
        events: &mut Vec<Event>,
    ) -> Applied {
        let stale = || Refusal::StaleReport { slot: seen.slot.clone(), node: seen.node };
        let placement = self.held(&seen.slot, seen.generation).map_err(|_| stale())?;
        if placement.node != seen.node || placement.updated() != seen.updated {
            return Err(stale());
        }
        let old = placement.observed.clone();
        // A restart resets `since`, even if the state is unchanged.
        let is_restarted = self.has_features(features::LEVEL_4_TASK_OPTIONS) && old.restarts != seen.restarts;
        let since = if old.state == seen.state && !is_restarted { old.since } else { self.now };
        let observed =
            Observed { state: seen.state, since, restarts: seen.restarts, message: seen.message.clone() };
        let is_awaited =
            placement.update.as_ref().is_some_and(|update| update.stage == UpdateStage::Stopping);
        if observed == old && !is_awaited {
            return Ok(Effect::NONE);
        }
        let before = placement.clone();
        self.observed = self.revision;
        let has_changed = old.state != seen.state || old.restarts != seen.restarts;
        self.edit_placement(&seen.slot, seen.generation, |p| {
            p.observed = observed;
            p.update.iter_mut().for_each(|update| update.observe(seen.state));
        });
        if has_changed {
            events.push(self.observation_event(seen, old.restarts));
        }
        if seen.state == InstanceState::Running {
            self.resolve_failure(&seen.slot, seen.node);
        }
        self.record_observation(seen, events);
        self.observe_crashes(seen, &old);
        let ended = self.evaluate_observation(seen, &before, events);
        Ok(if ended { Effect::TOPOLOGY } else { Effect::CHANGED })
    }

    /// Only the current placement counts: a predecessor that still runs must not end the crash loop of its replacement.
    fn observe_crashes(&mut self, seen: &Observation, before: &Observed) {
        let current = self.slots.get(&seen.slot).and_then(|slot| slot.current());
        if current.is_some_and(|p| p.generation == seen.generation) {
            let failure = seen.message.as_deref().filter(|_| seen.state == InstanceState::Failed);
            let cause = failure.or(seen.restarted_for.as_deref());
            let node = seen.node;
            let state = seen.state;
            let restarts = seen.restarts;
            self.record_crashes(
                &seen.slot,
                before,
                &CrashReport { node, state, restarts, cause, is_final: false },
            );
        }
    }

    /// Evaluates an observation for the service's rollout, and returns whether it ends the rollout.
    fn evaluate_observation(
        &mut self,
        seen: &Observation,
        before: &Placement,
        events: &mut Vec<Event>,
    ) -> bool {
        let trial_time = self.services.get(&seen.slot.service).map_or(Duration::ZERO, |it| it.trial_time());
        if before.on_trial && before.has_run_for(trial_time, self.now) {
            self.edit_placement(&seen.slot, seen.generation, |p| p.on_trial = false);
        }
        let restarted = seen.restarts > before.observed.restarts;
        let why = match seen.state {
            InstanceState::Failed | InstanceState::Unhealthy => seen.message.clone(),
            InstanceState::Placed
            | InstanceState::Starting
            | InstanceState::Running
            | InstanceState::Stopping
            | InstanceState::Stopped
            | InstanceState::Lost => {
                if !restarted {
                    return false;
                }
                let why = self.restarted_for(seen).or(seen.message.as_ref());
                Some(why.map_or("it had to be restarted", String::as_str).to_owned())
            }
        };
        let why = why.unwrap_or_else(|| format!("it is {}", seen.state.as_str()));
        self.evaluate_rollout(&seen.slot, before, &why, events)
    }

    /// Returns the cause of the last restart. It is ignored below feature level 5, because older agents do not read it.
    fn restarted_for<'a>(&self, seen: &'a Observation) -> Option<&'a String> {
        seen.restarted_for.as_ref().filter(|_| self.has_features(features::LEVEL_5_HOST_PROBES))
    }

    pub(in crate::state::apply) fn observation_event(
        &self,
        seen: &Observation,
        restarts_before: u32,
    ) -> Event {
        let kind = if seen.state == InstanceState::Running {
            EventKind::InstanceRunning
        } else {
            EventKind::InstanceChanged
        };
        let restarted = self.restarted_for(seen).filter(|_| seen.restarts > restarts_before);
        // The message of a failed instance already contains the cause of its last restart.
        let is_new =
            |why: &&String| seen.message.as_ref().is_none_or(|message| !message.contains(why.as_str()));
        let restarted = restarted.filter(is_new).map(|why| format!("it was restarted: {why}"));
        let details: Vec<String> = restarted.into_iter().chain(seen.message.clone()).collect();
        let detail = if details.is_empty() { String::new() } else { format!(": {}", details.join("; ")) };
        let verb = if seen.state == InstanceState::Failed { "" } else { "is " };
        let slot = &seen.slot;
        let state = seen.state.as_str();
        let node = self.name_of(seen.node);
        let message = format!("instance {slot} {verb}{state} on {node}{detail}");
        self.instance_event(kind, &seen.slot, seen.node, message)
            .with("generation", seen.generation)
            .with("state", seen.state.as_str())
            .with("restarts", seen.restarts)
    }
}
