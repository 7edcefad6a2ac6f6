//! VRRP instances and sync groups, as one host defines them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use muster_core::spec::file::TaskEntry;

use super::script::Scripts;
use super::syntax::Statement;
use crate::draft::{self, Draft, Names};
use crate::mark;

const DEFAULT_PRIORITY: u8 = 100;

/// A sync group, or an instance outside any group.
#[derive(Debug)]
pub struct Router {
    /// The name of the group or instance.
    pub name: String,
    /// The tasks and notes. The service has no name or placement yet.
    pub draft: Draft,
    /// The host's priority.
    pub priority: u8,
    /// Whether the host takes the addresses from one with a lower priority.
    pub preempts: bool,
}

/// Converts all instances.
pub fn convert(root: &Statement) -> Vec<Router> {
    let scripts = Scripts::new(root);
    let mut free: BTreeMap<&str, &Statement> = BTreeMap::new();
    for instance in root.all("vrrp_instance", 1) {
        if let Some(earlier) = free.insert(instance.word(1), instance) {
            earlier.mark.reject("a later instance has the same name");
        }
    }
    let mut routers = Vec::new();
    for group in root.all("vrrp_sync_group", 1) {
        let mut members = Vec::new();
        for entry in group.entries("group") {
            entry.mark.convert();
            for name in &entry.words {
                match free.remove(name.as_str()) {
                    Some(instance) => members.push(instance),
                    None => entry.mark.reject("it names an instance that is undefined or in another group"),
                }
            }
        }
        if members.is_empty() {
            group.mark.reject("the group has no instances");
        } else {
            routers.push(router(Some(group), &members, &scripts));
        }
    }
    let is_free =
        |instance: &&Statement| free.get(instance.word(1)).is_some_and(|free| std::ptr::eq(*free, *instance));
    routers.extend(
        root.all("vrrp_instance", 1).filter(is_free).map(|instance| router(None, &[instance], &scripts)),
    );
    routers
}

/// Converts a non-empty list of instances. The tasks are the checks, then the addresses, then the notify scripts.
fn router(group: Option<&Statement>, members: &[&Statement], scripts: &Scripts<'_>) -> Router {
    let blocks: Vec<&Statement> = group.into_iter().chain(members.iter().copied()).collect();
    let mut draft = Draft::default();
    let mut names = Names::default();
    let title = blocks.iter().map(|block| block.words.join(" ")).collect::<Vec<_>>().join(", ");
    draft.notes.push(format!("From {}", mark::shortened(&title)));
    let elections: Vec<(u8, bool)> = members.iter().map(|instance| election(instance)).collect();
    let (priority, preempts) = elections.first().copied().unwrap_or((DEFAULT_PRIORITY, true));
    if elections.iter().any(|election| *election != (priority, preempts)) {
        draft
            .notes
            .push("changed: the group has the priority and preemption of its first instance".to_owned());
    }
    scripts.add_checks(&blocks, &mut names, &mut draft);
    for instance in members {
        add_addresses(instance, &mut names, &mut draft);
    }
    if draft::addresses(&draft.entry).next().is_none() {
        draft.blockers.push("it has no address that can be converted".to_owned());
    }
    for block in &blocks {
        scripts.add_notifications(block, priority, &mut names, &mut draft);
        block.mark.convert();
        block.list_unconverted(&mut draft.notes);
    }
    let name = blocks.first().map_or("", |block| block.word(1)).to_owned();
    Router { name, draft, priority, preempts }
}

/// The priority of an instance, and whether it preempts.
fn election(instance: &Statement) -> (u8, bool) {
    let priority = instance.value("priority").unwrap_or(DEFAULT_PRIORITY);
    let is_choice = |child: &&Statement| matches!(child.text.as_str(), "preempt" | "nopreempt");
    let Some(choice) = instance.children.iter().rfind(is_choice) else { return (priority, true) };
    let is_master = instance.last("state").is_some_and(|state| state.word(1) == "MASTER");
    if choice.text == "nopreempt" && (is_master || priority == u8::MAX) {
        choice.mark.reject("keepalived also ignores it with state MASTER or priority 255");
        return (priority, true);
    }
    choice.mark.convert();
    (priority, choice.text == "preempt")
}

fn add_addresses(instance: &Statement, names: &mut Names, draft: &mut Draft) {
    let interface: Option<String> = instance.value("interface");
    for entry in instance.entries("virtual_ipaddress").chain(instance.entries("virtual_ipaddress_excluded")) {
        match address(entry, interface.as_deref(), names) {
            Ok((task, notes)) => {
                entry.mark.convert();
                draft.entry.task.push(task);
                draft.notes.extend(notes);
            }
            Err(reason) => entry.mark.reject(reason),
        }
    }
}

fn address(
    entry: &Statement,
    interface: Option<&str>,
    names: &mut Names,
) -> Result<(TaskEntry, Vec<String>), String> {
    const INVALID: &str = "it is not ADDRESS or ADDRESS/LENGTH";
    let (address, prefix) = match entry.word(0).split_once('/') {
        Some((address, length)) => (address, Some(length.parse::<u32>().map_err(|_| INVALID)?)),
        None => (entry.word(0), None),
    };
    let address: IpAddr = address.parse().map_err(|_| INVALID)?;
    let mut interface = interface;
    let mut options = Vec::new();
    let mut words = entry.words.iter().skip(1).map(String::as_str);
    while let Some(word) = words.next() {
        match (word == "dev").then(|| words.next()).flatten() {
            Some(device) => interface = Some(device),
            None => options.push(word),
        }
    }
    let (vip, note) = draft::vip(address, prefix, interface);
    let task = TaskEntry { vip: Some(vip), ..names.task(&format!("vip-{address}")) };
    if let Some(problem) = draft::task_problem(&task) {
        return Err(problem);
    }
    let ignored = (!options.is_empty()).then(|| {
        let quote = if entry.is_sensitive { crate::credential::HIDDEN.to_owned() } else { options.join(" ") };
        mark::not_converted(&entry.place.to_string(), &quote, "a virtual IP has no such options")
    });
    Ok((task, note.into_iter().chain(ignored).collect()))
}
