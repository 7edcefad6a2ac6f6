//! Renders the files of tasks, and asks the guard to run the program that validates and writes them.
//!
//! A [`Record`] holds the digests of the files that a task has loaded. A digest is cleared before its file changes and is set
//! once the task has been reloaded, so an agent that restarts at any point repeats an unfinished change and no other.

mod departure;
mod job;
mod records;
mod render;
mod task;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_base::clock;
use muster_core::id::{Generation, NodeId, ServiceName};
use muster_core::spec::FileSpec;
use muster_core::state::State;
use muster_guard::protocol as guard;
use muster_runners::files::{Account, Action, Failure, File, Job, Layout};
use muster_template::Inputs;
use tokio::sync::watch;

pub use self::departure::remove_all;
pub(crate) use self::job::{FileError, is_alive};
pub(crate) use self::records::Record;
use self::records::{Entry, Records};
pub(crate) use self::render::{Rendered, Renderer};
pub use self::task::current_task;
pub(crate) use self::task::expand_command;
use super::under_guard::UnderGuard;
use super::{Cause, DriverError, SecretValues, StartOrder, StartProblem, TaskId};

/// The files of this host's tasks.
pub(crate) struct TaskFiles {
    node: NodeId,
    state: watch::Receiver<Arc<State>>,
    run_dir: PathBuf,
    records: Records,
    locked: watch::Sender<BTreeSet<ServiceName>>,
}

/// Exclusive access to the files of one service on this host. Its instances may share absolute paths.
pub(crate) struct Lock<'a> {
    files: &'a TaskFiles,
    service: ServiceName,
}

/// New content for some or all files of a task.
pub(crate) struct Change<'a> {
    pub order: &'a StartOrder,
    pub secrets: &'a SecretValues,
    /// All files of the task. Those without content stay as they are.
    pub files: Vec<(&'a FileSpec, Option<&'a Rendered>)>,
}

impl TaskFiles {
    /// Reads the records that earlier agents left.
    pub fn new(node: NodeId, state: watch::Receiver<Arc<State>>, run_dir: &Path, data_dir: &Path) -> Self {
        let records = Records::load(run_dir, data_dir);
        let locked = watch::Sender::default();
        Self { node, state, run_dir: run_dir.to_owned(), records, locked }
    }

    /// The locations of a task's files.
    pub fn layout(&self, id: &TaskId, is_container: bool) -> Layout {
        Layout::new(&self.run_dir, id, is_container)
    }

    /// The values for a task's templates.
    pub fn inputs(&self, state: &State, id: &TaskId, is_container: bool, files: &[FileSpec]) -> Inputs {
        let directory = self.layout(id, is_container).visible().relative.display().to_string();
        Inputs::new(state, self.node, &id.slot, files, directory)
    }

    /// The record of a task, regardless of its generation.
    pub fn record(&self, id: &TaskId) -> Option<Record> {
        self.records.get(id)
    }

    /// The tasks that have files on this host.
    pub fn tasks(&self) -> Vec<(TaskId, Generation)> {
        self.records.tasks()
    }

    /// Waits for exclusive access to the files of a service.
    pub async fn lock(&self, service: &ServiceName) -> Lock<'_> {
        let mut changes = self.locked.subscribe();
        while !self.locked.send_if_modified(|locked| locked.insert(service.clone())) {
            changes.changed().await.ok();
        }
        Lock { files: self, service: service.clone() }
    }

    /// Writes the files of a task that is about to start, and returns the task's description for the guard.
    pub(super) async fn prepare_start(
        &self,
        driver: &UnderGuard,
        order: &StartOrder,
        secrets: &SecretValues,
    ) -> Result<guard::TaskSpec, DriverError> {
        let cannot = |cause| DriverError::Cannot(StartProblem { task: order.id.task.clone(), cause });
        let lock = self.lock(&order.id.slot.service).await;
        let state = Arc::clone(&self.state.borrow());
        let has_secrets = |files: &&[FileSpec]| {
            files.iter().flat_map(|file| &file.secrets).all(|name| secrets.contains_key(name))
        };
        let current = current_task(&state, &order.id, order.generation).map(|task| task.files.as_slice());
        let files = current.filter(has_secrets).unwrap_or(&order.spec.files);
        if let Some(why) = state.awaited_members(files) {
            return Err(DriverError::NoMembers(why));
        }
        let is_container = order.spec.driver.as_container().is_some();
        let inputs = self.inputs(&state, &order.id, is_container, files);
        let rendered = Renderer::default().render((self, driver), &order.id, files, inputs, secrets).await?;
        let mut change = Change { order, secrets, files: Vec::new() };
        for (file, rendered) in files.iter().zip(&rendered) {
            let failed = |message| cannot(Cause::File(format!("file {}: {message}", file.path)));
            change.files.push((file, Some(rendered.as_ref().map_err(failed)?)));
        }
        let layout = self.layout(&order.id, is_container);
        let spec = task::task_spec(driver, order, secrets, &layout).map_err(cannot)?;
        let is_new = self.record(&order.id).is_none_or(|record| record.generation != order.generation);
        let written = async {
            lock.write(driver, &change, if is_new { Action::Create } else { Action::Update }).await?;
            lock.commit(&change).await
        };
        match written.await {
            Ok(()) => Ok(spec),
            Err(FileError::Guard(error)) => Err(error),
            Err(error @ FileError::Failed(_)) => Err(cannot(Cause::File(error.to_string()))),
        }
    }
}

impl Lock<'_> {
    /// Runs the validation commands on a change without installing it.
    pub async fn validate(&self, driver: &UnderGuard, change: &Change<'_>) -> Result<(), FileError> {
        let job = self.job(driver, change, Action::Validate)?;
        if job.validations.is_empty() { Ok(()) } else { self.run(driver, change, job).await }
    }

    /// Validates and installs a change. It counts as unfinished until [`Self::commit`].
    pub async fn write(
        &self,
        driver: &UnderGuard,
        change: &Change<'_>,
        action: Action,
    ) -> Result<(), FileError> {
        let order = change.order;
        let records = &self.files.records;
        let mut job = self.job(driver, change, action)?;
        let before = records.get(&order.id);
        let mut record = before.clone().unwrap_or_else(|| Record::new(&order.id, order.generation));
        if action == Action::Create {
            let is_dropped = |path: &String| change.files.iter().all(|(file, _)| file.path != *path);
            job.obsolete = records.removable(&record).into_iter().filter(is_dropped).collect();
        }
        for (file, _) in change.files.iter().filter(|(_, rendered)| rendered.is_some()) {
            let entry = record.files.entry(file.path.clone()).or_default();
            entry.digest = None;
            entry.has_secrets |= !file.secrets.is_empty();
            entry.is_on_host |= job.layout.is_on_host(&file.path);
        }
        records.put(record).await?;
        let result = self.run(driver, change, job).await;
        if let (Err(FileError::Failed(Failure { is_partial: false, .. })), Some(before)) = (&result, before) {
            records.put(before).await?;
        }
        result
    }

    /// Records that the task uses the files of a change.
    pub async fn commit(&self, change: &Change<'_>) -> Result<(), FileError> {
        let order = change.order;
        let records = &self.files.records;
        let mut record = Record::new(&order.id, order.generation);
        let mut before = records.get(&order.id).map(|record| record.files).unwrap_or_default();
        record.is_container = order.spec.driver.as_container().is_some();
        record.revision = self.files.state.borrow().revision;
        let layout = self.files.layout(&order.id, record.is_container);
        for (file, rendered) in &change.files {
            let written = rendered.map(|rendered| Entry {
                digest: Some(rendered.digest.clone()),
                written_ms: clock::wall_now().0,
                has_secrets: !file.secrets.is_empty(),
                is_on_host: layout.is_on_host(&file.path),
            });
            record
                .files
                .extend(written.or_else(|| before.remove(&file.path)).map(|e| (file.path.clone(), e)));
        }
        Ok(records.put(record).await?)
    }

    /// Removes the directory of a task that has ended, and its files with secrets elsewhere on the host.
    pub async fn remove(&self, driver: &UnderGuard, record: &Record) -> Result<(), FileError> {
        let id = record.id();
        let records = &self.files.records;
        let job = removal_job(self.files.layout(&id, record.is_container), records.removable(record));
        job::write(driver, &self.files.run_dir, &id, None, job).await?;
        Ok(records.remove(&id).await?)
    }

    fn job(&self, driver: &UnderGuard, change: &Change<'_>, action: Action) -> Result<Job, Failure> {
        let order = change.order;
        let layout = self.files.layout(&order.id, order.spec.driver.as_container().is_some());
        let files = change.files.iter().map(|(file, rendered)| File {
            path: file.path.clone(),
            content: rendered.map(|rendered| rendered.content.clone()),
            mode: task::mode(file, &order.spec),
            owner: file.owner.clone(),
        });
        Ok(Job {
            action,
            account: task::account(&order.spec),
            files: files.collect(),
            validations: task::validations(driver, change, &layout)?,
            obsolete: Vec::new(),
            layout,
        })
    }

    async fn run(&self, driver: &UnderGuard, change: &Change<'_>, job: Job) -> Result<(), FileError> {
        let order = change.order;
        // Only a task of the same instance sees its mounts.
        let among_mounts = (!order.spec.mounts.is_empty() && !job.layout.is_container).then_some(order);
        let layout = job.layout.clone();
        let result = job::write(driver, &self.files.run_dir, &order.id, among_mounts, job).await;
        result.map_err(|error| error.with_safe_output(&layout, change.secrets))
    }
}

/// The job that removes a task's directory and these files elsewhere on the host.
fn removal_job(layout: Layout, obsolete: Vec<String>) -> Job {
    let account = Account::default();
    let files = Vec::new();
    let validations = Vec::new();
    Job { layout, action: Action::Remove, account, files, validations, obsolete }
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        self.files.locked.send_if_modified(|locked| locked.remove(&self.service));
    }
}
