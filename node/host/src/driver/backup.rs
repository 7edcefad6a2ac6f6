//! The task of a backup, test or restore job: an `exec` task whose program is Muster itself.

use std::path::Path;

use muster_core::id::SecretName;
use muster_core::repository::JOB_COMMAND;
use muster_core::spec::TaskSpec;
use muster_guard::protocol as guard;
use muster_runners::backup::ORDER_VARIABLE;
use muster_runners::socket_name::Socket;

use super::{DriverError, NoSecrets, SecretValues, StartOrder};

pub(crate) fn is_job(task: &TaskSpec) -> bool {
    task.driver.as_exec().is_some_and(|exec| exec.is_backup_job())
}

/// Gives the task of such a job its order and `muster`, this host's program. Other tasks are unchanged.
pub(super) fn with_order(
    mut task: guard::TaskSpec,
    order: &StartOrder,
    secrets: &SecretValues,
    muster: &Path,
) -> Result<guard::TaskSpec, DriverError> {
    if !is_job(&order.spec) {
        return Ok(task);
    }
    let json = secrets.get(&SecretName::repository()).ok_or_else(|| {
        DriverError::NoSecrets(NoSecrets(
            "it has no access to the repository; see 'musterctl backup status'".to_owned(),
        ))
    })?;
    task.env.insert(ORDER_VARIABLE.to_owned(), json.clone());
    // A core dump would contain the keys.
    task.limits.core_bytes = Some(0);
    let argv = vec![
        muster.display().to_string(),
        JOB_COMMAND[1].to_owned(),
        format!("--socket={}", Socket::Backup.for_start(order)),
        format!("--agent-user={}", nix::unistd::geteuid()),
    ];
    // A child that received the stop signal first would be reported as a failed backup.
    Ok(guard::TaskSpec { argv, kill_mode: guard::KillMode::Main, ..task })
}
