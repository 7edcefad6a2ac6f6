//! The replicated state: the result of applying the log. Each table has its own file; `apply` is in [`apply`].
//!
//! Maps share structure, so that a clone is cheap: the scheduler, watchers and snapshots work on clones.

pub mod apply;
pub mod backup;
pub mod bearer;
pub mod client;
pub mod completion;
pub mod crash_loop;
mod database_access;
mod disk_reserve;
pub mod endpoint;
pub mod failback;
pub mod failover;
pub mod features;
pub mod fence;
pub mod growth;
pub mod hook;
pub mod image;
pub mod ingress;
pub mod job;
pub mod labels;
pub mod min_ready;
pub mod modified_revision;
mod need;
pub mod node;
pub mod pause;
pub mod pinning;
pub mod reboot;
pub mod release;
pub mod replica_sets;
mod restart_holds;
pub mod restore;
pub(crate) mod rules;
pub mod scaling;
pub mod scope;
pub mod secret;
pub mod service;
pub mod session;
pub mod slot;
pub mod task_update;
pub mod trial;
pub mod trust;
mod virtual_ips;
pub mod voting;

use std::sync::Arc;

use imbl::OrdMap;

use crate::audit::AuditTrail;
use crate::command::TokenGrant;
use crate::id::{
    ClusterId, Incarnation, NodeId, NodeName, Revision, SecretName, ServiceName, SessionId, SlotId, UserName,
};
use crate::lease::membership::Membership;
use crate::lease::{VoterAddresses, VoterList};
use crate::spec::Mode;
use crate::time::{Timestamp, Timing};
use client::ClientTable;
use modified_revision::ModifiedRevisions;
use node::Node;
use secret::{Secret, SecretKey};
use service::Service;
use session::Session;
use slot::Slot;
use trust::{Authority, User};

/// The whole replicated state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// The last applied entry.
    pub revision: Revision,
    /// The last revision that changed a scheduler input: nodes, sessions, services or placements. Reports of instance states do
    /// not count.
    pub topology: Revision,
    /// The last revision that changed the observed state of an instance.
    pub observed: Revision,
    /// The revisions at which the individual parts of the topology last changed.
    pub modified_revision: ModifiedRevisions,
    /// The last revision that changed an address of a node: part of the version of the voters' list.
    pub addresses: Revision,
    /// The timestamp of the last command. It moves backwards only at `clock_corrected`.
    pub now: Timestamp,
    /// The last revision that set `now` back.
    pub clock_corrected: Revision,
    /// The active feature level ([`features`]); 0 in states from versions without feature levels. It only increases.
    pub features: u32,
    /// Identity and settings; `None` until `Bootstrap`.
    pub cluster: Option<Cluster>,
    /// The applied membership of the control plane (C of LEASES.md).
    pub membership: Membership,
    /// Raft learners: standbys.
    pub standbys: imbl::OrdSet<NodeId>,
    /// All nodes that have not left.
    pub nodes: OrdMap<NodeId, Node>,
    /// The open sessions. A session that is not here is not open.
    pub sessions: OrdMap<SessionId, Session>,
    /// All services.
    pub services: OrdMap<ServiceName, Arc<Service>>,
    /// All slots that have a placement or other recorded state.
    pub slots: OrdMap<SlotId, Slot>,
    /// Join tokens by their public id.
    pub tokens: OrdMap<String, TokenGrant>,
    /// The replies for retried writes.
    pub clients: ClientTable,
    /// The CAs, oldest first; the last one signs.
    pub authorities: Vec<Arc<Authority>>,
    /// The users who access the cluster remotely.
    pub users: OrdMap<UserName, User>,
    /// The encrypted secrets, by name.
    pub secrets: OrdMap<SecretName, Arc<Secret>>,
    /// The records of the secrets' encryption keys, oldest first. The keys themselves are never in the state.
    pub secret_keys: Vec<SecretKey>,
    pub audit: AuditTrail,
    /// The configured number of voters, and pinned nodes.
    pub voting: voting::Voting,
    /// The pause in effect.
    pub pause: Option<pause::Pause>,
    /// The nodes that had a session when the quorum returned, and have not opened a new one yet (LEASES.md R13).
    pub awaited_hosts: imbl::OrdSet<NodeId>,
    /// The backup schedule and the latest results.
    pub backups: backup::Backups,
    /// The backups and restores of the services' data.
    pub data_backups: crate::repository::DataBackups,
    /// The latest disaster recovery.
    pub restore: Option<Arc<restore::Restore>>,
    /// Failovers in progress, and the latest finished ones.
    pub failovers: failover::Failovers,
    /// Fence devices, fences in progress, and slots that wait for one.
    pub fencing: fence::Fencing,
    /// The members and the primary of each promotable service.
    pub replica_sets: OrdMap<ServiceName, Arc<crate::promotion::ReplicaSet>>,
    /// API tokens and logins, by their public ID.
    pub bearers: OrdMap<String, Arc<bearer::BearerToken>>,
    /// Webhooks and commands that receive events, by name.
    pub hooks: OrdMap<String, hook::Hook>,
    /// Replicated volumes.
    pub volumes: crate::volume::Volumes,
    /// The settings and certificates of the HTTPS ingress.
    pub ingress: ingress::Ingress,
    /// The places of local data, and the data of removed services.
    pub data: crate::data::DataRecords,
}

/// The cluster's identity and settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Random, from `muster init`.
    pub id: ClusterId,
    pub name: String,
    /// Changes with each disaster recovery.
    pub incarnation: Incarnation,
    /// The configured timing. Open sessions follow it through their terms (LEASES.md R15).
    pub timing: Timing,
    /// When it was created.
    pub created: Timestamp,
}

impl State {
    /// The node of that name.
    #[must_use]
    pub fn node_named(&self, name: &str) -> Option<&Node> {
        self.nodes.values().find(|n| n.name.as_str() == name)
    }

    /// A node's open session.
    #[must_use]
    pub fn session_of(&self, node: NodeId) -> Option<&Session> {
        self.nodes.get(&node).and_then(|n| n.session).and_then(|e| self.sessions.get(&e))
    }

    /// A node's name, or its id when it has left.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| format!("#{node}"), |n| n.name.to_string())
    }

    /// A node's name, if the node exists.
    #[must_use]
    pub fn node_name(&self, node: NodeId) -> Option<NodeName> {
        self.nodes.get(&node).map(|n| n.name.clone())
    }

    /// Whether the node is a voter or a standby.
    #[must_use]
    pub fn is_in_raft(&self, node: NodeId) -> bool {
        self.membership.contains(node) || self.standbys.contains(&node)
    }

    /// All Raft members except this node, voters first. A node requests data that only Raft members have from these.
    #[must_use]
    pub fn members_besides(&self, node: NodeId) -> Vec<NodeId> {
        let voters = self.membership.voters();
        let standbys = self.standbys.iter().filter(|id| !voters.contains(*id));
        voters.iter().chain(standbys).copied().filter(|id| *id != node).collect()
    }

    /// The slots of a service, in order.
    pub fn slots_of<'a>(&'a self, service: &'a ServiceName) -> impl Iterator<Item = (&'a SlotId, &'a Slot)> {
        let first = SlotId { service: service.clone(), index: 0 };
        self.slots.range(first..).take_while(move |(id, _)| id.service == *service)
    }

    /// All slots in order, with their services. Both tables are sorted by name, so no lookups are needed.
    pub fn slots_with_services(&self) -> impl Iterator<Item = (Option<&Arc<Service>>, &SlotId, &Slot)> {
        let mut services = self.services.iter().peekable();
        self.slots.iter().map(move |(id, slot)| {
            while services.next_if(|(name, _)| **name < id.service).is_some() {}
            let service =
                services.peek().filter(|(name, _)| **name == id.service).map(|(_, service)| *service);
            (service, id, slot)
        })
    }

    /// Every placement on a node.
    pub fn placements_on(&self, node: NodeId) -> impl Iterator<Item = (&SlotId, &slot::Placement)> {
        self.slots.iter().flat_map(move |(id, s)| {
            s.placements.iter().filter(move |p| p.node == node).map(move |p| (id, p))
        })
    }

    /// Whether a slot should have an instance: its service should run and has such a slot. This does not imply that a node can
    /// take it.
    #[must_use]
    pub fn wants(&self, slot: &SlotId) -> bool {
        let Some(service) = self.services.get(&slot.service).filter(|s| s.wanted) else { return false };
        match service.spec.mode {
            Mode::Exclusive => slot.index == 0,
            Mode::Job => slot.index == 0 && service.wants_run(),
            Mode::Replicated { count } => slot.index < u64::from(count),
            Mode::Promotable(_) => {
                self.replica_sets.get(&slot.service).is_some_and(|set| set.members.contains_key(&slot.index))
            }
            Mode::Everywhere => self.nodes.get(&NodeId(slot.index)).is_some_and(|node| {
                let is_guarded = self.guards_secrets(&service.spec);
                labels::suits(node, &node.all_labels(), is_guarded, &service.spec)
            }),
        }
    }

    /// The applied membership with its voters' addresses, as guards and voters use it.
    #[must_use]
    pub fn voter_list(&self) -> VoterList {
        let addresses = |id: &NodeId| VoterAddresses {
            node: *id,
            addresses: self.nodes.get(id).map_or_else(Vec::new, Node::socket_addresses),
        };
        VoterList {
            membership: self.membership.clone(),
            addresses_revision: self.addresses,
            voters: self.membership.voters().iter().map(addresses).collect(),
        }
    }

    /// Whether a slot of this service may never be held twice.
    #[must_use]
    pub fn is_exclusive(&self, service: &ServiceName) -> bool {
        self.services.get(service).is_some_and(|s| s.spec.mode.is_exclusive())
    }
}
