//! Runs `muster write-files` as a short-lived task of the guard.

use std::io;
use std::path::Path;
use std::time::Duration;

use muster_base::clock;
use muster_core::id::{Generation, ServiceName, SessionId, SlotId, TaskName};
use muster_guard::protocol::{self as guard, Refusal, Reply, Request, TaskState};
use muster_runners::files::{self as runner, Failure, Job, Layout, Rendering, Results, VALIDATION_TIME};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::driver::calls::ORDER_TIME;
use crate::driver::exec_session::Door;
use crate::driver::under_guard::{START_TIME, UnderGuard, reason, refused};
use crate::driver::{DriverError, SecretValues, StartOrder, TaskId};
use crate::guard_link::{GuardError, GuardLink};

/// The time limit of a job: its validation, and writing to a slow disk.
const JOB_TIME: Duration = VALIDATION_TIME.saturating_add(Duration::from_secs(15));
/// The interval at which a start is repeated while the task's previous writer is exiting.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// The delay after which the guard is told to discard the report of a writer.
const FORGET_DELAY: Duration = Duration::from_secs(1);

/// The reason why files were not written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FileError {
    /// The guard cannot run the writer now.
    #[error(transparent)]
    Guard(DriverError),
    /// The files were rejected, or the host cannot write them.
    #[error("{}{}", .0.path.as_ref().map(|path| format!("file {path}: ")).unwrap_or_default(), .0.reason)]
    Failed(Failure),
}

impl From<Failure> for FileError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl FileError {
    /// Moves the output of a validation command into the reason, as one short line without secrets.
    pub fn with_safe_output(self, layout: &Layout, secrets: &SecretValues) -> Self {
        let Self::Failed(mut failure) = self else { return self };
        let candidates = layout.candidates();
        let output = std::mem::take(&mut failure.output)
            .replace(&format!("{}/", candidates.relative.display()), "")
            .replace(&candidates.absolute.display().to_string(), "");
        let output = muster_template::redact(&output, secrets.values().map(guard::EnvText::as_str));
        let output = reason::shortened(&reason::cleaned(&output));
        if !output.is_empty() {
            failure.reason = format!("{}: {output}", failure.reason);
        }
        Self::Failed(failure)
    }
}

/// The slot of writers. No service has its index, so the reconciler ignores it.
fn slot_of_writers() -> SlotId {
    SlotId { service: ServiceName::new("muster-files").expect("a valid name"), index: u64::MAX }
}

/// Renders the templates of a task.
pub(super) async fn render(
    driver: &UnderGuard,
    run_dir: &Path,
    id: &TaskId,
    rendering: Rendering,
) -> Result<Results, FileError> {
    let request = runner::Request::Render(Box::new(rendering));
    run(driver, run_dir, id, None, &request).await?.map_err(|error| {
        let reason = match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::TimedOut => {
                "the renderer was killed; a template of the task probably exceeds the limit of time or memory"
                    .to_owned()
            }
            _ => format!("the renderer failed: {error}"),
        };
        Failure::new(None, reason).into()
    })
}

/// Runs a job for a task. With `among_mounts`, the writer belongs to that task's instance and sees its mounts.
pub(super) async fn write(
    driver: &UnderGuard,
    run_dir: &Path,
    id: &TaskId,
    among_mounts: Option<&StartOrder>,
    job: Job,
) -> Result<(), FileError> {
    let request = runner::Request::Write(Box::new(job));
    let answer: io::Result<Result<(), Failure>> = run(driver, run_dir, id, among_mounts, &request).await?;
    let broken = |error: io::Error| Failure {
        is_partial: true,
        ..Failure::new(None, format!("the program that writes the files failed: {error}"))
    };
    Ok(answer.map_err(broken)??)
}

/// The outer error means that the program was not started.
async fn run<T: DeserializeOwned>(
    driver: &UnderGuard,
    run_dir: &Path,
    id: &TaskId,
    among_mounts: Option<&StartOrder>,
    request: &runner::Request,
) -> Result<io::Result<T>, FileError> {
    let door = Door::open(run_dir)
        .map_err(|error| Failure::new(None, format!("cannot listen in {}: {error}", run_dir.display())))?;
    let kind = if matches!(request, runner::Request::Render(_)) { "render" } else { "write" };
    // One name per task: the guard then refuses a second writer, even one of the next agent.
    let name = format!("{kind}-{:.16}", blake3::hash(id.to_string().as_bytes()).to_hex().as_str());
    let (slot, task) = (
        among_mounts.map_or_else(slot_of_writers, |order| order.id.slot.clone()),
        TaskName::new(&name).expect("a valid name"),
    );
    let argv = vec![
        driver.program().display().to_string(),
        "write-files".to_owned(),
        door.path.display().to_string(),
    ];
    let order = guard::StartTask {
        slot: slot.clone(),
        task: task.clone(),
        generation: among_mounts.map_or(Generation(1), |order| order.generation),
        session: SessionId(0),
        binding: guard::Binding::Free,
        stop_on_quorum_loss: false,
        spec: guard::TaskSpec { argv, among_held: among_mounts.is_some(), ..guard::TaskSpec::default() },
    };
    let guard = driver.guard().clone();
    start(&guard, order).await?;
    let result = tokio::time::timeout(JOB_TIME, exchange(door, request)).await;
    let result = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    if result.is_err() {
        // It may have exited already.
        guard.order(Request::StopTask { slot, task, grace_ms: 0 }, ORDER_TIME).await.ok();
    }
    tokio::spawn(async move {
        tokio::time::sleep(FORGET_DELAY).await;
        // Refused while another writer runs, after which it is repeated.
        guard.order(Request::ForgetSlot { slot: slot_of_writers() }, ORDER_TIME).await.ok()
    });
    Ok(result)
}

async fn start(guard: &GuardLink, order: guard::StartTask) -> Result<(), FileError> {
    let deadline = clock::monotonic() + JOB_TIME;
    loop {
        let error = match guard.call(Request::StartTask(Box::new(order.clone())), START_TIME).await {
            Ok(_) => return Ok(()),
            Err(error) => error,
        };
        if matches!(error, GuardError::Refused(Refusal::SlotBusy { running }) if running == order.generation)
            && clock::monotonic() < deadline
        {
            tokio::time::sleep(BUSY_PAUSE).await;
            continue;
        }
        return Err(match refused(error, |refusal| DriverError::Unknown(GuardError::Refused(refusal))) {
            DriverError::Unknown(GuardError::Refused(refusal)) => Failure::new(
                None,
                format!("the guard cannot run the program that writes the files: {refusal}"),
            )
            .into(),
            error => FileError::Guard(error),
        });
    }
}

async fn exchange<T: DeserializeOwned>(door: Door, request: &runner::Request) -> io::Result<T> {
    let (mut writer, _) = tokio::time::timeout(START_TIME, door.listener.accept()).await??;
    drop(door);
    writer.write_all(&serde_json::to_vec(request)?).await?;
    writer.shutdown().await?;
    let mut answer = Vec::new();
    writer.read_to_end(&mut answer).await?;
    serde_json::from_slice(&answer)
        .map_err(|_| io::Error::new(io::ErrorKind::UnexpectedEof, "it exited without a result"))
}

/// Whether a task may still have processes on this host.
pub(crate) async fn is_alive(driver: &UnderGuard, id: &TaskId) -> bool {
    let Ok(Reply::Tasks(tasks)) = driver.guard().call(Request::ListTasks, ORDER_TIME).await else {
        return true;
    };
    tasks.iter().any(|report| {
        report.slot == id.slot && report.task == id.task && !matches!(report.state, TaskState::Exited { .. })
    })
}
