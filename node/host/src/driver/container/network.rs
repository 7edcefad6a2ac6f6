//! Decides which network a container uses, and describes it for the engine and the runner.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use muster_core::id::TaskName;
use muster_core::spec::driver::container::{PublishedPort, networks};
use muster_core::spec::{ContainerSpec, Restart, ServiceSpec, TaskSpec};
use muster_runners::container::HOST_NAME;
use muster_runners::container::order::{Group, Holder, Member, Network};
use serde_json::{Map, Value, json};

use crate::driver::StartOrder;
use muster_core::spec::local_data::container_name;

const LOCALHOST: &str = "127.0.0.1";
const DNS_PORT: u16 = 53;

/// The network namespace that a container uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NetworkMode {
    /// Its own, or the one that it names.
    Alone,
    /// Its own, which later containers share.
    Host,
    /// That of this task.
    Guest(TaskName),
    /// That of a separate container, which outlasts every task.
    Held,
}

impl NetworkMode {
    pub fn of(service: &ServiceSpec, task: &TaskName) -> Self {
        let all: Vec<&TaskSpec> = sharing(service).map(|(task, _)| task).collect();
        let Some(place) = all.iter().position(|known| known.name == *task) else { return Self::Alone };
        let first = all.iter().enumerate().find(|(_, known)| known.restart != Restart::Once);
        // The first container can own the network only if it runs whenever a later one does.
        let may_be_absent = all.iter().any(|known| known.after.is_some())
            || first.is_some_and(|(at, first)| first.restart != Restart::Always && at + 1 < all.len());
        match first {
            _ if may_be_absent && all.len() > 1 => Self::Held,
            Some((at, _)) if at == place => Self::Host,
            Some((at, first)) if at < place => Self::Guest(first.name.clone()),
            _ => Self::Alone,
        }
    }
}

/// The containers of a service that share a network.
fn sharing(service: &ServiceSpec) -> impl Iterator<Item = (&TaskSpec, &ContainerSpec)> {
    let containers = service.tasks.iter().filter_map(|task| Some((task, task.driver.as_container()?)));
    containers.filter(|(_, container)| container.shares_network())
}

fn host_names<'a>(task: &'a TaskSpec, container: &'a ContainerSpec) -> impl Iterator<Item = &'a str> {
    let options = &container.options;
    let hostname = options
        .hostname
        .iter()
        .filter(|name| *name != task.name.as_str() && !options.aliases.contains(*name));
    std::iter::once(task.name.as_str()).chain(options.aliases.iter().chain(hostname).map(String::as_str))
}

/// The part of a container's description that concerns its network. `addresses` are the node's service addresses.
pub(super) fn description(
    container: &ContainerSpec,
    order: &StartOrder,
    mode: &NetworkMode,
    addresses: &[IpAddr],
) -> Value {
    let (mut all, network) = match mode {
        NetworkMode::Alone => (namespace(&[container], Vec::new(), addresses), container.network.clone()),
        NetworkMode::Host => (shared_namespace(&order.service, addresses), None),
        NetworkMode::Guest(of) => (
            namespace(&[], Vec::new(), &[]),
            Some(format!("container:{}", container_name(&order.id.slot, of))),
        ),
        NetworkMode::Held => (namespace(&[], Vec::new(), &[]), None),
    };
    if let Some(network) = network {
        all["HostConfig"]["NetworkMode"] = json!(network);
    }
    if let Some(hostname) = &container.options.hostname {
        all["Hostname"] = json!(hostname);
    }
    if !container.options.dns.is_empty() {
        all["HostConfig"]["Dns"] = json!(container.options.dns);
    }
    all
}

fn shared_namespace(service: &ServiceSpec, addresses: &[IpAddr]) -> Value {
    let names = sharing(service).flat_map(|(task, container)| host_names(task, container));
    let users: Vec<&ContainerSpec> = sharing(service).map(|(_, container)| container).collect();
    namespace(&users, names.map(|name| format!("{name}:{LOCALHOST}")).collect(), addresses)
}

/// The settings that only the owner of a network namespace can have, for all containers that use it.
fn namespace(users: &[&ContainerSpec], names: Vec<String>, addresses: &[IpAddr]) -> Value {
    let inside = |port: &PublishedPort| format!("{}/{}", port.inside, port.protocol.as_str());
    let mut published: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for port in users.iter().flat_map(|user| &user.ports) {
        for address in port.addresses(addresses) {
            let address = address.map(|address| address.to_string()).unwrap_or_default();
            let binding = json!({ "HostIp": address, "HostPort": port.outside.to_string() });
            published.entry(inside(port)).or_default().push(binding);
        }
    }
    let exposed: Map<String, Value> = published.keys().map(|port| (port.clone(), json!({}))).collect();
    let declared = users.iter().flat_map(|user| user.options.extra_hosts.clone());
    let links = users.iter().flat_map(|user| user.link_addresses());
    let linked: BTreeSet<String> = links.map(|(link, address)| format!("{}:{address}", link.host)).collect();
    let hosts: Vec<String> =
        declared.chain(linked).chain(names).chain(host_entry(users, addresses)).collect();
    let mut all =
        json!({ "ExposedPorts": exposed, "HostConfig": { "PortBindings": published, "ExtraHosts": hosts } });
    for (name, value) in
        users.iter().flat_map(|user| &user.options.sysctls).filter(|(name, _)| is_network_sysctl(name))
    {
        all["HostConfig"]["Sysctls"][name] = json!(value);
    }
    all
}

/// The entry of the hosts file for [`HOST_NAME`]. The networks of the engines have only IPv4 by default.
fn host_entry(users: &[&ContainerSpec], addresses: &[IpAddr]) -> Option<String> {
    // Engines refuse entries for a container that joins the namespace of another, as with `container:NAME`.
    let joins_other = users.iter().filter_map(|user| user.network.as_deref()).any(|name| name.contains(':'));
    let address =
        addresses.iter().filter(|address| !address.is_loopback()).min_by_key(|address| address.is_ipv6())?;
    (!joins_other).then(|| format!("{HOST_NAME}:{address}"))
}

/// Whether the runner provides the container's name server. That server occupies port 53 of a loopback address, which would
/// prevent a DNS server or a VPN client in the same network namespace from binding the port on all addresses.
pub(super) fn has_resolver(container: &ContainerSpec, service: &ServiceSpec) -> bool {
    let may_serve_dns = |container: &ContainerSpec| {
        container.ports.iter().any(|port| port.inside == DNS_PORT)
            || container.options.cap_add.iter().any(|name| name.ends_with("NET_ADMIN") || name == "ALL")
    };
    let has_conflict = may_serve_dns(container)
        || (container.shares_network() && sharing(service).any(|(_, other)| may_serve_dns(other)));
    !has_conflict && container.options.dns.is_empty() && container.network.as_deref() != Some("none")
}

pub(super) fn is_network_sysctl(name: &str) -> bool {
    name.starts_with("net.")
}

/// The networks that the runner must provide, if there are any.
pub(super) fn group(
    container: &ContainerSpec,
    order: &StartOrder,
    mode: &NetworkMode,
    addresses: &[IpAddr],
) -> Option<Group> {
    let slot = &order.id.slot;
    let prefix = format!("muster-{}-{}", slot.service, slot.index);
    let group = Group { instance: slot.to_string(), ..Group::default() };
    if *mode == NetworkMode::Held {
        let holder = Holder {
            name: format!("{prefix}.network"),
            network: shared_namespace(&order.service, addresses),
        };
        return Some(Group { holder: Some(holder), ..group });
    }
    if container.options.networks.is_empty() {
        return None;
    }
    let describe = |(name, network): (&str, networks::Network<'_>)| Network {
        name: if network.external { name.to_owned() } else { format!("{prefix}.{name}") },
        subnet: network.subnet.map(|subnet| subnet.to_string()),
        internal: network.internal,
        external: network.external,
        members: Vec::from_iter(network.members.iter().map(|(task, container, attachment)| Member {
            names: host_names(task, container).map(str::to_owned).collect(),
            address: attachment.address,
            is_own: task.name == order.id.task,
        })),
    };
    let all = networks::of_service(&order.service).into_iter();
    let of_engine = all
        .filter(|(_, network)| network.members.iter().all(|(_, other, _)| other.engine == container.engine));
    Some(Group { networks: of_engine.map(describe).collect(), ..group })
}
