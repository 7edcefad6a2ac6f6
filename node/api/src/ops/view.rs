//! Builds status messages from the replicated state and this node's live status. The code is pure, so that it can be
//! tested, and makes one pass over nodes, services and slots, so that it stays fast.

mod endpoints;
mod job;
mod leases;
mod list;
mod local_lease;
mod node;
mod page;
mod problems;
mod raft;
mod release;
mod replication;
mod routes;
mod service;
mod sites;
#[cfg(test)]
mod tests;
mod token;
mod volumes;
mod voting;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_core::control_plane::Facts;
use muster_core::detector::SessionHealth;
use muster_core::id::{NodeId, SessionId};
use muster_core::problem::HostReport;
use muster_core::spec::{Labels, Resources};
use muster_core::state::State;
use muster_core::state::reboot::RebootObstacle;
use muster_core::time::Timestamp;
use muster_guard::protocol::LeaseStatus;
use muster_proto::v1;

pub(super) use self::endpoints::service_endpoints;
pub(super) use self::page::Page;
pub(super) use self::problems::cluster_problem;
pub(super) use self::raft::raft_view;
pub(super) use self::replication::lsn;
pub(super) use self::replication::recovery_point::promotion_loss;
pub(super) use self::replication::slots::switchover_warnings;
pub(super) use self::token::token_view;
use super::quorum::{margin, margin_over_fast_links};
use crate::autoscaler_status::AutoscalerStatus;
use crate::supplied_certificates::Supplied;

/// The status information that is not in the replicated state.
#[derive(Clone, Debug, Default)]
pub(super) struct LiveStatus {
    /// The name of the responding node.
    pub answered_by: String,
    /// Raft's term.
    pub term: u64,
    /// The leader.
    pub leader: Option<NodeId>,
    /// The voters that are up. On the leader, those that responded within the last second; on a node without a leader, those that
    /// responded to a probe; elsewhere, those with a session and an agent.
    pub voters_alive: BTreeSet<NodeId>,
    /// On the leader: the members whose log does not advance.
    pub stalled: BTreeSet<NodeId>,
    /// The responding node and its current report, which may be newer than the one in the state.
    pub own_report: Option<(NodeId, Arc<HostReport>)>,
    /// The session health from the leader's detector; empty on other nodes.
    pub healths: BTreeMap<SessionId, SessionHealth>,
    /// On the leader: the inputs from which the controller derives membership changes.
    pub facts: Option<Facts>,
    /// On the leader: the autoscaler's latest samples.
    pub autoscaler: AutoscalerStatus,
    /// The supplied certificates of routes; filled only for views that show them.
    pub supplied: Supplied,
    /// The time since this node last heard from a leader.
    pub leader_contact: Option<std::time::Duration>,
    /// The lease of this node's guard. Only the phase is filled while there is a leader and no suspension.
    pub lease: Option<LeaseStatus>,
    /// The scheduler's time.
    pub now: Timestamp,
    /// Whether the response comes from the local copy of the state.
    pub stale: bool,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
}

/// The load of a node, computed for all nodes in one pass.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    instances: u32,
    used: Resources,
}

/// A state prepared for display.
pub(super) struct View<'a> {
    state: &'a State,
    live_status: &'a LiveStatus,
    load: BTreeMap<NodeId, Load>,
    labels: BTreeMap<NodeId, Labels>,
    /// There is no leader, and too few voters respond to elect one.
    lacks_quorum: bool,
    /// Needed only while a node waits for its turn to reboot.
    reboot_obstacles: OnceCell<Vec<RebootObstacle>>,
}

impl<'a> View<'a> {
    /// Precomputes the values that are needed more than once.
    pub fn new(state: &'a State, live_status: &'a LiveStatus) -> Self {
        let mut load: BTreeMap<NodeId, Load> = BTreeMap::new();
        for (id, slot) in &state.slots {
            let resources = state.services.get(&id.service).map(|s| s.spec.resources).unwrap_or_default();
            for placement in &slot.placements {
                let here = load.entry(placement.node).or_default();
                here.instances += 1;
                here.used.cpu_millis = here.used.cpu_millis.saturating_add(resources.cpu_millis);
                here.used.memory_mib = here.used.memory_mib.saturating_add(resources.memory_mib);
            }
        }
        let labels = state.nodes.values().map(|node| (node.id, node.all_labels())).collect();
        let lacks_quorum =
            live_status.leader.is_none() && margin(state, |id| live_status.voters_alive.contains(&id)) < 0;
        Self { state, live_status, load, labels, lacks_quorum, reboot_obstacles: OnceCell::new() }
    }

    /// A page of `status`. The first page has everything except the services that do not fit.
    pub fn cluster(&self, page: &Page) -> v1::ClusterStatus {
        let state = self.state;
        let live_status = self.live_status;
        let (services, next) = self.services(page);
        let is_first_page = page.after.is_empty();
        let cluster = state.cluster.as_ref();
        let voters = state.membership.voters();
        let alive = |voter: NodeId| live_status.voters_alive.contains(&voter);
        let (problems, warnings) = if is_first_page { self.problems() } else { Default::default() };

        v1::ClusterStatus {
            id: cluster.map(|c| c.id.to_string()).unwrap_or_default(),
            name: cluster.map(|c| c.name.clone()).unwrap_or_default(),
            revision: state.revision.0,
            term: live_status.term,
            leader: live_status.leader.map(|id| state.name_of(id)).unwrap_or_default(),
            voters: count(voters.len()),
            voters_alive: count(voters.iter().filter(|v| alive(**v)).count()),
            margin: margin_over_fast_links(state, |voter| alive(voter) && self.can_commit(voter)),
            timing: cluster.map(|c| muster_wire::timing_to_proto(&c.timing)),
            nodes: if is_first_page {
                state.nodes.values().map(|node| self.node(node)).collect()
            } else {
                Vec::new()
            },
            services,
            next,
            answered_by: live_status.answered_by.clone(),
            stale: live_status.stale,
            warnings: live_status.warnings.iter().cloned().chain(warnings).collect(),
            problems,
            voting: Some(self.voting()),
            pause: self.pause(),
            leader_contact_ms: None,
            local_lease: self.local_lease().map(|lease| lease.to_string()).unwrap_or_default(),
            volume_sets: if is_first_page { self.volume_sets() } else { Vec::new() },
            volume_pools: if is_first_page { self.volume_pools() } else { Vec::new() },
            ingress: is_first_page.then(|| self.ingress_settings()),
            sites: Vec::new(),
            unlisted_sites: 0,
        }
    }
}

/// A count for a message; none of them comes near the limit.
fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}
