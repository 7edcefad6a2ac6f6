//! The programs that use the backup repository: the generated jobs, and a host's own requests to the store.

mod dump;
mod fallback;
pub mod job;
pub mod memory_file;
pub mod pgbackrest;
pub mod restic;
pub mod space;
pub mod store;
mod versions;
mod volumes;

use std::path::Path;
use std::time::Duration;

use muster_core::repository::{Access, Store};

use crate::replica::backend::Error;
use crate::task_clock;

/// The environment variable that holds a job's order as JSON.
pub const ORDER_VARIABLE: &str = "MUSTER_BACKUP_ORDER";
/// The time limit of one operation on a network file system.
const MOUNT_TIME: Duration = Duration::from_secs(20);

/// The store of a valid access. Without both keys, restic would search for a cloud's credentials.
fn checked_store(access: &Access) -> Result<Store<'_>, Error> {
    let store = access.location.store().map_err(Error::Failed)?;
    let is_valid = |text: &str| !text.is_empty() && !text.contains(char::is_control);

    let has_keys = is_valid(&access.access_key.0) && is_valid(&access.secret_key.0);
    if matches!(store, Store::S3 { .. }) && !has_keys {
        let cause = "a key of the store is empty or has a control character; pass both keys to \
                     'musterctl backup enable'";
        return Err(Error::Failed(cause.to_owned()));
    }

    let is_valid_path = access.path.split('/').all(|part| is_valid(part) && !part.starts_with('.'));
    if !is_valid(&access.password.0) || !is_valid_path {
        let cause = "the path or the password in the repository is invalid; use an unchanged recovery kit";
        return Err(Error::Failed(cause.to_owned()));
    }

    Ok(store)
}

/// Checks that a directory store is mounted. Both programs would otherwise create a repository on the local disk.
///
/// # Errors
/// If it lacks the cluster's directory, or does not respond.
pub async fn check_mounted(access: &Access) -> Result<(), Error> {
    let Store::Directory(directory) = checked_store(access)? else { return Ok(()) };
    let path = Path::new(directory).join(cluster_of(access));

    let error = match task_clock::timeout(MOUNT_TIME, tokio::fs::metadata(&path)).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => error,
        Err(late) => late.into(),
    };
    Err(Error::Failed(format!(
        "cannot open {}: {error}; mount the same directory at {directory} on every host",
        path.display()
    )))
}

/// Removes the credentials from a program's message.
#[must_use]
pub fn redact(access: &Access, text: &str) -> String {
    let credentials = [&access.password, &access.secret_key, &access.access_key];
    muster_template::redact(text, credentials.map(|credential| credential.0.as_str()))
}

/// The problem of a stored backup whose predecessors could not be deleted.
pub(crate) fn expiry_problem(error: &Error) -> String {
    format!("cannot delete expired backups; check that the store's key may delete: {error}")
}

fn cluster_of(access: &Access) -> &str {
    access.path.split('/').next().unwrap_or_default()
}

/// Runs the main future of a program.
fn block_on<T>(work: impl Future<Output = T>) -> std::io::Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let result = runtime.block_on(work);
    // A thread may be blocked on a network file system.
    runtime.shutdown_background();
    Ok(result)
}
