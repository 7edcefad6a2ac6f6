//! Reports the loss and the return of a node whose expired session stays open (LEASES.md R29).
//!
//! The session keeps its placements, so no safety rule is affected. Operators and clients see the same as after a close.

use std::sync::Arc;

use super::awaited_hosts::last_observation;
use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{NodeId, SessionId, SlotId};
use crate::refusal::Refusal;
use crate::spec::OnQuorumLoss;
use crate::state::State;
use crate::state::node::LostCause;
use crate::state::rules::Rules;
use crate::state::session::{Contact, DeferredClose};
use crate::state::slot::{InstanceState, Placement, Slot};
use crate::time::Timestamp;

impl State {
    /// The state for status output and simulations, in which every deferred close has happened.
    #[must_use]
    pub fn reported(self: Arc<Self>) -> Arc<Self> {
        if self.sessions.values().all(|session| session.deferred_close.is_none()) {
            return self;
        }

        let mut state = Self::clone(&self);
        let mut events = Vec::new();
        for session in self.sessions.values() {
            if let Some(deferred) = session.deferred_close {
                state.now = deferred.since;
                state.close_session(session.id, LostCause::Silent, None, &mut events);
                state.advance_replica_sets(&mut events);
                state.keep_runs_of(&self, session.node);
            }
        }

        state.now = self.now;
        Arc::new(state)
    }

    /// Undoes the end of the runs on a node whose close is only simulated. They may still succeed, and a client that waits for a
    /// result must not be told otherwise.
    fn keep_runs_of(&mut self, actual: &Self, node: NodeId) {
        for (id, placement) in actual.placements_on(node) {
            let Some(job) = actual.services.get(&id.service).filter(|service| service.job.is_some()) else {
                continue;
            };

            let mut suspended = Placement { session: None, ..placement.clone() };
            suspended.observed.state = InstanceState::Lost;
            suspended.observed.message =
                Some("the run continues if its host returns within suspend_for".to_owned());

            self.services.insert(id.service.clone(), Arc::clone(job));
            self.slots.insert(id.clone(), Slot { placements: vec![suspended], ..Slot::default() });
        }
    }

    /// Reports the node as lost, and leaves its session open.
    pub(super) fn defer_close(
        &mut self,
        id: SessionId,
        last_heartbeat: Option<Timestamp>,
        events: &mut Vec<Event>,
    ) -> Applied {
        // The copy precedes the deferral, because the close of a deferred session does not report the loss again.
        let mut simulated = self.clone();

        let session = self.sessions.get_mut(&id).ok_or(Refusal::NoSuchSession(id))?;
        if session.deferred_close.is_some() || session.contact == Contact::Restarted {
            return Ok(Effect::NONE);
        }
        session.deferred_close = Some(DeferredClose { since: self.now, is_cancelled: false });

        // Nothing is placed on the host, and nothing waits for a response from its agent.
        session.contact = Contact::Overdue;
        session.agent_gone = Some(self.now);
        session.agent_not_replicating = false;
        self.awaited_hosts.remove(&session.node);

        // Of a real close, only the failover records and the events about the loss take effect.
        let mut simulated_events = Vec::new();
        simulated.close_session(id, LostCause::Silent, last_heartbeat, &mut simulated_events);
        simulated.advance_replica_sets(&mut simulated_events);

        self.failovers.open = simulated.failovers.open;
        simulated_events.retain(|event| {
            matches!(event.kind, EventKind::NodeLost | EventKind::InstanceLost | EventKind::PrimaryLost)
        });
        events.append(&mut simulated_events);
        Ok(Effect::TOPOLOGY)
    }

    /// Whether an earlier entry has reported that the only copy of a database was lost with this node.
    pub(super) fn is_loss_reported(&self, slot: &SlotId, node: NodeId) -> bool {
        self.has_rules(Rules::V0_5)
            && !self.is_live(node)
            && self.failovers.open.get(slot).is_some_and(|record| record.revision < self.revision)
    }

    pub(super) fn cancel_deferral(&mut self, id: SessionId) -> Effect {
        match self.sessions.get_mut(&id).and_then(|session| session.deferred_close.as_mut()) {
            Some(deferred) if !deferred.is_cancelled => {
                deferred.is_cancelled = true;
                Effect::TOPOLOGY
            }
            Some(_) | None => Effect::NONE,
        }
    }

    /// Marks the instances that the guard has killed since the node was `lost` as starting. The agent reports any difference
    /// from the recorded state, so it also corrects a wrong mark. The exit of a primary has its own report.
    fn mark_killed_instances(&mut self, node: NodeId, lost: Timestamp) {
        let now = self.now;
        let mut instances = Vec::new();
        for (slot, placement) in self.placements_on(node) {
            if let Some(service) = self.services.get(&slot.service) {
                instances.push((slot, placement, service.declaration_of(placement)));
            }
        }

        // The session would have ended with the longest suspension, so that one has not expired.
        let longest = instances.iter().map(|(_, _, spec)| spec.suspension_limit()).max().unwrap_or_default();

        let mut killed = Vec::new();
        for (slot, placement, spec) in instances {
            let limit = spec.suspension_limit();
            let has_expired = limit < longest && limit <= now.since(lost);
            let ends_with_lease = spec.on_quorum_loss == OnQuorumLoss::Stop && !spec.mode.is_promotable();
            let runs_since_before_loss = placement.is_running() && placement.observed.since <= lost;
            if has_expired && ends_with_lease && runs_since_before_loss {
                killed.push((slot.clone(), placement.generation));
            }
        }

        for (slot, generation) in killed {
            self.observed = self.revision;
            self.edit_placement(&slot, generation, |placement| {
                placement.observed.state = InstanceState::Starting;
                placement.observed.since = now;
            });
        }
    }

    /// Ends the loss of a node whose heartbeats arrive again. Its agent reports only changes, so the last reports count.
    pub(super) fn report_return(&mut self, id: SessionId, events: &mut Vec<Event>) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let Some(deferred) = session.deferred_close.take() else { return };
        session.agent_gone = None;

        let node = session.node;
        self.mark_killed_instances(node, deferred.since);
        events.push(self.alive_event(node, id));

        let observations: Vec<_> =
            self.placements_on(node).map(|(slot, placement)| last_observation(slot, placement)).collect();
        for seen in observations {
            events.push(self.observation_event(&seen, seen.restarts));
            self.record_observation(&seen, events);

            if let Some(set) = self.replica_sets.get(&seen.slot.service)
                && set.primary().is_some_and(|primary| primary.is_open && primary.session == id)
            {
                let message = format!("instance {} accepts writes again", seen.slot);
                let event = self.instance_event(EventKind::PrimaryReady, &seen.slot, node, message);
                events.push(event.with("timeline", set.timeline));
                self.record_promotion(&seen.slot.service, node);
                self.finish_primary_failover(&seen.slot.service, node, events);
            }
        }
    }
}
