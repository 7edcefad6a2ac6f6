//! Chooses the containers that become services of their own, and the links that keep their host names working.
//!
//! A link needs the port. If a container may use a name whose port is unknown, or is one of its own, both stay in one service.

use std::collections::BTreeSet;

use muster_core::id::ServiceName;
use muster_core::spec::file::ModeName;

use super::super::super::service_name;
use super::super::member::Member;
use super::databases::Database;
use super::start_order::start_order;

/// The ports of common images, which a project rarely declares.
const USUAL_PORTS: [(&str, u16); 10] = [
    ("postgres", 5432),
    ("pgvector", 5432),
    ("postgis", 5432),
    ("redis", 6379),
    ("valkey", 6379),
    ("mariadb", 3306),
    ("mysql", 3306),
    ("mongo", 27017),
    ("memcached", 11211),
    ("rabbitmq", 5672),
];

/// A port of a container or a managed database that a container of another service uses.
pub struct Link {
    pub client: String,
    pub server: String,
    pub port: u16,
}

pub struct Layout {
    pub links: Vec<Link>,
    /// The name of each container and database, with that of its service.
    pub services: Vec<(String, ServiceName)>,
    /// Pairs of a service and one that it starts after.
    pub order: BTreeSet<(ServiceName, ServiceName)>,
}

impl Layout {
    pub fn service_of(&self, container: &str) -> Option<&ServiceName> {
        self.services.iter().find(|(name, _)| name == container).map(|(_, service)| service)
    }
}

/// Sets the mode of each container.
pub fn choose(
    project: &str,
    members: &mut [Member],
    databases: &[Database],
    warnings: &mut Vec<String>,
) -> Result<Layout, String> {
    for member in &mut *members {
        if !member.extension.hosts.is_empty() {
            member.extension.port = Some(routed_port(member)?);
            if member.mode == ModeName::Exclusive && is_movable(member) {
                member.mode = ModeName::Replicated;
                member.count = Some(1);
            }
        }
    }

    let mut links = loop {
        match links_between(members) {
            Ok(links) => break links,
            Err((index, why)) => {
                let member = &mut members[index];
                member.mode = ModeName::Exclusive;
                member.count = None;
                warnings.push(format!(
                    "{}: it has one instance beside the other containers, and an update interrupts it, because {why}",
                    member.name
                ));
            }
        }
    };
    for member in &*members {
        links.extend(database_links(member, members, databases)?);
        warnings.extend(lost_names(member, members, &links));
        check_release(member, members)?;
    }

    let mut services =
        Vec::from_iter(databases.iter().map(|it| (it.member.name.clone(), it.service().clone())));
    for member in &*members {
        let name =
            if is_separate(member) { format!("{project}-{}", member.name) } else { project.to_owned() };
        services.push((member.name.clone(), service_name(&name)?));
    }
    let mut layout = Layout { links, services, order: BTreeSet::new() };
    layout.order = start_order(members, databases, &layout);
    Ok(layout)
}

fn is_separate(member: &Member) -> bool {
    member.mode != ModeName::Exclusive
}

fn is_movable(member: &Member) -> bool {
    let container = member.container();
    let has_address = container.networks.0.values().any(|network| network.address.is_some());
    let has_data = !member.task.mounts.is_empty() || !container.devices.is_empty();
    container.network.is_none() && !has_address && !has_data && !member.task.once
}

fn routed_port(member: &Member) -> Result<u16, String> {
    let only = if member.ports.len() == 1 { member.ports.first().copied() } else { None };
    let port = member.extension.port.or(only);
    port.ok_or_else(|| {
        format!("services.{}.x-muster: add port, the port on which the container serves HTTP", member.name)
    })
}

/// The ports on which the project says that a container listens, also in addresses such as `cache:11211`.
fn stated_ports(server: &Member, all: &[Member]) -> BTreeSet<u16> {
    let mut ports = server.ports.clone();
    ports.extend(server.extension.port);
    ports.extend(server.checked_ports());
    ports.extend(all.iter().flat_map(|client| client.mentions(server)).flatten());
    ports
}

/// The ports on which a container probably listens.
fn ports_of(server: &Member, all: &[Member]) -> BTreeSet<u16> {
    let mut ports = stated_ports(server, all);
    let image = server.container().image.as_deref().unwrap_or_default();
    let program = image.rsplit('/').next().and_then(|name| name.split([':', '@']).next());
    ports.extend(USUAL_PORTS.iter().filter(|(name, _)| Some(*name) == program).map(|(_, port)| *port));
    ports
}

fn may_use(client: &Member, server: &Member) -> bool {
    let is_awaited = client.depends_on.iter().any(|(name, _)| *name == server.name);
    !server.task.once && (is_awaited || !client.mentions(server).is_empty())
}

/// The links between the services. The error is the index of a container that cannot be separate, and the reason.
fn links_between(members: &[Member]) -> Result<Vec<Link>, (usize, String)> {
    let mut links = Vec::new();
    let is_setup_only = members.iter().filter(|it| !is_separate(it)).all(|it| it.task.once);
    for (client_index, client) in members.iter().enumerate() {
        for (server_index, server) in members.iter().enumerate() {
            if client_index == server_index || !(is_separate(client) || is_separate(server)) {
                continue;
            }
            let separate = if is_separate(client) { client_index } else { server_index };
            // A service whose tasks have all exited does not count as running.
            if is_setup_only
                && server.task.once
                && client.depends_on.iter().any(|(name, _)| *name == server.name)
            {
                return Err((
                    separate,
                    format!("it waits for {}; move that command to x-muster.release", server.name),
                ));
            }
            if !client.shares_network_with(server) {
                continue;
            }

            let ports = ports_of(server, members);
            let own = ports_of(client, members);
            let usable: Vec<u16> = ports.difference(&own).copied().collect();
            let is_named = client.mentions(server).iter().flatten().any(|port| own.contains(port));
            if may_use(client, server) && ports.is_empty() {
                return Err((separate, format!("the port of {} is unknown; list it in expose", server.name)));
            }
            if may_use(client, server) && (usable.is_empty() || is_named) {
                return Err((
                    separate,
                    format!("{} and {} listen on the same port; change one", client.name, server.name),
                ));
            }
            let link = |port| Link { client: client.name.clone(), server: server.name.clone(), port };
            links.extend(usable.into_iter().map(link));
        }
    }
    Ok(links)
}

/// Warns about the containers that one reaches under Compose, but not here. Its image may have their names built in.
fn lost_names(client: &Member, all: &[Member], links: &[Link]) -> Option<String> {
    let is_lost = |server: &&Member| {
        let is_apart = is_separate(client) || is_separate(server);
        let is_linked = links.iter().any(|link| link.client == client.name && link.server == server.name);
        // A container with the same image is usually a worker.
        let may_serve = !server.task.once && server.container().image != client.container().image;
        is_apart && may_serve && !is_linked && client.shares_network_with(server)
    };
    let names: Vec<&str> = all.iter().filter(is_lost).map(|server| server.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "{}: it cannot reach {} by name; if it must, add that to its depends_on",
            client.name,
            names.join(", ")
        )
    })
}

fn database_links(client: &Member, all: &[Member], databases: &[Database]) -> Result<Vec<Link>, String> {
    let mut links = Vec::new();
    for database in databases {
        let server = &database.member;
        // The image of a server may also run its client, such as pg_dump.
        let own = if may_use(client, server) { stated_ports(client, all) } else { ports_of(client, all) };
        if client.shares_network_with(server) && !own.contains(&database.port) {
            links.push(Link {
                client: client.name.clone(),
                server: server.name.clone(),
                port: database.port,
            });
        } else if client.shares_network_with(server) && may_use(client, server) {
            return Err(format!(
                "services.{} listens on port {}, at which it would also reach {}; give it another port",
                client.name, database.port, server.name
            ));
        } else if client.container().network.as_deref() == Some("host") && may_use(client, server) {
            return Err(format!(
                "services.{} cannot reach the managed {} from the host's network; remove network_mode",
                client.name, server.name
            ));
        }
    }
    Ok(links)
}

/// A release command runs alone, so it reaches no other container of its own service.
fn check_release(member: &Member, all: &[Member]) -> Result<(), String> {
    let is_beside =
        |other: &&Member| other.name != member.name && !is_separate(other) && !is_separate(member);
    match all.iter().filter(is_beside).find(|other| may_use(member, other)) {
        Some(other) if member.extension.release.is_some() => Err(format!(
            "services.{}.x-muster.release could not reach {}, which runs in the same service; make that a managed database, \
             or run the command in a container with the condition service_completed_successfully",
            member.name, other.name
        )),
        _ => Ok(()),
    }
}
