//! Gives a project an address that survives a failover: a virtual IP, or ports that the load balancer opens on every node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use muster_core::id::TaskName;
use muster_core::spec::driver::container::{Protocol, PublishedPort};
use muster_core::spec::file::{Choice, ModeName, PortEntry, TaskEntry, VipEntry};
use muster_core::spec::port::{HostPort, MAX_NAMED_PORTS};

use super::super::Part;

/// Adds the virtual IP to the exclusive service, and publishes the ports of all services that have none.
pub fn provide(parts: &mut [Part], vip: Option<IpAddr>) -> Result<(), String> {
    let is_exclusive = |part: &Part| part.entry.mode == Some(Choice(ModeName::Exclusive));
    if vip.is_some() && !parts.iter().any(is_exclusive) {
        return Err("--vip needs a container with one instance; see 'musterctl service init vip'".to_owned());
    }

    for part in parts {
        match vip {
            Some(address) if is_exclusive(part) => add_vip(part, address),
            _ => publish(part),
        }

        for port in ports(part) {
            let is_for_all = port.is_on_all_addresses();
            if !(is_for_all && vip.is_some() && is_exclusive(part)) {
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

/// Replaces the containers' mappings with automatic ports, because the load balancer needs the published port on every node.
pub fn publish(part: &mut Part) {
    let entry = &mut part.entry;
    let has_several = entry.task.iter().filter(|task| task.container.is_some()).count() > 1;
    for task in &mut entry.task {
        let owner = if has_several { task.name.as_ref() } else { None };
        if let Some(container) = &mut task.container {
            container
                .ports
                .retain(|text| !text.parse().is_ok_and(|port| add_port(&mut entry.port, port, owner)));
        }
    }

    let published: Vec<u16> = entry.port.iter().filter_map(|port| port.publish).collect();
    if published.is_empty() {
        return;
    }

    // The load balancers reserve them.
    entry.resources.ports.retain(|port| !published.contains(port));
    let list: Vec<String> = published.iter().map(u16::to_string).collect();
    part.notes.push(format!(
        "changed: every node accepts connections on port {}, and the containers see a node's address instead of the client's; \
         to keep client addresses, use --vip; after 'musterctl setup', the port is open only on private addresses \
         (balancer.listen)",
        list.join(", ")
    ));
}

/// Returns whether the load balancer can take over this mapping.
fn add_port(named: &mut Vec<PortEntry>, port: PublishedPort, task: Option<&TaskName>) -> bool {
    if !port.is_on_all_addresses() || port.protocol != Protocol::Tcp {
        return false;
    }
    // A project may list a port once for IPv4 and once for IPv6.
    if named.iter().any(|known| known.publish == Some(port.outside)) {
        return true;
    }
    if named.len() >= MAX_NAMED_PORTS {
        return false;
    }
    let target = automatic_port(named, port.inside, task);
    named.push(PortEntry {
        name: Some(format!("tcp-{}", port.outside)),
        publish: Some(port.outside),
        ..target
    });
    true
}

/// An automatic port that leads to a container's port. It shares the number of an earlier one that does.
pub fn automatic_port(earlier: &[PortEntry], inside: u16, task: Option<&TaskName>) -> PortEntry {
    let container_port = Some(inside);
    let task = task.cloned();
    let same = earlier.iter().find(|known| known.container_port == container_port && known.task == task);
    match same.and_then(|known| known.name.clone()) {
        Some(name) => PortEntry { port: Some(HostPort::SharedWith(name)), ..PortEntry::default() },
        None => PortEntry { port: Some(HostPort::Automatic), container_port, task, ..PortEntry::default() },
    }
}
