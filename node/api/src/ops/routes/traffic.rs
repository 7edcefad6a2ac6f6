//! Collects the recent requests of routes from the ingress nodes.

use std::collections::BTreeMap;

use futures::StreamExt;
use muster_core::state::State;
use muster_proto::v1;

use crate::ops::Operations;
use crate::ops::measurements::is_responsive;

impl Operations {
    /// Sets the traffic of these routes.
    pub(super) async fn add_traffic(&self, state: &State, routes: &mut [v1::RouteStatus]) {
        if routes.is_empty() {
            return;
        }
        let serving = state.nodes.values().filter(|node| node.report.ingress.is_some());
        let nodes = serving.map(|node| node.id).filter(|node| is_responsive(state, *node)).collect();
        let request = v1::GetUsageRequest { routes: true, ..Default::default() };
        let replies: Vec<_> = self.handles.usage_of_nodes(state, nodes, request).collect().await;

        let mut by_port = BTreeMap::<_, Vec<_>>::new();
        let ports = replies.iter().filter_map(|(_, reply)| reply.as_ref()).flat_map(|reply| &reply.routes);
        for usage in ports.filter(|usage| usage.period_ms > 0) {
            by_port.entry((usage.service.clone(), usage.port.clone())).or_default().push(usage);
        }
        for route in routes {
            route.traffic =
                by_port.get(&(route.service.clone(), route.port.clone())).map(|nodes| total(nodes));
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "the counts of 30 s are far below 2^53")]
pub(in crate::ops) fn total(nodes: &[&v1::RoutedPortUsage]) -> v1::RouteTraffic {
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
