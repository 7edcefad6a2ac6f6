//! Infers from the lease of the responding host whether services run while the agents have no quorum. Voter processes
//! outlive their agents (LEASES.md R28), so a lost quorum alone does not show that.

use std::time::Duration;

use muster_core::id::NodeId;
use muster_core::spec::ServiceSpec;
use muster_guard::protocol::{LeasePhase, LeaseStatus};
use muster_view::state::LocalLease;

use super::View;

/// The state of a task that needs a lease, while the agents have no quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BoundTask {
    Running,
    Suspended,
    Stopped,
    Undetermined,
}

impl View<'_> {
    /// The lease of the responding host, or `None` if it permits no conclusion.
    pub(super) fn local_lease(&self) -> Option<LocalLease> {
        let lease = self.live_status.lease.as_ref()?;
        match lease.phase {
            LeasePhase::None | LeasePhase::Waiting => None,
            LeasePhase::Valid => self.is_renewed(lease).then_some(LocalLease::Valid),
            LeasePhase::Suspended => Some(LocalLease::Suspended),
            LeasePhase::Killing | LeasePhase::Lapsed | LeasePhase::Ended => Some(LocalLease::Ended),
        }
    }

    /// The duration so far of a node's suspension, which is known only for the responding host.
    pub(super) fn suspended_ms(&self, node: NodeId) -> Option<u64> {
        let current_ms = self.live_status.lease.as_ref()?.suspensions.current_ms?;
        if self.local_node() == Some(node) { Some(current_ms) } else { None }
    }

    pub(super) fn bound_task(&self, spec: &ServiceSpec, node: NodeId) -> BoundTask {
        let is_local = self.local_node() == Some(node);
        match self.local_lease() {
            _ if self.paused_until(node).is_some() => BoundTask::Running,
            // A lease that lasts for a pause needs no renewal, so it is no evidence for a host without one.
            Some(LocalLease::Valid) if self.local_node().and_then(|me| self.paused_until(me)).is_none() => {
                BoundTask::Running
            }
            Some(LocalLease::Suspended) if is_local && !spec.suspension_limit().is_zero() => {
                BoundTask::Suspended
            }
            Some(LocalLease::Suspended | LocalLease::Ended) if is_local => BoundTask::Stopped,
            Some(_) | None => BoundTask::Undetermined,
        }
    }

    fn local_node(&self) -> Option<NodeId> {
        self.state.node_named(&self.live_status.answered_by).map(|node| node.id)
    }

    /// On an isolated host the lease stays valid for a while, but its last renewal is about as old as the last contact with a leader.
    fn is_renewed(&self, lease: &LeaseStatus) -> bool {
        if self.live_status.leader.is_some() {
            return true;
        }
        let Some(contact) = self.live_status.leader_contact else { return true };
        let Some(session) = lease.session.and_then(|id| self.state.sessions.get(&id)) else { return true };

        let age_ms = u64::from(session.current_terms().timing.ttl_ms).saturating_sub(lease.remaining_ms);
        Duration::from_millis(age_ms) * 2 < contact
    }
}
