//! Writes that survive a power failure: sync the file, rename it, then sync the directory.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use muster_guard::atomic_file::{self, Durability, Readers};
pub use muster_guard::atomic_file::{remove_if_present, rename, sync_directory};

use super::FileError;

/// Only the agent's user may read the data directory: it holds keys and session secrets.
const DIRECTORY_MODE: u32 = 0o700;
/// The same for the files in it.
const FILE_MODE: u32 = 0o600;

/// Creates the directory and its parents if they are missing, and makes its name durable.
///
/// # Errors
/// [`FileError`] when it can't be created or synced.
pub fn create_directory(path: &Path) -> Result<(), FileError> {
    if path.is_dir() {
        return Ok(());
    }
    fs::DirBuilder::new()
        .recursive(true)
        .mode(DIRECTORY_MODE)
        .create(path)
        .map_err(FileError::of("create the directory", path))?;
    sync_directory(path.parent().unwrap_or(path))
}

/// Creates a file for writing that must not exist yet.
///
/// # Errors
/// [`FileError`] when it exists or can't be created.
pub fn create_file(path: &Path) -> Result<File, FileError> {
    OpenOptions::new()
        .write(true)
        .read(true)
        .create_new(true)
        .mode(FILE_MODE)
        .open(path)
        .map_err(FileError::of("create", path))
}

/// Atomically replaces the file's content, both for readers and across a power failure.
///
/// # Errors
/// [`FileError`] names the step that failed; the old content is then still in place.
pub fn replace_file(path: &Path, content: &[u8]) -> Result<(), FileError> {
    let partial = atomic_file::with_suffix(path, ".partial");
    atomic_file::replace(path, &partial, content, Readers::Owner, Durability::Full)
}
