//! Applies commands for nodes and for cluster-wide settings.

use super::{Applied, Effect, ReplyValue};
use crate::command::{AddNode, Bootstrap, NodeChange, NodeDescription, Role};
use crate::event::{Event, EventKind};
use crate::id::{CertificateId, NodeId, NodeName};
use crate::refusal::Refusal;
use crate::state::features;
use crate::state::labels::check_labels;
use crate::state::node::{Lost, LostCause, Node};
use crate::state::restore::OldHostStatus;
use crate::state::rules::Rules;
use crate::state::trust::Certificates;
use crate::state::{Cluster, State};
use crate::time::Timing;

/// The maximum number of nodes in a cluster.
pub const MAX_NODES: usize = 1000;

impl State {
    pub(super) fn bootstrap(&mut self, bootstrap: &Bootstrap, events: &mut Vec<Event>) -> Applied {
        if self.cluster.is_some() {
            return Err(Refusal::ClusterExists);
        }
        let timing = bootstrap.timing.validated()?;
        self.cluster = Some(Cluster {
            id: bootstrap.cluster,
            name: bootstrap.name.clone(),
            incarnation: bootstrap.incarnation,
            timing,
            created: self.now,
        });
        // Lower levels were never active: a state that starts with one equals that of a version without feature levels.
        self.features =
            Some(bootstrap.node.features.1).filter(|level| *level >= Rules::V0_1B.level()).unwrap_or(0);
        events.push(self.event(EventKind::ClusterCreated, format!("cluster {} was created", bootstrap.name)));
        self.insert_node(NodeId(1), bootstrap.node_name.clone(), Role::Auto, bootstrap.node.clone(), events);
        Ok(Effect::TOPOLOGY.with(ReplyValue::Node(NodeId(1))))
    }

    pub(super) fn add_node(&mut self, add: &AddNode, events: &mut Vec<Event>) -> Applied {
        // After a disaster recovery, a replacement for a host that is off inherits its node and labels.
        let old = self.restore.as_ref().and_then(|restore| restore.hosts.get(&add.name));
        let is_off = old.is_some_and(|host| host.status == OldHostStatus::ConfirmedOff);
        let id = match self.vacated_node(&add.name) {
            Some(id) if is_off => {
                self.take_over_node(id, add, events)?;
                self.unpin_from(id);
                id
            }
            _ => self.add_new_node(add, events)?,
        };
        Ok(Effect::TOPOLOGY.with(ReplyValue::Node(id)))
    }

    pub(super) fn add_new_node(&mut self, add: &AddNode, events: &mut Vec<Event>) -> Result<NodeId, Refusal> {
        let token = self.usable_token(&add.token_hash)?;
        if self.node_named(add.name.as_str()).is_some() {
            return Err(Refusal::NodeNameTaken(add.name.clone()));
        }
        self.check_description(&add.name, &add.description)?;
        if self.nodes.len() >= MAX_NODES {
            return Err(Refusal::Limit { resource: "nodes", limit: MAX_NODES });
        }
        let role = if token.role == Role::Auto { add.role } else { token.role };
        let token_id = token.id.clone();
        self.use_token(&token_id);
        let id = NodeId(self.revision.0);
        self.insert_node(id, add.name.clone(), role, add.description.clone(), events);
        Ok(id)
    }

    pub(super) fn insert_node(
        &mut self,
        id: NodeId,
        name: NodeName,
        role: Role,
        description: NodeDescription,
        events: &mut Vec<Event>,
    ) {
        let node = Node {
            id,
            name,
            role,
            description,
            labels: crate::spec::Labels::new(),
            cordoned: false,
            maintenance: false,
            drain: None,
            reboot: None,
            session: None,
            lost: Some(Lost { since: self.now, cause: LostCause::Joining }),
            boot: None,
            joined: self.now,
            report: std::sync::Arc::default(),
            certificates: Certificates::first(CertificateId(id.0), self.end_of_node_certificate()),
        };
        let message = format!("node {} joined", node.name);
        self.nodes.insert(id, node);
        events.push(self.node_event(EventKind::NodeJoined, id, message));
    }

    pub(super) fn remove_node(&mut self, id: NodeId, host_is_off: bool, events: &mut Vec<Event>) -> Applied {
        let node = self.existing_node(id)?;
        let name = node.name.clone();
        if self.membership.contains(id) {
            let last = self.membership.voters().len() == 1;
            return Err(if last { Refusal::LastVoter(name) } else { Refusal::NodeVotes(name) });
        }
        if node.session.is_some() {
            return Err(Refusal::NodeAlive(name));
        }
        if self.has_rules(Rules::V0_3) {
            self.check_no_holds(node)?;
        }
        if !host_is_off {
            self.check_left_behind(node)?;
            self.check_keeps_volumes(id)?;
        }
        self.forget_placements_on([id].into_iter());
        self.unpin_from(id);
        self.forget_fencing_of(id, events);
        self.forget_volumes_of(id, events);
        self.voting.pins.remove(&id);
        self.finish_removals(events);
        let event = self.node_event(EventKind::NodeLeft, id, format!("node {name} left the cluster"));
        self.nodes.remove(&id);
        self.forget_holder_of_secret_keys(id);
        events.push(event);
        for name in self.replica_sets.clone().keys() {
            self.lower_derived_count(name, events);
        }
        Ok(Effect::TOPOLOGY)
    }

    pub(super) fn describe_node(
        &mut self,
        id: NodeId,
        description: &NodeDescription,
        events: &mut Vec<Event>,
    ) -> Applied {
        let node = self.existing_node(id)?;
        self.check_description(&node.name, description)?;
        let old = &node.description;
        if old == description {
            return Ok(Effect::NONE);
        }
        if old.addresses != description.addresses {
            self.addresses = self.revision;
        }
        self.edit_node(id, |node| node.description = description.clone());
        let message =
            format!("node {} was registered by agent version {}", self.name_of(id), description.version);
        events.push(self.node_event(EventKind::NodeChanged, id, message));
        Ok(Effect::TOPOLOGY)
    }

    pub(super) fn change_node(
        &mut self,
        id: NodeId,
        change: &NodeChange,
        events: &mut Vec<Event>,
    ) -> Applied {
        let mut node = self.existing_node(id)?.clone();
        let (kind, message) = match change {
            NodeChange::Cordon(on) => {
                node.cordoned = *on;
                (EventKind::NodeChanged, if *on { "cordoned" } else { "uncordoned" }.to_owned())
            }
            NodeChange::Maintenance(on) => {
                node.maintenance = *on;
                (EventKind::NodeChanged, format!("maintenance {}", if *on { "on" } else { "off" }))
            }
            NodeChange::Drain(options) => {
                node.start_drain(*options, self.now);
                (EventKind::DrainStarted, "is being drained".to_owned())
            }
            NodeChange::DrainForReboot(options) => return self.drain_for_reboot(id, *options, events),
            NodeChange::Undrain if node.drain.is_none() => {
                node.end_drain(self.now);
                (EventKind::NodeChanged, "no longer waits for its turn to reboot".to_owned())
            }
            NodeChange::Undrain => {
                node.end_drain(self.now);
                (EventKind::DrainEnded, "is no longer being drained".to_owned())
            }
            NodeChange::Label { key, value } => {
                match value {
                    Some(value) => node.labels.insert(key.clone(), value.clone()),
                    None => node.labels.remove(key),
                };
                if value.is_some() && self.has_rules(Rules::V0_1B) {
                    check_labels(&node.labels)?;
                }
                (EventKind::NodeChanged, format!("label {key} = {}", value.as_deref().unwrap_or("(none)")))
            }
        };
        if self.nodes.get(&id) == Some(&node) {
            return Ok(Effect::NONE);
        }
        let message = format!("node {} {message}", node.name);
        self.nodes.insert(id, node);
        events.push(self.node_event(kind, id, message));
        Ok(Effect::TOPOLOGY)
    }

    /// R21: a removal is no evidence that the host is off, so it must not release a held slot.
    ///
    /// # Errors
    /// [`Refusal::AwaitsFence`] names the instances that wait for a fence of the node.
    pub fn check_no_holds(&self, node: &Node) -> Result<(), Refusal> {
        let holds = self.fencing.holds.iter().filter(|(_, hold)| hold.node == node.id);
        let held: Vec<String> = holds.map(|(slot, _)| slot.to_string()).collect();
        if held.is_empty() {
            return Ok(());
        }
        Err(Refusal::AwaitsFence { node: node.name.clone(), instances: held.join(", ") })
    }

    /// Checks that a node without a session has no orphaned instances of non-exclusive services, which may still run. If they
    /// were dropped from the state, the service could become exclusive and be placed while they run.
    ///
    /// # Errors
    /// [`Refusal::MayStillRun`] names the instances.
    pub fn check_left_behind(&self, node: &Node) -> Result<(), Refusal> {
        let held = self.fencing.holds.iter().filter(|(_, hold)| hold.node == node.id).map(|(slot, _)| slot);
        let left: Vec<String> =
            self.placements_on(node.id).map(|(slot, _)| slot).chain(held).map(ToString::to_string).collect();
        if left.is_empty() || !self.has_rules(Rules::V0_1B) {
            return Ok(());
        }
        Err(Refusal::MayStillRun { node: node.name.clone(), instances: left.join(", ") })
    }

    /// An agent that does not support the active feature level would derive a different state from the same log.
    fn check_description(&self, node: &NodeName, description: &NodeDescription) -> Result<(), Refusal> {
        let spoken = description.features.1;
        if self.has_rules(Rules::V0_1B) {
            check_labels(&description.labels)?;
        }
        if spoken >= self.features {
            return Ok(());
        }
        Err(Refusal::AgentTooOld { node: node.clone(), spoken, needed: self.features })
    }

    /// Checks that every agent supports this level.
    ///
    /// # Errors
    /// [`Refusal::AgentTooOld`] names one that does not.
    pub(in crate::state) fn check_supported(&self, needed: u32) -> Result<(), Refusal> {
        let is_older = |node: &&Node| node.description.features.1.max(features::LOWEST) < needed;
        let Some(node) = self.nodes.values().find(is_older) else {
            return Ok(());
        };
        Err(Refusal::AgentTooOld { node: node.name.clone(), spoken: node.description.features.1, needed })
    }

    pub(super) fn raise_features(&mut self, to: u32, events: &mut Vec<Event>) -> Applied {
        if to <= self.features {
            return Ok(Effect::NONE);
        }
        self.check_supported(to)?;
        Ok(self.activate_level(to, events))
    }

    /// Ignores the nodes only below the level of 0.6.0. That level must not advance with later releases, because logs have this command.
    pub(super) fn force_raise(&mut self, to: u32, events: &mut Vec<Event>) -> Applied {
        if to <= self.features || self.has_rules(Rules::V0_6) {
            return self.raise_features(to, events);
        }
        Ok(self.activate_level(to, events))
    }

    fn activate_level(&mut self, to: u32, events: &mut Vec<Event>) -> Effect {
        if !self.has_rules(Rules::V0_1B) {
            // The rule must already be active while the affected nodes are determined.
            self.features = to;
            for (node, label, value) in self.vouch_for_labels() {
                let name = self.name_of(node);
                let message =
                    format!("label {label} = {value} of worker {name} now counts as set by an operator");
                events.push(self.node_event(EventKind::NodeChanged, node, message));
            }
        }
        self.features = to;
        // Clean up the state left by older feature levels.
        self.finish_removals(events);
        self.resolve_earlier_failures();
        if to >= Rules::V0_7.level() {
            for name in self.services.clone().keys() {
                self.confirm_commits_by_default(name, events);
                self.bind_placed_instances(name, events);
            }
        }
        let message = format!("feature level {to} is now active: older agents can no longer join");
        events.push(self.event(EventKind::FeaturesRaised, message).with("level", to));
        Effect::TOPOLOGY
    }

    pub(super) fn set_timing(&mut self, timing: Timing, events: &mut Vec<Event>) -> Applied {
        let timing = timing.validated()?;
        match self.cluster.as_mut() {
            Some(cluster) if cluster.timing != timing => cluster.timing = timing,
            _ => return Ok(Effect::NONE),
        }
        let event = self.event(EventKind::TimingChanged, format!("the timing was set to {timing}"));
        events.push(event.with("profile", timing.profile_name()).with("lease_ttl_ms", timing.lease_ttl_ms));
        Ok(Effect::CHANGED)
    }

    pub(super) fn existing_node(&self, id: NodeId) -> Result<&Node, Refusal> {
        self.nodes.get(&id).ok_or_else(|| Refusal::NoSuchNode(format!("#{id}")))
    }

    pub(super) fn edit_node(&mut self, id: NodeId, edit: impl FnOnce(&mut Node)) {
        if let Some(node) = self.nodes.get_mut(&id) {
            edit(node);
        }
    }
}
