//! `release` in a task: a command that runs once for each new version of its service, as a generated job.

use std::time::Duration;

use super::job::generated_name;
use super::validate::{self, MAX_DURATION, SpecError, wrong};
use super::{
    Driver, FileSpec, JobSpec, Mode, OnFileChange, PlacementSpec, Restart, ServiceSpec, TaskSpec, delegate,
    lint,
};
use crate::id::ServiceName;

/// The default time limit of a release command. `service apply` waits equally long.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3600);

/// The name of the job that runs the release command of a service.
#[must_use]
pub fn job_name(service: &ServiceName) -> ServiceName {
    generated_name("release", service)
}

impl ServiceSpec {
    /// The task that has the release command.
    #[must_use]
    pub fn release_task(&self) -> Option<&TaskSpec> {
        self.tasks.iter().find(|task| task.release.is_some())
    }

    /// The service whose release command this job runs.
    #[must_use]
    pub fn release_of(&self) -> Option<&ServiceName> {
        self.job.as_ref()?.release_of.as_ref()
    }

    /// The job that runs the release command. It reserves no resources, so that a full cluster can be updated.
    #[must_use]
    pub fn release_job(&self) -> Option<Self> {
        let task = job_task(self.release_task()?)?;
        let PlacementSpec { require, prefer, with, after, .. } = self.placement.clone();
        Some(Self {
            job: Some(JobSpec {
                release_of: Some(self.name.clone()),
                timeout: self.update.release_timeout,
                ..JobSpec::default()
            }),
            priority: self.priority,
            stop_timeout: self.stop_timeout,
            enforcement: self.enforcement.min(task.enforcement()),
            placement: PlacementSpec { require, prefer, with, after, ..PlacementSpec::default() },
            ..Self::with_defaults(job_name(&self.name), Mode::Job, vec![task])
        })
    }
}

/// The task with its release command, and without the settings that would collide with an instance on the same host.
fn job_task(task: &TaskSpec) -> Option<TaskSpec> {
    let command = task.release.clone()?;
    let mut driver = task.driver.clone();
    if let Driver::Exec(exec) = &mut driver {
        exec.command = command;
        exec.clean_up = None;
        exec.reload = None;
    } else if let Driver::Container(container) = &mut driver {
        container.command = command;
        container.ports.clear();
        container.options.aliases.clear();
        for attachment in container.options.networks.values_mut() {
            attachment.address = None;
            attachment.subnet = None;
        }
    } else {
        return None;
    }
    let file = |file: &FileSpec| FileSpec { on_change: OnFileChange::Restart, signal: None, ..file.clone() };
    Some(TaskSpec {
        restart: Restart::Once,
        needs: task.needs.clone(),
        shorthand: task.shorthand.clone(),
        mounts: task.mounts.clone(),
        files: task.files.iter().map(file).collect(),
        ..TaskSpec::new(task.name.clone(), driver)
    })
}

fn path(task: &TaskSpec) -> String {
    format!("task.{}.release", task.name)
}

fn check_timeout(spec: &ServiceSpec) -> Result<(), SpecError> {
    const KEY: &str = "update.release_timeout";
    let Some(timeout) = spec.update.release_timeout else { return Ok(()) };
    if spec.release_task().is_none() {
        return Err(wrong(
            KEY,
            "has no effect without a release command",
            "remove it, or add release to a task",
        ));
    }
    if timeout < Duration::from_secs(1) || timeout > MAX_DURATION {
        return Err(wrong(KEY, "is out of range", "use 1s to 7d"));
    }
    Ok(())
}

pub(super) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    check_timeout(spec)?;
    let Some(task) = spec.release_task() else { return Ok(()) };
    let is_exec = task.driver.as_exec().is_some();
    let (problem, remedy) = if matches!(spec.mode, Mode::Job | Mode::Promotable(_)) {
        ("does not apply to a job or a promotable service", "move it to a task of the application")
    } else if spec.tasks.iter().filter(|task| task.release.is_some()).count() > 1 {
        ("is set in several tasks", "keep it in one task")
    } else if task.release.as_ref().is_some_and(Vec::is_empty) {
        ("is empty", "write it as [\"/path/program\", \"argument\"]")
    } else if spec.pinned {
        ("may run on a host without the data of a pinned service", "use an earlier task with once = true")
    } else if spec.mode.is_exclusive() && spec.tasks.iter().any(|task| !task.mounts.is_empty()) {
        (
            "cannot use the file systems that the running instance holds",
            "use an earlier task with once = true",
        )
    } else if is_exec && task.files.iter().any(|file| file.path.starts_with('/')) {
        ("would overwrite a file of the running version", "give the task's files relative paths")
    } else if task.files.iter().any(|file| file.members.contains(&spec.name)) {
        ("runs before the members in the task's files are placed", "move it to a task without that file")
    } else if let Some(job) = spec.release_job() {
        return validate::check(&job).map_err(|error| SpecError { path: path(task), ..error });
    } else {
        ("applies only to exec and container tasks", "move it to such a task")
    };
    Err(wrong(path(task), problem, remedy))
}

/// Rejects a command that can never work, or whose work would not stop with the job's lease.
pub(super) fn lint_errors(spec: &ServiceSpec) -> Result<(), SpecError> {
    let Some((task, job)) = spec.release_task().zip(spec.release_job()) else { return Ok(()) };
    let own_work = if spec.fenced_by_operator { Ok(()) } else { delegate::check(&job) };
    own_work.and_then(|()| lint::errors(&job)).map_err(|error| SpecError { path: path(task), ..error })
}
