//! Applies the commands of promotable services, and advances their sets after every change of the topology.

use std::sync::Arc;

use super::failovers::Outage;
use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{BootId, NodeId, ServiceName, SlotId};
use crate::plan::Target;
use crate::problem::kind;
use crate::promotion::rules::Sound;
use crate::promotion::upgrade::Stage;
use crate::promotion::{
    Change, Context, DrainExemption, ElectionCause, MemberId, Need, Quorum, ReplicaSet, Report,
};
use crate::refusal::Refusal;
use crate::spec::{PostgresSpec, ServiceSpec};
use crate::state::State;
use crate::state::failover::FailoverCause;
use crate::state::replica_sets::{MAX_REPLICA_SETS, PromotionCommand};
use crate::state::rules::Rules;

/// One change can enable another, such as a new member that changes the context. Longer chains end at the next entry.
const MAX_ROUNDS: usize = 4;

impl State {
    /// Checks the parts of a promotable service's spec that depend on the state.
    pub(super) fn check_promotable(&self, specs: &[ServiceSpec]) -> Result<(), Refusal> {
        let promotable: Vec<&ServiceSpec> = specs.iter().filter(|spec| spec.mode.is_promotable()).collect();

        let new = promotable.iter().filter(|spec| !self.replica_sets.contains_key(&spec.name)).count();
        if self.replica_sets.len() + new > MAX_REPLICA_SETS {
            return Err(Refusal::Limit { resource: "promotable services", limit: MAX_REPLICA_SETS });
        }

        for spec in &promotable {
            self.check_read_only_standbys(spec)?;
        }

        for spec in &promotable {
            // Data is adopted only before the first promotion, after which its node may leave the cluster.
            let is_initialized = self.replica_sets.get(&spec.name).is_some_and(|set| set.is_initialized())
                || self.remembered_set(spec).is_some();
            if !is_initialized
                && let Some(node) = spec.adopted_node()
                && self.node_named(node.as_str()).is_none()
            {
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
            if old.is_some_and(|old| old.spec.read_only_standbys.contains_key(name)) {
                continue;
            }

            let why = match self.node_named(name.as_str()) {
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
        if !has_primary {
            return Ok(());
        }
        let Some(old) = self.services.get(&spec.name).and_then(|service| postgres(&service.spec)) else {
            return Ok(());
        };
        let Some(new) = postgres(spec) else { return Ok(()) };

        let changes_version = match (old.programs.version, new.programs.version) {
            (Some(old), Some(new)) => old != new,
            _ => false,
        };
        let restart = "stop the service, apply the change, and start it";
        let why = if changes_version {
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
            if self.replica_sets.contains_key(&spec.name) {
                self.remember_data(&spec.name, &mut Vec::new());
            }
            self.replica_sets.remove(&spec.name);
        } else if !self.replica_sets.contains_key(&spec.name) {
            let id = format!("{}-{}-{}", spec.name, self.revision, self.now.0);
            let set = self.remembered_set(spec).unwrap_or_else(|| Arc::new(ReplicaSet::new(id, self.now)));
            self.replica_sets.insert(spec.name.clone(), set);
        }
    }

    /// Why a member cannot be placed on a node.
    pub(super) fn member_objection(&self, slot: &SlotId, node: NodeId) -> Option<&'static str> {
        let set = self.replica_sets.get(&slot.service)?;
        let Some(member) = set.members.get(&slot.index) else {
            return Some("the slot is not a member of the service");
        };

        match member.node {
            Some(own) if own != node => Some("the instance's data is on another node"),
            None if set.member_on(node).is_some() => Some("the node holds the data of another instance"),
            Some(_) | None => None,
        }
    }

    /// Binds a member to the node of its first placement.
    pub(super) fn pin_member(&mut self, slot: &SlotId, node: NodeId) {
        // Mutable access copies a shared set, so it is taken only for a change.
        let member = self.replica_sets.get(&slot.service).and_then(|set| set.members.get(&slot.index));
        if member.is_some_and(|member| member.node.is_none())
            && let Some(set) = self.replica_sets.get_mut(&slot.service)
            && let Some(member) = Arc::make_mut(set).members.get_mut(&slot.index)
        {
            member.node = Some(node);
        }
    }

    /// A report without the fields of feature levels from 16 on that are not active.
    fn storable_report(&self, report: &Report) -> Report {
        let mut report = report.clone();
        if !self.has_rules(Rules::V0_5) {
            report.log_bound = None;
        }
        if !self.has_rules(Rules::V0_5) {
            report.archive = None;
        }
        if !self.has_rules(Rules::V0_6) {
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
            self.advance_replica_set(name, events)?;
            return Ok(Effect::TOPOLOGY);
        }

        self.edit_replica_set(name, events, |state, set, context, events| {
            state.run_promotion_command(name, set, context, command, events)
        })
    }

    /// Applies a command to the copy of a set. An error is the reason for the refusal.
    fn run_promotion_command(
        &self,
        name: &ServiceName,
        set: &mut ReplicaSet,
        context: &Context,
        command: &PromotionCommand,
        events: &mut Vec<Event>,
    ) -> Result<Option<Change>, String> {
        let member_on = |node: NodeId| {
            set.member_on(node).ok_or_else(|| {
                format!(
                    "it has no instance on {}; see its nodes with 'musterctl service show {name}'",
                    self.name_of(node)
                )
            })
        };

        match *command {
            PromotionCommand::Report { node, member, generation, ref report } => {
                if member_on(node)? != member || !set.accepts_reports(context, member, generation) {
                    return Err(format!("the report of instance {member} is from an earlier placement"));
                }
                set.record(context, member, generation, self.storable_report(report));
                Ok(None)
            }
            PromotionCommand::PrimaryExited { node, timeline, guard_boot } => {
                if !self.is_guard_of_primary(set, node, guard_boot) {
                    return Ok(None);
                }
                Ok(set.end_primary(context, timeline))
            }
            PromotionCommand::Advance => Ok(None),
            PromotionCommand::Upgrade(ref request) => self.request_upgrade(name, set, context, request),
            PromotionCommand::Switchover { to } => {
                let requested = to.map(member_on).transpose()?;
                if let Some(target) = set.request_switchover(context, requested)? {
                    self.note_manual_switchover(name, set, context, target);
                    let message = format!("service {name} is switching over to {}", context.name(target));
                    events.push(self.service_event(EventKind::SwitchoverStarted, name, message));
                }
                Ok(None)
            }
            PromotionCommand::Promote { node, accept_loss } => {
                let member = member_on(node)?;
                let change = set.request_promotion(context, member, accept_loss)?;
                if matches!(change, Some(Change::Promoted { may_lose_writes: true, .. }))
                    && self.has_rules(Rules::V0_7)
                {
                    set.accepted_loss = set.timeline;
                }
                Ok(change)
            }
            PromotionCommand::Reinit { node } => {
                let member = member_on(node)?;
                set.request_reinit(context, member, self.revision.0)?;

                let message = format!("service {name}: {} is copied again", context.name(member));
                events.push(self.service_event(EventKind::ReplicationChanged, name, message));
                Ok(None)
            }
            PromotionCommand::PauseFailover(is_paused) => {
                if set.is_paused != is_paused {
                    set.is_paused = is_paused;
                    let verb = if is_paused { "paused" } else { "resumed" };
                    let message = format!("automatic failover of service {name} was {verb}");
                    events.push(self.service_event(EventKind::ReplicationChanged, name, message));
                }
                Ok(None)
            }
        }
    }

    /// P3: whether this guard holds the session of the primary, so that its report of an exit counts.
    fn is_guard_of_primary(&self, set: &ReplicaSet, node: NodeId, guard_boot: BootId) -> bool {
        let Some(session) = set.primary().and_then(|primary| self.sessions.get(&primary.session)) else {
            return false;
        };

        // A drill imitates a failed host, which reports nothing: the close of its session ends the primary.
        let is_drilled = self.failovers.drilled.is_some_and(|(id, _)| id == session.id);
        !is_drilled && session.node == node && session.guard_boot == guard_boot
    }

    /// `service move` of an instance: a new member takes its place (P11).
    pub(super) fn replace_member(
        &mut self,
        slot: &SlotId,
        to: Option<NodeId>,
        events: &mut Vec<Event>,
    ) -> Applied {
        if let Some(node) = to {
            self.existing_node(node)?;
        }
        if !self.replica_sets.get(&slot.service).is_some_and(|set| set.members.contains_key(&slot.index)) {
            return Err(Refusal::NoSuchInstance(slot.clone()));
        }

        self.edit_replica_set(&slot.service, events, |_, set, context, _| {
            let before = set.next_member;
            set.request_replacement(context, slot.index, to)?;

            // A repeated request succeeds without a new member.
            let has_added_member = set.next_member != before;
            Ok(has_added_member.then_some(Change::Replacing(slot.index)))
        })
    }

    /// P13: notifies the restored sets of the instances that hosts have reported as unknown, before those are stopped.
    pub(super) fn note_unrecorded_instances(&mut self) {
        if !self.has_rules(Rules::V0_3) {
            return;
        }

        for node in self.nodes.values() {
            let unknown =
                node.report.problems.iter().filter(|problem| problem.kind == kind::UNKNOWN_INSTANCE);
            for name in unknown.filter_map(|problem| problem.service.as_ref()) {
                // On the host of a recorded member, it is that member under a later placement.
                if let Some(set) = self.replica_sets.get_mut(name)
                    && set.member_on(node.id).is_none()
                {
                    Arc::make_mut(set).note_unrecorded_instance();
                }
            }
        }
    }

    pub(super) fn advance_replica_sets(&mut self, events: &mut Vec<Event>) {
        for name in self.replica_sets.clone().keys() {
            let advanced = self.advance_replica_set(name, events);
            debug_assert!(advanced.is_ok(), "every set belongs to a promotable service");
        }
    }

    pub(super) fn advance_replica_set(&mut self, name: &ServiceName, events: &mut Vec<Event>) -> Applied {
        self.edit_replica_set(name, events, |_, _, _, _| Ok(None))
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
        let Some((stored, mut context)) = self.replica_set(name, self.now) else {
            let why = "it is not promotable; use 'musterctl failover' to move another kind of service";
            return Err(refusal(why.to_owned()));
        };
        let before = stored.clone();
        let summary_before = Summary::of(stored, &context);

        let mut set = before.clone();
        let mut changes = Vec::new();
        if let Some(change) = edit(self, &mut set, &context, events).map_err(refusal)? {
            changes.push(change);
        }

        for _ in 0..MAX_ROUNDS {
            self.prepare(name, &mut set, &context, events);
            changes.extend(set.advance::<Sound>(&context));

            let is_settled =
                changes.is_empty() && self.replica_sets.get(name).is_some_and(|stored| **stored == set);
            if is_settled {
                break;
            }

            self.replica_sets.insert(name.clone(), Arc::new(set.clone()));
            for change in changes.drain(..) {
                self.carry_out(name, &set, &context, change, events);
            }

            // The context depends on the stored set, and on the placements that the changes may have revoked.
            let Some((_, next)) = self.replica_set(name, self.now) else { break };
            context = next;
        }

        self.note_archive(name, events);
        self.remove_slots_of_former_members(name, &before, &set);

        if Summary::of(&set, &context) != summary_before {
            Ok(Effect::TOPOLOGY)
        } else if set != before {
            Ok(Effect::CHANGED)
        } else {
            Ok(Effect::NONE)
        }
    }

    /// Removes the slots of the members that have left a set, unless they still have a placement.
    fn remove_slots_of_former_members(
        &mut self,
        name: &ServiceName,
        before: &ReplicaSet,
        after: &ReplicaSet,
    ) {
        for &index in before.members.keys().filter(|id| !after.members.contains_key(id)) {
            let id = SlotId { service: name.clone(), index };
            if self.slots.get(&id).is_some_and(|slot| slot.placements.is_empty()) {
                self.slots.remove(&id);
            }
        }
    }

    /// Gives the node whose data is adopted a member, and begins the switchover for a drain, a filling disk or a failback.
    fn prepare(&self, name: &ServiceName, set: &mut ReplicaSet, context: &Context, events: &mut Vec<Event>) {
        let adopted = self.services.get(name).and_then(|service| self.adopting_node(&service.spec, set));
        if let Some(node) = adopted
            && set.member_on(node).is_none()
        {
            // A member that is bound to another node gives way, and is removed because it is in no quorum.
            let staying = set.members.values().filter(|member| !member.is_retiring).count();
            if staying >= context.policy.count as usize
                && let Some(newest) = set.members.values_mut().next_back()
            {
                newest.is_retiring = true;
            }
            set.add_member(Some(node));
        }

        let mut announce = |target: MemberId, reason: &str| {
            let message = format!("service {name} is switching over to {}: {reason}", context.name(target));
            events.push(self.service_event(EventKind::SwitchoverStarted, name, message));
        };
        if let Some((target, node)) = self.switch_over_for_drain(set, context) {
            announce(target, &format!("{} is being drained", node.name));
        }
        if let Some(target) = self.switch_over_for_space(name, set, context) {
            announce(target, "the primary's disk is nearly full");
        }
        if let Some(target) = self.advance_failback(name, set, context) {
            announce(target, "failback to a preferred node");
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

    /// Publishes a change of a set, and applies its consequences to the rest of the state.
    fn carry_out(
        &mut self,
        name: &ServiceName,
        set: &ReplicaSet,
        context: &Context,
        change: Change,
        events: &mut Vec<Event>,
    ) {
        let node_of = |id: MemberId| set.members.get(&id).and_then(|member| member.node);
        let slot = |index| SlotId { service: name.clone(), index };
        let event = |state: &Self, kind, member: MemberId, text: &str| {
            let message = format!("service {name}: {} {text}", context.name(member));
            let node = node_of(member).and_then(|node| state.node_name(node));
            Event { instance: Some(slot(member)), node, ..state.service_event(kind, name, message) }
        };

        match change {
            // An earlier entry has already reported the loss of the only copy.
            Change::PrimaryEnded(member, _)
                if set.members.len() == 1
                    && node_of(member).is_some_and(|node| self.is_loss_reported(&slot(member), node)) => {}
            Change::PrimaryEnded(member, cause) => {
                let text = "is no longer the primary";
                events.push(event(self, EventKind::PrimaryLost, member, text).with("cause", cause.as_str()));

                if cause == ElectionCause::Failover
                    && let Some(node) = node_of(member)
                {
                    let outage =
                        Outage { cause: FailoverCause::InstanceFailed, drill: None, last_heartbeat: None };
                    self.open_primary_failover(&slot(member), node, outage);
                }
            }
            Change::Promoted { member, position, cause, may_lose_writes } => {
                let risk = if may_lose_writes { "; acknowledged writes may be lost" } else { "" };
                let text = format!("is promoted to timeline {} ({}){risk}", set.timeline, cause.as_str());
                let promoted = event(self, EventKind::PrimaryPromoted, member, &text)
                    .with("timeline", set.timeline)
                    .with("position", position)
                    .with("cause", cause.as_str())
                    .with("may_lose_writes", may_lose_writes);
                events.push(promoted);

                if let Some(node) = node_of(member) {
                    self.record_promotion(name, node);
                }
            }
            Change::Opened(member) => {
                let ready = event(self, EventKind::PrimaryReady, member, "accepts writes");
                events.push(ready.with("timeline", set.timeline));

                if let Some(node) = node_of(member) {
                    self.finish_primary_failover(name, node, events);
                }
            }
            Change::Upgrade(stage) => {
                if let Some(upgrade) = &set.upgrade {
                    events.push(self.upgrade_event(name, upgrade, stage));
                }
            }
            Change::DirectoriesSwitched => self.declare_installation(name, set),
            Change::Restart(member) => self.restart_member(name, set, context, member, events),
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
#[derive(PartialEq)]
struct Summary {
    members: Vec<MemberSummary>,
    primary: Option<PrimarySummary>,
    /// A queued backup waits until the primary archives to its lineage.
    lineage: Option<String>,
    timeline: u64,
    quorum: Quorum,
    is_paused: bool,
    stage: Option<Stage>,
    /// One for each member (P19); `None` below feature level 19.
    needs: Option<Vec<NeedSummary>>,
}

#[derive(PartialEq)]
struct MemberSummary {
    id: MemberId,
    node: Option<NodeId>,
    is_ready: bool,
}

#[derive(PartialEq)]
struct PrimarySummary {
    member: MemberId,
    is_open: bool,
    is_fork_confirmed: bool,
    is_stopping: bool,
}

#[derive(PartialEq)]
struct NeedSummary {
    need: Option<Need>,
    is_exempt_from_drain: bool,
    awaits_copy: bool,
}

impl Summary {
    fn of(set: &ReplicaSet, context: &Context) -> Self {
        let members = set.members.iter().map(|(&id, member)| MemberSummary {
            id,
            node: member.node,
            is_ready: set.can_take_over(context, id)
                || (set.is_read_only(id) && set.is_streaming(context, id)),
        });
        let needs = set.members.iter().map(|(&id, member)| NeedSummary {
            need: set.need_of(context, id),
            is_exempt_from_drain: member.drain_exemption == DrainExemption::Granted,
            awaits_copy: member.reinit != 0,
        });
        let primary = set.primary().map(|primary| PrimarySummary {
            member: primary.member,
            is_open: primary.is_open,
            is_fork_confirmed: primary.is_fork_confirmed,
            is_stopping: primary.is_stopping,
        });

        Self {
            members: members.collect(),
            primary,
            lineage: set.primary_report().and_then(|report| report.archive.as_ref()?.lineage.clone()),
            timeline: set.timeline,
            quorum: set.active_quorum().clone(),
            is_paused: set.is_paused,
            stage: set.upgrade.as_ref().map(|upgrade| upgrade.stage),
            needs: if context.is_level_19 { Some(needs.collect()) } else { None },
        }
    }
}
