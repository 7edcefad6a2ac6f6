//! Groups the containers of a project into services. Those with one instance become the tasks of one service, where they reach each
//! other by name. Each of the others becomes a service of its own.

use std::collections::BTreeSet;

use muster_core::spec::driver::container::AttachmentEntry;
use muster_core::spec::file::{Choice, ModeName, ServiceEntry};
use muster_core::spec::{Enforcement, Restart};

use super::super::{Part, service, service_name};
use super::member::{Condition, Member};
use super::notes::Notes;

pub fn group(mut all: Vec<Member>, project: &str) -> Result<Vec<Part>, String> {
    order_starts(&mut all);
    let (together, alone): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|member| member.mode == ModeName::Exclusive);
    let separate_names: BTreeSet<String> = alone.iter().map(|member| member.name.clone()).collect();
    let service_of = |name: &String| {
        if separate_names.contains(name) { format!("{project}-{name}") } else { project.to_owned() }
    };
    let renamed = |name: &str| {
        format!("Muster 0.5.0 named this service {name}; to update such a service, restore that name here")
    };

    let mut parts = Vec::new();
    if !together.is_empty() {
        let earlier_name =
            if let [only] = together.as_slice() { only.name.clone() } else { project.to_owned() };
        let mut part = joined(project, in_order(together), &separate_names)?;
        part.notes.extend((earlier_name != project).then(|| renamed(&earlier_name)));
        parts.push(part);
    }
    for mut member in alone {
        let needed = member.depends_on.iter().map(|(name, _)| service_name(&service_of(name)));
        let after: BTreeSet<_> = needed.collect::<Result<_, _>>()?;
        let advice = "this service has several instances; give it a [[service.port]], and use Muster's DNS or load balancer";
        member.notes.lose("the host names of the project", advice);
        member.notes.add(renamed(&member.name));
        let mut part = separate(&service_of(&member.name), member)?;
        part.entry.placement.after = after.into_iter().collect();
        parts.push(part);
    }
    Ok(parts)
}

/// Finds the setup steps, and removes the waits that would never end.
pub fn order_starts(all: &mut [Member]) {
    apply_dependencies(all);
    break_deadlocks(all);
}

/// The service of one container that may have several instances.
pub fn separate(name: &str, mut member: Member) -> Result<Part, String> {
    simplify_networks(&mut member);
    let entry = ServiceEntry {
        count: member.count,
        stop_timeout: member.stop_timeout,
        resources: member.resources,
        task: vec![member.task],
        ..service(name, member.mode)?
    };
    Ok(Part { entry, notes: member.notes.0 })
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
        let is_awaited = is_needed(Condition::Healthy);
        let is_completed = is_needed(Condition::Completed);
        let container = member.task.container.get_or_insert_default();
        container
            .aliases
            .extend(links.iter().filter(|(to, _)| *to == member.name).map(|(_, alias)| alias.clone()));
        let is_setup = is_needed(Condition::Started)
            && member.task.restart == Some(Choice(Restart::Never))
            && !(container.command.0.is_empty() && container.entrypoint.0.is_empty())
            && !member.listens
            && member.task.health.is_none();
        if is_setup && !is_completed {
            member
                .notes
                .add("it is taken for a setup step that must finish first; if it keeps running, remove once");
        }
        if (is_setup || is_completed) && member.mode == ModeName::Exclusive {
            member.task.once = true;
            member.task.restart = None;
            member.task.health = None;
        } else if is_awaited && member.task.health.is_none() {
            let advice = "the image's own check is not used; add [service.task.health] to this task";
            member.notes.lose("the wait of other containers for its health", advice);
        }
    }
}

/// Removes the waits that would never end. Muster waits for the health of a dependency where Compose waits only for its start, and
/// that health may need the waiting container.
fn break_deadlocks(all: &mut [Member]) {
    for index in 0..all.len() {
        let mut blocked = vec![&all[index]];
        let is_among = |members: &[&Member], name: &str| members.iter().any(|member| member.name == name);
        while let Some(next) = all.iter().find(|other| {
            !is_among(&blocked, &other.name)
                && other.depends_on.iter().any(|(name, _)| is_among(&blocked, name))
        }) {
            blocked.push(next);
        }
        let checking = all.iter().filter(|other| blocked.iter().any(|member| other.checks(member)));
        let waits: Vec<_> = checking.map(|other| (other.name.clone(), Condition::Started)).collect();
        let member = &mut all[index];
        for (name, _) in member.depends_on.extract_if(.., |wait| waits.contains(wait)) {
            member.notes.add(format!("it starts together with {name}, whose health check needs it"));
        }
    }
}

/// Puts each container after its dependencies, and lists them in `after`.
pub fn in_order(mut left: Vec<Member>) -> Vec<Member> {
    let mut sorted: Vec<Member> = Vec::new();
    while !left.is_empty() {
        let is_waiting = |name: &String| left.iter().any(|other| other.name == *name);
        let is_free = |member: &Member| !member.depends_on.iter().any(|(name, _)| is_waiting(name));
        let next = left.iter().position(is_free).unwrap_or_default();
        let cyclic: Vec<String> =
            left[next].depends_on.iter().map(|(name, _)| name.clone()).filter(is_waiting).collect();
        let mut member = left.remove(next);
        for name in cyclic {
            member.notes.lose(&format!("depends_on {name}"), "the dependencies form a cycle");
        }
        let needed =
            sorted.iter().filter(|earlier| member.depends_on.iter().any(|(name, _)| *name == earlier.name));
        member.task.after =
            (!sorted.is_empty()).then(|| needed.filter_map(|earlier| earlier.task.name.clone()).collect());
        sorted.push(member);
    }
    sorted
}

/// Removes the networks of a container that is alone in its service, unless they have settings.
fn simplify_networks(member: &mut Member) {
    let networks = &mut member.task.container.get_or_insert_default().networks.0;
    if member.mode != ModeName::Exclusive {
        for (name, network) in networks.iter_mut() {
            if network.subnet.take().or(network.address.take()).is_some() {
                member.notes.lose(&format!("the addresses of network {name}"), "each instance needs its own");
            }
        }
    }
    if networks.values().all(|network| *network == AttachmentEntry::default()) {
        networks.clear();
    }
}

/// The exclusive service of these containers.
pub fn joined(name: &str, mut members: Vec<Member>, separate: &BTreeSet<String>) -> Result<Part, String> {
    let mut entry = service(name, ModeName::Exclusive)?;
    let mut notes = Notes::default();
    let is_one = members.len() == 1;
    if is_one {
        members.iter_mut().for_each(simplify_networks);
    } else {
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        notes.add(format!("{} run on one host, and fail over together", names.join(", ")));
    }
    if members.iter().any(|member| member.task.after.as_ref().is_some_and(|after| !after.is_empty())) {
        notes.add("a task starts when those in its 'after' are healthy, and restarts when one of them does");
    }
    let containers = members.iter().flat_map(|member| &member.task.container);
    if containers.flat_map(|container| container.networks.0.keys()).collect::<BTreeSet<_>>().len() > 1 {
        notes.add("Docker blocks traffic between networks; Podman only hides their host names");
    }
    for mut member in members {
        for (other, _) in member.depends_on.iter().filter(|(other, _)| separate.contains(other)) {
            member.notes.lose(
                &format!("depends_on {other}"),
                "it is a separate service; see after in [service.placement]",
            );
        }
        if member.task.mounts.iter().any(|mount| mount.device.is_some()) {
            entry.enforcement = Some(Choice(Enforcement::User));
            member
                .notes
                .add("enforcement = \"user\": a Muster process, not the kernel, ends its writes to NFS");
        }
        entry.stop_timeout = entry.stop_timeout.max(member.stop_timeout);
        entry.resources.cpu_millis = entry.resources.cpu_millis.saturating_add(member.resources.cpu_millis);
        entry.resources.memory_mib = entry.resources.memory_mib.saturating_add(member.resources.memory_mib);
        entry.resources.ports.extend(member.resources.ports);
        entry.task.push(member.task);
        let prefix = if is_one { String::new() } else { format!("{}: ", member.name) };
        notes.0.extend(member.notes.0.into_iter().map(|note| format!("{prefix}{note}")));
    }
    Ok(Part { entry, notes: notes.0 })
}
