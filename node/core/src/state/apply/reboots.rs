//! Applies a host's request for its turn to reboot.

use super::{Applied, Effect};
use crate::command::DrainOptions;
use crate::event::{Event, EventKind};
use crate::id::NodeId;
use crate::state::State;
use crate::state::reboot::{Reboot, RebootStage};

impl State {
    /// Grants the turn and drains the node, or records that it waits. A forced drain does not wait.
    pub(super) fn drain_for_reboot(
        &mut self,
        id: NodeId,
        options: DrainOptions,
        events: &mut Vec<Event>,
    ) -> Applied {
        let node = self.existing_node(id)?;
        let now = self.now;
        let stage = self.reboot_stage(node, now);
        let has_booted = node.reboot.is_some_and(|reboot| self.has_booted_since(id, &reboot));
        if stage == Some(RebootStage::Rebooting) && !has_booted {
            return Ok(Effect::NONE);
        }
        let obstacles = self.reboot_obstacles(now);
        let obstacle = if options.force { None } else { self.reboot_obstacle(&obstacles, node, now) };
        let name = node.name.clone();
        let guard_boot = self.guard_boot_of(id);
        let record = |stage| Some(Reboot { stage, since: now, guard_boot });
        match obstacle {
            Some(_) if stage == Some(RebootStage::Waiting) => Ok(Effect::NONE),
            Some(cause) => {
                self.edit_node(id, |node| node.reboot = record(RebootStage::Waiting));
                let message = format!("node {name} waits for its turn to reboot: {cause}");
                events.push(self.node_event(EventKind::NodeChanged, id, message));
                Ok(Effect::CHANGED)
            }
            None => {
                self.edit_node(id, |node| {
                    node.reboot = record(RebootStage::Rebooting);
                    node.start_drain(options, now);
                });
                let ignored = obstacles.iter().find(|obstacle| obstacle.node != Some(id));
                let although = ignored.map(|it| format!(", although {}", it.cause)).unwrap_or_default();
                let message = format!("node {name} is being drained for its reboot{although}");
                events.push(self.node_event(EventKind::DrainStarted, id, message));
                Ok(Effect::TOPOLOGY)
            }
        }
    }
}
