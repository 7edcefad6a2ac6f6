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
use crate::spec::{Fence, HostPath, Mode};
use crate::state::State;
use crate::state::failover::FailoverCause;
use crate::state::image::is_pulling;
use crate::state::job::{RunOutcome, RunResult};
use crate::state::node::{Lost, LostCause};
use crate::state::rules::Rules;
use crate::state::service::Service;
use crate::state::session::{Contact, Session};
use crate::state::slot::{InstanceState, Phase};
use crate::time::Timestamp;

/// The maximum number of paths named in one event.
const MAX_PATHS_IN_EVENT: usize = 8;

/// A placement on a node whose session is being closed.
struct LostPlacement {
    slot: SlotId,
    generation: Generation,
    /// The fence for which its slot is held (R21).
    fence: Option<Fence>,
}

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
        // R20: the fence in progress may turn the host off, and would not close a session that was opened after it began.
        if self.fencing.attempts.contains_key(&open.node) {
            let why = "a fence is in progress, and the node cannot open a session until it ends".to_owned();
            return Err(Refusal::Fence { node: node.name.clone(), why });
        }
        let timing = self.cluster.as_ref().ok_or(Refusal::NoCluster)?.timing;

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

        // R16: the terms of epoch 0 include no pause, so a session that opens during one gets a new epoch at once.
        if self.pause.is_some() {
            self.raise_epoch(id, None);
        }
        self.edit_node(open.node, |node| {
            node.session = Some(id);
            node.lost = None;
        });

        // The host stays awaited until its instances are bound again, so that they stay ready (R13).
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
        let placements: Vec<_> =
            self.placements_on(node).map(|(slot, placement)| (slot.clone(), placement.clone())).collect();

        for (slot, before) in placements {
            let generation = before.generation;
            let still_runs = inventory.iter().any(|(running_slot, running_generation)| {
                *running_slot == slot && *running_generation == generation
            });
            if !still_runs {
                self.forget_placement(&slot, generation);
                continue;
            }

            let now = self.now;
            self.edit_placement(&slot, generation, |placement| {
                placement.session = Some(session);
                if placement.is_orphaned() {
                    placement.phase = Phase::Active;
                    placement.observed.state = InstanceState::Starting;
                    placement.observed.since = now;
                }
            });

            if self.is_presumed_running(&slot, &before) {
                self.repeat_observation(&slot, &before, events);
            }
        }
    }

    /// R7: closes a session for which a majority of the voters has promised, and applies the failover plan.
    pub(super) fn close_by_promises(&mut self, close: &CloseSession, events: &mut Vec<Event>) -> Applied {
        let session = close.session;
        let proof = close.proof();
        let open_reopens = self.sessions.get(&session).map(|open| open.reopens);
        let newest_boot = |voter: NodeId| self.nodes.get(&voter)?.boot;
        validate_close::<Sound>(&proof, open_reopens, &self.membership, newest_boot)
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
        let open_reopens = self.sessions.get(&id).map(|session| session.reopens);
        validate_reopen(open_reopens, to).map_err(|why| Refusal::ReopenRefused { session: id, why })?;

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
        let not_replicating = gone && not_replicating && self.has_rules(Rules::V0_1B);
        let session = self.sessions.get_mut(&id).ok_or(Refusal::NoSuchSession(id))?;

        // R29: while the close is deferred, the agent counts as gone until the heartbeats return.
        if session.deferred_close.is_some() {
            return Ok(Effect::NONE);
        }
        if session.agent_gone.is_some() == gone && session.agent_not_replicating == not_replicating {
            return Ok(Effect::NONE);
        }

        session.agent_gone = gone.then_some(self.now);
        session.agent_not_replicating = not_replicating;

        let node = session.node;
        let name = self.name_of(node);
        let event = if gone {
            let how = if not_replicating { "is not replicating the log" } else { "is gone" };
            let message =
                format!("the agent of {name} {how}: its tasks keep running, and nothing new is placed there");
            self.node_event(EventKind::AgentGone, node, message)
        } else {
            self.node_event(EventKind::AgentBack, node, format!("the agent of {name} is back"))
        };
        events.push(event);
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
        let looked = if self.has_rules(Rules::V0_1B) { looked } else { Revision(0) };
        let stores_timeouts = self.has_rules(Rules::V0_3);
        let is_stored = |path: &&HostPath| stores_timeouts || !matches!(path, HostPath::TimedOut(_));
        let reported: BTreeSet<HostPath> = missing.iter().filter(is_stored).cloned().collect();

        let session = self.sessions.get(&id).filter(|session| session.node == node);
        let session = session.ok_or(Refusal::NoSuchSession(id))?;
        let missing_before = session.missing.clone();
        let looked_before = session.looked;

        let after_pins = self.pin_reported(node, &reported, looked, events);
        let has_digests = after_pins.is_some();
        let missing = after_pins.unwrap_or(reported);
        if missing_before == missing && looked_before >= looked && !has_digests {
            return Ok(Effect::NONE);
        }

        if let Some(session) = self.sessions.get_mut(&id) {
            session.missing.clone_from(&missing);
            session.looked = looked_before.max(looked);
        }
        self.resolve_failures_by_paths(node, &missing_before, &missing);

        let changes = describe_path_changes(&self.name_of(node), &missing_before, &missing);
        if !changes.is_empty() {
            events.push(self.node_event(EventKind::NodeChanged, node, changes.join("; ")));
        }

        // A report without changes affects the scheduler only if a placement or a rollout is waiting for it.
        let placement_waits = self.placement_waits_for_report(looked_before, looked);
        // Placements that wait for a pull go elsewhere once it has failed.
        let ends_a_pull = self.has_rules(Rules::Recovered) && has_pull_ended(&missing_before, &missing);
        let rollout_waits = self.evaluate_needs(events);

        let is_awaited = rollout_waits || placement_waits || ends_a_pull || has_digests;
        Ok(if changes.is_empty() && !is_awaited { Effect::CHANGED } else { Effect::TOPOLOGY })
    }

    /// Whether a placement waits for a host's first report on a spec that was declared between these revisions.
    fn placement_waits_for_report(&self, looked_before: Revision, looked: Revision) -> bool {
        let waits_for_hosts = self.has_rules(Rules::Recovered);

        self.services.values().any(|service| {
            let is_first_report = looked_before < service.declared && service.declared <= looked;
            if !is_first_report {
                return false;
            }

            // An instance that needs an image is not placed on a host until the host has checked for the image.
            if service.spec.containers().next().is_some() {
                return true;
            }

            // The first placement of a slot waits for the report, whatever the service needs.
            waits_for_hosts && service.spec.needs().next().is_some() && self.has_unplaced_slot(service)
        })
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
        let before = self.slots.get(slot).and_then(|entry| entry.placement(generation));
        let stays_ready = before.is_some_and(|placement| self.is_presumed_running(slot, placement));

        self.edit_placement(slot, generation, |placement| {
            // An instance that has passed its trial is not tried again when it returns.
            if placement.has_run_for(trial_time.unwrap_or_default(), now) {
                placement.on_trial = false;
            }

            // A revoked instance stays revoked: its agent stops it when it returns.
            if !placement.is_revoking() {
                placement.phase = Phase::Orphaned { since: now };
            }
            placement.session = None;

            if !stays_ready {
                placement.observed.state = InstanceState::Lost;
                placement.observed.since = now;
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

        // R29: a deferred close has already dated and reported the loss.
        let is_reported = session.deferred_close.is_some();
        let since = session.deferred_close.map_or(self.now, |deferred| deferred.since);
        self.edit_node(node, |entry| {
            entry.session = None;
            entry.lost = Some(Lost { since, cause });
        });

        // R13: the instances of a host that is off must not stay ready.
        if cause == LostCause::PoweredOff {
            self.awaited_hosts.remove(&node);
        }

        // A guard also ends its session after a crash, or if its lease has expired without a quorum. A shutdown drains first.
        let is_planned = cause == LostCause::Fenced && self.is_drained_of_exclusive_instances(node);
        let (failover_cause, how) = match cause {
            LostCause::Fenced => {
                (FailoverCause::LeaseReleased, "gave up its lease, and runs no exclusive task")
            }
            LostCause::PoweredOff => (FailoverCause::HostFenced, "is lost: its host was confirmed to be off"),
            LostCause::Joining | LostCause::Silent => {
                (FailoverCause::HostLost, "is lost: its lease expired on a majority of voters")
            }
        };
        if !is_reported {
            let message = format!("node {} {how} (session {id})", self.name_of(node));
            let event = self
                .node_event(EventKind::NodeLost, node, message)
                .with("session", id)
                .with("cause", failover_cause.as_str())
                .with("planned", is_planned);
            events.push(event);
        }

        let mut outage = Outage { cause: failover_cause, drill: None, last_heartbeat };
        if let Some((drilled, started)) = self.failovers.drilled
            && drilled == id
        {
            self.failovers.drilled = None;
            outage.cause = FailoverCause::Drill;
            outage.drill = Some(started);
        }

        for LostPlacement { slot, generation, fence } in self.lost_placements(node, failover_cause) {
            self.open_failover(&slot, node, outage);
            if self.is_exclusive(&slot.service) {
                self.forget_placement(&slot, generation);
            } else {
                self.orphan(&slot, generation);
            }

            if !is_reported {
                let message = format!("instance {slot} was lost with node {}", self.name_of(node));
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

    /// Whether a node has a drain, and no exclusive instance is left on it.
    fn is_drained_of_exclusive_instances(&self, node: NodeId) -> bool {
        let has_drain = self.nodes.get(&node).is_some_and(|entry| entry.drain.is_some());
        has_drain && !self.placements_on(node).any(|(slot, _)| self.is_exclusive(&slot.service))
    }

    fn lost_placements(&self, node: NodeId, cause: FailoverCause) -> Vec<LostPlacement> {
        let mut lost = Vec::new();

        for (slot, placement) in self.placements_on(node) {
            let fence = match self.services.get(&slot.service) {
                // R21: only the expiry of a lease holds a slot. The running version and the newest one may differ; either can
                // require a fence.
                Some(service) if cause == FailoverCause::HostLost => {
                    service.declaration_of(placement).fence.or(service.spec.fence)
                }
                Some(_) | None => None,
            };
            lost.push(LostPlacement { slot: slot.clone(), generation: placement.generation, fence });
        }
        lost
    }
}

/// Describes the requirements that a host has lost or regained. The progress of an image pull is no such change.
fn describe_path_changes(
    name: &str,
    missing_before: &BTreeSet<HostPath>,
    missing: &BTreeSet<HostPath>,
) -> Vec<String> {
    let is_in = |all: &BTreeSet<HostPath>, path: &HostPath| all.iter().any(|other| other.concerns(path));

    let gone =
        missing.iter().filter(|path| !is_in(missing_before, path)).map(|path| format!("{name} {path}"));
    let back = missing_before
        .iter()
        .filter(|path| !is_in(missing, path))
        .map(|path| format!("{} is now available on {name}, or is no longer required", path.path()));
    gone.chain(back).take(MAX_PATHS_IN_EVENT).collect()
}

/// Whether a host has stopped pulling one of the images that it was pulling.
fn has_pull_ended(missing_before: &BTreeSet<HostPath>, missing: &BTreeSet<HostPath>) -> bool {
    let is_still_pulled =
        |image: &HostPath| missing.iter().any(|path| path.concerns(image) && is_pulling(path));
    missing_before.iter().any(|path| is_pulling(path) && !is_still_pulled(path))
}
