//! Metrics of this node's load balancer.

use muster_core::state::State;

use super::family::Page;
use super::{count, flag, float};
use crate::balancer_status::PortStatus;
use crate::handles::Handles;

pub(super) fn record(page: &Page, handles: &Handles, _state: &State) {
    let status = handles.balancer.borrow().clone();
    if let Some(is_up) = status.is_up {
        page.gauge("muster_balancer_up", "1 if this node's load balancer is running and responds.")
            .set(flag(is_up));
    }
    if status.is_up.is_some() || status.retiring_processes > 0 {
        page.gauge(
            "muster_balancer_retiring_processes",
            "Load balancer processes that only finish their connections, for example after an upgrade.",
        )
        .set(count(status.retiring_processes));
    }
    if let Some(limit) = status.connection_limit {
        page.gauge(
            "muster_balancer_connection_limit",
            "The most connections that the load balancer accepts.",
        )
        .set(float(limit));
    }
    record_gauges(page, &status.ports);
    record_counters(page, &status.ports);
}

fn record_gauges(page: &Page, ports: &[PortStatus]) {
    let listening =
        page.gauge("muster_balancer_listening", "1 if a published port is open on all configured addresses.");
    let ready = page.gauge("muster_balancer_ready_instances", "Ready instances behind a published port.");
    let aside = page.gauge(
        "muster_balancer_set_aside_instances",
        "Ready instances that the load balancer avoids after a failed connect.",
    );
    let open = page.gauge("muster_balancer_connections", "Open client connections of a published port.");
    let waiting =
        page.gauge("muster_balancer_waiting_connections", "Client connections that wait for an instance.");
    for port in ports {
        let number = port.number.to_string();
        let labels = [("service", port.service.as_str()), ("port", number.as_str())];
        listening.set_for(&labels, flag(port.is_listening));
        ready.set_for(&labels, float(port.ready_instances));
        aside.set_for(&labels, float(port.set_aside_instances));
        open.set_for(&labels, float(port.connections));
        waiting.set_for(&labels, float(port.waiting));
    }
}

fn record_counters(page: &Page, ports: &[PortStatus]) {
    let accepted =
        page.counter("muster_balancer_accepted_total", "Client connections accepted on a published port.");
    let resets = page
        .counter("muster_balancer_resets_total", "Client connections reset by the load balancer, by reason.");
    let failures = page
        .counter("muster_balancer_connect_failures_total", "Connects to instances that failed or timed out.");
    let received =
        page.counter("muster_balancer_received_bytes_total", "Bytes passed from clients to instances.");
    let sent = page.counter("muster_balancer_sent_bytes_total", "Bytes passed from instances to clients.");
    for port in ports {
        let number = port.number.to_string();
        let labels = [("service", port.service.as_str()), ("port", number.as_str())];
        accepted.set_for(&labels, port.accepted);
        failures.set_for(&labels, port.connect_failures);
        received.set_for(&labels, port.received_bytes);
        sent.set_for(&labels, port.sent_bytes);
        for (reason, total) in &port.resets {
            resets.set_for(&[labels[0], labels[1], ("reason", reason)], *total);
        }
    }
}
