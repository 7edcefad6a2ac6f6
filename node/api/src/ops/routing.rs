//! Notifies another node when the load balancers and DNS servers have seen a revision; see [`muster_cluster::routers`].

use std::time::Duration;

use muster_base::routing::ROUTING_TIME;
use muster_cluster::routers::{self, NODE_TIME};
use muster_core::id::Revision;
use muster_proto::v1;
use tokio::time::timeout;

use super::{CallContext, OpResult, Operations};

/// The number of slow nodes that a log message names.
const NAMED_NODES_MAX: usize = 5;

impl Operations {
    /// Waits for this node, or on the coordinator for all live nodes. The reply has revision 0 if the time ran out.
    pub(crate) async fn await_routing(
        &self,
        context: &CallContext,
        request: v1::AwaitRoutingRequest,
    ) -> OpResult<v1::AwaitRoutingReply> {
        self.check_sender(context, request.sender.as_ref())?;
        let limit = Duration::from_millis(request.wait_ms.into()).min(ROUTING_TIME);
        let is_seen = timeout(limit, self.await_routers(Revision(request.revision))).await == Ok(true);
        Ok(v1::AwaitRoutingReply { revision: if is_seen { request.revision } else { 0 } })
    }

    /// Returns false if the agent is stopping.
    async fn await_routers(&self, revision: Revision) -> bool {
        // The DNS server answers from this state.
        if self.handles.published.state.clone().wait_for(|state| state.revision >= revision).await.is_err() {
            return false;
        }
        if routers::coordinator(&self.state()) != Some(self.handles.me) {
            return self.await_balancer(revision).await;
        }
        self.routing_rounds.cover(revision, self.routing_round(revision)).await;
        true
    }

    async fn await_balancer(&self, revision: Revision) -> bool {
        let mut status = self.handles.balancer.subscribe();
        status.wait_for(|status| status.revision.is_none_or(|seen| seen >= revision)).await.is_ok()
    }

    /// Waits for all live nodes, and returns the revision that it has waited for.
    async fn routing_round(&self, at_least: Revision) -> Revision {
        let state = self.state();
        let me = self.handles.me;
        let revision = state.topology.max(at_least);
        let (own, mut slow) = tokio::join!(
            timeout(NODE_TIME, self.await_balancer(revision)),
            routers::ask_all(&self.handles.peers, &state, me, revision),
        );
        slow.extend((own != Ok(true)).then_some(me));
        if !slow.is_empty() {
            let names: Vec<_> = slow.iter().take(NAMED_NODES_MAX).map(|node| state.name_of(*node)).collect();
            tracing::warn!(
                count = slow.len(),
                nodes = names.join(", "),
                "some nodes did not confirm in time that they stopped routing to a draining instance"
            );
        }
        revision
    }
}
