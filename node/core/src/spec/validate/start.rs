//! Validates a task's start-up requirements on its host, and the settings for its exit.

use super::{SpecError, wrong};
use crate::spec::{OnTaskFailure, Restart, TaskSpec};

/// The maximum number of paths that a task requires. Agents probe all of them repeatedly.
pub const MAX_TASK_PATHS: usize = 8;
/// The maximum length of such a path.
pub const MAX_PATH_BYTES: usize = 1024;

pub(super) fn check(task: &TaskSpec) -> Result<(), SpecError> {
    let at = |key: &str| format!("task.{}.{key}", task.name);
    if task.needs.len() > MAX_TASK_PATHS {
        let problem = format!("requires {} paths with requires_path and requires_mount", task.needs.len());
        return Err(wrong(format!("task.{}", task.name), problem, "list at most 8"));
    }
    for need in &task.needs {
        let path = need.path();
        let key = || {
            at(if matches!(need, crate::spec::HostPath::Mounted(_)) {
                "requires_mount"
            } else {
                "requires_path"
            })
        };
        if !path.starts_with('/') {
            return Err(wrong(key(), format!("'{path}' is not an absolute path"), "start it with /"));
        }
        if path.len() > MAX_PATH_BYTES || path.contains('\0') {
            return Err(wrong(
                key(),
                "is longer than 1024 bytes or contains a NUL character",
                "use a shorter path",
            ));
        }
    }
    if task.restart == Restart::Never && task.on_failure != OnTaskFailure::Restart {
        return Err(wrong(at("on_failure"), "has no effect with restart = \"never\"", "remove one of them"));
    }
    if task.restart != Restart::Once {
        return Ok(());
    }
    if task.health.is_some() {
        return Err(wrong(
            at("health"),
            "has no effect on a task that runs once",
            "remove it, or once = true",
        ));
    }
    if task.driver.clean_up().is_some() {
        let problem = "would immediately undo the work of a task that runs once";
        return Err(wrong(
            at(&format!("{}.clean_up", task.driver.name())),
            problem,
            "move it to the task that needs it",
        ));
    }
    Ok(())
}
