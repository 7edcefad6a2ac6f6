//! Records of the files that this host's tasks have. They outlive the agent.
//!
//! A record is stored in the run directory, because digests of secrets must not reach a disk. Files with secrets outside the
//! run directory must also be removed after a reboot, so their paths are stored in the data directory too.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use muster_base::blocking;
use muster_core::id::{Generation, Revision, SlotId, TaskName};
use muster_guard::atomic_file::{self, Durability, Readers};
use muster_runners::files::Failure;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::driver::TaskId;

/// The name of the directory of records.
const DIRECTORY: &str = "file-records";

/// The files of one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    slot: SlotId,
    task: TaskName,
    pub generation: Generation,
    /// The files were rendered from a state that is not newer than this.
    pub revision: Revision,
    pub is_container: bool,
    /// By declared path.
    pub files: BTreeMap<String, Entry>,
}

/// One file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The digest of the file that the task uses. `None` during a change.
    pub digest: Option<String>,
    pub written_ms: u64,
    pub has_secrets: bool,
    /// Whether it is outside the run directory.
    pub is_on_host: bool,
}

impl Record {
    pub(super) fn new(id: &TaskId, generation: Generation) -> Self {
        let slot = id.slot.clone();
        let task = id.task.clone();
        Self { slot, task, generation, revision: Revision(0), is_container: false, files: BTreeMap::new() }
    }

    pub fn id(&self) -> TaskId {
        TaskId { slot: self.slot.clone(), task: self.task.clone() }
    }

    fn has_on_host(&self, path: &str) -> bool {
        self.files.get(path).is_some_and(|entry| entry.is_on_host)
    }

    /// The part that is stored in the data directory, if there is any.
    fn durable(&self) -> Option<Self> {
        let entry = Entry { has_secrets: true, is_on_host: true, ..Entry::default() };
        let kept = self.files.iter().filter(|(_, entry)| entry.has_secrets && entry.is_on_host);
        let files: BTreeMap<_, _> = kept.map(|(path, _)| (path.clone(), entry.clone())).collect();
        (!files.is_empty()).then(|| Self { files, revision: Revision(0), ..self.clone() })
    }
}

/// All records of this host.
pub(super) struct Records {
    volatile: PathBuf,
    durable: PathBuf,
    all: watch::Sender<BTreeMap<TaskId, Record>>,
}

impl Records {
    pub fn load(run_dir: &Path, data_dir: &Path) -> Self {
        let volatile = run_dir.join(DIRECTORY);
        let durable = data_dir.join(DIRECTORY);
        let paths = [&durable, &volatile].into_iter().flat_map(fs::read_dir).flatten().flatten();
        let records =
            paths.map(|entry| entry.path()).filter(|path| path.extension() == Some("json".as_ref()));
        let records = records.filter_map(|path| {
            let record = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice::<Record>(&bytes)?));
            record.inspect_err(|error| tracing::warn!("ignoring {}: {error}", path.display())).ok()
        });
        let mut all = BTreeMap::new();
        for record in records {
            all.insert(record.id(), record);
        }
        Self { volatile, durable, all: watch::Sender::new(all) }
    }

    pub fn get(&self, id: &TaskId) -> Option<Record> {
        self.all.borrow().get(id).cloned()
    }

    pub fn tasks(&self) -> Vec<(TaskId, Generation)> {
        self.all.borrow().iter().map(|(id, record)| (id.clone(), record.generation)).collect()
    }

    /// The absolute paths of a task's files with secrets that no other instance uses.
    pub fn removable(&self, record: &Record) -> Vec<String> {
        let all = self.all.borrow();
        let id = record.id();
        let is_shared =
            |path: &str| all.iter().any(|(other, record)| *other != id && record.has_on_host(path));
        let paths = record.durable().into_iter().flat_map(|durable| durable.files.into_keys());
        paths.filter(|path| !is_shared(path)).collect()
    }

    /// Stores a record, unless another service has one of its absolute paths.
    pub async fn put(&self, record: Record) -> Result<(), Failure> {
        let id = record.id();
        let mut previous = Ok(None);
        self.all.send_modify(|all| {
            let mut others = all.values().filter(|other| other.slot.service != id.slot.service);
            let conflict = others.find_map(|other| {
                let path = record.files.keys().find(|path| record.has_on_host(path) && other.has_on_host(path))?;
                let reason = format!(
                    "instance {} has a file with the same path on this host; use a relative path, or keep the services apart",
                    other.slot
                );
                Some(Failure::new(Some(path), reason))
            });
            previous = conflict.map_or_else(|| Ok(all.insert(id.clone(), record.clone())), Err);
        });
        self.store(&id, previous?, Some(record)).await
    }

    pub async fn remove(&self, id: &TaskId) -> Result<(), Failure> {
        self.store(id, self.get(id), None).await?;
        self.all.send_if_modified(|all| all.remove(id).is_some());
        Ok(())
    }

    async fn store(
        &self,
        id: &TaskId,
        previous: Option<Record>,
        record: Option<Record>,
    ) -> Result<(), Failure> {
        // No name contains a '+'.
        let name = format!("{}.json", id.to_string().replace('/', "+"));
        let volatile = self.volatile.join(&name);
        let durable = self.durable.join(&name);
        let work = move || {
            let part = record.as_ref().and_then(Record::durable);
            if part != previous.as_ref().and_then(Record::durable) {
                store(&durable, part.as_ref())?;
            }
            store(&volatile, record.as_ref())
        };
        let stored = blocking::run(work).await.unwrap_or_else(|error| Err(error.into()));
        stored.map_err(|error| Failure::new(None, format!("cannot store the record of the files: {error}")))
    }
}

fn store(path: &Path, record: Option<&Record>) -> io::Result<()> {
    let Some(record) = record else {
        return fs::remove_file(path)
            .or_else(|e| if e.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(e) });
    };
    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    let json = serde_json::to_vec(record)?;
    atomic_file::replace(path, &path.with_extension("new"), &json, Readers::Umask, Durability::Intact)
        .map_err(|error| error.source)
}
