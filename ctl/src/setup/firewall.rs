//! Describes the effects of the hosts' firewalls, which `setup` never changes.

use std::net::Ipv4Addr;

use muster_commands::context::DEFAULT_PORT;

use super::facts::{Facts, Host};
use super::plan::Plan;
use super::tunnel;

/// The warning for an active ufw without rules for the interfaces that the host will have. A rule for their addresses would
/// work too, so this is no obstacle.
pub fn ufw_warning(facts: &Facts, has_tunnel: bool, has_docker: bool) -> Option<String> {
    let has = |text: &str| facts.all("ufw").any(|line| line.contains(text));
    let interfaces = [(has_tunnel, tunnel::INTERFACE), (has_docker, "docker0")];
    let closed = interfaces.into_iter().filter(|(is_used, name)| *is_used && !has(&format!(" on {name}")));
    let commands: Vec<String> = closed.map(|(_, name)| format!("'ufw allow in on {name}'")).collect();
    (has("Status: active") && !has("allow (incoming)") && !commands.is_empty()).then(|| {
        format!(
            "ufw may block the traffic of the cluster or its containers; run {} there",
            commands.join(" and ")
        )
    })
}

/// The obstacles for the failed connections, which are pairs of a source and a target. Firewalls usually filter incoming
/// connections, so a host that no other reaches is named instead of those that have tried.
pub fn obstacles(hosts: &[Host], plan: &Plan, missed: &[(Ipv4Addr, Ipv4Addr)]) -> Vec<String> {
    let rules = if plan.peers.is_empty() {
        format!("TCP and UDP port {DEFAULT_PORT}")
    } else {
        format!("UDP port {} and all traffic on the interface {}", tunnel::PORT, tunnel::INTERFACE)
    };
    let is_closed = |target: Ipv4Addr| {
        let mut others = plan.addresses.iter().filter(|(_, source)| *source != target).peekable();
        others.peek().is_some() && others.all(|(_, source)| missed.contains(&(*source, target)))
    };
    let obstacle = |&(index, own): &(usize, Ipv4Addr)| {
        let targets = missed.iter().filter(|(source, target)| *source == own && !is_closed(*target));
        let targets: Vec<String> = targets.map(|(_, target)| target.to_string()).collect();
        let text = if is_closed(own) {
            format!("no other host can connect to it at {own}; allow {rules} in its firewall")
        } else if targets.is_empty() {
            return None;
        } else {
            format!("it cannot reach {}; allow {rules} between these hosts", targets.join(", "))
        };
        Some(hosts[index].about(&text))
    };
    plan.addresses.iter().filter_map(obstacle).collect()
}
