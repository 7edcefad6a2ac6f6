//! Keeps instances ready while their hosts replace the sessions that expired during a loss of the quorum (LEASES.md R13).
//!
//! Such an outage ends every lease, so the closing of a session is no evidence that its host has failed. An orphaned instance
//! on an awaited host keeps its observed state until the host opens a session or the leader ends the wait.

use super::{Applied, Effect};
use crate::command::Observation;
use crate::event::Event;
use crate::id::SlotId;
use crate::spec::OnQuorumLoss;
use crate::state::State;
use crate::state::rules::Rules;
use crate::state::slot::{InstanceState, Placement};
use crate::state::task_update::UpdateStage;

impl State {
    pub(super) fn await_hosts(&mut self) -> Applied {
        self.require_rules(Rules::V0_3)?;

        let hosts: Vec<_> = self.live_sessions().map(|session| session.node).collect();
        self.awaited_hosts.extend(hosts);
        Ok(Effect::CHANGED)
    }

    /// The instances of the hosts that have not returned are lost.
    pub(super) fn stop_awaiting_hosts(&mut self) -> Effect {
        if self.awaited_hosts.is_empty() {
            return Effect::NONE;
        }

        let now = self.now;
        for node in std::mem::take(&mut self.awaited_hosts) {
            let mut kept_ready = Vec::new();
            for (slot, placement) in self.placements_on(node) {
                if placement.session.is_none() && placement.observed.state == InstanceState::Running {
                    kept_ready.push((slot.clone(), placement.generation));
                }
            }

            for (slot, generation) in kept_ready {
                self.edit_placement(&slot, generation, |placement| {
                    placement.observed.state = InstanceState::Lost;
                    placement.observed.since = now;
                });
            }
        }
        Effect::TOPOLOGY
    }

    /// Whether an instance was last seen running on an awaited host, and does not stop when its lease expires.
    pub(in crate::state) fn is_presumed_running(&self, slot: &SlotId, placement: &Placement) -> bool {
        self.awaited_hosts.contains(&placement.node)
            && placement.observed.state == InstanceState::Running
            && !placement.is_revoking()
            && self.services.get(&slot.service).is_some_and(|service| {
                let spec = service.declaration_of(placement);
                !spec.mode.needs_lease() && spec.on_quorum_loss == OnQuorumLoss::Continue
            })
    }

    /// Repeats the last report of an instance that its guard still runs, so that it is ready without a gap. The agent corrects
    /// the report if the instance's health has changed.
    pub(super) fn repeat_observation(&mut self, slot: &SlotId, last: &Placement, events: &mut Vec<Event>) {
        // Only the agent can confirm that it has stopped the tasks of an update.
        if last.update.as_ref().is_some_and(|update| update.stage == UpdateStage::Stopping) {
            self.edit_placement(slot, last.generation, |placement| {
                placement.observed = last.observed.clone()
            });
            return;
        }

        let observed = self.observe(&last_observation(slot, last), events);
        debug_assert!(observed.is_ok(), "the placement was read from the slot");
    }
}

/// The report that would lead to the recorded state of a placement.
pub(super) fn last_observation(slot: &SlotId, placement: &Placement) -> Observation {
    Observation {
        slot: slot.clone(),
        node: placement.node,
        generation: placement.generation,
        state: placement.observed.state,
        restarts: placement.observed.restarts,
        message: placement.observed.message.clone(),
        restarted_for: None,
        updated: placement.updated(),
    }
}
