//! `apply`: the effect of one log entry on the state. It is total and pure: an invalid command is refused and never panics. A
//! refused command changes only the time, the client's record and the audit trail.

mod certificates;
pub use certificates::{LONGEST_USER_LIFE, NODE_CERTIFICATE_LIFE};
mod awaited_hosts;
mod backups;
mod bearers;
mod calls;
mod claims;
mod clock;
mod conditional;
mod conflicts;
mod data;
mod deferred_close;
mod failovers;
mod fallback;
mod fence;
mod files;
mod followers;
mod hooks;
mod host_reports;
mod image_updates;
mod images;
mod ingress;
mod jobs;
mod leases;
mod needs;
mod nodes;
mod pinning;
mod placements;
mod promotion;
mod reboots;
mod recovered;
pub use recovered::RecoveryInputs;
mod releases;
mod repository;
mod resolved_failures;
mod restore;
mod rollback;
mod rollouts;
mod route_conflicts;
mod scaling;
mod secrets;
pub use secrets::MAX_SECRETS;
mod services;
pub use services::{MAX_COUNT, MAX_SERVICES};
mod sessions;
#[cfg(test)]
mod tests;
mod tokens;
mod trials;
mod upgrades;
mod volumes;
mod voting;
mod waits;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::audit::{Act, AuditRecord};
use crate::command::{Command, Proposal};
use crate::event::{Event, EventKind};
use crate::id::{MembershipId, NodeId, Revision, ServiceName, SessionId, SlotId};
use crate::lease::membership::Membership;
use crate::plan::Plan;
use crate::refusal::Refusal;
use crate::state::State;
use crate::state::rules::Rules;

/// The reply to an applied command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// The entry's index.
    pub revision: Revision,
    /// Whether anything changed. False if the requested state was already in effect.
    pub changed: bool,
    pub value: ReplyValue,
}

/// The value that a command returns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ReplyValue {
    /// No value.
    #[default]
    Nothing,
    /// A node.
    Node(NodeId),
    /// A session.
    Session(SessionId),
    /// The result for each applied service spec.
    Services(Vec<(ServiceName, Declared)>),
}

impl ReplyValue {
    fn unchanged(services: &[ServiceName]) -> Self {
        // An empty list is stored as `Nothing`, and a replica that loaded a snapshot must not differ.
        if services.is_empty() {
            return Self::Nothing;
        }
        Self::Services(services.iter().map(|name| (name.clone(), Declared::Unchanged)).collect())
    }
}

/// The result of applying a service spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Declared {
    Created,
    Changed,
    Unchanged,
}

impl Declared {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Changed => "changed",
            Self::Unchanged => "unchanged",
        }
    }
}

/// The outcome of applying an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The reply to its proposer.
    pub reply: Result<Reply, Refusal>,
    /// The events to publish.
    pub events: Vec<Event>,
    /// The records that it added to the audit trail.
    pub audit: Vec<Arc<AuditRecord>>,
}

/// The result that a command's handler returns to [`State::apply`].
pub(crate) struct Effect {
    changed: bool,
    /// Whether a scheduler input changed.
    topology: bool,
    value: ReplyValue,
}

impl Effect {
    const NONE: Self = Self { changed: false, topology: false, value: ReplyValue::Nothing };
    const CHANGED: Self = Self { changed: true, topology: false, value: ReplyValue::Nothing };
    const TOPOLOGY: Self = Self { changed: true, topology: true, value: ReplyValue::Nothing };

    fn with(self, value: ReplyValue) -> Self {
        Self { value, ..self }
    }
}

type Applied = Result<Effect, Refusal>;

impl State {
    /// Applies one command.
    pub fn apply(&mut self, at: Revision, proposal: &Proposal) -> Outcome {
        let before = std::mem::replace(&mut self.revision, at);
        self.now = self.now.max(proposal.stamp);
        if self.has_rules(Rules::V0_2) && self.clients.is_key_reused(proposal.request) {
            return Outcome { reply: Err(Refusal::KeyReused), events: Vec::new(), audit: Vec::new() };
        }
        if let Some(reply) = self.clients.answered(proposal.request) {
            return Outcome { reply, events: Vec::new(), audit: Vec::new() };
        }
        // Describe the command first, because applying it may remove the objects that it names.
        let act = Act::of(self, &proposal.actor, &proposal.command);
        let tables = self.tables();
        let rules = self.features;
        let mut events = Vec::new();
        let services = (!self.failovers.open.is_empty()).then(|| self.services.clone());
        let applied = self.dispatch(&proposal.command, &mut events);
        if applied.is_ok() {
            self.finish_stable_failovers(&mut events);
        }
        if services.is_some_and(|services| !self.services.ptr_eq(&services)) {
            self.abandon_unwanted_failovers();
        }
        let reply = applied.map(|effect| {
            if effect.topology {
                self.topology = at;
                if self.features == rules {
                    self.mark_modified(tables.as_ref());
                } else {
                    // Earlier plans were computed under a different feature level.
                    self.mark_all_modified();
                }
            }
            Reply { revision: at, changed: effect.changed, value: effect.value }
        });
        self.clients.remember(proposal.request, at, &reply);
        if let Some(act) = act {
            self.record(before, proposal, act, &reply);
        }
        Outcome { reply, events, audit: self.audit.of(at) }
    }

    /// Applies a membership entry: `configs` are the voters (two sets when joint), `standbys` the learners.
    pub fn apply_membership(
        &mut self,
        at: Revision,
        configs: Vec<BTreeSet<NodeId>>,
        standbys: BTreeSet<NodeId>,
    ) -> Vec<Event> {
        self.revision = at;
        self.topology = at;
        self.mark_all_modified();
        self.membership = Membership { id: MembershipId(at.0), configs };
        self.standbys = standbys.into_iter().collect();
        // The founding node's entry precedes `Bootstrap`, so there is no time and no name for an event yet.
        if self.cluster.is_none() {
            return Vec::new();
        }
        let names =
            |set: &BTreeSet<NodeId>| set.iter().map(|id| self.name_of(*id)).collect::<Vec<_>>().join(", ");
        let voters = self.membership.configs.iter().map(names).collect::<Vec<_>>().join(" -> ");
        vec![self.event(EventKind::MembershipChanged, format!("voters: {voters}")).with("voters", voters)]
    }

    /// Applies a blank entry, which is a new leader's first.
    pub fn apply_blank(&mut self, at: Revision) {
        self.revision = at;
    }

    fn dispatch(&mut self, command: &Command, events: &mut Vec<Event>) -> Applied {
        let mut effect = self.run_command(command, events)?;
        if effect.topology && !matches!(command.unconditional(), Command::Promotion { .. }) {
            self.advance_replica_sets(events);
        }
        if effect.topology {
            self.advance_volumes(events);
        }
        if effect.changed && self.advance_data_backups(effect.topology, events) {
            effect.topology = true;
            self.advance_replica_sets(events);
            self.advance_volumes(events);
        }
        let is_promotion = effect.changed && matches!(command.unconditional(), Command::Promotion { .. });
        if effect.topology || is_promotion {
            effect.topology |= self.advance_releases(events);
        }
        Ok(effect)
    }

    fn check_is_applicable(&self, command: &Command) -> Result<(), Refusal> {
        if self.cluster.is_none() && !matches!(command, Command::Bootstrap(_)) {
            return Err(Refusal::NoCluster);
        }
        command.first_rules().map_or(Ok(()), |rules| self.require_rules(rules))
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    fn run_command(&mut self, command: &Command, events: &mut Vec<Event>) -> Applied {
        self.check_is_applicable(command)?;
        match command {
            Command::Bootstrap(bootstrap) => self.bootstrap(bootstrap, events),
            Command::AddNode(add) => self.add_node(add, events),
            Command::RemoveNode { node, host_is_off } => self.remove_node(*node, *host_is_off, events),
            Command::DescribeNode { node, description } => self.describe_node(*node, description, events),
            Command::ChangeNode { node, change } => self.change_node(*node, change, events),
            Command::VoterUp { voter, boot, replaces } => self.voter_up(*voter, *boot, *replaces),
            Command::OpenSession(open) => self.open_session(open, events),
            Command::CloseSession(close) => self.close_by_promises(close, events),
            Command::Fenced { session, plan, last_heartbeat: at } => {
                self.close_by_fenced(*session, plan, *at, events)
            }
            Command::Reopen { session, to } => self.reopen(*session, *to, events),
            Command::NoteAgent { session, gone, not_replicating } => {
                self.note_agent(*session, *gone, *not_replicating, events)
            }
            Command::NotePaths { node, session, missing, looked } => {
                self.note_paths(*node, *session, missing, *looked, events)
            }
            Command::ReportHost { node, report } => self.report_host(*node, report, events),
            Command::CorrectClock { to } => Ok(self.correct_clock(*to, events)),
            Command::RaiseFeatures { to } => self.raise_features(*to, events),
            Command::ForceRaise { to } => self.force_raise(*to, events),
            Command::ApplyPlan(plan) => self.apply_plan(plan, events),
            Command::Stopped(stopped) => self.stopped(stopped, events),
            Command::Observe(observation) => self.observe(observation, events),
            Command::PutServices { services, if_revision: at } => self.put_services(services, *at, events),
            Command::KeepServices { services } if services.is_empty() => Ok(self.end_expired_waits()),
            Command::KeepServices { services } => Ok(Effect::NONE.with(ReplyValue::unchanged(services))),
            Command::RemoveService { service } => {
                self.check_not_generated(service)?;
                self.check_can_keep_data(service)?;
                self.remove_service(service, events)
            }
            Command::SetServiceWanted { service, wanted } => self.set_wanted(service, *wanted, events),
            Command::RestartService { service } => self.restart_service(service, events),
            Command::ScaleService { service, count } => self.scale_service(service, *count, events),
            Command::RollbackService { service } => self.rollback_service(service, events),
            Command::DecideRollout { service, decision } => self.decide_rollout(service, *decision, events),
            Command::RollbackTo { service, made } => self.rollback_to(service, *made, events),
            Command::Image { service, command } => self.change_image(service, command, events),
            Command::AnnotateService { service, key, value } => {
                self.annotate_service(service, key, value.as_deref())
            }
            Command::MoveInstance { slot, to } => self.move_instance(slot, *to, events),
            Command::ClearFailures { service } => self.clear_failures(service),
            Command::CreateToken(grant) => self.create_token(grant, events),
            Command::RevokeToken { id } => self.revoke_token(id, events),
            Command::SetTiming(timing) => self.set_timing(*timing, events),
            Command::AddAuthority(new) => self.add_authority(new, events),
            Command::RetireAuthority { forced } => self.retire_authority(*forced, events),
            Command::IssueCertificate(new) => self.issue_certificate(new, events),
            Command::RevokeCertificates(holder) => self.revoke_certificates(holder, events),
            Command::PutUser { name, role } => self.put_user(name, *role, events),
            Command::RemoveUser { name } => self.remove_user(name, events),
            Command::OfferSecretKey { key } => self.offer_secret_key(*key),
            Command::HoldSecretKey { node, key } => self.hold_secret_key(*node, *key, events),
            Command::PutSecret(put) => self.put_secret(put, events),
            Command::RemoveSecret { name, forced } => self.remove_secret(name, *forced, events),
            Command::RecordCalls(batch) => self.record_calls(batch),
            Command::Voting(command) => self.change_voting(*command, events),
            Command::Lease(command) => self.change_leases(command, events),
            Command::Backup(command) => self.change_backups(command, events),
            Command::Repository(command) => self.change_repository(command, events),
            Command::Restore(command) => self.change_restore(command, events),
            Command::Drill(command) => self.start_drill(command, events),
            Command::Fence(command) => self.change_fencing(command, events),
            Command::Promotion { service, command } => self.change_promotion(service, command, events),
            Command::Bearer(command) => self.change_bearers(command, events),
            Command::Ingress(command) => self.change_ingress(command, events),
            Command::PutIngressSecret(put) => self.put_ingress_secret(put, events),
            Command::Hook(command) => self.change_hooks(command, events),
            Command::Scaling { service, command } => self.change_scaling(service, command, events),
            Command::FilesChanged { node: n, slot: s, generation: g } => {
                self.files_changed(*n, s, *g, events)
            }
            Command::ClaimRepaired(repair) => self.record_repair(repair, events),
            Command::Job { service, command } => self.change_job(service, *command, events),
            Command::Volume(command) => self.change_volumes(command, events),
            Command::Data(command) => self.change_data(command, events),
            Command::IfUnchanged { since, command } => self.run_if_unchanged(*since, command, events),
        }
    }

    fn event(&self, kind: EventKind, message: String) -> Event {
        Event {
            revision: self.revision,
            time: self.now,
            kind,
            node: None,
            service: None,
            instance: None,
            message,
            fields: Vec::new(),
        }
    }

    fn node_event(&self, kind: EventKind, node: NodeId, message: String) -> Event {
        Event { node: self.node_name(node), ..self.event(kind, message) }
    }

    fn service_event(&self, kind: EventKind, service: &ServiceName, message: String) -> Event {
        Event { service: Some(service.clone()), ..self.event(kind, message) }
    }

    fn instance_event(&self, kind: EventKind, slot: &SlotId, node: NodeId, message: String) -> Event {
        let service = Some(slot.service.clone());
        Event { service, instance: Some(slot.clone()), ..self.node_event(kind, node, message) }
    }

    /// The state with a session closed, on which the leader plans a failover.
    #[must_use]
    pub fn without_session(&self, session: SessionId) -> Self {
        let mut state = self.clone();
        let mut events = Vec::new();
        state.close_session(session, crate::state::node::LostCause::Silent, None, &mut events);
        state
    }

    /// Like [`Self::without_session`], but assumes that every fence of the session's host succeeds. Simulations continue from
    /// this state.
    #[must_use]
    pub fn without_host_of(&self, session: SessionId) -> Self {
        let mut state = self.without_session(session);
        state.release_holds(|hold| hold.session == session, "", &mut Vec::new());
        state
    }

    /// Applies a host's report to a simulated copy of the state. Nothing is recorded for late plans or retries.
    pub(crate) fn simulate_report(&mut self, report: &Command, now: crate::time::Timestamp) {
        self.revision = Revision(self.revision.0 + 1);
        self.now = self.now.max(now);

        // A stale report changes nothing, as in the log.
        let _refused = self.dispatch(report, &mut Vec::new());
    }

    /// The state after a plan, validated as by `apply`. `simulate` shows this state.
    #[must_use]
    pub fn with_plan(&self, plan: &Plan) -> Self {
        let mut state = self.clone();
        let mut events = Vec::new();
        state.revision = Revision(state.revision.0 + 1);
        state.run_actions(plan, &mut events);
        state
    }
}
