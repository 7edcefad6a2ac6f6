//! Gives a project an address that survives a failover: a virtual IP, or ports that the load balancer opens on every node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use muster_core::id::TaskName;
use muster_core::spec::driver::container::{HostAddress, Protocol, PublishedPort};
use muster_core::spec::file::{Choice, ModeName, PortEntry, TaskEntry, VipEntry};
use muster_core::spec::port::MAX_NAMED_PORTS;

use super::super::Part;

/// The load balancer needs a published port on every node, so the container moves to a port in the range that starts here. It
/// ends below Linux's ephemeral ports.
const FIRST_INNER_PORT: u16 = 20_000;
const INNER_PORTS: u16 = 10_000;

/// Adds the virtual IP to the exclusive service, and publishes the ports of all services that have none.
pub fn provide(parts: &mut [Part], vip: Option<IpAddr>) -> Result<(), String> {
    let is_exclusive = |part: &Part| part.entry.mode == Some(Choice(ModeName::Exclusive));
    if vip.is_some() && !parts.iter().any(is_exclusive) {
        return Err("--vip needs a container with one instance; see 'musterctl service init vip'".to_owned());
    }
    let mut used: BTreeSet<u16> = parts.iter().flat_map(|part| part.entry.resources.ports.clone()).collect();
    for part in parts {
        match vip.filter(|_| is_exclusive(part)) {
            Some(address) => add_vip(part, address),
            None => publish(part, &mut used),
        }
        for port in ports(part) {
            let is_for_all = port.is_on_all_addresses();
            if !(is_inner(part, port) || (is_for_all && vip.is_some() && is_exclusive(part))) {
                let remedy =
                    if is_for_all { "use --vip" } else { "remove its address from the Compose file" };
                part.notes.push(format!("port {port} does not fail over: clients must know its current host; to change that, {remedy}"));
            }
        }
    }
    Ok(())
}

fn ports(part: &Part) -> Vec<PublishedPort> {
    let containers = part.entry.task.iter().flat_map(|task| &task.container);
    containers.flat_map(|container| &container.ports).filter_map(|port| port.parse().ok()).collect()
}

/// Whether the load balancer forwards to this port.
fn is_inner(part: &Part, port: PublishedPort) -> bool {
    port.address == Some(HostAddress::Service)
        && part.entry.port.iter().any(|named| named.port == Some(port.outside))
}

fn add_vip(part: &mut Part, address: IpAddr) {
    let mut name = "vip".to_owned();
    while part.entry.task.iter().any(|task| task.name.as_ref().is_some_and(|taken| taken.as_str() == name)) {
        name.push('_');
    }
    part.entry.task.push(TaskEntry {
        name: TaskName::new(&name).ok(),
        vip: Some(VipEntry { address: Some(address.to_string()), ..VipEntry::default() }),
        // The address stays up while a container restarts.
        after: Some(BTreeSet::new()),
        ..TaskEntry::default()
    });
    part.notes.push(format!(
        "clients connect to {address}, which must be unused, and in the layer 2 network of all hosts"
    ));
}

fn publish(part: &mut Part, used: &mut BTreeSet<u16>) {
    let entry = &mut part.entry;
    let containers = entry.task.iter_mut().flat_map(|task| &mut task.container);
    for text in containers.flat_map(|container| &mut container.ports) {
        let Ok(port) = text.parse::<PublishedPort>() else { continue };
        if !port.is_on_all_addresses() || port.protocol != Protocol::Tcp {
            continue;
        }
        // A project may list a port once for IPv4 and once for IPv6.
        let known =
            entry.port.iter().find(|named| named.publish == Some(port.outside)).and_then(|named| named.port);
        let candidates =
            (0..INNER_PORTS).map(|step| FIRST_INNER_PORT + (port.outside % INNER_PORTS + step) % INNER_PORTS);
        let mut free = candidates.filter(|inner| !used.contains(inner) && entry.port.len() < MAX_NAMED_PORTS);
        let Some(inner) = known.or_else(|| free.next()) else { continue };
        *text = PublishedPort { address: Some(HostAddress::Service), outside: inner, ..port }.to_string();
        if used.insert(inner) {
            let (name, publish) = (Some(format!("tcp-{}", port.outside)), Some(port.outside));
            entry.port.push(PortEntry { name, port: Some(inner), publish, ..PortEntry::default() });
        }
    }
    for container in entry.task.iter_mut().flat_map(|task| &mut task.container) {
        let mut seen = BTreeSet::new();
        container.ports.retain(|port| seen.insert(port.clone()));
    }
    let published: Vec<u16> = entry.port.iter().filter_map(|port| port.publish).collect();
    if published.is_empty() {
        return;
    }
    // The named ports reserve themselves.
    entry.resources.ports.retain(|port| !published.contains(port));
    let list: Vec<String> = published.iter().map(u16::to_string).collect();
    part.notes.push(format!(
        "changed: every node accepts connections on port {}, and the containers see a node's address instead of the client's; \
         to keep client addresses, use --vip",
        list.join(", ")
    ));
}
