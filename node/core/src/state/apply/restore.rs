//! Commands of a disaster recovery: hosts follow or are confirmed off, then the hold is lifted (LEASES.md R18, R19).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Applied, Effect, ReplyValue};
use crate::command::{AddNode, Role};
use crate::event::{Event, EventKind};
use crate::id::{CertificateId, NodeId, NodeName};
use crate::lease::membership::MAX_VOTERS;
use crate::lease::message::MAX_ADDRESSES;
use crate::refusal::Refusal;
use crate::state::State;
use crate::state::node::LostCause;
use crate::state::restore::{
    MAX_OLD_VOTER_SETS, MAX_RESTORE_HOSTS, OldHost, OldHostStatus, Restore, RestoreCommand,
};
use crate::state::trust::Certificates;

/// The maximum length of an address that a follower reports.
const MAX_ADDRESS_BYTES: usize = 300;
/// The maximum number of hosts that a refusal names.
const HOSTS_NAMED: usize = 20;

impl State {
    pub(super) fn change_restore(&mut self, command: &RestoreCommand, events: &mut Vec<Event>) -> Applied {
        let restore = match self.restore.as_deref() {
            Some(restore) if !restore.is_copy => restore.clone(),
            Some(_) | None => return Err(Refusal::Restore("this cluster was not recovered".to_owned())),
        };

        match command {
            RestoreCommand::Follow { add, hosts, voters } => self.follow(restore, add, hosts, voters, events),
            RestoreCommand::ConfirmOff(names) => self.confirm_off(restore, names, events),
            RestoreCommand::Finish { waited } => self.finish_restore(restore, *waited, events),
        }
    }

    fn follow(
        &mut self,
        mut restore: Restore,
        add: &AddNode,
        hosts: &BTreeMap<NodeName, Vec<String>>,
        voters: &[BTreeSet<NodeName>],
        events: &mut Vec<Event>,
    ) -> Applied {
        if restore.finished.is_none() {
            restore.learn(hosts, voters)?;
        }

        let id = match self.node_for_follower(add)? {
            Some(id) => self.take_over_node(id, add, events)?,
            None => self.add_new_node(add, events)?,
        };

        let addresses = add.description.addresses.clone();
        restore.hosts.insert(add.name.clone(), OldHost { addresses, status: OldHostStatus::Followed });
        self.restore = Some(Arc::new(restore));
        self.release_holds_of(id, "its previous host followed the recovered cluster", events);

        let message = format!("host {} followed the recovered cluster", add.name);
        events.push(self.node_event(EventKind::RestoreProgressed, id, message).with("status", "followed"));
        Ok(Effect::TOPOLOGY.with(ReplyValue::Node(id)))
    }

    /// Returns the node that a following host of that name takes over, or `None` if it becomes a new node.
    ///
    /// # Errors
    /// [`Refusal::NodeNameTaken`] if another host has run as that node since the recovery; [`Refusal::Restore`] if the
    /// token is restricted to another role.
    pub fn node_for_follower(&self, add: &AddNode) -> Result<Option<NodeId>, Refusal> {
        let name = &add.name;
        let Some(node) = self.node_named(name.as_str()) else { return Ok(None) };

        // Following counts as proof that the old host has stopped. A worker must not give that proof for a voter.
        let token = self.tokens.values().find(|token| token.hash == add.token_hash);
        if token.is_some_and(|token| token.role != Role::Auto && token.role != node.role) {
            return Err(Refusal::Restore(format!(
                "the token is restricted to a role that node {name} does not have; use the first token that 'muster \
                 recover' printed, or one from 'musterctl token create'"
            )));
        }

        if let Some(id) = self.vacated_node(name) {
            return Ok(Some(id));
        }

        // A host that the source did not know follows again if it never received the first reply.
        let host = self.restore.as_ref().and_then(|restore| restore.hosts.get(name));
        let is_repeated = host.is_some_and(|host| host.status == OldHostStatus::Followed)
            && node.lost.is_some_and(|lost| lost.cause == LostCause::Joining)
            && node.boot.is_none()
            && !self.is_in_raft(node.id);
        if is_repeated { Ok(Some(node.id)) } else { Err(Refusal::NodeNameTaken(name.clone())) }
    }

    /// The node of that name, if no host has run as that node since the recovery.
    pub(super) fn vacated_node(&self, name: &NodeName) -> Option<NodeId> {
        let restore = self.restore.as_ref()?;
        let node = self.node_named(name.as_str())?;

        let never_ran = node.id.0 < restore.base.0 && node.boot.is_none() && node.session.is_none();
        let is_lost_since = node.lost.is_some_and(|lost| lost.since <= restore.since);
        (never_ran && is_lost_since && !self.is_in_raft(node.id)).then_some(node.id)
    }

    /// Gives a vacated node to the joining host, with a new certificate.
    pub(super) fn take_over_node(
        &mut self,
        id: NodeId,
        add: &AddNode,
        events: &mut Vec<Event>,
    ) -> Result<NodeId, Refusal> {
        let token = self.usable_token(&add.token_hash)?.clone();
        self.describe_node(id, &add.description, events)?;
        self.use_token(&token.id);

        let certificates =
            Certificates::first(CertificateId(self.revision.0), self.end_of_node_certificate());
        self.edit_node(id, |node| {
            node.certificates = certificates;
            // A token for a worker never yields a node that may vote.
            if token.role != Role::Auto {
                node.role = token.role;
            } else if add.role != Role::Auto {
                node.role = add.role;
            }
        });
        Ok(id)
    }

    /// Confirms that every unknown host is off, in the result of [`Self::recovered`].
    ///
    /// # Errors
    /// [`Refusal::Restore`] if the state was not recovered, or is a copy.
    pub fn confirm_all_off(&mut self) -> Result<(), Refusal> {
        let names = match &self.restore {
            Some(restore) => restore.unknown_hosts().cloned().collect(),
            None => Vec::new(),
        };
        self.change_restore(&RestoreCommand::ConfirmOff(names), &mut Vec::new()).map(drop)
    }

    fn confirm_off(&mut self, mut restore: Restore, names: &[NodeName], events: &mut Vec<Event>) -> Applied {
        let mut confirmed = Vec::new();
        for name in names {
            let host = restore.hosts.get_mut(name).ok_or_else(|| {
                Refusal::Restore(format!(
                    "{name} was not a host of the old cluster; 'musterctl recover status' lists them"
                ))
            })?;
            if host.status == OldHostStatus::Unknown {
                host.status = OldHostStatus::ConfirmedOff;
                confirmed.push(name);
            }
        }
        self.restore = Some(Arc::new(restore));

        for name in &confirmed {
            self.forget_placements_on(self.vacated_node(name).into_iter());
            if let Some(node) = self.node_named(name.as_str()).map(|node| node.id) {
                self.release_holds_of(node, "its previous host was confirmed to be off", events);
            }

            let message = format!("host {name} was confirmed to be off");
            let event =
                Event { node: Some((*name).clone()), ..self.event(EventKind::RestoreProgressed, message) };
            events.push(event.with("status", "confirmed-off"));
        }

        self.finish_removals(events);
        Ok(if confirmed.is_empty() { Effect::NONE } else { Effect::TOPOLOGY })
    }

    fn finish_restore(&mut self, restore: Restore, waited: bool, events: &mut Vec<Event>) -> Applied {
        if restore.finished.is_some() {
            return Ok(Effect::NONE);
        }

        // R19: the other hosts can be waited out once those that have followed or are off block every old majority.
        let unknown: Vec<&str> = restore.unknown_hosts().map(NodeName::as_str).take(HOSTS_NAMED).collect();
        let is_safe = unknown.is_empty() || (waited && restore.old_majority_is_gone());
        if !is_safe {
            return Err(Refusal::Restore(format!(
                "these hosts may still run services of the old cluster: {}; run 'muster recover --follow' on them, or \
                 power them off and name them with --confirm-off",
                unknown.join(", ")
            )));
        }

        self.resume_schedules(restore.source_time);
        self.note_unrecorded_instances();
        self.restore = Some(Arc::new(Restore { finished: Some(self.now), ..restore }));
        events.push(self.event(EventKind::RestoreFinished, "the disaster recovery is finished".to_owned()));
        Ok(Effect::TOPOLOGY)
    }

    pub(super) fn forget_placements_on(&mut self, nodes: impl Iterator<Item = NodeId>) {
        for node in nodes {
            let left: Vec<_> = self
                .placements_on(node)
                .map(|(slot, placement)| (slot.clone(), placement.generation))
                .collect();
            for (slot, generation) in left {
                self.forget_placement(&slot, generation);
            }
        }
    }
}

impl Restore {
    /// Adds hosts and voter sets that the source did not know.
    ///
    /// # Errors
    /// [`Refusal::Limit`].
    pub fn learn(
        &mut self,
        hosts: &BTreeMap<NodeName, Vec<String>>,
        voters: &[BTreeSet<NodeName>],
    ) -> Result<(), Refusal> {
        for (name, addresses) in hosts {
            self.learn_host(name, addresses);
        }
        for name in voters.iter().flatten() {
            self.learn_host(name, &[]);
        }

        for set in voters.iter().filter(|set| (1..=MAX_VOTERS).contains(&set.len())) {
            // One set more than the limit is enough for the refusal below.
            if !self.old_voters.contains(set) && self.old_voters.len() <= MAX_OLD_VOTER_SETS {
                self.old_voters.push(set.clone());
            }
        }

        if self.hosts.len() > MAX_RESTORE_HOSTS {
            return Err(Refusal::Limit {
                resource: "hosts in a disaster recovery",
                limit: MAX_RESTORE_HOSTS,
            });
        }
        if self.old_voters.len() > MAX_OLD_VOTER_SETS {
            return Err(Refusal::Limit {
                resource: "old voter sets in a disaster recovery",
                limit: MAX_OLD_VOTER_SETS,
            });
        }
        Ok(())
    }

    fn learn_host(&mut self, name: &NodeName, addresses: &[String]) {
        let valid = addresses.iter().filter(|address| address.len() <= MAX_ADDRESS_BYTES);
        let addresses = valid.take(MAX_ADDRESSES).cloned().collect();
        self.hosts.entry(name.clone()).or_insert(OldHost { addresses, status: OldHostStatus::Unknown });
    }
}
