//! Begins a [`TaskUpdate`].

use super::StepResult;
use crate::event::{Event, EventKind};
use crate::id::{Generation, SlotId, TaskName};
use crate::state::State;
use crate::state::slot::{InstanceState, Observed};
use crate::state::task_update::{TaskUpdate, UpdateStage};

impl State {
    pub(super) fn update_tasks(
        &mut self,
        slot: &SlotId,
        generation: Generation,
        events: &mut Vec<Event>,
    ) -> StepResult {
        let placement = self.held(slot, generation)?;
        let tasks = self.tasks_to_update(slot, placement).ok_or("all of its tasks must restart")?;
        let keeps_clients =
            placement.is_running() || placement.update.as_ref().is_some_and(|update| update.keeps_clients);
        let node = placement.node;

        let names: Vec<&str> = tasks.iter().map(TaskName::as_str).collect();
        let message = format!("restarting only {}", names.join(", "));
        let text = format!("instance {slot} is being updated on {}: {message}", self.name_of(node));
        let event = self.instance_event(EventKind::InstanceChanged, slot, node, text);
        events.push(event.with("generation", generation));

        let now = self.now;
        let made = self.current_spec_revision(&slot.service);
        let update =
            TaskUpdate { revision: self.revision, tasks, stage: UpdateStage::Stopping, keeps_clients };
        self.edit_placement(slot, generation, |placement| {
            placement.observed =
                Observed { state: InstanceState::Starting, since: now, restarts: 0, message: Some(message) };
            placement.since = now;
            placement.made = made;
            placement.on_trial = true;
            placement.update = Some(Box::new(update));
        });

        self.observed = self.revision;
        self.limit_fallback(&slot.service);
        self.evaluate_needs_of(&slot.service, events);
        Ok(())
    }
}
