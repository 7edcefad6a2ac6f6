//! The commands of promotable services, and their view of the rest of the state.

use std::collections::BTreeMap;

use super::node::Node;
use super::service::Service;
use super::slot::InstanceState;
use super::{State, labels};
use crate::command::Role;
use crate::id::{BootId, Generation, NodeId, ServiceName, SlotId};
use crate::promotion::rules::Sound;
use crate::promotion::upgrade::UpgradeRequest;
use crate::promotion::{Activity, Context, Directive, Host, MemberId, ReplicaSet, Report, Restriction};
use crate::spec::Mode;
use crate::spec::replication::NODE_PLACEHOLDER;
use crate::state::rules::Rules;
use crate::time::Timestamp;

/// The most promotable services in a cluster. Every change of a node or placement is evaluated for each of them.
pub const MAX_REPLICA_SETS: usize = 256;

/// A write that concerns one promotable service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PromotionCommand {
    /// An agent forwards the report of a member's placement.
    Report { node: NodeId, member: MemberId, generation: Generation, report: Box<Report> },
    /// An agent has learned from its guard that the primary of a timeline has exited, with all tasks of the primary (P3).
    PrimaryExited { node: NodeId, timeline: u64, guard_boot: BootId },
    /// The leader has noticed that a wait has expired, or that the service can grow.
    Advance,
    /// Hands the primary role to the standby on a node, by default to the best one.
    Switchover { to: Option<NodeId> },
    /// Promotes the instance on a node while there is no primary.
    Promote { node: NodeId, accept_loss: bool },
    /// Copies the data of the standby on a node again.
    Reinit { node: NodeId },
    /// Pauses or resumes automatic failover.
    PauseFailover(bool),
    /// Begins, rolls back or finishes a major upgrade of PostgreSQL.
    Upgrade(UpgradeRequest),
}

impl State {
    /// The set of a promotable service, with its inputs at `now`.
    #[must_use]
    pub fn replica_set(&self, name: &ServiceName, now: Timestamp) -> Option<(&ReplicaSet, Context)> {
        let set = self.replica_sets.get(name)?;
        let service = self.services.get(name)?;
        let Mode::Promotable(policy) = service.spec.mode else { return None };
        let failed = self.failed_replica_probes(name, set);
        let hosts = set.members.iter().filter_map(|(id, member)| {
            let failed_probe = failed.iter().find(|it| it.unfit == Some(*id)).map(|it| it.text.clone());
            Some((*id, Host { failed_probe, ..self.member_host(service, *id, member.node?, now) }))
        });
        let adopted = self.adopting_node(&service.spec, set);
        let role = service.spec.replicated_task().and_then(|task| task.role.as_ref());
        let read_only = service.spec.read_only_standbys.iter();
        let context = Context {
            now,
            revision: self.revision,
            is_level_14: self.has_rules(Rules::V0_3),
            is_level_15: self.has_rules(Rules::V0_4),
            is_level_19: self.has_rules(Rules::V0_6),
            admits_early: self.has_rules(Rules::V0_4)
                && service.spec.replicated_task().is_some_and(|task| task.driver.as_postgres().is_some()),
            policy,
            replace_after: service.spec.replace_after,
            resync_after_restart: role.is_some_and(|role| role.resync_after_restart),
            adopt: adopted.and_then(|node| set.member_on(node)),
            adopts_restored: self.restored_node(name, set).is_some(),
            read_only: read_only
                .filter_map(|(name, delay)| Some((self.node_named(name.as_str())?.id, *delay)))
                .collect(),
            is_wanted: service.wanted && !self.is_held(),
            has_spare_node: self.nodes.values().any(|node| self.is_spare(service, set, node)),
            hosts: hosts.collect(),
        };
        Some((set, context))
    }

    /// Whether a member is unhealthy only because its running database reports a problem, such as a nearly full disk.
    ///
    /// An agent copies the problem into the instance's message only while all tasks run, so this is no result of a crash.
    #[must_use]
    pub fn runs_with_problem(&self, id: &SlotId) -> bool {
        // After a failed probe, a standby is no longer streaming, and a primary is no longer a source for copies.
        let responds = |report: &Report| {
            report.activity == Activity::Streaming
                || (report.activity == Activity::Primary && report.is_source)
        };
        let placement = self.slots.get(id).and_then(|slot| slot.current());
        let member = self.replica_sets.get(&id.service).and_then(|set| set.members.get(&id.index));
        placement.zip(member).is_some_and(|(placement, member)| {
            placement.observed.state == InstanceState::Unhealthy
                && member.generation == placement.generation
                && responds(&member.report)
                && member.report.problem.is_some()
                && member.report.problem == placement.observed.message
        })
    }

    fn member_host(&self, service: &Service, index: MemberId, id: NodeId, now: Timestamp) -> Host {
        let slot = self.slots.get(&SlotId { service: service.spec.name.clone(), index });
        let placement = slot.and_then(|slot| slot.current());
        let node = self.nodes.get(&id);
        let preferences = &service.spec.placement.prefer;
        let weight = match node {
            Some(node) if !preferences.is_empty() => {
                let labels = node.all_labels();
                let matched = preferences.iter().filter(|p| p.label.holds(node.name.as_str(), &labels));
                matched.map(|preference| i64::from(preference.weight)).sum()
            }
            _ => 0,
        };

        Host {
            name: self.name_of(id),
            placement: placement.and_then(|placement| Some((placement.generation, placement.session?))),
            placed_at: placement.map(|placement| placement.since).unwrap_or_default(),
            is_stopping: placement.is_some_and(|placement| placement.is_revoking()),
            lost_since: node.and_then(|node| Some(node.lost?.since)),
            is_removed: node.is_none(),
            is_leaving: node.is_some_and(|node| node.drain.is_some())
                || placement.is_some_and(|placement| service.is_outdated(placement)),
            weight,
            failed_probe: None,
            is_failing: placement.is_some_and(|placement| placement.is_failing()),
            restriction: node.map_or(Restriction::None, |node| self.restriction_of(node, now)),
        }
    }

    fn restriction_of(&self, node: &Node, now: Timestamp) -> Restriction {
        if node.session.is_none() || !self.has_rules(Rules::V0_6) {
            Restriction::None
        } else if node.maintenance {
            Restriction::Maintenance
        } else if node.is_shutting_down(now) {
            Restriction::Shutdown
        } else if node.drain.is_some() {
            Restriction::Drain
        } else {
            Restriction::None
        }
    }

    fn is_spare(&self, service: &Service, set: &ReplicaSet, node: &Node) -> bool {
        let is_open =
            node.role != Role::Witness && !node.cordoned && !node.maintenance && node.drain.is_none();
        is_open
            && set.member_on(node.id).is_none()
            && !service.spec.read_only_standbys.contains_key(&node.name)
            && self.session_of(node.id).is_some_and(|session| session.lacks(&service.spec).next().is_none())
            && labels::suits(node, &node.all_labels(), self.guards_secrets(&service.spec), &service.spec)
    }

    /// The directive for an instance of a promotable service.
    #[must_use]
    pub fn directive(&self, slot: &SlotId) -> Option<Directive> {
        let set = self.replica_sets.get(&slot.service)?;
        let service = self.services.get(&slot.service)?;
        let adopts =
            service.spec.adopted_node().is_some() || self.restored_node(&slot.service, set).is_some();
        let mut directive = set.directive(self.revision, slot.index, adopts)?;
        if let Some((order, node)) = directive.upgrade.as_mut().zip(set.members.get(&slot.index)?.node) {
            order.other.data = order.other.data.replace(NODE_PLACEHOLDER, &self.name_of(node));
        }
        let postgres = service.spec.replicated_task().and_then(|task| task.driver.as_postgres());
        let node = set.members.get(&slot.index).and_then(|member| self.nodes.get(&member.node?));
        let settings = postgres.map(|postgres| self.effective_settings(postgres, node)).unwrap_or_default();
        // A pause stops no service (R16).
        let may_step_down = directive.may_step_down && self.pause.is_none();
        let has_healthy_standbys = may_step_down && self.has_healthy_standbys(slot, set);
        let incarnation = self.cluster.as_ref().map_or(0, |cluster| cluster.incarnation.0);
        Some(Directive {
            peers: self.member_addresses(set),
            further_addresses: node.map(super::completion::further_addresses).unwrap_or_default(),
            probed: self.probed_members(slot, set),
            stores_probes: self.has_rules(Rules::V0_4),
            settings,
            incarnation,
            slots: self.has_rules(Rules::V0_3).then(|| set.slot_order(slot.index)),
            may_step_down,
            has_healthy_successor: has_healthy_standbys && !self.has_recently_failed_peer(slot),
            has_healthy_standbys,
            is_wanted: service.wanted,
            lineage: postgres.and(self.data_backups.open_lineage(&slot.service)).map(|it| it.path.clone()),
            rpo: service.spec.rpo,
            directories: self.directory_order(&slot.service, set, slot.index),
            preceding_copies: postgres.and_then(|_| self.preceding_copies(slot, set)).unwrap_or_default(),
            ..directive
        })
    }

    /// The host of the first advertised address of each member's node, without brackets.
    #[must_use]
    pub fn member_addresses(&self, set: &ReplicaSet) -> BTreeMap<MemberId, String> {
        let host = |node: NodeId| {
            let (host, _port) = self.nodes.get(&node)?.description.addresses.first()?.rsplit_once(':')?;
            let host = host.trim_matches(['[', ']']);
            // It is written into connection strings and passed to scripts.
            host.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_".contains(c)).then(|| host.to_owned())
        };
        set.members.iter().filter_map(|(id, member)| Some((*id, host(member.node?)?))).collect()
    }

    /// Whether this instance is the primary of a promotable service.
    #[must_use]
    pub fn is_primary(&self, slot: &SlotId) -> bool {
        self.replica_sets.get(&slot.service).is_some_and(|set| set.is_primary(slot.index))
    }

    /// Begins a switchover if the primary's node is being drained. Returns its target and that node.
    pub(super) fn switch_over_for_drain(
        &self,
        set: &mut ReplicaSet,
        context: &Context,
    ) -> Option<(MemberId, &Node)> {
        let primary = set.primary().filter(|primary| primary.is_open && !set.is_paused)?;
        let node: &Node = self.nodes.get(&set.members.get(&primary.member)?.node?)?;
        if node.drain.is_none() || node.maintenance || !set.has_successor(context) {
            return None;
        }
        Some((set.request_switchover(context, None).ok()??, node))
    }

    /// The promotable services in which a wait has expired at `now`, or that are due to grow.
    pub fn overdue_replica_sets(&self, now: Timestamp) -> impl Iterator<Item = &ServiceName> {
        self.replica_sets.keys().filter(move |name| {
            if self.due_count(name, now).is_some() {
                return true;
            }
            self.replica_set(name, now).is_some_and(|(set, context)| {
                let mut later = set.clone();
                self.switch_over_for_space(name, &mut later, &context);
                self.advance_failback(name, &mut later, &context);
                later.advance::<Sound>(&context);
                later != *set
            })
        })
    }

    /// The primary that must stop before a drain's deadline stops this standby: its node is shutting down too, and would otherwise
    /// keep records that no standby has.
    #[must_use]
    pub fn primary_to_stop_before(&self, standby: &SlotId, now: Timestamp) -> Option<(SlotId, Generation)> {
        let (set, context) = self.replica_set(&standby.service, now)?;
        let confirms = set.is_streaming(&context, standby.index) && !set.is_read_only(standby.index);
        if !confirms {
            return None;
        }

        let primary = set.primary()?;
        let node = self.nodes.get(&set.members.get(&primary.member)?.node?)?;
        let is_reachable = self.session_of(node.id).is_some_and(|session| session.agent_gone.is_none());
        (is_reachable && !node.maintenance && node.is_shutting_down(now))
            .then(|| (SlotId { service: standby.service.clone(), index: primary.member }, primary.generation))
    }
}
