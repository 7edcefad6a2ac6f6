//! `keepalived.conf`. The file is evaluated once for each host, and the results are merged into cluster-wide services.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_core::spec::Failback;
use muster_core::spec::file::{Choice, PreferEntry, ServiceEntry};
use muster_core::spec::selector::{NODE_LABEL, Requirement, Test};
use muster_core::spec::validate::MAX_TASKS;

use super::draft::{self, Draft, Names};
use super::{ImportError, Imported};
use instance::Router;

mod instance;
mod preprocess;
mod reasons;
mod repeat;
mod script;
mod syntax;
mod wildcard;

/// The maximum number of hosts. The file is evaluated once for each.
const MAX_HOSTS: usize = 32;

/// A command-line argument: `FILE`, or `NODE=FILE` for the file of a named host.
#[derive(Debug)]
pub struct Source<'a> {
    node: Option<&'a str>,
    path: &'a str,
}

impl<'a> Source<'a> {
    /// Recognizes a keepalived file by its name.
    pub fn parse(argument: &'a str) -> Option<Self> {
        let is_named = |(node, _): &(&str, &str)| {
            !node.is_empty() && !node.contains('/') && !Path::new(argument).exists()
        };
        let (node, path) = match argument.split_once('=').filter(is_named) {
            Some((node, path)) => (Some(node), path),
            None => (None, argument),
        };
        let name = Path::new(path).file_name()?.to_str()?;
        (name.ends_with(".conf") || name.starts_with("keepalived.conf")).then_some(Self { node, path })
    }
}

/// One evaluation of a file.
struct Host<'a> {
    source: &'a Source<'a>,
    /// The node name from the command line, or an ID from the file's `@` conditions.
    id: Option<String>,
}

/// The instances that hold the same addresses on different hosts.
type Peers<'a> = Vec<(&'a Host<'a>, Router)>;

/// Converts the files of one or more hosts.
pub fn import(sources: &[Source<'_>]) -> Result<Imported, ImportError> {
    let hosts = hosts(sources)?;
    let mut notes = Vec::new();
    let mut all = Vec::<Peers<'_>>::new();
    let mut skipped = BTreeSet::new();
    let mut selected = BTreeSet::new();
    let mut positions: BTreeMap<String, usize> = BTreeMap::new();
    for host in &hosts {
        let expanded = preprocess::expand(host.source.path, host.id.as_deref())?;
        let root = syntax::parse(&expanded.lines)?;
        notes.extend(expanded.notes);
        skipped.extend(expanded.skipped);
        selected.extend(expanded.selected);
        for router in instance::convert(&root) {
            // Instance names are local to a host, so peers are recognized by their lowest address.
            let key = draft::addresses(&router.draft.entry).min().unwrap_or(&router.name).to_owned();
            let at = *positions.entry(key).or_insert(all.len());
            match all.get_mut(at) {
                Some(peers) if !peers.iter().any(|(peer, _)| std::ptr::eq(*peer, host)) => {
                    peers.push((host, router));
                }
                _ => all.push(vec![(host, router)]),
            }
        }
        root.children.iter().for_each(|statement| statement.list_unconverted(&mut notes));
    }
    let unused = skipped.difference(&selected);
    notes.extend(
        unused.map(|place| format!("not converted: {place}: its condition matches none of the hosts")),
    );
    if all.is_empty() {
        notes.push("The configuration has no vrrp_instance.".to_owned());
    }
    let mut names = Names::default();
    let drafts = all.iter().filter_map(|peers| merge(peers, &mut names)).collect::<Vec<_>>();
    let drafts = drafts.into_iter().flat_map(|draft| split(draft, &mut names)).collect();
    let imported = Imported {
        source: sources.iter().map(|source| source.path).collect::<Vec<_>>().join(", "),
        disable: "sudo systemctl disable --now keepalived        # on every host, the master last".to_owned(),
        notes: distinct(notes),
        services: Vec::new(),
    };
    draft::finish(imported, drafts)
}

fn hosts<'a>(sources: &'a [Source<'a>]) -> Result<Vec<Host<'a>>, ImportError> {
    let mut hosts = Vec::new();
    for source in sources {
        let ids = match source.node {
            Some(node) => BTreeSet::from([node.to_owned()]),
            None => preprocess::expand(source.path, None)?.ids,
        };
        if ids.is_empty() {
            hosts.push(Host { source, id: None });
        }
        hosts.extend(ids.into_iter().map(|id| Host { source, id: Some(id) }));
        if hosts.len() > MAX_HOSTS {
            let problem =
                format!("more than {MAX_HOSTS} hosts; select some of them with NODE=FILE arguments");
            return Err(ImportError::Invalid { source_name: source.path.to_owned(), problem });
        }
    }
    Ok(hosts)
}

fn distinct(mut notes: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    notes.retain(|note| seen.insert(note.clone()));
    notes
}

/// Makes one service, with the tasks of the host that has the highest priority.
fn merge(peers: &Peers<'_>, names: &mut Names) -> Option<Draft> {
    let (_, master) = peers.iter().rev().max_by_key(|(_, router)| router.priority)?;
    let mut draft = master.draft.clone();
    let tasks = |router: &Router| -> BTreeSet<String> {
        router.draft.entry.task.iter().filter_map(|task| serde_json::to_string(task).ok()).collect()
    };
    let kept = tasks(master);
    for (host, router) in peers {
        draft.notes.extend(router.draft.notes.iter().cloned());
        let place = host.id.as_deref().unwrap_or(host.source.path);
        let reason =
            "the host with the highest priority has no such task, and a service is the same on all hosts";
        draft.notes.extend(
            tasks(router).difference(&kept).map(|task| super::mark::not_converted(place, task, reason)),
        );
    }
    draft.entry = ServiceEntry { task: draft.entry.task, ..names.service(&master.name) };
    place(&mut draft, peers, master.preempts);
    draft.notes = distinct(draft.notes);
    Some(draft)
}

/// Converts priorities to preferences, and preemption to failback.
fn place(draft: &mut Draft, peers: &Peers<'_>, preempts: bool) {
    let on = |nodes: Vec<String>| Requirement { label: NODE_LABEL.to_owned(), test: Test::In(nodes) };
    let nodes: Option<Vec<String>> =
        peers.iter().map(|(host, _)| host.source.node.map(str::to_owned)).collect();
    match nodes {
        Some(nodes) if nodes.len() > 1 => draft.entry.placement.require.push(on(nodes)),
        _ => draft
            .notes
            .push("changed: the service can run on any node; restrict it with placement.require".to_owned()),
    }
    let priorities: BTreeSet<u8> = peers.iter().map(|(_, router)| router.priority).collect();
    let known: Option<Vec<(&String, u8)>> =
        peers.iter().map(|(host, router)| Some((host.id.as_ref()?, router.priority))).collect();
    let Some(known) = known.filter(|known| known.len() > 1) else {
        let priorities = priorities.iter().map(u8::to_string).collect::<Vec<_>>().join(", ");
        draft.notes.push(format!(
            "not converted: priority {priorities} and preemption: they compare hosts; import the files of all hosts \
             together, as NODE=FILE NODE=FILE"
        ));
        return;
    };
    if priorities.len() == 1 {
        draft.notes.push("changed: all hosts have the same priority, so no node is preferred".to_owned());
        return;
    }
    for (node, priority) in known {
        let rank = priorities.range(..=priority).count();
        let weight = i32::try_from(100 * rank / priorities.len()).ok();
        draft.entry.placement.prefer.push(PreferEntry { label: Some(on(vec![node.clone()])), weight });
        draft
            .notes
            .push(format!("changed: priority {priority} became the preference for the node named {node}"));
    }
    draft.entry.failback = preempts.then_some(Choice(Failback::Auto));
    if preempts && draft.entry.task.iter().any(|task| task.health.is_some()) {
        draft.notes.push(
            "changed: after a track script has failed on a host, the address does not return there by itself; repair the \
             host, then use 'musterctl move'"
                .to_owned(),
        );
    }
    if peers.iter().any(|(_, router)| router.preempts != preempts) {
        draft
            .notes
            .push("changed: failback follows the preemption setting of the highest priority".to_owned());
    }
}

/// Moves the addresses that exceed the limit on tasks to further services on the same node.
fn split(mut first: Draft, names: &mut Names) -> Vec<Draft> {
    let others = first.entry.task.iter().filter(|task| task.vip.is_none()).count();
    let mut room = MAX_TASKS.saturating_sub(others);
    let (kept, moved): (Vec<_>, Vec<_>) =
        std::mem::take(&mut first.entry.task).into_iter().partition(|task| {
            let fits = task.vip.is_none() || room > 0;
            room = room.saturating_sub(usize::from(task.vip.is_some()));
            fits
        });
    first.entry.task = kept;
    let name = first.entry.name.clone();
    let stem = name.as_ref().map_or("", |name| name.as_str());
    let further = moved.chunks(MAX_TASKS).map(|tasks| {
        let mut entry = ServiceEntry { task: tasks.to_vec(), ..names.service(stem) };
        entry.placement.with.extend(name.clone());
        let note = format!(
            "changed: a service has at most {MAX_TASKS} tasks, so these addresses of {stem} are a service that follows it"
        );
        Draft { entry, notes: vec![note], blockers: Vec::new() }
    });
    std::iter::once(first).chain(further).collect()
}
