//! Groups the containers of a project into services. Those with one instance become the tasks of one service, where they reach each
//! other by name. Each of the others becomes a service of its own.

use std::collections::BTreeSet;

use muster_core::spec::file::{Choice, ModeName, PlacementEntry, ServiceEntry};
use muster_core::spec::{Enforcement, Restart};

use super::super::{Part, service, service_name};
use super::member::{Condition, Member};
use super::notes::Notes;

pub fn group(mut all: Vec<Member>, project: &str) -> Result<Vec<Part>, String> {
    apply_dependencies(&mut all);
    let (together, alone): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|member| member.mode == ModeName::Exclusive);
    let common = match together.as_slice() {
        [only] => only.name.clone(),
        _ => project.to_owned(),
    };
    let separate: BTreeSet<String> = alone.iter().map(|member| member.name.clone()).collect();
    let mut parts = Vec::new();
    if !together.is_empty() {
        parts.push(joined(&common, in_order(together), &separate)?);
    }
    for mut member in alone {
        let needed =
            member.depends_on.iter().map(|(name, _)| if separate.contains(name) { name } else { &common });
        let after: BTreeSet<_> = needed.map(|name| service_name(name)).collect::<Result<_, _>>()?;
        let advice = "this service has several instances; give it a [[service.port]], and use Muster's DNS or load balancer";
        member.notes.lose("the host names of the project", advice);
        let entry = ServiceEntry {
            count: member.count,
            stop_timeout: member.stop_timeout,
            placement: PlacementEntry { after: after.into_iter().collect(), ..PlacementEntry::default() },
            resources: member.resources,
            task: vec![member.task],
            ..service(&member.name, member.mode)?
        };
        parts.push(Part { entry, notes: member.notes.0 }.checked());
    }
    Ok(parts)
}

/// Changes each container according to the containers that depend on it.
fn apply_dependencies(all: &mut [Member]) {
    let names: BTreeSet<String> = all.iter().map(|member| member.name.clone()).collect();
    all.iter_mut().for_each(|member| member.depends_on.retain(|(name, _)| names.contains(name)));
    let needed: Vec<_> = all.iter().flat_map(|member| member.depends_on.clone()).collect();
    let links: Vec<_> =
        all.iter().flat_map(|member| member.links.clone()).filter(|(to, alias)| to != alias).collect();
    for member in all {
        let is_needed = |condition| needed.contains(&(member.name.clone(), condition));
        let (is_awaited, is_completed) = (is_needed(Condition::Healthy), is_needed(Condition::Completed));
        let container = member.task.container.get_or_insert_default();
        container
            .aliases
            .extend(links.iter().filter(|(to, _)| *to == member.name).map(|(_, alias)| alias.clone()));
        let is_setup = is_needed(Condition::Started)
            && member.task.restart == Some(Choice(Restart::Never))
            && !(container.command.0.is_empty() && container.entrypoint.0.is_empty())
            && member.listens.is_empty()
            && member.task.health.is_none();
        if is_setup && !is_completed {
            member.notes.tell(
                "it is taken for a setup step that must finish first; if it keeps running, remove once",
            );
        }
        if (is_setup || is_completed) && member.mode == ModeName::Exclusive {
            (member.task.once, member.task.restart, member.task.health) = (true, None, None);
        } else if is_awaited && member.task.health.is_none() {
            let advice = "the image's own check is not used; add [service.task.health] to this task";
            member.notes.lose("the wait of other containers for its health", advice);
        }
    }
}

/// Puts each container after its dependencies and, if possible, after the containers that its health check names.
fn in_order(mut left: Vec<Member>) -> Vec<Member> {
    let mut sorted = Vec::new();
    while !left.is_empty() {
        let others =
            |member: &Member| left.iter().filter(|other| other.name != member.name).collect::<Vec<_>>();
        let is_free = |member: &Member| {
            others(member).iter().all(|other| member.depends_on.iter().all(|(name, _)| *name != other.name))
        };
        let checks_none = |member: &Member| others(member).iter().all(|other| !member.checks(&other.name));
        let best = left.iter().position(|member| is_free(member) && checks_none(member));
        let next = best.or_else(|| left.iter().position(is_free)).unwrap_or_default();
        sorted.push(left.remove(next));
    }
    sorted
}

/// Reports the differences between Compose's networks and the one network of an instance.
fn check_network(members: &[Member], notes: &mut Notes) {
    let sharing: Vec<&Member> =
        members.iter().filter(|member| member.shares_network() && !member.task.once).collect();
    let mut is_isolated = false;
    for (index, one) in sharing.iter().enumerate() {
        for other in &sharing[index + 1..] {
            is_isolated |= one.networks.is_disjoint(&other.networks);
            for port in one.listens.intersection(&other.listens) {
                let both = format!("{} and {} both listen on port {port}", one.name, other.name);
                notes.lose(
                    &both,
                    "they share one network; change the port of one, or make it a service of its own",
                );
            }
        }
    }
    if is_isolated {
        notes.lose("the isolation between networks", "all containers of this service can reach each other");
    }
    let Some(first) = sharing.first() else { return };
    if sharing.len() > 1 && first.task.restart.is_some() {
        notes.tell(format!(
            "the network belongs to {}, and ends if that container exits and is not restarted",
            first.name
        ));
    }
    if let Some(early) =
        members.iter().take_while(|member| member.name != first.name).find(|m| m.shares_network())
    {
        notes.tell(format!(
            "{} runs before the shared network exists, and cannot reach the other containers",
            early.name
        ));
    }
}

fn joined(name: &str, members: Vec<Member>, separate: &BTreeSet<String>) -> Result<Part, String> {
    let mut entry = service(name, ModeName::Exclusive)?;
    let (mut notes, is_one) = (Notes::default(), members.len() == 1);
    if !is_one {
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        notes.tell(format!(
            "{} run on one host, and each starts when the earlier ones are healthy; when one restarts, the later ones restart \
             too. They share one network: each reaches the others by name, and no two may listen on the same port",
            names.join(", ")
        ));
        check_network(&members, &mut notes);
    }
    for mut member in members {
        for (other, _) in member.depends_on.iter().filter(|(other, _)| separate.contains(other)) {
            member.notes.lose(
                &format!("depends_on {other}"),
                "it is a separate service; see after in [service.placement]",
            );
        }
        if !member.task.mounts.is_empty() {
            entry.enforcement = Some(Choice(Enforcement::User));
            member
                .notes
                .tell("enforcement = \"user\": a Muster process, not the kernel, ends its writes to NFS");
        }
        entry.stop_timeout = entry.stop_timeout.max(member.stop_timeout);
        entry.resources.cpu_millis = entry.resources.cpu_millis.saturating_add(member.resources.cpu_millis);
        entry.resources.memory_mib = entry.resources.memory_mib.saturating_add(member.resources.memory_mib);
        entry.resources.ports.extend(member.resources.ports);
        entry.task.push(member.task);
        let prefix = if is_one { String::new() } else { format!("{}: ", member.name) };
        notes.0.extend(member.notes.0.into_iter().map(|note| format!("{prefix}{note}")));
    }
    Ok(Part { entry, notes: notes.0 }.checked())
}
