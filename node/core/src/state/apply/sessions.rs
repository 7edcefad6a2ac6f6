//! Applies session commands. Every replica validates them identically against R7 to R11 and R13 of LEASES.md.

use std::collections::BTreeSet;

use super::failovers::Outage;
use super::{Applied, Effect, ReplyValue};
use crate::command::{CloseSession, OpenSession};
use crate::event::{Event, EventKind};
use crate::id::{BootId, Generation, NodeId, Reopens, Revision, SessionId, SlotId};
use crate::lease::close::{validate_close, validate_reopen, validate_voter_up};
use crate::lease::rules::Sound;
use crate::refusal::Refusal;
use crate::scheduler::plan::Plan;
use crate::spec::{HostPath, Mode};
use crate::state::failover::FailoverCause;
use crate::state::image::is_pulling;
use crate::state::job::{RunOutcome, RunResult};
use crate::state::node::{Lost, LostCause};
use crate::state::service::Service;
use crate::state::session::{Contact, Session};
use crate::state::slot::{InstanceState, Phase};
use crate::state::{State, features};
use crate::time::Timestamp;

/// The maximum number of paths named in one event.
const MAX_PATHS_IN_EVENT: usize = 8;

impl State {
    /// R8: records a voter's new boot.
    pub(super) fn voter_up(&mut self, voter: NodeId, boot: BootId, replaces: Option<BootId>) -> Applied {
        let current = self.existing_node(voter)?.boot.unwrap_or_default();
        validate_voter_up::<Sound>(current, boot, replaces.unwrap_or_default())
            .map_err(|why| Refusal::StaleVoterUp { voter, why })?;
        self.edit_node(voter, |node| node.boot = Some(boot));
        Ok(Effect::TOPOLOGY)
    }

    /// R11: opens a session. Refused until the node's previous session is closed by R7 or `Fenced`.
    pub(super) fn open_session(&mut self, open: &OpenSession, events: &mut Vec<Event>) -> Applied {
        let node = self.existing_node(open.node)?;
        if let Some(session) = node.session {
            return Err(Refusal::SessionOpen { node: open.node, session });
        }
        if self.fencing.attempts.contains_key(&open.node) {
            let why = "a fence is in progress, and the node cannot open a session until it ends".to_owned();
            return Err(Refusal::Fence { node: node.name.clone(), why });
        }
        let timing = self.cluster.as_ref().map(|c| c.timing).ok_or(Refusal::NoCluster)?;
        let id = SessionId(self.revision.0);
        let session = Session {
            id,
            node: open.node,
            guard_boot: open.guard_boot,
            key: open.key,
            timing,
            terms: None,
            watchdog: None,
            enforcement: open.enforcement,
            reopens: Reopens(0),
            opened: self.now,
            contact: Contact::Heard,
            agent_gone: None,
            agent_not_replicating: false,
            missing: BTreeSet::new(),
            looked: Revision(0),
            last_suspension: None,
            deferred_close: None,
        };
        self.sessions.insert(id, session);
        if self.pause.is_some() {
            self.raise_epoch(id, None);
        }
        self.edit_node(open.node, |node| {
            node.session = Some(id);
            node.lost = None;
        });
        self.rebind_orphaned(open.node, id, &open.inventory, events);
        self.awaited_hosts.remove(&open.node);
        self.finish_removals(events);
        events.push(self.alive_event(open.node, id));
        Ok(Effect::TOPOLOGY.with(ReplyValue::Session(id)))
    }

    pub(super) fn alive_event(&self, node: NodeId, id: SessionId) -> Event {
        let message = format!("node {} is alive (session {id})", self.name_of(node));
        self.node_event(EventKind::NodeAlive, node, message).with("session", id)
    }

    /// R13: binds the instances that the guard still runs at the recorded generation to the new session, without a restart.
    /// Removes the node's other placements.
    fn rebind_orphaned(
        &mut self,
        node: NodeId,
        session: SessionId,
        inventory: &[(SlotId, Generation)],
        events: &mut Vec<Event>,
    ) {
        let here: Vec<_> = self.placements_on(node).map(|(slot, p)| (slot.clone(), p.clone())).collect();
        for (slot, before) in here {
            let generation = before.generation;
            if inventory.iter().any(|(s, g)| *s == slot && *g == generation) {
                let now = self.now;
                self.edit_placement(&slot, generation, |p| {
                    p.session = Some(session);
                    if p.is_orphaned() {
                        p.phase = Phase::Active;
                        p.observed.state = InstanceState::Starting;
                        p.observed.since = now;
                    }
                });
                if self.is_presumed_running(&slot, &before) {
                    self.repeat_observation(&slot, &before, events);
                }
            } else {
                self.forget_placement(&slot, generation);
            }
        }
    }

    /// R7: closes a session for which a majority of the voters has promised, and applies the failover plan.
    pub(super) fn close_by_promises(&mut self, close: &CloseSession, events: &mut Vec<Event>) -> Applied {
        let session = close.session;
        let proof = close.proof();
        let reopens = self.sessions.get(&session).map(|s| s.reopens);
        validate_close::<Sound>(&proof, reopens, &self.membership, |voter| self.nodes.get(&voter)?.boot)
            .map_err(|why| Refusal::CloseRefused { session, why })?;
        self.close_session(session, LostCause::Silent, close.last_heartbeat, events);
        Ok(self.fail_over(&close.plan, events))
    }

    /// R4, R7: closes a session whose guard has proved with `Fenced` that nothing exclusive remains.
    pub(super) fn close_by_fenced(
        &mut self,
        session: SessionId,
        plan: &Plan,
        last_heartbeat: Option<Timestamp>,
        events: &mut Vec<Event>,
    ) -> Applied {
        if !self.sessions.contains_key(&session) {
            // R21: the proof may arrive after the session has expired.
            let why = "the guard of its previous host has cleaned up";
            let released = self.release_holds(|hold| hold.session == session, why, events);
            return if released > 0 { Ok(Effect::TOPOLOGY) } else { Err(Refusal::NoSuchSession(session)) };
        }
        self.close_session(session, LostCause::Fenced, last_heartbeat, events);
        Ok(self.fail_over(plan, events))
    }

    fn fail_over(&mut self, plan: &Plan, events: &mut Vec<Event>) -> Effect {
        let plan = self.plan_of_loss(plan);
        self.run_actions(&plan, events);
        Effect::TOPOLOGY
    }

    /// R9: voids all outstanding promises by raising gen.
    pub(super) fn reopen(&mut self, id: SessionId, to: Reopens, events: &mut Vec<Event>) -> Applied {
        let open = self.sessions.get(&id).map(|s| s.reopens);
        validate_reopen(open, to).map_err(|why| Refusal::ReopenRefused { session: id, why })?;
        let session = self.sessions.get_mut(&id).ok_or(Refusal::NoSuchSession(id))?;
        session.reopens = to;
        let node = session.node;
        let message = format!(
            "node {} was reinstated: only a minority of voters missed its heartbeats",
            self.name_of(node)
        );
        events.push(self.node_event(EventKind::NodeTakenBack, node, message));
        Ok(Effect::TOPOLOGY)
    }

    /// Records the leader's report on whether a host's agent is gone or is not replicating the log.
    pub(super) fn note_agent(
        &mut self,
        id: SessionId,
        gone: bool,
        not_replicating: bool,
        events: &mut Vec<Event>,
    ) -> Applied {
        // Older agents do not know `not_replicating`, and all replicas must reach the same state.
        let not_replicating = gone && not_replicating && self.has_features(features::LEVEL_5_HOST_PROBES);
        let session = self.sessions.get_mut(&id).ok_or(Refusal::NoSuchSession(id))?;
        if session.deferred_close.is_some()
            || (session.agent_gone.is_some(), session.agent_not_replicating) == (gone, not_replicating)
        {
            return Ok(Effect::NONE);
        }
        session.agent_gone = gone.then_some(self.now);
        session.agent_not_replicating = not_replicating;
        let node = session.node;
        let name = self.name_of(node);
        events.push(if gone {
            let how = if not_replicating { "is not replicating the log" } else { "is gone" };
            let message =
                format!("the agent of {name} {how}: its tasks keep running, and nothing new is placed there");
            self.node_event(EventKind::AgentGone, node, message)
        } else {
            self.node_event(EventKind::AgentBack, node, format!("the agent of {name} is back"))
        });
        Ok(Effect::TOPOLOGY)
    }

    /// Records the task requirements that an agent found missing on its host.
    pub(super) fn note_paths(
        &mut self,
        node: NodeId,
        id: SessionId,
        missing: &BTreeSet<HostPath>,
        looked: Revision,
        events: &mut Vec<Event>,
    ) -> Applied {
        // Older agents do not read `looked`.
        let looked = if self.has_features(features::LEVEL_5_HOST_PROBES) { looked } else { Revision(0) };
        let stores_timeouts = self.has_features(features::LEVEL_14_SAFE_PLACEMENT);
        let is_stored = |path: &&HostPath| stores_timeouts || !matches!(path, HostPath::TimedOut(_));
        let missing: &BTreeSet<HostPath> = &missing.iter().filter(is_stored).cloned().collect();
        let session = self.sessions.get(&id).filter(|s| s.node == node);
        let session = session.ok_or(Refusal::NoSuchSession(id))?;
        let lacked = session.missing.clone();
        let known = session.looked;
        let after_pins = self.pin_reported(node, missing, looked, events);
        let missing = after_pins.as_ref().unwrap_or(missing);
        if lacked == *missing && known >= looked && after_pins.is_none() {
            return Ok(Effect::NONE);
        }
        if let Some(session) = self.sessions.get_mut(&id) {
            session.missing.clone_from(missing);
            session.looked = known.max(looked);
        }
        self.resolve_failures_by_paths(node, &lacked, missing);
        let name = self.name_of(node);
        // The progress of an image pull causes no event.
        let is_in = |all: &BTreeSet<HostPath>, path: &HostPath| all.iter().any(|other| other.concerns(path));
        let gone = missing.iter().filter(|path| !is_in(&lacked, path)).map(|path| format!("{name} {path}"));
        let back = lacked
            .iter()
            .filter(|path| !is_in(missing, path))
            .map(|path| format!("{} is now available on {name}, or is no longer required", path.path()));
        let changes: Vec<String> = gone.chain(back).take(MAX_PATHS_IN_EVENT).collect();
        if !changes.is_empty() {
            events.push(self.node_event(EventKind::NodeChanged, node, changes.join("; ")));
        }
        // An instance that needs an image is not placed on a host until the host has checked for the image.
        let waits_for_hosts = self.has_features(features::LEVEL_8_SAFE_ROLLOUTS);
        let opens_a_host = self.services.values().any(|service| {
            let is_first_word = known < service.declared && service.declared <= looked;
            // The first placement of a slot waits for the report, whatever the service needs.
            let has_needs = || waits_for_hosts && service.spec.needs().next().is_some();
            is_first_word
                && (service.spec.containers().next().is_some()
                    || (has_needs() && self.has_unplaced_slot(service)))
        });
        // Placements that wait for a pull go elsewhere once it has failed.
        let mut pulled = lacked.iter().filter(|path| waits_for_hosts && is_pulling(path));
        let ends_a_pull = pulled.any(|path| !missing.iter().any(|now| now.concerns(path) && is_pulling(now)));
        let is_awaited = self.evaluate_needs(events) || opens_a_host || ends_a_pull || after_pins.is_some();
        // A report without changes affects the scheduler only if a placement or a rollout is waiting for it.
        Ok(if changes.is_empty() && !is_awaited { Effect::CHANGED } else { Effect::TOPOLOGY })
    }

    /// Whether a service that should run has a slot that was never placed.
    fn has_unplaced_slot(&self, service: &Service) -> bool {
        let wanted = match service.spec.mode {
            Mode::Exclusive => 1,
            Mode::Job => usize::from(service.wants_run()),
            Mode::Replicated { count } => usize::try_from(count).unwrap_or(usize::MAX),
            Mode::Promotable(_) => service.spec.member_count(),
            Mode::Everywhere => self.nodes.len(),
        };
        service.wanted && self.slots_of(&service.spec.name).count() < wanted
    }

    /// R13: unbinds a non-exclusive instance from its closed session.
    fn orphan(&mut self, slot: &SlotId, generation: Generation) {
        let now = self.now;
        let trial_time = self.services.get(&slot.service).map(|service| service.trial_time());
        let placement = self.slots.get(slot).and_then(|entry| entry.placement(generation));
        let is_lost = !placement.is_some_and(|p| self.is_presumed_running(slot, p));
        self.edit_placement(slot, generation, |p| {
            // An instance that has passed its trial is not tried again when it returns.
            p.on_trial &= !p.has_run_for(trial_time.unwrap_or_default(), now);
            // A revoked instance stays revoked: its agent stops it when it returns.
            if !p.is_revoking() {
                p.phase = Phase::Orphaned { since: now };
            }
            p.session = None;
            if is_lost {
                p.observed.state = InstanceState::Lost;
                p.observed.since = now;
            }
        });
    }

    /// Closes a session: frees the exclusive slots of its node and marks the other instances orphaned (R13).
    pub(super) fn close_session(
        &mut self,
        id: SessionId,
        cause: LostCause,
        last_heartbeat: Option<Timestamp>,
        events: &mut Vec<Event>,
    ) {
        let Some(session) = self.sessions.remove(&id) else { return };
        let node = session.node;
        let is_reported = session.deferred_close.is_some();
        let since = session.deferred_close.map_or(self.now, |deferred| deferred.since);
        self.edit_node(node, |n| {
            n.session = None;
            n.lost = Some(Lost { since, cause });
        });
        if cause == LostCause::PoweredOff {
            self.awaited_hosts.remove(&node);
        }
        // A guard also ends its session after a crash, or if its lease has expired without a quorum. A shutdown drains first.
        let is_planned = cause == LostCause::Fenced
            && self.nodes.get(&node).is_some_and(|n| n.drain.is_some())
            && !self.placements_on(node).any(|(slot, _)| {
                self.services.get(&slot.service).is_some_and(|service| service.spec.mode.is_exclusive())
            });
        let (cause, how) = match cause {
            LostCause::Fenced => {
                (FailoverCause::LeaseReleased, "gave up its lease, and runs no exclusive task")
            }
            LostCause::PoweredOff => (FailoverCause::HostFenced, "is lost: its host was confirmed to be off"),
            LostCause::Joining | LostCause::Silent => {
                (FailoverCause::HostLost, "is lost: its lease expired on a majority of voters")
            }
        };
        let message = format!("node {} {how} (session {id})", self.name_of(node));
        if !is_reported {
            let event = self.node_event(EventKind::NodeLost, node, message);
            events.push(event.with("session", id).with("cause", cause.as_str()).with("planned", is_planned));
        }
        let drill =
            self.failovers.drilled.take_if(|(drilled, _)| *drilled == id).map(|(_, revision)| revision);
        let outage = Outage { cause: drill.map_or(cause, |_| FailoverCause::Drill), drill, last_heartbeat };
        let held = self.placements_on(node).map(|(slot, placement)| {
            // The running version and the newest one may differ; either can require a fence.
            let service = self.services.get(&slot.service);
            let fence =
                service.and_then(|service| service.declaration_of(placement).fence.or(service.spec.fence));
            (slot.clone(), placement.generation, fence.filter(|_| cause == FailoverCause::HostLost))
        });
        for (slot, generation, fence) in held.collect::<Vec<_>>() {
            self.open_failover(&slot, node, outage);
            if self.is_exclusive(&slot.service) {
                self.forget_placement(&slot, generation);
            } else {
                self.orphan(&slot, generation);
            }
            let message = format!("instance {slot} was lost with node {}", self.name_of(node));
            if !is_reported {
                let event = self.instance_event(EventKind::InstanceLost, &slot, node, message);
                events.push(event.with("generation", generation));
            }
            if self.job(&slot.service).is_some() {
                let result = RunResult::new(
                    RunOutcome::Lost,
                    "its node was lost, so it is unknown whether the work was done",
                );
                self.end_attempt(&slot, node, result, events);
            }
            if let Some(fence) = fence {
                self.hold_slot(&slot, &session, fence, events);
            }
        }
    }
}
