//! Generates HAProxy's backends: two for each routed port (INGRESS.md Q2), and one for the health URL (I25).

use std::collections::BTreeMap;

use muster_balancer::table::RouteId;
use muster_core::state::ingress::MAX_ROUTED_PORTS;

use super::{HEALTH_BACKEND, IF_DIRECT, Inputs, SAMPLE_TABLE, VALIDITY_TABLE, backend_of};

/// Sends each request to the load balancer.
const BALANCED: &str = include_str!("balanced.cfg");
/// Sends the first attempt to an instance.
const DIRECT: &str = include_str!("direct.cfg");
/// Sends each request to the load balancer as HTTP/2. It never fills `framed.map`, so no request is direct.
const HTTP2: &str = include_str!("http2.cfg");
/// Q4. With the delay of a steering, it stays within `ROUTE_VALIDITY`. It also ends before a drain may.
const VALIDITY_MS: u32 = 3000;
/// The name of a backend consists of two names of at most 63 characters.
const MAX_NAME_BYTES: usize = 128;
/// Q5. A direct connection fails if the instance's kernel is silent for this long, or for a lease if that is longer.
const MIN_SILENCE_MS: u32 = 3000;

/// `rules` has the lines with which both backends of a port begin.
pub(super) fn generate(inputs: &Inputs<'_>, rules: &BTreeMap<String, String>) -> String {
    let ports_with = |http2: bool| -> BTreeMap<String, RouteId> {
        let routes = inputs.routes.iter().filter(|(route, _)| route.rules.http2 == http2);
        routes
            .map(|(route, listener)| (backend_of(&route.service.name, &route.port.name), *listener))
            .collect()
    };
    let silence_ms = inputs.lease_ms.max(MIN_SILENCE_MS).to_string();
    let for_each_port = |template: &str, ports: BTreeMap<String, RouteId>| -> String {
        let lines: Vec<&str> = template.lines().filter(|line| !line.trim_start().starts_with('#')).collect();
        let template = lines.join("\n").replace("@SILENCE_MS@", &silence_ms) + "\n";
        ports
            .iter()
            .map(|(name, listener)| {
                let own = rules.get(name).map_or("", String::as_str);
                template
                    .replace("@NAME@", name)
                    .replace("@LISTENER@", &listener.to_string())
                    .replace("@RULES@\n", own)
            })
            .collect()
    };
    [
        format!(
            "\nbackend {HEALTH_BACKEND}\n  option http-server-close\n  timeout server 5s\n  server balancer abns@{}\n",
            inputs.health
        ),
        format!(
            "\nbackend {SAMPLE_TABLE}\n  stick-table type string len {MAX_NAME_BYTES} size {MAX_ROUTED_PORTS} expire 10s store http_req_rate(1s)\n"
        ),
        for_each_port(BALANCED, ports_with(false)),
        for_each_port(HTTP2, ports_with(true)),
        format!(
            "\n{IF_DIRECT}\nbackend {VALIDITY_TABLE}\n  stick-table type integer size 1 expire {VALIDITY_MS}ms store gpc0\n"
        ),
        for_each_port(DIRECT, ports_with(false)),
        ".endif\n".to_owned(),
    ]
    .concat()
}
