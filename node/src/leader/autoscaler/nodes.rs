//! Collects the usage of instances from their nodes, with one call per node for all services that are due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, join_all};
use muster_api::handles::Handles;
use muster_cluster::peers::sender;
use muster_core::id::{Generation, NodeId, NodeName, ServiceName, SlotId};
use muster_core::spec::ScaleMetric;
use muster_core::state::State;
use muster_proto::v1;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The maximum number of calls in progress.
const MAX_CALLS: usize = 128;
/// How long a node may take to reply. It is longer than the node's own limit, so that the node can name the cause.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a call may wait for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// An instance that was ready when a sample began.
#[derive(Clone, Debug)]
pub(super) struct ReadyInstance {
    pub(super) slot: SlotId,
    pub(super) generation: Generation,
    pub(super) node: NodeId,
    pub(super) node_name: NodeName,
}

impl ReadyInstance {
    pub(super) fn all(state: &State, service: &ServiceName) -> Vec<Self> {
        let ready = state.endpoints(service).filter(|endpoint| endpoint.is_ready());
        ready
            .map(|endpoint| Self {
                slot: endpoint.slot.clone(),
                generation: endpoint.generation,
                node: endpoint.node.id,
                node_name: endpoint.node.name.clone(),
            })
            .collect()
    }

    /// Identifies it within its service.
    pub(super) fn key(&self) -> (u64, Generation) {
        (self.slot.index, self.generation)
    }
}

/// The reply of one node.
#[derive(Debug, Default)]
pub(super) struct NodeUsage {
    pub(super) clock_us: u64,
    pub(super) instances: BTreeMap<(SlotId, Generation), v1::InstanceUsage>,
}

/// The reply of each node, or why it has none.
pub(super) type Replies = BTreeMap<NodeId, Reply>;
type Reply = Result<Arc<NodeUsage>, String>;

/// Calls the nodes.
#[derive(Clone)]
pub(super) struct Nodes {
    handles: Arc<Handles>,
    turns: Arc<Semaphore>,
}

/// The requests of one tick, while they are assembled.
pub(super) struct Round {
    nodes: Nodes,
    sender: v1::Sender,
    requests: BTreeMap<NodeId, v1::GetUsageRequest>,
}

/// The calls of one tick. Each is made when a service first waits for it.
pub(super) struct Calls(BTreeMap<NodeId, Shared<BoxFuture<'static, Reply>>>);

impl Nodes {
    pub(super) fn new(handles: Handles) -> Self {
        Self { handles: Arc::new(handles), turns: Arc::new(Semaphore::new(MAX_CALLS)) }
    }

    pub(super) fn round(&self, state: &State) -> Round {
        Round { nodes: self.clone(), sender: sender(state, self.handles.me), requests: BTreeMap::new() }
    }

    async fn call(self, node: NodeId, request: v1::GetUsageRequest) -> Reply {
        let Ok(_turn) = timeout(QUEUE_TIMEOUT, self.turns.acquire()).await else {
            return Err("too many other nodes are slow to reply".to_owned());
        };
        let reply = if node == self.handles.me {
            self.handles.usage(&request).await
        } else {
            self.call_peer(node, request).await?
        };
        let keyed = |usage: v1::InstanceUsage| {
            let slot = muster_wire::slot_from_proto(usage.slot.clone(), "slot").ok()?;
            Some(((slot, Generation(usage.generation)), usage))
        };
        let instances = reply.instances.into_iter().filter_map(keyed).collect();
        Ok(Arc::new(NodeUsage { clock_us: reply.clock_us, instances }))
    }

    async fn call_peer(
        &self,
        node: NodeId,
        request: v1::GetUsageRequest,
    ) -> Result<v1::GetUsageReply, String> {
        let mut link = self.handles.peers.link(node).map_err(|error| error.to_string())?;
        let cause = match timeout(CALL_TIMEOUT, link.get_usage(request)).await {
            Ok(Ok(reply)) => return Ok(reply.into_inner()),
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => format!("no reply within {} s", CALL_TIMEOUT.as_secs()),
        };
        self.handles.peers.failed(node);
        Err(cause)
    }
}

impl Round {
    /// Adds a service to the requests for the nodes of these instances.
    pub(super) fn want(&mut self, service: &ServiceName, metric: &ScaleMetric, ready: &[ReadyInstance]) {
        if matches!(metric, ScaleMetric::Query { .. }) {
            return;
        }
        for instance in ready {
            let request = self.requests.entry(instance.node).or_default();
            let names = if *metric == ScaleMetric::Cpu { &mut request.cpu } else { &mut request.connections };
            if names.last().is_none_or(|last| last != service.as_str()) {
                names.push(service.to_string());
            }
        }
    }

    pub(super) fn start(self) -> Calls {
        let call = |(node, request)| {
            let request = v1::GetUsageRequest { sender: Some(self.sender.clone()), ..request };
            (node, self.nodes.clone().call(node, request).boxed().shared())
        };
        Calls(self.requests.into_iter().map(call).collect())
    }
}

impl Calls {
    /// Waits for the nodes of these instances only.
    pub(super) fn replies_for(&self, ready: &[ReadyInstance]) -> BoxFuture<'static, Replies> {
        let calls: BTreeMap<_, _> = ready
            .iter()
            .filter_map(|instance| Some((instance.node, self.0.get(&instance.node)?.clone())))
            .collect();
        let (nodes, calls): (Vec<_>, Vec<_>) = calls.into_iter().unzip();
        async move { nodes.into_iter().zip(join_all(calls).await).collect() }.boxed()
    }
}
