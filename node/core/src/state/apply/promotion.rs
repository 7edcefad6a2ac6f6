//! Applies the commands of promotable services, and advances their sets after every change of the topology.

use std::sync::Arc;

use super::failovers::Outage;
use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::plan::Target;
use crate::problem::kind;
use crate::promotion::rules::Sound;
use crate::promotion::{
    Change, Context, DrainExemption, ElectionCause, Member, MemberId, Quorum, ReplicaSet, Report,
};
use crate::refusal::Refusal;
use crate::spec::{PostgresSpec, ServiceSpec};
use crate::state::failover::FailoverCause;
use crate::state::replica_sets::{MAX_REPLICA_SETS, PromotionCommand};
use crate::state::{State, features};

/// One change can enable another, such as a new member that changes the context. Longer chains end at the next entry.
const MAX_ROUNDS: usize = 4;

impl State {
    /// Checks the parts of a promotable service's spec that depend on the state.
    pub(super) fn check_promotable(&self, specs: &[ServiceSpec]) -> Result<(), Refusal> {
        let promotable = specs.iter().filter(|spec| spec.mode.is_promotable());
        let new = promotable.clone().filter(|spec| !self.replica_sets.contains_key(&spec.name)).count();
        if self.replica_sets.len() + new > MAX_REPLICA_SETS {
            return Err(Refusal::Limit { resource: "promotable services", limit: MAX_REPLICA_SETS });
        }
        promotable.clone().try_for_each(|spec| self.check_read_only_standbys(spec))?;
        for spec in promotable
            .filter(|spec| self.replica_sets.get(&spec.name).is_none_or(|set| !set.is_initialized()))
        {
            if let Some(node) = spec.adopted_node().filter(|node| self.node_named(node.as_str()).is_none()) {
                let why = format!("adopt: there is no node {node}; use a name from 'musterctl node list'");
                return Err(Refusal::InvalidService { service: spec.name.clone(), why });
            }
        }
        Ok(())
    }

    /// Checks the nodes of new read-only standbys. The node of an existing one may have left the cluster.
    fn check_read_only_standbys(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        let old = self.services.get(&spec.name);
        let set = self.replica_sets.get(&spec.name);
        let primary = set.and_then(|set| set.members.get(&set.last_primary?)?.node);
        for name in spec.read_only_standbys.keys() {
            let why = match self.node_named(name.as_str()) {
                _ if old.is_some_and(|old| old.spec.read_only_standbys.contains_key(name)) => continue,
                None => format!("there is no node {name}; use a name from 'musterctl node list'"),
                Some(node) if primary == Some(node.id) => {
                    format!("{name} has the primary; run 'musterctl service switchover' first")
                }
                Some(_) => continue,
            };
            return Err(Refusal::InvalidService {
                service: spec.name.clone(),
                why: format!("read_only_standby: {why}"),
            });
        }
        Ok(())
    }

    /// Refuses changes after which a restarted standby could not replicate from the primary, so that the update would stall.
    pub(super) fn check_replication_change(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        fn postgres(spec: &ServiceSpec) -> Option<&PostgresSpec> {
            spec.replicated_task()?.driver.as_postgres()
        }
        self.check_upgrade_change(spec)?;
        let has_primary = self.replica_sets.get(&spec.name).is_some_and(|set| set.primary().is_some());
        let old =
            self.services.get(&spec.name).filter(|_| has_primary).and_then(|service| postgres(&service.spec));
        let Some((old, new)) = old.zip(postgres(spec)) else { return Ok(()) };
        let restart = "stop the service, apply the change, and start it";
        let why = if old.programs.version.zip(new.programs.version).is_some_and(|(old, new)| old != new) {
            "version: a major upgrade needs pg_upgrade; run 'musterctl service upgrade' first".to_owned()
        } else if old.port != new.port {
            format!("port: cannot change while there is a primary; {restart}")
        } else if old.has_tls() != new.has_tls() {
            format!("tls: cannot be added or removed while there is a primary; {restart}")
        } else if old.tls_authority != new.tls_authority {
            format!("tls: cannot get another CA while there is a primary; {restart}")
        } else {
            return Ok(());
        };
        Err(Refusal::InvalidService { service: spec.name.clone(), why })
    }

    /// Creates or removes the set of a service whose spec is about to change.
    pub(super) fn declare_replica_set(&mut self, spec: &ServiceSpec) {
        if !spec.mode.is_promotable() {
            self.replica_sets.remove(&spec.name);
        } else if !self.replica_sets.contains_key(&spec.name) {
            let id = format!("{}-{}-{}", spec.name, self.revision, self.now.0);
            self.replica_sets.insert(spec.name.clone(), Arc::new(ReplicaSet::new(id, self.now)));
        }
    }

    /// Why a member cannot be placed on a node.
    pub(super) fn member_objection(&self, slot: &SlotId, node: NodeId) -> Option<&'static str> {
        let set = self.replica_sets.get(&slot.service)?;
        match set.members.get(&slot.index).map(|member| member.node) {
            None => Some("the slot is not a member of the service"),
            Some(Some(own)) => (own != node).then_some("the instance's data is on another node"),
            Some(None) => set.member_on(node).map(|_| "the node holds the data of another instance"),
        }
    }

    /// Binds a member to the node of its first placement.
    pub(super) fn pin_member(&mut self, slot: &SlotId, node: NodeId) {
        let is_new =
            |set: &Arc<ReplicaSet>| set.members.get(&slot.index).is_some_and(|member| member.node.is_none());
        if self.replica_sets.get(&slot.service).is_some_and(is_new)
            && let Some(set) = self.replica_sets.get_mut(&slot.service)
            && let Some(member) = Arc::make_mut(set).members.get_mut(&slot.index)
        {
            member.node = Some(node);
        }
    }

    /// A report without the fields of feature levels from 16 on that are not active.
    fn storable_report(&self, report: &Report) -> Report {
        let log_bound = report.log_bound.filter(|_| self.has_features(features::LEVEL_16_LOG_BOUNDS));
        let archive = report.archive.clone().filter(|_| self.has_features(features::LEVEL_17_REPOSITORY));
        let mut report = Report { log_bound, archive, ..report.clone() };
        if !self.has_features(features::LEVEL_19_SAFE_RELEASES) {
            report.declared_roles = None;
            report.former_role = None;
        }
        report
    }

    pub(super) fn change_promotion(
        &mut self,
        name: &ServiceName,
        command: &PromotionCommand,
        events: &mut Vec<Event>,
    ) -> Applied {
        if *command == PromotionCommand::Advance && self.grow_database(name, events) {
            self.edit_replica_set(name, events, |_, _, _, _| Ok(None))?;
            return Ok(Effect::TOPOLOGY);
        }

        self.edit_replica_set(name, events, |state, set, context, events| {
            let member_on = |node: NodeId| {
                set.member_on(node).ok_or_else(|| {
                    format!(
                        "it has no instance on {}; see its nodes with 'musterctl service show {name}'",
                        state.name_of(node)
                    )
                })
            };
            let mut emit = |kind, message: String| events.push(state.service_event(kind, name, message));
            match *command {
                PromotionCommand::Report { node, member, generation, ref report } => {
                    if member_on(node)? != member || !set.accepts_reports(context, member, generation) {
                        return Err(format!("the report of instance {member} is from an earlier placement"));
                    }
                    set.record(context, member, generation, state.storable_report(report));
                }
                PromotionCommand::PrimaryExited { node, timeline, guard_boot } => {
                    let session = set.primary().and_then(|primary| state.sessions.get(&primary.session));
                    // A drill imitates a failed host, which reports nothing: the close of its session ends the primary.
                    let session = session
                        .filter(|session| state.failovers.drilled.is_none_or(|(id, _)| id != session.id));
                    let is_own_guard = session
                        .is_some_and(|session| (session.node, session.guard_boot) == (node, guard_boot));
                    return Ok(is_own_guard.then(|| set.end_primary(context, timeline)).flatten());
                }
                PromotionCommand::Advance => {}
                PromotionCommand::Upgrade(ref request) => {
                    return state.request_upgrade(name, set, context, request);
                }
                PromotionCommand::Switchover { to } => {
                    let to = to.map(member_on).transpose()?;
                    if let Some(to) = set.request_switchover(context, to)? {
                        state.note_manual_switchover(name, set, context, to);
                        emit(
                            EventKind::SwitchoverStarted,
                            format!("service {name} is switching over to {}", context.name(to)),
                        );
                    }
                }
                PromotionCommand::Promote { node, accept_loss } => {
                    return set.request_promotion(context, member_on(node)?, accept_loss);
                }
                PromotionCommand::Reinit { node } => {
                    let member = member_on(node)?;
                    set.request_reinit(context, member, state.revision.0)?;
                    emit(
                        EventKind::ReplicationChanged,
                        format!("service {name}: {} is copied again", context.name(member)),
                    );
                }
                PromotionCommand::PauseFailover(is_paused) => {
                    if std::mem::replace(&mut set.is_paused, is_paused) != is_paused {
                        let verb = if is_paused { "paused" } else { "resumed" };
                        emit(
                            EventKind::ReplicationChanged,
                            format!("automatic failover of service {name} was {verb}"),
                        );
                    }
                }
            }
            Ok(None)
        })
    }

    /// `service move` of an instance: a new member takes its place (P11).
    pub(super) fn replace_member(
        &mut self,
        slot: &SlotId,
        to: Option<NodeId>,
        events: &mut Vec<Event>,
    ) -> Applied {
        to.map(|node| self.existing_node(node)).transpose()?;
        if !self.replica_sets.get(&slot.service).is_some_and(|set| set.members.contains_key(&slot.index)) {
            return Err(Refusal::NoSuchInstance(slot.clone()));
        }
        self.edit_replica_set(&slot.service, events, |_, set, context, _| {
            let before = set.next_member;
            set.request_replacement(context, slot.index, to)?;
            Ok((set.next_member != before).then_some(Change::Replacing(slot.index)))
        })
    }

    /// P13: notifies the restored sets of the instances that hosts have reported as unknown, before those are stopped.
    pub(super) fn note_unrecorded_instances(&mut self) {
        if !self.has_features(features::LEVEL_14_VERIFIED_POSITIONS) {
            return;
        }
        for node in self.nodes.values() {
            let unknown =
                node.report.problems.iter().filter(|problem| problem.kind == kind::UNKNOWN_INSTANCE);
            for name in unknown.filter_map(|problem| problem.service.as_ref()) {
                // On the host of a recorded member, it is that member under a later placement.
                if let Some(set) =
                    self.replica_sets.get_mut(name).filter(|set| set.member_on(node.id).is_none())
                {
                    Arc::make_mut(set).note_unrecorded_instance();
                }
            }
        }
    }

    pub(super) fn advance_replica_sets(&mut self, events: &mut Vec<Event>) {
        for name in self.replica_sets.clone().keys() {
            let advanced = self.edit_replica_set(name, events, |_, _, _, _| Ok(None));
            debug_assert!(advanced.is_ok(), "every set belongs to a promotable service");
        }
    }

    /// Runs `edit` on a copy of a set, advances it, and stores the result unless `edit` refused.
    fn edit_replica_set(
        &mut self,
        name: &ServiceName,
        events: &mut Vec<Event>,
        edit: impl FnOnce(&Self, &mut ReplicaSet, &Context, &mut Vec<Event>) -> Result<Option<Change>, String>,
    ) -> Applied {
        self.existing_service(name)?;
        let refusal = |why| Refusal::Promotion { service: name.clone(), why };
        let (stored, context) = self.replica_set(name, self.now).ok_or_else(|| {
            refusal(
                "it is not promotable; use 'musterctl failover' to move another kind of service".to_owned(),
            )
        })?;
        let before = stored.clone();
        let summary = summary(stored, &context);
        let mut set = before.clone();
        let mut changes = Vec::from_iter(edit(self, &mut set, &context, events).map_err(refusal)?);
        let mut context = context;
        for _ in 0..MAX_ROUNDS {
            self.prepare(name, &mut set, &context, events);
            changes.extend(set.advance::<Sound>(&context));
            if changes.is_empty() && self.replica_sets.get(name).is_some_and(|stored| **stored == set) {
                break;
            }
            self.replica_sets.insert(name.clone(), Arc::new(set.clone()));
            for change in changes.drain(..) {
                self.carry_out(name, &set, &context, change, events);
            }
            let Some((_, next)) = self.replica_set(name, self.now) else { break };
            context = next;
        }
        self.note_archive(name, events);
        let removed = before.members.keys().filter(|id| !set.members.contains_key(id));
        for slot in removed.map(|index| SlotId { service: name.clone(), index: *index }) {
            if self.slots.get(&slot).is_some_and(|slot| slot.placements.is_empty()) {
                self.slots.remove(&slot);
            }
        }
        Ok(match (set != before, self::summary(&set, &context) != summary) {
            (_, true) => Effect::TOPOLOGY,
            (true, false) => Effect::CHANGED,
            (false, false) => Effect::NONE,
        })
    }

    /// Gives the node whose data is adopted a member, and begins the switchover for a drain, a filling disk or a failback.
    fn prepare(&self, name: &ServiceName, set: &mut ReplicaSet, context: &Context, events: &mut Vec<Event>) {
        let adopted = self.services.get(name).and_then(|service| self.adopting_node(&service.spec, set));
        if let Some(node) = adopted.filter(|node| set.member_on(*node).is_none()) {
            // A member that is bound to another node gives way, and is removed because it is in no quorum.
            if set.members.values().filter(|member| !member.is_retiring).count()
                >= context.policy.count as usize
            {
                set.members.values_mut().next_back().into_iter().for_each(|member| member.is_retiring = true);
            }
            set.add_member(Some(node));
        }
        if let Some((to, node)) = self.switch_over_for_drain(set, context) {
            let message = format!(
                "service {name} is switching over to {}: {} is being drained",
                context.name(to),
                node.name
            );
            events.push(self.service_event(EventKind::SwitchoverStarted, name, message));
        }
        if let Some(to) = self.switch_over_for_space(name, set, context) {
            let message = format!(
                "service {name} is switching over to {}: the primary's disk is nearly full",
                context.name(to)
            );
            events.push(self.service_event(EventKind::SwitchoverStarted, name, message));
        }
        if let Some(to) = self.advance_failback(name, set, context) {
            let message = format!(
                "service {name} is switching over to {}: failback to a preferred node",
                context.name(to)
            );
            events.push(self.service_event(EventKind::SwitchoverStarted, name, message));
        }
    }

    fn quorum_event(&self, name: &ServiceName, quorum: &Quorum) -> Event {
        let members = quorum.members.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let count = quorum.confirmed_by;
        let message = format!(
            "service {name}: each write now waits for {count} of the standbys among instances {members}"
        );
        let event = self.service_event(EventKind::ReplicationChanged, name, message);
        event.with("confirmed_by", count).with("members", members)
    }

    fn restart_primary(&mut self, slot: &SlotId, set: &ReplicaSet, events: &mut Vec<Event>) {
        let Some(primary) = set.primary() else { return };
        let Some(node) = set.members.get(&slot.index).and_then(|member| member.node) else { return };
        let target = Some(Target { node, session: Some(primary.session) });
        let revoked = self.revoke(slot, primary.generation, target, "it is restarted as a standby", events);
        debug_assert!(revoked.is_ok(), "a primary has a placement");
    }

    fn carry_out(
        &mut self,
        name: &ServiceName,
        set: &ReplicaSet,
        context: &Context,
        change: Change,
        events: &mut Vec<Event>,
    ) {
        let event = |state: &Self, kind, index: MemberId, text: &str| {
            let slot = SlotId { service: name.clone(), index };
            let message = format!("service {name}: {} {text}", context.name(index));
            let node = set.members.get(&index).and_then(|member| state.node_name(member.node?));
            Event { instance: Some(slot), node, ..state.service_event(kind, name, message) }
        };
        let node_of = |id: MemberId| set.members.get(&id).and_then(|member| member.node);
        let slot = |index| SlotId { service: name.clone(), index };
        match change {
            Change::PrimaryEnded(member, _)
                if set.members.len() == 1
                    && node_of(member).is_some_and(|node| self.is_loss_reported(&slot(member), node)) => {}
            Change::PrimaryEnded(member, cause) => {
                let text = "is no longer the primary";
                events.push(event(self, EventKind::PrimaryLost, member, text).with("cause", cause.as_str()));
                if let Some(node) = node_of(member).filter(|_| cause == ElectionCause::Failover) {
                    let outage =
                        Outage { cause: FailoverCause::InstanceFailed, drill: None, last_heartbeat: None };
                    self.open_primary_failover(&slot(member), node, outage);
                }
            }
            Change::Promoted { member, position, cause, may_lose_writes } => {
                let risk = if may_lose_writes { "; acknowledged writes may be lost" } else { "" };
                let text = format!("is promoted to timeline {} ({}){risk}", set.timeline, cause.as_str());
                let promoted =
                    event(self, EventKind::PrimaryPromoted, member, &text).with("timeline", set.timeline);
                events.push(
                    promoted
                        .with("position", position)
                        .with("cause", cause.as_str())
                        .with("may_lose_writes", may_lose_writes),
                );
                node_of(member).into_iter().for_each(|node| self.record_promotion(name, node));
            }
            Change::Opened(member) => {
                events.push(
                    event(self, EventKind::PrimaryReady, member, "accepts writes")
                        .with("timeline", set.timeline),
                );
                node_of(member).into_iter().for_each(|node| self.finish_primary_failover(name, node, events));
            }
            Change::Upgrade(stage) => {
                events.extend(set.upgrade.as_ref().map(|it| self.upgrade_event(name, it, stage)))
            }
            Change::DirectoriesSwitched => self.declare_installation(name, set),
            Change::Restart(member) => self.restart_member(name, (set, context), member, events),
            Change::QuorumChanged => events.push(self.quorum_event(name, &set.quorum)),
            Change::StopPrimary(member) => self.restart_primary(&slot(member), set, events),
            Change::SlotsLost(member, names) => {
                let text = format!("lacks the logical replication slots {}", names.join(", "));
                events.push(event(self, EventKind::ReplicationSlotLost, member, &text));
            }
            Change::SwitchoverAbandoned(member) => {
                let text = "did not catch up; the primary is unchanged";
                events.push(event(self, EventKind::SwitchoverAbandoned, member, text));
            }
            Change::ExemptFromDrain(member) => {
                let text = "starts although its node is drained, because the service needs it";
                events.push(event(self, EventKind::ReplicationChanged, member, text));
            }
            Change::Replacing(member) => {
                let text = "is being replaced by a new instance";
                events.push(event(self, EventKind::ReplicationChanged, member, text));
            }
        }
    }
}

/// The facts about a set on which the scheduler and the agents' reconcilers depend.
fn summary(set: &ReplicaSet, context: &Context) -> impl PartialEq + use<> {
    let is_ready =
        |id| set.can_take_over(context, id) || (set.is_read_only(id) && set.is_streaming(context, id));
    let members = set.members.iter().map(|(id, member)| (*id, member.node, is_ready(*id)));
    let primary = set
        .primary()
        .map(|primary| (primary.member, primary.is_open, primary.is_fork_confirmed, primary.is_stopping));
    let stage = set.upgrade.as_ref().map(|upgrade| upgrade.stage);
    // A queued backup waits until the primary archives to its lineage.
    let lineage = set.primary_report().and_then(|report| report.archive.as_ref()?.lineage.clone());
    let need = |(id, member): (&MemberId, &Member)| {
        (set.need_of(context, *id), member.drain_exemption == DrainExemption::Granted, member.reinit != 0)
    };
    let needs = context.is_level_19.then(|| set.members.iter().map(need).collect::<Vec<_>>());
    (
        members.collect::<Vec<_>>(),
        primary,
        lineage,
        set.timeline,
        set.active_quorum().clone(),
        set.is_paused,
        stage,
        needs,
    )
}
