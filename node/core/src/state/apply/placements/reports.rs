//! Applies the reports of guards and agents on placements.

use std::time::Duration;

use crate::command::{Observation, StopCause, Stopped};
use crate::event::{Event, EventKind};
use crate::id::{Generation, SlotId};
use crate::refusal::Refusal;
use crate::state::State;
use crate::state::apply::failovers::Outage;
use crate::state::apply::{Applied, Effect};
use crate::state::crash_loop::CrashReport;
use crate::state::failover::FailoverCause;
use crate::state::rules::Rules;
use crate::state::slot::{Failure, InstanceState, KEPT_FAILURES, Observed, Phase, Placement};
use crate::state::task_update::UpdateStage;

impl State {
    pub(in crate::state::apply) fn stopped(&mut self, stopped: &Stopped, events: &mut Vec<Event>) -> Applied {
        let slot = &stopped.slot;
        let stale = || Refusal::StaleReport { slot: slot.clone(), node: stopped.node };
        let placement = self.held(slot, stopped.generation).map_err(|_| stale())?.clone();
        let session_differs = self.is_bound_to_lease(slot) && placement.session != stopped.session;
        if placement.node != stopped.node || session_differs || !self.is_from_holding_guard(stopped) {
            return Err(stale());
        }

        let is_successor_on_trial = self.is_trial(&slot.service, Some(&placement));
        self.forget_placement(slot, stopped.generation);

        if self.job(&slot.service).is_some() {
            self.stop_attempt(stopped, &placement, events);
        } else {
            self.record_stop(stopped, &placement, events);
            self.complete_move(slot, &placement, is_successor_on_trial, events);
        }

        self.finish_removal(&slot.service, events);
        Ok(Effect::TOPOLOGY)
    }

    /// Reports a stop in an event, or handles it as a failure.
    fn record_stop(&mut self, stopped: &Stopped, placement: &Placement, events: &mut Vec<Event>) {
        let slot = &stopped.slot;
        let host = self.name_of(stopped.node);
        let message = match &stopped.why {
            StopCause::Revoked | StopCause::Finished(_) => format!("instance {slot} stopped on {host}"),
            StopCause::Killed { message } => format!("instance {slot} stopped on {host}: {message}"),
            StopCause::Failed { message, restarts } => {
                self.handle_failed_stop(stopped, placement, message, *restarts, events);
                return;
            }
        };

        let event = self.instance_event(EventKind::InstanceStopped, slot, stopped.node, message);
        events.push(event.with("generation", stopped.generation));
    }

    /// Handles an instance that its host has given up.
    fn handle_failed_stop(
        &mut self,
        stopped: &Stopped,
        placement: &Placement,
        message: &str,
        restarts: u32,
        events: &mut Vec<Event>,
    ) {
        let slot = &stopped.slot;
        self.remember_failure(stopped, message, restarts, events);
        let report = CrashReport::given_up(stopped.node, restarts, message);
        self.record_crashes(slot, &placement.observed, &report);

        // A replacement that fails while its predecessor still runs causes no outage.
        let remaining = self.slots.get(slot).map_or(&[][..], |entry| &entry.placements);
        let is_still_served = self.has_rules(Rules::V0_2) && remaining.iter().any(Placement::is_running);
        if !is_still_served {
            let outage = Outage { cause: FailoverCause::InstanceFailed, drill: None, last_heartbeat: None };
            self.open_failover(slot, stopped.node, outage);
        }

        // The rollout is evaluated first, because its outcome decides which version the slot runs next.
        self.evaluate_rollout(slot, placement, message, events);
        self.forget_failure_of_other_version(slot, placement);
    }

    /// Places the slot on the target of the placement that has stopped, if it had one.
    fn complete_move(&mut self, slot: &SlotId, stopped: &Placement, on_trial: bool, events: &mut Vec<Event>) {
        let Phase::Revoking { target: Some(target), .. } = stopped.phase else { return };

        // The target may have been lost or taken by another instance meanwhile. The slot then stays vacant until the
        // scheduler places it.
        if let Err(why) = self.arrive(slot, stopped.node, target, &stopped.reason, events) {
            let message = format!("instance {slot} could not move as planned: {why}");
            events.push(self.service_event(EventKind::PlanRefused, &slot.service, message));
            return;
        }

        // `place` could not see the outdated predecessor, which was already removed. The previous version needs no trial.
        if on_trial {
            let placed = Generation(self.revision.0);
            let fallback = self.services.get(&slot.service).and_then(|service| service.progress.fallback);
            self.edit_placement(slot, placed, |placement| {
                placement.on_trial = Some(placement.made) != fallback;
            });
        }
    }

    fn is_bound_to_lease(&self, slot: &SlotId) -> bool {
        self.is_exclusive(&slot.service) || self.is_primary(slot)
    }

    /// R10: only the guard that holds the session can know that an exclusive slot has stopped. The guard of a cloned host, or
    /// one with another data directory, runs nothing for the slot and would wrongly free it.
    fn is_from_holding_guard(&self, stopped: &Stopped) -> bool {
        if !self.has_rules(Rules::V0_1B) || !self.is_bound_to_lease(&stopped.slot) {
            return true;
        }

        let Some(session) = stopped.session.and_then(|id| self.sessions.get(&id)) else { return false };
        stopped.guard_boot == Some(session.guard_boot)
    }

    fn remember_failure(&mut self, stopped: &Stopped, message: &str, restarts: u32, events: &mut Vec<Event>) {
        // Failures of an unwanted slot are not stored, because they would prevent the removal of its service.
        if self.wants(&stopped.slot) {
            let failure = Failure {
                node: stopped.node,
                at: self.now,
                message: message.to_owned(),
                is_resolved: false,
                restarts: self.has_rules(Rules::V0_4).then_some(restarts),
            };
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
        let is_restarted = self.has_rules(Rules::V0_1B) && old.restarts != seen.restarts;
        let since = if old.state == seen.state && !is_restarted { old.since } else { self.now };
        let observed =
            Observed { state: seen.state, since, restarts: seen.restarts, message: seen.message.clone() };

        // An update that is stopping tasks waits for this report, even if it changes nothing else.
        let is_awaited =
            placement.update.as_ref().is_some_and(|update| update.stage == UpdateStage::Stopping);
        if observed == old && !is_awaited {
            return Ok(Effect::NONE);
        }

        let before = placement.clone();
        self.observed = self.revision;
        self.edit_placement(&seen.slot, seen.generation, |placement| {
            placement.observed = observed;
            if let Some(update) = &mut placement.update {
                update.observe(seen.state);
            }
        });

        if old.state != seen.state || old.restarts != seen.restarts {
            events.push(self.observation_event(seen, old.restarts));
        }
        if seen.state == InstanceState::Running {
            self.resolve_failure(&seen.slot, seen.node);
        }
        self.record_observation(seen, events);
        self.observe_crashes(seen, &old);

        let ends_rollout = self.evaluate_observation(seen, &before, events);
        Ok(if ends_rollout { Effect::TOPOLOGY } else { Effect::CHANGED })
    }

    /// Only the current placement counts: a predecessor that still runs must not end the crash loop of its replacement.
    fn observe_crashes(&mut self, seen: &Observation, before: &Observed) {
        let current = self.slots.get(&seen.slot).and_then(|slot| slot.current());
        if current.is_none_or(|placement| placement.generation != seen.generation) {
            return;
        }

        let failure = if seen.state == InstanceState::Failed { seen.message.as_deref() } else { None };
        let report = CrashReport {
            node: seen.node,
            state: seen.state,
            restarts: seen.restarts,
            cause: failure.or(seen.restarted_for.as_deref()),
            is_final: false,
        };
        self.record_crashes(&seen.slot, before, &report);
    }

    /// Evaluates an observation for the service's rollout, and returns whether it ends the rollout.
    fn evaluate_observation(
        &mut self,
        seen: &Observation,
        before: &Placement,
        events: &mut Vec<Event>,
    ) -> bool {
        let trial_time =
            self.services.get(&seen.slot.service).map_or(Duration::ZERO, |service| service.trial_time());
        if before.on_trial && before.has_run_for(trial_time, self.now) {
            self.edit_placement(&seen.slot, seen.generation, |placement| placement.on_trial = false);
        }

        // Only a failure or a restart counts against the rollout.
        let why = match seen.state {
            InstanceState::Failed | InstanceState::Unhealthy => {
                seen.message.clone().unwrap_or_else(|| format!("it is {}", seen.state.as_str()))
            }
            InstanceState::Placed
            | InstanceState::Starting
            | InstanceState::Running
            | InstanceState::Stopping
            | InstanceState::Stopped
            | InstanceState::Lost => {
                if seen.restarts <= before.observed.restarts {
                    return false;
                }
                let why = self.restarted_for(seen).or(seen.message.as_ref());
                why.map_or("it had to be restarted", String::as_str).to_owned()
            }
        };
        self.evaluate_rollout(&seen.slot, before, &why, events)
    }

    /// Returns the cause of the last restart. It is ignored below feature level 5, because older agents do not read it.
    fn restarted_for<'a>(&self, seen: &'a Observation) -> Option<&'a String> {
        if !self.has_rules(Rules::V0_1B) {
            return None;
        }
        seen.restarted_for.as_ref()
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

        let mut details = Vec::new();
        // The message of a failed instance already contains the cause of its last restart.
        if seen.restarts > restarts_before
            && let Some(why) = self.restarted_for(seen)
            && seen.message.as_ref().is_none_or(|message| !message.contains(why.as_str()))
        {
            details.push(format!("it was restarted: {why}"));
        }
        if let Some(message) = &seen.message {
            details.push(message.clone());
        }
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
