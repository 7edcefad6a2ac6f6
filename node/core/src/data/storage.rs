//! The storage that the tasks of a spec use, and the paths at which they see it.

use std::fmt;
use std::path::{Path, PathBuf};

use super::PROJECT_LABEL;
use crate::id::{ServiceName, TaskName, VolumeName};
use crate::spec::local_data::{LocalData, LocalKind};
use crate::spec::mount::Device;
use crate::spec::shorthand::engine::EngineSettings;
use crate::spec::{ServiceSpec, TaskSpec};

/// The database that every PostgreSQL server has.
const DEFAULT_DATABASE: &str = "postgres";

/// Something that holds data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Storage {
    pub service: ServiceName,
    pub part: Part,
}

/// The storage within one service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    /// A database server, or one of its declared databases.
    Database(Option<String>),
    Volume(VolumeName),
    /// Local data that all tasks can name.
    OnHost(LocalKind, String),
    /// The engine's volume for a `VOLUME` of a task's image.
    OfImage(TaskName, String),
}

/// A path of a task, and the directory of a storage that is there.
#[derive(Clone, Debug)]
pub(super) struct Mounted {
    pub path: PathBuf,
    pub storage: Storage,
    pub directory: PathBuf,
}

impl Storage {
    pub(super) fn of_local(service: &ServiceName, data: &LocalData<'_>) -> Self {
        let part = match data.kind {
            LocalKind::ImageVolume => Part::OfImage(data.task.clone(), data.name.to_owned()),
            LocalKind::EngineVolume | LocalKind::HostPath | LocalKind::StateDirectory => {
                Part::OnHost(data.kind, data.name.to_owned())
            }
        };
        Self { service: service.clone(), part }
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let service = &self.service;
        match &self.part {
            Part::Database(None) => write!(f, "the database {service}"),
            Part::Database(Some(name)) => write!(f, "the database {service}/{name}"),
            Part::Volume(name) => write!(f, "the volume {service}/{name}"),
            Part::OnHost(_, name) => write!(f, "'{name}' on the host of {service}"),
            Part::OfImage(task, path) => write!(f, "the VOLUME {path} of task {task} in {service}"),
        }
    }
}

/// The databases of a spec. It has none unless it is promotable.
pub(super) fn databases(spec: &ServiceSpec) -> Vec<Storage> {
    let Some(task) = spec.replicated_task() else { return Vec::new() };
    let mut names: Vec<Option<String>> = vec![None];
    if let Some(postgres) = spec.postgres() {
        names.extend(postgres.databases.keys().cloned().map(Some));
        // The clients of a project use that one unless the file names another.
        if postgres.databases.is_empty() && spec.labels.contains_key(PROJECT_LABEL) {
            names.push(Some(DEFAULT_DATABASE.to_owned()));
        }
    } else if let Some(account) = EngineSettings::of(task).and_then(|settings| settings.account) {
        names.push(Some(account.database));
    }
    names.into_iter().map(|name| Storage { service: spec.name.clone(), part: Part::Database(name) }).collect()
}

/// The volumes that a task mounts, and its local data.
pub(super) fn mounts(service: &ServiceName, task: &TaskSpec, local: &[LocalData<'_>]) -> Vec<Mounted> {
    let mut found = Vec::new();
    for mount in &task.mounts {
        let Device::Volume(name) = &mount.device else { continue };
        let storage = Storage { service: service.clone(), part: Part::Volume(name.clone()) };
        let path = PathBuf::from(&mount.path);
        found.push(Mounted { path, storage, directory: PathBuf::new() });
    }

    // A container can also have a directory of such a volume at another path.
    let mut parts = Vec::new();
    for entry in task.driver.as_container().into_iter().flat_map(|container| &container.volumes) {
        let mut fields = entry.split(':');
        let Some((source, target)) = fields.next().zip(fields.next()) else { continue };
        if let Some((storage, directory)) = resolve(&found, Path::new(source)) {
            parts.push(Mounted { path: target.into(), storage: storage.clone(), directory });
        }
    }
    found.extend(parts);

    for data in local {
        let storage = Storage::of_local(service, data);
        found.push(Mounted { path: data.path(), storage, directory: PathBuf::new() });
    }
    found
}

/// The storage that has a path of a task, and the directory in it. The innermost mount hides the others.
pub(super) fn resolve<'a>(mounts: &'a [Mounted], path: &Path) -> Option<(&'a Storage, PathBuf)> {
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.path));
    let innermost = above.max_by_key(|mount| mount.path.components().count())?;
    let below = path.strip_prefix(&innermost.path).ok()?;
    Some((&innermost.storage, innermost.directory.join(below)))
}
