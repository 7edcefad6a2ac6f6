//! Automatic changes of a count: the decisions of the autoscaler with its pause, and the growth of databases.

use std::sync::Arc;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::ServiceName;
use crate::refusal::Refusal;
use crate::spec::Mode;
use crate::state::State;
use crate::state::scaling::{MAX_REASON_BYTES, ScalingCommand};

impl State {
    pub(super) fn change_scaling(
        &mut self,
        name: &ServiceName,
        command: &ScalingCommand,
        events: &mut Vec<Event>,
    ) -> Applied {
        let service = self.existing_service(name)?;
        let (Some(scale), Mode::Replicated { count }) = (&service.spec.scale, service.spec.mode) else {
            let why =
                format!("service {name} has no [service.scale]; add it to the service file and apply that");
            return Err(Refusal::InvalidSetting { object: "autoscaling request", why });
        };
        let bounded = |count: u32| count.max(scale.min).min(scale.max);
        match command {
            ScalingCommand::Set { reason, .. } if reason.len() > MAX_REASON_BYTES => {
                Err(Refusal::Limit { resource: "bytes in the reason for scaling", limit: MAX_REASON_BYTES })
            }
            ScalingCommand::Set { from, to, reason } => {
                let is_current =
                    *from == count && bounded(*to) == *to && service.wanted && !service.is_scaling_paused;
                Ok(if is_current { self.autoscale(name, count, *to, reason, events) } else { Effect::NONE })
            }
            ScalingCommand::Resume => {
                let to = bounded(count);
                if !self.pause_scaling(name, false, events) {
                    return Ok(Effect::NONE);
                }
                self.autoscale(name, count, to, "the count was outside its bounds", events);
                Ok(Effect::TOPOLOGY)
            }
        }
    }

    fn autoscale(
        &mut self,
        name: &ServiceName,
        from: u32,
        to: u32,
        reason: &str,
        events: &mut Vec<Event>,
    ) -> Effect {
        if from == to {
            return Effect::NONE;
        }
        let Ok(service) = self.existing_service_mut(name) else { return Effect::NONE };

        // `declared` stays, so that `apply --if-revision` fails only after a change by an operator.
        Arc::make_mut(&mut service.spec).mode = Mode::Replicated { count: to };
        let message = format!("service {name} was scaled automatically from {from} to {to}: {reason}");
        let event = self.service_event(EventKind::ServiceScaled, name, message);
        events.push(event.with("from", from).with("to", to).with("reason", reason));
        Effect::TOPOLOGY
    }

    /// Raises the count of a database if that is due, and returns whether it was. The quorum follows as the standbys catch up (P10).
    pub(super) fn grow_database(&mut self, name: &ServiceName, events: &mut Vec<Event>) -> bool {
        let Some(to) = self.due_count(name, self.now) else { return false };
        let Ok(service) = self.existing_service_mut(name) else { return false };
        let Mode::Promotable(replication) = service.spec.mode else { return false };
        Arc::make_mut(&mut service.spec).set_count(to);

        let from = replication.count;
        let reason = "further hosts can run it";
        let message = format!("service {name} was scaled automatically from {from} to {to}: {reason}");
        let event = self.service_event(EventKind::ServiceScaled, name, message);
        events.push(event.with("from", from).with("to", to).with("reason", reason));
        true
    }

    /// Lowers a derived count after an operator has removed a node with a copy, if no other node could replace it.
    pub(super) fn lower_derived_count(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some(to) = self.count_after_removal(name) else { return };
        let Ok(service) = self.existing_service_mut(name) else { return };
        let Mode::Promotable(replication) = service.spec.mode else { return };
        Arc::make_mut(&mut service.spec).set_count(to);

        let from = replication.count;
        let reason = "a host was removed";
        let message = format!("service {name} was scaled automatically from {from} to {to}: {reason}");
        let event = self.service_event(EventKind::ServiceScaled, name, message);
        events.push(event.with("from", from).with("to", to).with("reason", reason));
    }

    /// Gives a `confirmed_by = 0` that nobody has chosen the default, in the current spec and in those of a rollback.
    pub(super) fn confirm_commits_by_default(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some(service) = self.services.get(name) else { return };
        let was_ambiguous = service.spec.has_ambiguous_zero();
        if !was_ambiguous && !service.former.iter().any(|former| former.spec.has_ambiguous_zero()) {
            return;
        }
        let Ok(service) = self.existing_service_mut(name) else { return };
        let former = service.former.iter_mut().map(|former| &mut former.spec);
        for spec in former.chain([&mut service.spec]) {
            Arc::make_mut(spec).resolve_ambiguous_zero();
        }
        if was_ambiguous {
            let message = format!(
                "service {name}: commits now wait for a standby; to turn that off, apply confirmed_by = 0"
            );
            events.push(self.service_event(EventKind::ReplicationChanged, name, message));
        }
    }

    /// Pauses or resumes autoscaling, if the service has it. Returns whether that changed anything.
    pub(super) fn pause_scaling(&mut self, name: &ServiceName, pause: bool, events: &mut Vec<Event>) -> bool {
        if self.services.get(name).is_none_or(|s| s.spec.scale.is_none() || s.is_scaling_paused == pause) {
            return false;
        }
        if let Ok(service) = self.existing_service_mut(name) {
            service.is_scaling_paused = pause;
        }
        let message =
            format!("autoscaling of service {name} was {}", if pause { "paused" } else { "resumed" });
        events.push(self.service_event(EventKind::AutoscalingChanged, name, message).with("paused", pause));
        true
    }
}
