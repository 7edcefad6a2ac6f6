//! Finds the changes after which a task would continue without its data (DATA.md D3). The API refuses them until they are
//! confirmed.
//!
//! The specs of one *owner* are compared before and after the change. An owner is a Compose project, or else a single service.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::storage::{self, Mounted, Part, Storage};
use super::{CONTAINER_LABEL, PROJECT_LABEL};
use crate::id::{ServiceName, TaskName};
use crate::spec::local_data::LocalData;
use crate::spec::volume::VolumeId;
use crate::spec::{ServiceSpec, TaskSpec};
use crate::state::{State, labels};

/// A change that separates a task from its data. Its text names the present storage and the new one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replacement(String);

impl fmt::Display for Replacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl State {
    /// The data that tasks would lose sight of if these complete specs were applied.
    #[must_use]
    pub fn data_replacements(&self, specs: &[ServiceSpec]) -> Vec<Replacement> {
        let mut projects = BTreeMap::<&str, Vec<&ServiceSpec>>::new();
        let mut found = Vec::new();
        for spec in specs {
            match spec.labels.get(PROJECT_LABEL) {
                Some(project) => projects.entry(project).or_default().push(spec),
                None => found.extend(Comparison::new(self, specs, vec![spec], None).replacements()),
            }
            found.extend(self.replaced_database(spec));
            found.extend(self.excluded_home(spec));
        }
        for (project, own) in projects {
            found.extend(Comparison::new(self, specs, own, Some(project)).replacements());
        }
        found
    }

    /// A database gets another directory, or a removed one returns with another server.
    fn replaced_database(&self, spec: &ServiceSpec) -> Option<Replacement> {
        let name = &spec.name;
        if self.replica_sets.get(name).is_some_and(|set| set.is_initialized()) {
            let old = self.services.get(name)?.spec.data_directory()?;
            let new = spec.data_directory().filter(|new| *new != old)?;
            return Some(Replacement(format!(
                "the database {name} has its data in {old}, and would get the directory {new}"
            )));
        }
        let unused = self.data.unused(name).filter(|unused| unused.set.is_some())?;
        if self.replica_sets.contains_key(name) || unused.is_continued_by(spec) {
            return None;
        }
        let new = spec.data_directory().filter(|_| !unused.is_replaced_by_adoption(spec))?;
        let old = unused.spec.data_directory()?;
        Some(Replacement(format!(
            "the database {name} would start empty in {new}, and the cluster would forget its data in {old}"
        )))
    }

    /// `placement.require` no longer admits a node with local data, so that the instance would leave it.
    fn excluded_home(&self, spec: &ServiceSpec) -> Option<Replacement> {
        let previous = self.last_spec(&spec.name)?;
        if spec.pinned || previous.placement.require == spec.placement.require {
            return None;
        }
        let homes = self.data.services.get(&spec.name)?.homes.values();
        let mut nodes = homes.filter_map(|home| self.nodes.get(&home.node()?));
        let excluded = nodes.find(|node| !labels::suits(node, &node.all_labels(), false, spec))?;
        let data = Some(self.describe_local_data(spec)).filter(|data| !data.is_empty())?;
        Some(Replacement(format!(
            "service {} would leave {} because of placement.require, and start without its data in {data}",
            spec.name, excluded.name
        )))
    }
}

/// The specs of one owner before and after a change.
struct Comparison<'a> {
    state: &'a State,
    /// All specs of the change, also those of other owners.
    all: &'a [ServiceSpec],
    after: Vec<&'a ServiceSpec>,
    /// The services that exist, followed by those that were removed.
    before: Vec<&'a ServiceSpec>,
}

impl<'a> Comparison<'a> {
    fn new(
        state: &'a State,
        all: &'a [ServiceSpec],
        after: Vec<&'a ServiceSpec>,
        project: Option<&str>,
    ) -> Self {
        let mut names: BTreeSet<&ServiceName> = after.iter().map(|spec| &spec.name).collect();
        if project.is_some() {
            for name in state.services.keys().chain(state.removed_services()) {
                let label = state.last_spec(name).and_then(|spec| spec.labels.get(PROJECT_LABEL));
                if label.map(String::as_str) == project {
                    names.insert(name);
                }
            }
        }
        let mut before: Vec<&ServiceSpec> =
            names.into_iter().filter_map(|name| state.last_spec(name)).map(AsRef::as_ref).collect();
        before.sort_by_key(|spec| !state.services.contains_key(&spec.name));
        Self { state, all, after, before }
    }

    fn replacements(&self) -> Vec<Replacement> {
        let mut abandoned = self.abandoned();
        // The first description of each storage is the most specific one.
        let mut found = BTreeMap::<Storage, String>::new();
        for spec in &self.after {
            for task in &spec.tasks {
                let Some((old_spec, old_task)) = self.predecessor(spec, &task.name) else { continue };
                let change = TaskChange { old_spec, old_task, spec, task };
                for (storage, text) in self.changed_paths(&change, &abandoned) {
                    found.entry(storage).or_insert(text);
                }
                for (storage, text) in self.changed_databases(&change) {
                    found.entry(storage).or_insert(text);
                }
            }
        }

        // The databases of a server that is named already need no lines of their own.
        let servers: BTreeSet<Storage> = abandoned.iter().chain(found.keys()).cloned().collect();
        abandoned.retain(|storage| {
            let server = Storage { part: Part::Database(None), ..storage.clone() };
            !matches!(storage.part, Part::Database(Some(_))) || !servers.contains(&server)
        });
        for storage in abandoned {
            if let Some(successor) = self.successor(&storage) {
                let text = format!("{successor}, and {storage}, which has data, would not be used");
                found.entry(storage).or_insert(text);
            }
        }
        found.into_values().map(Replacement).collect()
    }

    fn previous_spec(&self, name: &ServiceName) -> Option<&'a ServiceSpec> {
        self.before.iter().copied().find(|spec| spec.name == *name)
    }

    /// The task that a new one continues. A container can move between the services of its project.
    fn predecessor(&self, spec: &ServiceSpec, task: &TaskName) -> Option<(&'a ServiceSpec, &'a TaskSpec)> {
        let others =
            self.before.iter().copied().filter(|old| old.mode.is_promotable() == spec.mode.is_promotable());
        let mut candidates = self.previous_spec(&spec.name).into_iter().chain(others);
        candidates.find_map(|old| Some((old, old.tasks.iter().find(|it| it.name == *task)?)))
    }

    /// The local data of a task. The hosts may not have its image yet, so it has the `VOLUME` paths of its predecessor's too.
    fn local_data(&self, spec: &ServiceSpec, task: &'a TaskSpec) -> Vec<LocalData<'a>> {
        let mut paths = BTreeSet::new();
        for old in &self.before {
            if let Some(record) = self.state.data.services.get(&old.name) {
                paths.extend(record.paths_of(task));
            }
        }
        if let Some((old_spec, old_task)) = self.predecessor(spec, &task.name)
            && let Some(record) = self.state.data.services.get(&old_spec.name)
        {
            paths.extend(record.paths_of(old_task));
        }
        let mut found = task.stated_local_data();
        found.extend(task.declared_local_data(paths.into_iter()));
        found
    }

    fn mounts(&self, spec: &ServiceSpec, task: &'a TaskSpec) -> Vec<Mounted> {
        storage::mounts(&spec.name, task, &self.local_data(spec, task))
    }

    fn storage_of(&self, spec: &'a ServiceSpec) -> BTreeSet<Storage> {
        let mounts = spec.tasks.iter().flat_map(|task| self.mounts(spec, task));
        mounts.map(|mount| mount.storage).chain(storage::databases(spec)).collect()
    }

    fn has_data(&self, storage: &Storage) -> bool {
        let state = self.state;
        let name = &storage.service;
        match &storage.part {
            Part::Volume(volume) => {
                let volume = state.volumes.sets.get(name).and_then(|set| set.volume(volume));
                volume.is_some_and(|volume| volume.is_formatted) || self.is_imported(storage)
            }
            Part::Database(_) => self.has_database(storage),
            Part::OnHost(..) | Part::OfImage(..) => {
                let Some(spec) = state.last_spec(name) else { return false };
                let is_own = |data: &LocalData<'_>| Storage::of_local(name, data) == *storage;
                !state.nodes_with_local_data(name).is_empty() && state.local_data(spec).iter().any(is_own)
            }
        }
    }

    /// Muster never drops a database, so one that an earlier version has declared still exists.
    fn has_database(&self, storage: &Storage) -> bool {
        let state = self.state;
        let name = &storage.service;
        let unused = state.data.unused(name);
        let set = state.replica_sets.get(name).or(unused.and_then(|unused| unused.set.as_ref()));
        let mut specs = Vec::from_iter(unused.map(|unused| &unused.spec));
        if let Some(service) = state.services.get(name) {
            specs.push(&service.spec);
            specs.extend(service.former.iter().map(|former| &former.spec));
        }
        set.is_some_and(|set| set.is_initialized())
            && specs.iter().any(|spec| storage::databases(spec).contains(storage))
    }

    /// Whether an operator has provided the first content of a new volume or database.
    fn is_imported(&self, storage: &Storage) -> bool {
        let service = &storage.service;
        match &storage.part {
            Part::Volume(volume) => {
                let id = VolumeId { service: service.clone(), volume: volume.clone() };
                self.state.volumes.imports.contains_key(&id)
            }
            Part::Database(_) => {
                let is_adopted = self.all.iter().any(|it| it.name == *service && it.adopted_node().is_some());
                is_adopted && !self.has_database(&Storage { part: Part::Database(None), ..storage.clone() })
            }
            Part::OnHost(..) | Part::OfImage(..) => false,
        }
    }

    /// The storage with data that no task of the new specs uses.
    fn abandoned(&self) -> BTreeSet<Storage> {
        let used: BTreeSet<Storage> = self.after.iter().flat_map(|spec| self.storage_of(spec)).collect();

        // A change of some services of a project may leave a database out that their tasks still reach.
        let all: Vec<&ServiceSpec> = self.all.iter().collect();
        let tasks = self.after.iter().flat_map(|spec| &spec.tasks);
        let mut reached: BTreeSet<ServiceName> = tasks
            .flat_map(|task| self.database_targets(task, &all).into_values())
            .map(|storage| storage.service)
            .collect();
        reached.retain(|name| all.iter().all(|spec| spec.name != *name));

        let previous = self
            .before
            .iter()
            .filter(|spec| !reached.contains(&spec.name))
            .flat_map(|spec| self.storage_of(spec));
        previous.filter(|storage| !used.contains(storage) && self.has_data(storage)).collect()
    }

    /// Describes what takes the place of a storage with data.
    fn describe_other(&self, new: &Storage) -> String {
        match new.part {
            _ if self.has_data(new) => format!("{new}, which has other data"),
            Part::OnHost(..) => format!("{new}, which may be empty"),
            Part::Database(_) | Part::Volume(_) | Part::OfImage(..) => format!("{new}, which is empty"),
        }
    }

    /// The data that a task would no longer find at its path.
    fn changed_paths(
        &self,
        change: &TaskChange<'a>,
        abandoned: &BTreeSet<Storage>,
    ) -> Vec<(Storage, String)> {
        let old_mounts = self.mounts(change.old_spec, change.old_task);
        let new_mounts = self.mounts(change.spec, change.task);
        let mut found = Vec::new();
        for path in old_mounts.iter().chain(&new_mounts).map(|mount| &mount.path) {
            let Some((old, old_directory)) = storage::resolve(&old_mounts, path) else { continue };
            if !self.has_data(old) {
                continue;
            }
            let successor = match storage::resolve(&new_mounts, path) {
                None if abandoned.contains(old) => match self.successor(old) {
                    Some(successor) => format!("no lasting storage there, while {successor}"),
                    None => "no lasting storage there".to_owned(),
                },
                None => continue,
                Some((new, directory)) if new == old && directory == old_directory => continue,
                Some((new, _)) if new == old => "another directory of it".to_owned(),
                Some((new, _)) if self.is_imported(new) => continue,
                Some((new, _)) => self.describe_other(new),
            };
            let text = format!("{change} has {old} at {}, and would get {successor}", path.display());
            found.push((old.clone(), text));
        }
        found
    }

    /// The databases that a task would no longer reach through its links and URLs.
    fn changed_databases(&self, change: &TaskChange<'a>) -> Vec<(Storage, String)> {
        let old_specs = self.before.iter().copied();
        let old_targets = self.database_targets(change.old_task, &old_specs.collect::<Vec<_>>());
        let new_targets = self.database_targets(change.task, &self.all.iter().collect::<Vec<_>>());
        let mut found = Vec::new();
        for (name, old) in old_targets {
            let Some(new) = new_targets.get(&name).filter(|new| **new != old) else { continue };
            // A file names the service in a URL, so another one with data is a choice.
            let is_chosen = change.task.shorthand.urls.contains_key(name) && self.has_data(new);
            if self.has_data(&old) && !is_chosen && !self.is_imported(new) {
                let text =
                    format!("{change} reaches {old} as {name}, and would get {}", self.describe_other(new));
                found.push((old, text));
            }
        }
        found
    }

    /// The database behind each host name and each URL variable of a task. `specs` take precedence over the cluster's.
    fn database_targets(&self, task: &'a TaskSpec, specs: &[&ServiceSpec]) -> BTreeMap<&'a str, Storage> {
        let mut targets = BTreeMap::new();
        for link in task.driver.as_container().into_iter().flat_map(|container| &container.options.links) {
            let stored = self.state.services.values().map(|service| service.spec.as_ref());
            let mut servers = specs.iter().copied().chain(stored);
            let server = servers.find(|spec| spec.published_ports().any(|port| port == link.to));
            if let Some(server) = server.filter(|server| server.mode.is_promotable()) {
                let storage = Storage { service: server.name.clone(), part: Part::Database(None) };
                targets.insert(link.host.as_str(), storage);
            }
        }
        for (variable, url) in &task.shorthand.urls {
            let storage = Storage { service: url.service.clone(), part: Part::Database(None) };
            targets.insert(variable.as_str(), storage);
        }
        targets
    }

    /// Describes something new that may take the place of abandoned storage, as after a rename.
    fn successor(&self, old: &Storage) -> Option<String> {
        let old_spec = self.previous_spec(&old.service)?;
        let is_applied = self.after.iter().any(|spec| spec.name == old.service);
        // A service that left the project earlier is compared only with new services, and with the container that it was.
        let has_left_earlier = !is_applied && !self.state.services.contains_key(&old.service);
        if self.after.iter().flat_map(|spec| self.storage_of(spec)).any(|new| self.is_imported(&new)) {
            return None;
        }

        for spec in &self.after {
            if has_left_earlier && self.state.services.contains_key(&spec.name) {
                continue;
            }
            let previous = self.previous_spec(&spec.name).map(|it| self.storage_of(it)).unwrap_or_default();
            // The data of a removed service may also return in the place of that of an existing one.
            let is_returning = !self.state.services.contains_key(&spec.name);
            let may_be_other = self.state.services.contains_key(&old.service);
            for new in self.storage_of(spec) {
                let is_added = !previous.contains(&new);
                if is_added && !self.has_data(&new) {
                    return Some(format!("{new} would start empty"));
                }
                if may_be_other && (is_added || is_returning) && self.has_data(&new) {
                    return Some(format!("{new} would return with its earlier data"));
                }
            }
        }

        for spec in self.after.iter().filter(|spec| !spec.mode.is_promotable()) {
            for task in spec.tasks.iter().filter(|task| self.predecessor(spec, &task.name).is_none()) {
                let was_managed =
                    old_spec.labels.get(CONTAINER_LABEL).is_some_and(|it| it == task.name.as_str());
                if was_managed || !has_left_earlier {
                    return Some(format!("the new task {} of {} would start", task.name, spec.name));
                }
            }
        }
        None
    }
}

/// A task before and after a change.
struct TaskChange<'a> {
    old_spec: &'a ServiceSpec,
    old_task: &'a TaskSpec,
    spec: &'a ServiceSpec,
    task: &'a TaskSpec,
}

impl fmt::Display for TaskChange<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "task {} of {}", self.task.name, self.spec.name)
    }
}
