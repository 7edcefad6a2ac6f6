//! Keeps the files of running tasks current, reports their state, and removes the files of tasks that have ended.
//!
//! The driver writes a task's files before each start. From then on, one [`Keeper`] per task follows the replicated state.

mod keeper;
mod removal;
mod round;
mod secrets;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_base::problems::Problems;
use muster_base::submit::Submit;
use muster_core::id::{Generation, NodeId, NodeName, Revision, ServiceName};
use muster_core::problem::{Problem, kind};
use muster_core::spec::TaskSpec;
use muster_core::state::State;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use self::keeper::Keeper;
use super::{AgentHandle, LocalInstance, Options};
use crate::driver::TaskId;
use crate::driver::files::TaskFiles;
pub use crate::driver::files::remove_all;
use crate::driver::under_guard::UnderGuard;

/// How long a listing waits for the keepers to examine the requested revision.
const LIST_WAIT: Duration = Duration::from_millis(300);

/// Whether a file has the content that the replicated state asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileState {
    /// The file is current, and the task has been reloaded if necessary.
    Current,
    /// The file is not current yet, for this reason.
    Pending(String),
    /// The change failed for this reason. It is retried.
    Failed(String),
}

/// A file of a running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStatus {
    /// The task.
    pub id: TaskId,
    /// Its placement.
    pub generation: Generation,
    /// The path as declared.
    pub path: String,
    /// The location on this host.
    pub host_path: PathBuf,
    /// Whether it is current.
    pub state: FileState,
    /// When it was last written, in milliseconds since 1970; 0 if unknown.
    pub written_ms: u64,
}

/// The result of a keeper's latest examination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Report {
    revision: Revision,
    /// By declared path.
    files: BTreeMap<String, FileState>,
}

/// The connection between the keepers and listings.
#[derive(Clone, Default)]
pub(super) struct Reports {
    /// The latest report about each running task.
    latest: watch::Sender<BTreeMap<(TaskId, Generation), Report>>,
    /// Wakes all keepers, so that they examine the newest state.
    requests: watch::Sender<()>,
}

/// The parts of the agent that files need.
#[derive(Clone)]
pub(super) struct Files {
    node: NodeId,
    node_name: NodeName,
    state: watch::Receiver<Arc<State>>,
    submit: Arc<dyn Submit>,
    problems: Problems,
    driver: UnderGuard,
    /// `None` where there are no real processes.
    store: Option<Arc<TaskFiles>>,
    reports: Reports,
}

impl Files {
    pub fn new(
        options: &Options,
        state: &watch::Receiver<Arc<State>>,
        submit: &Arc<dyn Submit>,
        driver: UnderGuard,
    ) -> Self {
        let store =
            |run_dir| Arc::new(TaskFiles::new(options.node, state.clone(), run_dir, &options.data_dir));
        let store = options.guard.run_dir().map(store);
        Self {
            node: options.node,
            node_name: options.node_name.clone(),
            state: state.clone(),
            submit: Arc::clone(submit),
            problems: options.problems.clone(),
            driver: driver.with_files(store.clone()),
            store,
            reports: Reports::default(),
        }
    }

    /// The driver, which writes the files of the tasks that it starts.
    pub fn driver(&self) -> UnderGuard {
        self.driver.clone()
    }

    pub fn store(&self) -> Option<Arc<TaskFiles>> {
        self.store.clone()
    }

    pub fn reports(&self) -> Reports {
        self.reports.clone()
    }

    /// Runs until the agent stops.
    pub async fn run(self, agent: AgentHandle) {
        if let Some(store) = &self.store {
            futures::future::join(self.supervise(store, agent), removal::run(&self, store)).await;
        }
    }

    /// Runs one keeper for each running task that has files.
    async fn supervise(&self, store: &Arc<TaskFiles>, agent: AgentHandle) {
        let mut local = agent.local.clone();
        let mut keepers = BTreeMap::new();
        loop {
            let instances = Arc::clone(&local.borrow_and_update());
            let state = Arc::clone(&self.state.borrow());
            let mut previous = std::mem::take(&mut keepers);
            for (id, generation, _) in
                instances.iter().flat_map(|instance| tasks_with_files(&state, instance))
            {
                let key = (id.clone(), generation);
                let keeper = previous.remove(&key).unwrap_or_else(|| {
                    let keeper = Keeper::new(self.clone(), Arc::clone(store), agent.clone(), id, generation);
                    AbortOnDropHandle::new(tokio::spawn(keeper.run()))
                });
                keepers.insert(key, keeper);
            }
            for (key, keeper) in previous {
                keeper.abort();
                // It must not report after its report has been removed.
                keeper.await.ok();
                self.publish(key, None);
            }
            if local.changed().await.is_err() {
                return;
            }
        }
    }

    /// Replaces the report about a task, and updates the host's problems.
    fn publish(&self, key: (TaskId, Generation), report: Option<Report>) {
        self.reports.latest.send_modify(|reports| {
            let files = report.as_ref().map(|report| report.files.clone());
            let previous = match report {
                Some(report) => reports.insert(key, report),
                None => reports.remove(&key),
            };
            if previous.map(|report| report.files) != files {
                let problems = reports.iter().filter_map(|((id, _), report)| self.problem(id, report));
                self.problems.set("files", problems.collect());
            }
        });
    }

    fn problem(&self, id: &TaskId, report: &Report) -> Option<Problem> {
        report.files.iter().find_map(|(path, state)| {
            let FileState::Failed(reason) = state else { return None };
            let message = format!("file {path} of {id} on {} is not up to date: {reason}", self.node_name);
            Some(Problem::new(kind::FILE_FAILED, message).of(&id.slot.service))
        })
    }
}

/// The running tasks of an instance that have files.
fn tasks_with_files<'a>(
    state: &'a State,
    instance: &'a LocalInstance,
) -> impl Iterator<Item = (TaskId, Generation, &'a TaskSpec)> {
    let placement = state.slots.get(&instance.slot).and_then(|slot| slot.placement(instance.generation));
    let service = state.services.get(&instance.slot.service).zip(placement);
    let tasks = service.into_iter().flat_map(|(service, placement)| &service.declaration_of(placement).tasks);
    tasks
        .filter(|task| !task.files.is_empty() && instance.pids.iter().any(|(name, _)| *name == task.name))
        .map(|task| {
            (TaskId { slot: instance.slot.clone(), task: task.name.clone() }, instance.generation, task)
        })
}

impl AgentHandle {
    /// The files of a service's running tasks on this host. A file is current only if it was compared with `state` or a later one.
    pub async fn files(&self, state: &State, service: &ServiceName) -> Vec<FileStatus> {
        let Some(store) = &self.files else { return Vec::new() };
        let instances = self.local_instances();
        let own = instances.iter().filter(|instance| instance.slot.service == *service);
        let tasks: Vec<_> = own.flat_map(|instance| tasks_with_files(state, instance)).collect();
        let recent = |reports: &BTreeMap<_, Report>, id: &TaskId, generation: Generation| {
            reports.get(&(id.clone(), generation)).filter(|report| report.revision >= state.revision).cloned()
        };
        self.file_reports.requests.send_replace(());
        let mut reports = self.file_reports.latest.subscribe();
        let complete = reports.wait_for(|all| tasks.iter().all(|(id, at, _)| recent(all, id, *at).is_some()));
        drop(tokio::time::timeout(LIST_WAIT, complete).await);
        let mut listed = Vec::new();
        for (id, generation, task) in tasks {
            let report = recent(&reports.borrow(), &id, generation);
            let record = store.record(&id);
            let installed = store.layout(&id, task.driver.as_container().is_some()).installed();
            listed.extend(task.files.iter().map(|file| {
                let state = report.as_ref().and_then(|report| report.files.get(&file.path)).cloned();
                let entry = record.as_ref().and_then(|record| record.files.get(&file.path));
                FileStatus {
                    id: id.clone(),
                    generation,
                    path: file.path.clone(),
                    host_path: installed.locate(&file.path),
                    state: state.unwrap_or_else(|| FileState::Pending("it is being checked".to_owned())),
                    written_ms: entry.map_or(0, |entry| entry.written_ms),
                }
            }));
        }
        listed
    }
}
