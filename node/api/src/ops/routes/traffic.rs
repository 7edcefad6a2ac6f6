//! Collects the recent requests of routes from the ingress nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use muster_cluster::peers::sender;
use muster_core::id::NodeId;
use muster_core::state::State;
use muster_proto::v1;

use crate::ops::Operations;

/// Nodes that have not replied by then are left out.
const COLLECT_TIME: Duration = Duration::from_secs(1);
/// The maximum number of calls in progress.
const MAX_CALLS: usize = 128;

impl Operations {
    /// Sets the traffic of these routes.
    pub(super) async fn add_traffic(&self, state: &State, routes: &mut [v1::RouteStatus]) {
        let request = v1::GetUsageRequest {
            sender: Some(sender(state, self.handles.me)),
            routes: true,
            ..Default::default()
        };
        let serving = state.nodes.values().filter(|node| node.report.ingress.is_some());
        let calls: Vec<_> = serving
            .filter(|node| {
                !routes.is_empty() && state.session_of(node.id).is_some_and(|it| it.is_responsive())
            })
            .map(|node| self.routed_ports_of(node.id, request.clone()))
            .collect();
        let replies = futures::stream::iter(calls).buffer_unordered(MAX_CALLS);
        let replies: Vec<_> = replies.take_until(tokio::time::sleep(COLLECT_TIME)).collect().await;
        let mut by_port = BTreeMap::<_, Vec<_>>::new();
        for usage in replies.iter().flatten().flatten().filter(|usage| usage.period_ms > 0) {
            by_port.entry((usage.service.clone(), usage.port.clone())).or_default().push(usage);
        }
        for route in routes {
            route.traffic =
                by_port.get(&(route.service.clone(), route.port.clone())).map(|nodes| total(nodes));
        }
    }

    async fn routed_ports_of(
        &self,
        node: NodeId,
        request: v1::GetUsageRequest,
    ) -> Option<Vec<v1::RoutedPortUsage>> {
        if node == self.handles.me {
            return Some(self.handles.usage(&request).await.routes);
        }
        Some(self.handles.peers.link(node).ok()?.get_usage(request).await.ok()?.into_inner().routes)
    }
}

#[expect(clippy::cast_precision_loss, reason = "the counts of 30 s are far below 2^53")]
fn total(nodes: &[&v1::RoutedPortUsage]) -> v1::RouteTraffic {
    // The mean of a value over all responses.
    let mean = |value: fn(&v1::RoutedPortUsage) -> Option<f64>| {
        let weighted = nodes.iter().filter_map(|node| Some((value(node)?, node.responses as f64)));
        let (sum, count) = weighted.fold((0.0, 0.0), |(sum, count), (value, n)| (sum + value * n, count + n));
        (count > 0.0).then(|| sum / count)
    };
    v1::RouteTraffic {
        requests_per_second: nodes
            .iter()
            .map(|node| node.responses as f64 * 1000.0 / node.period_ms as f64)
            .sum(),
        error_ratio: mean(|node| (node.responses > 0).then(|| node.errors as f64 / node.responses as f64)),
        response_time_ms: mean(|node| node.response_time_us.map(|time_us| time_us as f64 / 1000.0)),
        nodes: u32::try_from(nodes.len()).unwrap_or(u32::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_counts_by_its_responses() {
        let node = |responses, errors, response_time_us| v1::RoutedPortUsage {
            period_ms: 10_000,
            responses,
            errors,
            response_time_us,
            ..Default::default()
        };
        let idle = node(0, 0, None);
        let expected = v1::RouteTraffic {
            requests_per_second: 4.0,
            error_ratio: Some(0.25),
            response_time_ms: Some(2.0),
            nodes: 3,
        };
        assert_eq!(total(&[&node(30, 0, Some(1000)), &node(10, 10, Some(5000)), &idle]), expected);
        assert_eq!(total(&[&idle]), v1::RouteTraffic { nodes: 1, ..Default::default() });
    }
}
