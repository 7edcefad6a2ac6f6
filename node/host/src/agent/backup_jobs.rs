//! Records the reports of this host's backup, test and restore jobs in the replicated state.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use muster_base::submit::{Submit, SubmitError};
use muster_core::command::Command;
use muster_core::id::{Generation, NodeId, ServiceName};
use muster_core::repository::{JobKind, JobReport, RepositoryCommand};
use muster_core::state::State;
use muster_runners::backup::job::Receipt;
use muster_runners::socket_name::Socket;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::{LocalInstance, Options};
use crate::driver::TaskId;
use crate::guard_link::door::GuardConnector;

/// The pause between attempts to connect to a job.
const CONNECT_PAUSE: Duration = Duration::from_millis(200);

/// Runs until the sender of the instance list is dropped.
pub(super) fn watch(
    options: &Options,
    state: watch::Receiver<Arc<State>>,
    mut local: watch::Receiver<Arc<Vec<LocalInstance>>>,
    submit: Arc<dyn Submit>,
) -> BoxFuture<'static, ()> {
    let cluster = options.cluster;
    let node = options.node;
    let name = options.node_name.clone();
    let connector = Arc::clone(&options.guard);

    Box::pin(async move {
        let mut links = BTreeMap::new();
        while local.changed().await.is_ok() {
            let instances = Arc::clone(&local.borrow_and_update());
            let state = Arc::clone(&state.borrow());

            // The links that remain in `previous` are aborted, because their jobs no longer run.
            let mut previous = std::mem::take(&mut links);
            for instance in instances.iter() {
                let Some(RunningJob { id, pid, kind }) = running_job(&state, instance) else { continue };
                let generation = instance.generation;
                let link = previous.remove(&(generation, pid)).unwrap_or_else(|| {
                    let socket = Socket::Backup.name(cluster, name.as_str(), &id, generation);
                    let link = Link {
                        node,
                        job: id.slot.service,
                        generation,
                        kind,
                        connector: Arc::clone(&connector),
                        submit: Arc::clone(&submit),
                    };
                    AbortOnDropHandle::new(tokio::spawn(link.run(socket, pid)))
                });
                links.insert((generation, pid), link);
            }
        }
    })
}

/// The running task of a generated job.
struct RunningJob {
    id: TaskId,
    pid: i32,
    kind: JobKind,
}

fn running_job(state: &State, instance: &LocalInstance) -> Option<RunningJob> {
    let (_, kind) = state.data_backups.jobs.get(&instance.slot.service)?;
    let tasks = &state.services.get(&instance.slot.service)?.spec.tasks;
    let task = tasks.iter().find(|task| crate::driver::backup::is_job(task))?;
    let (_, pid) = instance.pids.iter().find(|(name, _)| *name == task.name)?;

    let id = TaskId { slot: instance.slot.clone(), task: task.name.clone() };
    Some(RunningJob { id, pid: *pid, kind: *kind })
}

struct Link {
    node: NodeId,
    job: ServiceName,
    generation: Generation,
    kind: JobKind,
    connector: Arc<dyn GuardConnector>,
    submit: Arc<dyn Submit>,
}

impl Link {
    async fn run(self, socket: String, pid: i32) {
        // The job repeats its latest report on each connection.
        while let Err(error) = self.exchange(&socket, pid).await {
            tracing::debug!(job = %self.job, "the report of a job was not recorded: {error}");
            tokio::time::sleep(CONNECT_PAUSE).await;
        }
    }

    async fn exchange(&self, socket: &str, pid: i32) -> io::Result<()> {
        let mut connection = self.connector.connect_runner(socket, pid).await?;
        loop {
            let report = connection.receive().await?;
            let has_ended = matches!(report, JobReport::Ended(_));
            // Only a restore has its progress recorded.
            if !has_ended && self.kind != JobKind::Restore {
                continue;
            }

            let command = RepositoryCommand::Report {
                node: self.node,
                job: self.job.clone(),
                generation: self.generation,
                report,
            };
            let receipt: Receipt = match self.submit.submit(Command::Repository(Box::new(command))).await {
                Ok(_) => Ok(()),
                Err(SubmitError::Refused(refusal)) => Err(refusal.to_string()),
                Err(error @ SubmitError::Unavailable(_)) => return Err(io::Error::other(error)),
            };

            if has_ended {
                return connection.send(&receipt).await;
            }
        }
    }
}
