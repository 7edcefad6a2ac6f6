//! Collects measurements from all nodes: the traffic and the usage of hosts for the status, and the history of a service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use muster_base::clock;
use muster_cluster::peers::sender;
use muster_core::id::{NodeId, ServiceName};
use muster_core::state::State;
use muster_proto::v1;
use tokio::time::{Instant, timeout};

use super::routes::traffic;
use crate::handles::Handles;
use crate::usage_history;

/// A node that has not replied by then is left out.
const REPLY_TIME: Duration = Duration::from_secs(1);
/// The maximum number of calls in progress.
const MAX_CALLS: usize = 128;
/// The shortest interval between two collections for the status.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// The interval for each node, which limits the calls of a large cluster to 50 a second.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(20);
/// A reply is shown for this number of intervals.
const SHOWN_INTERVALS: u32 = 3;
/// How long a status waits if there are no recent replies. A host that has just failed must not delay it noticeably.
const STATUS_PATIENCE: Duration = Duration::from_millis(200);

/// The latest replies of the nodes. They are collected only while clients ask for the overview.
#[derive(Debug, Default)]
pub struct Measurements {
    began: Option<Instant>,
    replies: BTreeMap<NodeId, (Instant, v1::GetUsageReply)>,
}

impl Handles {
    /// Asks these nodes. A node that fails to reply yields `None`.
    pub(super) fn usage_of_nodes<'a>(
        &'a self,
        state: &State,
        nodes: Vec<NodeId>,
        request: v1::GetUsageRequest,
    ) -> impl Stream<Item = (NodeId, Option<v1::GetUsageReply>)> + use<'a> {
        let request = v1::GetUsageRequest { sender: Some(sender(state, self.me)), ..request };
        let ask = move |node| {
            let call = timeout(REPLY_TIME, self.usage_of_node(node, request.clone()));
            async move { (node, call.await.ok().flatten()) }
        };
        futures::stream::iter(nodes).map(ask).buffer_unordered(MAX_CALLS)
    }

    async fn usage_of_node(&self, node: NodeId, request: v1::GetUsageRequest) -> Option<v1::GetUsageReply> {
        if node == self.me {
            return Some(self.usage(&request).await);
        }
        Some(self.peers.link(node).ok()?.get_usage(request).await.ok()?.into_inner())
    }

    /// Adds the traffic of the sites and the usage of the nodes to a status.
    pub(super) async fn add_measurements(&self, state: &Arc<State>, status: &mut v1::ClusterStatus) {
        let node_count = u32::try_from(state.nodes.len()).unwrap_or(u32::MAX);
        let interval = MIN_INTERVAL.max(INTERVAL_PER_NODE.saturating_mul(node_count));
        let max_age = interval.saturating_mul(SHOWN_INTERVALS);
        self.refresh_measurements(state, &status.sites, interval, max_age).await;

        let measurements = self.usage_records.latest.borrow();
        let mut replies = BTreeMap::new();
        for (node, (received, reply)) in &measurements.replies {
            if received.elapsed() < max_age && is_responsive(state, *node) {
                replies.insert(state.name_of(*node), reply);
            }
        }

        for node in &mut status.nodes {
            node.usage = replies.get(&node.name).and_then(|reply| reply.host);
        }
        for site in &mut status.sites {
            site.traffic = traffic_of(&site.service, replies.values().copied());
        }
    }

    /// Starts a collection if one is due, and waits for it only if the previous one is too old to be shown.
    async fn refresh_measurements(
        &self,
        state: &Arc<State>,
        sites: &[v1::SiteStatus],
        interval: Duration,
        max_age: Duration,
    ) {
        let mut age = Duration::MAX;
        let is_due = self.usage_records.latest.send_if_modified(|measurements| {
            age = measurements.began.map_or(Duration::MAX, |began| began.elapsed());
            if age < interval {
                return false;
            }
            measurements.began = Some(Instant::now());
            measurements.replies.retain(|node, _| state.nodes.contains_key(node));
            true
        });
        if !is_due {
            return;
        }

        let routes_of = sites.iter().map(|site| site.service.clone()).collect();

        let request = v1::GetUsageRequest { routes_of, host: true, ..Default::default() };
        let collection = tokio::spawn(self.clone().collect_measurements(Arc::clone(state), request));
        if age.saturating_add(STATUS_PATIENCE) >= max_age {
            let _continues_in_the_background = timeout(STATUS_PATIENCE, collection).await;
        }
    }

    async fn collect_measurements(self, state: Arc<State>, request: v1::GetUsageRequest) {
        let mut replies = self.usage_of_nodes(&state, responsive_nodes(&state), request);
        while let Some((node, reply)) = replies.next().await {
            let Some(reply) = reply else { continue };
            self.usage_records
                .latest
                .send_modify(|all| drop(all.replies.insert(node, (Instant::now(), reply))));
        }
    }

    /// The usage of a service in the last hour. Any node may have run one of its instances, or received its requests.
    pub(super) async fn usage_history_of(
        &self,
        state: &State,
        service: &ServiceName,
    ) -> v1::ListProcessesReply {
        let request =
            v1::GetUsageRequest { history_of: service.to_string(), host: true, ..Default::default() };
        let absent = state.nodes.keys().filter(|node| !is_responsive(state, **node));
        let mut unheard: Vec<String> = absent.map(|node| state.name_of(*node)).collect();
        let mut totals = BTreeMap::<u64, v1::UsagePoint>::new();

        let mut replies = self.usage_of_nodes(state, responsive_nodes(state), request);
        while let Some((node, reply)) = replies.next().await {
            let Some(reply) = reply else {
                unheard.push(state.name_of(node));
                continue;
            };
            for point in reply.history {
                let empty = v1::UsagePoint { time_ms: point.time_ms, ..Default::default() };
                usage_history::add(totals.entry(point.time_ms).or_insert(empty), &point);
            }
        }

        // Some nodes may still be measuring the period that has just ended.
        let complete_ms = clock::wall_now().minus(usage_history::MEASURE_TIME).0;
        let history = totals.into_values().filter(|point| point.time_ms <= complete_ms).collect();
        unheard.sort();
        v1::ListProcessesReply { history, unheard, ..Default::default() }
    }
}

pub(super) fn is_responsive(state: &State, node: NodeId) -> bool {
    state.session_of(node).is_some_and(|session| session.is_responsive())
}

fn responsive_nodes(state: &State) -> Vec<NodeId> {
    state.nodes.keys().copied().filter(|node| is_responsive(state, *node)).collect()
}

/// The requests of all ports of a service; `None` if no node has counted them.
fn traffic_of<'a>(
    service: &str,
    replies: impl Iterator<Item = &'a v1::GetUsageReply>,
) -> Option<v1::RouteTraffic> {
    let mut ports = Vec::new();
    let mut nodes = 0;
    for reply in replies {
        let before = ports.len();
        ports.extend(reply.routes.iter().filter(|port| port.service == service && port.period_ms > 0));
        nodes += u32::from(ports.len() > before);
    }
    (nodes > 0).then(|| v1::RouteTraffic { nodes, ..traffic::total(&ports) })
}
