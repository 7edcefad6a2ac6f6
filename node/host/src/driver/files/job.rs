//! Runs `muster write-files` as a short-lived task of the guard.

use std::io;
use std::path::Path;
use std::time::Duration;

use muster_guard::protocol::{self as guard, Reply, Request, TaskState};
use muster_runners::files::{self as runner, Failure, Job, Layout, Rendering, Results, VALIDATION_TIME};
use serde::de::DeserializeOwned;

use crate::driver::calls::ORDER_TIME;
use crate::driver::one_shot::{NotStarted, OneShot};
use crate::driver::under_guard::{UnderGuard, reason, refused};
use crate::driver::{DriverError, SecretValues, StartOrder, TaskId};
use crate::guard_link::GuardError;

/// The time limit of a job: its validation, and writing to a slow disk.
const JOB_TIME: Duration = VALIDATION_TIME.saturating_add(Duration::from_secs(15));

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
    let program = OneShot {
        guard: driver.guard(),
        run_dir,
        subcommand: "write-files",
        kind: if matches!(request, runner::Request::Render(_)) { "render" } else { "write" },
        subject: &id.to_string(),
        among_mounts,
        limit: JOB_TIME,
    };
    program.run(request).await.map_err(|error| match error {
        NotStarted::Guard(error) => not_started(error),
        error @ NotStarted::Socket { .. } => Failure::new(None, error.to_string()).into(),
    })
}

fn not_started(error: GuardError) -> FileError {
    match refused(error, |refusal| DriverError::Unknown(GuardError::Refused(refusal))) {
        DriverError::Unknown(GuardError::Refused(refusal)) => {
            Failure::new(None, format!("the guard cannot run the program that writes the files: {refusal}"))
                .into()
        }
        error => FileError::Guard(error),
    }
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
