//! Waits until the load balancers and DNS servers of all nodes have seen a revision.
//!
//! A node that drains connections calls `AwaitRouting` on one voter, the coordinator. The coordinator calls every other live
//! node, and these respond only for themselves. One round of calls serves all requests that are waiting when it begins.
//!
//! Each node derives the coordinator from its own state. While two nodes disagree, a drain may get the response of a single node.
//! It then relies on the fixed delay that follows, as it does after a timeout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use muster_base::clock;
use muster_base::routing::{ROUTING_TIME, Routers};
use muster_core::id::{NodeId, Revision};
use muster_core::state::State;
use muster_proto::v1;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::peers::{Peers, sender};

/// The time that one node gets to see the revision.
pub const NODE_TIME: Duration = Duration::from_secs(1);
/// The limit of a round. A request that arrives during a round needs the next one too, within [`ROUTING_TIME`].
const ROUND_TIME: Duration = Duration::from_millis(1400);
/// The minimum time between the starts of two rounds, during which requests accumulate.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// Concurrent calls of a round: 1,000 nodes take eight round trips.
const CALLS_MAX: usize = 128;
/// The pause before a coordinator that failed is called again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Returns the node that responds on behalf of all nodes: the live voter with the lowest ID.
#[must_use]
pub fn coordinator(state: &State) -> Option<NodeId> {
    state.membership.voters().into_iter().find(|voter| is_live(state, *voter))
}

/// Whether a node has an agent that follows the log, as far as the state knows.
fn is_live(state: &State, node: NodeId) -> bool {
    state.session_of(node).is_some_and(|session| session.agent_gone.is_none())
}

/// Runs one round at a time, and none for a revision that an earlier round has covered.
#[derive(Debug, Default)]
pub struct Rounds {
    /// The revision and the start of the last round that finished.
    last: Mutex<Option<(Revision, Instant)>>,
}

impl Rounds {
    /// Returns once a round has covered `revision`. `round` returns the revision that it has covered, which may be newer.
    pub async fn cover(&self, revision: Revision, round: impl Future<Output = Revision>) {
        let mut last = self.last.lock().await;
        match *last {
            Some((covered, _)) if covered >= revision => return,
            Some((_, start)) => sleep_until(start + ROUND_INTERVAL).await,
            None => {}
        }
        let start = clock::monotonic();
        *last = Some((round.await, start));
    }
}

/// The coordinator's round: calls all other live nodes, and returns the nodes that did not confirm the revision in time.
pub async fn ask_all(peers: &Peers, state: &State, me: NodeId, revision: Revision) -> Vec<NodeId> {
    let others = state.nodes.keys().copied().filter(|node| *node != me && is_live(state, *node));
    let request = request(state, me, revision, NODE_TIME);
    unconfirmed(others.collect(), |node| ask(peers, node, request.clone())).await
}

async fn unconfirmed<F: Future<Output = bool>>(
    mut nodes: Vec<NodeId>,
    ask: impl Fn(NodeId) -> F,
) -> Vec<NodeId> {
    let calls = stream::iter(nodes.clone()).map(|node| {
        let call = ask(node);
        async move { (node, timeout(NODE_TIME, call).await == Ok(true)) }
    });
    let replies: BTreeMap<_, _> =
        calls.buffer_unordered(CALLS_MAX).take_until(sleep(ROUND_TIME)).collect().await;
    nodes.retain(|node| replies.get(node) != Some(&true));
    nodes
}

fn request(state: &State, me: NodeId, revision: Revision, wait: Duration) -> v1::AwaitRoutingRequest {
    let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
    v1::AwaitRoutingRequest { sender: Some(sender(state, me)), revision: revision.0, wait_ms }
}

/// Returns whether the node confirmed the revision.
async fn ask(peers: &Peers, node: NodeId, request: v1::AwaitRoutingRequest) -> bool {
    let Ok(mut link) = peers.link(node) else { return false };
    let revision = request.revision;
    match link.await_routing(request).await {
        Ok(reply) => reply.into_inner().revision >= revision,
        Err(status) => {
            tracing::debug!(%node, "a node did not confirm its routing: {}", status.message());
            if status.code() == tonic::Code::Unavailable {
                peers.failed(node);
            }
            false
        }
    }
}

/// Asks the coordinator.
pub struct PeerRouters {
    me: NodeId,
    state: watch::Receiver<Arc<State>>,
    peers: Peers,
    rounds: Rounds,
}

impl PeerRouters {
    /// Creates one for this node.
    #[must_use]
    pub fn new(me: NodeId, state: watch::Receiver<Arc<State>>, peers: Peers) -> Self {
        Self { me, state, peers, rounds: Rounds::default() }
    }

    /// Calls until a coordinator has responded. The newest topology covers all instances that are leaving this node.
    async fn ask_coordinator(&self, at_least: Revision) -> Revision {
        loop {
            let state = Arc::clone(&self.state.borrow());
            let revision = state.topology.max(at_least);
            let request = request(&state, self.me, revision, ROUTING_TIME);
            if let Some(node) = coordinator(&state)
                && ask(&self.peers, node, request).await
            {
                return revision;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

impl Routers for PeerRouters {
    fn await_revision(&self, revision: Revision) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let covering = self.rounds.cover(revision, self.ask_coordinator(revision));
            if timeout(ROUTING_TIME, covering).await.is_err() {
                tracing::warn!(
                    revision = revision.0,
                    "no voter confirmed that the load balancers and DNS servers are up to date; draining continues"
                );
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::{join_all, pending};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_that_arrive_during_a_round_share_the_next_one() {
        let (rounds, newest, count) = (&Rounds::default(), &Cell::new(0), &Cell::new(0));
        let request = |number: u64| async move {
            sleep(Duration::from_millis(number)).await;
            newest.set(number);
            let round = async {
                let revision = Revision(newest.get());
                count.set(count.get() + 1);
                sleep(Duration::from_millis(5)).await;
                revision
            };
            rounds.cover(Revision(number), round).await;
        };
        join_all((1..=100).map(request)).await;
        assert_eq!(count.get(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_round_covers_nothing() {
        let (rounds, has_run) = (Rounds::default(), Cell::new(false));
        assert!(timeout(NODE_TIME, rounds.cover(Revision(7), pending())).await.is_err());
        let round = async {
            has_run.set(true);
            Revision(7)
        };
        rounds.cover(Revision(7), round).await;
        assert!(has_run.get());
    }

    #[tokio::test(start_paused = true)]
    async fn silent_nodes_delay_a_round_only_briefly() {
        for (silent, limit) in [(0, Duration::ZERO), (3, NODE_TIME), (1000, ROUND_TIME)] {
            let ask = |node: NodeId| async move { node.0 >= silent || pending::<bool>().await };
            let start = clock::monotonic();
            let left = unconfirmed((0..1000).map(NodeId).collect(), ask).await;
            assert_eq!(left, (0..silent).map(NodeId).collect::<Vec<_>>());
            assert_eq!(clock::monotonic() - start, limit);
        }
    }
}
