//! Builds the services of a [`Layout`], with their routes, published ports, links and start order.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::id::ServiceName;
use muster_core::spec::ServiceSpec;
use muster_core::spec::driver::container::{LinkEntry, PublishedPort};
use muster_core::spec::file::{
    CertificateEntry, CommandEntry, HealthEntry, HostsEntry, ModeName, PortEntry, ServiceEntry,
};
use muster_core::spec::route::CertificateSource;

use super::super::super::Part;
use super::super::member::Member;
use super::super::{address, services as grouping};
use super::databases::Database;
use super::layout::Layout;
use super::ports::Ports;

/// The length to which a container's name is cut in the name of a port.
const PORT_STEM_CHARS: usize = 50;

/// A published port as the server of a link.
struct Target {
    hosts: BTreeSet<String>,
    template: LinkEntry,
}

/// The targets by the name of their container and their port in it.
type Targets = BTreeMap<(String, u16), Target>;

pub fn build(
    project: &str,
    mut members: Vec<Member>,
    databases: Vec<Database>,
    layout: &Layout,
    existing: &[ServiceSpec],
    warnings: &mut Vec<String>,
) -> Result<Vec<Part>, String> {
    members.iter_mut().for_each(prepare);
    let mut parts = group(&members, layout)?;
    let mut ports =
        Ports::new(project, &layout.services.iter().map(|(_, service)| service).collect(), existing);

    // The ports that the project names are reserved before any is chosen.
    for part in &mut parts {
        let service = part.entry.name.clone();
        for member in members.iter().filter(|it| layout.service_of(&it.name) == service.as_ref()) {
            add_route(&mut part.entry, member);
        }
        publish(part, &mut ports, warnings)?;
    }

    let mut targets = Targets::new();
    let mut of_databases = Vec::new();
    for database in databases {
        let (port, publish) = ports.of_database(database.service(), database.port)?;
        let template = LinkEntry {
            to: Some(publish),
            redis_password: database.hidden_password.clone(),
            ..LinkEntry::default()
        };
        targets.insert(
            (database.member.name.clone(), database.port),
            Target { hosts: database.member.host_names(), template },
        );
        of_databases.push(Part { entry: database.into_entry(port, publish), notes: Vec::new() });
    }
    for link in &layout.links {
        let Some(server) = members.iter().find(|member| member.name == link.server) else { continue };
        let Some(entry) = entry_of(&mut parts, layout, &server.name) else { continue };
        if let std::collections::btree_map::Entry::Vacant(vacant) =
            targets.entry((server.name.clone(), link.port))
        {
            vacant.insert(add_target(entry, server, link.port, &mut ports)?);
        }
    }

    add_links(&mut parts, &members, layout, &targets);
    for part in &mut parts {
        let after = layout.order.iter().filter(|(service, _)| Some(service) == part.entry.name.as_ref());
        part.entry.placement.after = after.map(|(_, needed)| needed.clone()).collect();
    }
    Ok(of_databases.into_iter().chain(parts).collect())
}

/// Adds the release command, and removes the mappings that a route replaces.
fn prepare(member: &mut Member) {
    member.task.release = member.extension.release.clone().map(CommandEntry);
    let Some(routed) = member.extension.port else { return };
    let mapped = |text: &String| text.parse::<PublishedPort>().ok().filter(|port| port.inside == routed);
    let replaced: Vec<u16> =
        member.container().ports.iter().filter_map(mapped).map(|port| port.outside).collect();
    member.container_mut().ports.retain(|text| mapped(text).is_none());
    member.resources.ports.retain(|port| !replaced.contains(port));
}

fn group(members: &[Member], layout: &Layout) -> Result<Vec<Part>, String> {
    let mut parts = Vec::new();
    let together: Vec<Member> = members.iter().filter(|it| it.mode == ModeName::Exclusive).cloned().collect();
    if let Some(name) = together.first().and_then(|first| layout.service_of(&first.name)) {
        parts.push(grouping::joined(name.as_str(), grouping::in_order(together), &BTreeSet::new())?);
    }
    for member in members.iter().filter(|it| it.mode != ModeName::Exclusive) {
        let name = layout.service_of(&member.name).map_or("", ServiceName::as_str);
        parts.push(grouping::separate(name, member.clone())?);
    }
    Ok(parts)
}

fn entry_of<'a>(parts: &'a mut [Part], layout: &Layout, container: &str) -> Option<&'a mut ServiceEntry> {
    parts
        .iter_mut()
        .map(|part| &mut part.entry)
        .find(|entry| entry.name.as_ref() == layout.service_of(container))
}

fn port_name(member: &Member, suffix: &str) -> String {
    let stem: String = member.task_name().replace(['_', '.'], "-").chars().take(PORT_STEM_CHARS).collect();
    format!("{stem}-{suffix}")
}

/// A named port that leads to a port of this container.
fn port_to(entry: &ServiceEntry, member: &Member, inside: u16, name: String) -> PortEntry {
    let owner = if entry.task.len() > 1 { member.task.name.as_ref() } else { None };
    PortEntry { name: Some(name), ..address::automatic_port(&entry.port, inside, owner) }
}

fn add_route(entry: &mut ServiceEntry, member: &Member) {
    let extension = &member.extension;
    let Some(inside) = extension.port else { return };
    let name = port_name(member, "http");

    if let Some(path) = &extension.health {
        // `path` checks the service's first route, and sends its host name.
        let variable = format!("MUSTER_PORT_{}", name.to_ascii_uppercase().replace('-', "_"));
        let check = if entry.port.is_empty() {
            HealthEntry { path: Some(path.clone()), ..HealthEntry::default() }
        } else {
            HealthEntry {
                http: Some(format!("http://127.0.0.1:${{{variable}}}{path}")),
                ..HealthEntry::default()
            }
        };
        let task = entry.task.iter_mut().find(|task| task.name == member.task.name);
        task.into_iter().for_each(|task| task.health = Some(check.clone()));
    }

    let route = PortEntry {
        host: Some(HostsEntry(extension.hosts.clone())),
        path: extension.path.clone(),
        certificate: extension.is_plain_http.then_some(CertificateEntry(CertificateSource::None)),
        ..port_to(entry, member, inside, name)
    };
    entry.port.push(route);
}

/// Publishes the `ports` of the containers on every node.
fn publish(part: &mut Part, ports: &mut Ports<'_>, warnings: &mut Vec<String>) -> Result<(), String> {
    address::publish(part);
    let Some(service) = &part.entry.name else { return Ok(()) };
    for port in &mut part.entry.port {
        let Some((name, wanted)) = port.name.as_ref().zip(port.publish) else { continue };
        let chosen = ports.publish(service, name, Some(wanted))?;
        if chosen != wanted {
            warnings.push(format!(
                "service {service} is published at port {chosen}, because another service had port {wanted}"
            ));
        }
        port.publish = Some(chosen);
    }

    let containers = part.entry.task.iter().flat_map(|task| &task.container);
    for port in containers.flat_map(|container| &container.ports) {
        warnings.push(format!(
            "service {service}: port {port} is open only on the host that runs it, and does not fail over"
        ));
    }
    Ok(())
}

fn add_target(
    entry: &mut ServiceEntry,
    server: &Member,
    inside: u16,
    ports: &mut Ports<'_>,
) -> Result<Target, String> {
    let name = port_name(server, &inside.to_string());
    let publish = entry.name.as_ref().map(|service| ports.publish(service, &name, None)).transpose()?;
    let port = PortEntry { publish, ..port_to(entry, server, inside, name) };
    entry.port.push(port);
    Ok(Target { hosts: server.host_names(), template: LinkEntry { to: publish, ..LinkEntry::default() } })
}

fn add_links(parts: &mut [Part], members: &[Member], layout: &Layout, targets: &Targets) {
    for link in &layout.links {
        let Some(target) = targets.get(&(link.server.clone(), link.port)) else { continue };
        let Some(client) = members.iter().find(|member| member.name == link.client) else { continue };
        let tasks = entry_of(parts, layout, &client.name).into_iter().flat_map(|entry| &mut entry.task);
        let entry = |host: &String| LinkEntry {
            host: Some(host.clone()),
            port: Some(link.port),
            ..target.template.clone()
        };
        for container in
            tasks.filter(|task| task.name == client.task.name).flat_map(|task| &mut task.container)
        {
            container.links.extend(target.hosts.iter().map(entry));
        }
    }
}
