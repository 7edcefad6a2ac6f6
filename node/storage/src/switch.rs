//! Replaces the membership in a data directory, atomically with respect to crashes.
//!
//! The directory itself stays in place: it can be a mount point, and the guard keeps its lock and the task logs there.
//!
//! ```text
//! switch.staged/      the new files are being written; the old membership is still valid
//! switch.retiring/    committed by this rename; the old files move to its subdirectory `old`
//! switch.installing/  the new files move into the data directory, and `old` becomes `retired/N`
//! ```

use std::fs;
use std::path::{Path, PathBuf};

use crate::directory::IDENTITY_FILE;
use crate::{FileError, durable, superseded};

const STAGED: &str = "switch.staged";
const RETIRING: &str = "switch.retiring";
const INSTALLING: &str = "switch.installing";
const OLD: &str = "old";
const RETIRED: &str = "retired";
/// The name of a retired identity. No agent reads it, so a retired directory cannot be started.
const RETIRED_IDENTITY: &str = "identity.retired.json";

/// The file in which a host that has retired its membership records its progress until it has joined again.
pub const FOLLOW_FILE: &str = "follow.pb";

/// The entries that make up a membership. The identity is retired first and installed last.
const ENTRIES: [&str; 8] =
    [IDENTITY_FILE, "raft", "tls", "keys", "seed.json", "boots.json", superseded::FILE, FOLLOW_FILE];

pub(crate) fn stage(data_dir: &Path) -> Result<PathBuf, FileError> {
    let staged = data_dir.join(STAGED);
    if exists(&staged)? {
        fs::remove_dir_all(&staged).map_err(FileError::of("remove", &staged))?;
    }
    durable::create_directory(&staged)?;
    Ok(staged)
}

/// A rename fails for a mount point. That must be known while the old membership is still valid.
pub(crate) fn check(data_dir: &Path) -> Result<(), FileError> {
    let device = |path: &Path| {
        fs::symlink_metadata(path).ok().map(|found| std::os::unix::fs::MetadataExt::dev(&found))
    };
    for path in ENTRIES.map(|name| data_dir.join(name)) {
        if path.is_dir() && device(&path) != device(&data_dir.join(".")) {
            let cause =
                "it is a separate file system; copy its content into the data directory and unmount it";
            return Err(FileError::of("retire", path)(std::io::Error::other(cause)));
        }
    }
    Ok(())
}

pub(crate) fn commit(data_dir: &Path) -> Result<(), FileError> {
    check(data_dir)?;
    durable::sync_directory(&data_dir.join(STAGED))?;
    durable::rename(&data_dir.join(STAGED), &data_dir.join(RETIRING))
}

/// Finishes a committed switch, if there is one. Returns the directory with the retired files.
pub(crate) fn complete(data_dir: &Path) -> Result<Option<PathBuf>, FileError> {
    let retiring = data_dir.join(RETIRING);
    let installing = data_dir.join(INSTALLING);
    if exists(&retiring)? {
        let old = retiring.join(OLD);
        for name in ENTRIES {
            if exists(&data_dir.join(name))? {
                durable::create_directory(&old)?;
                let retired_name = if name == IDENTITY_FILE { RETIRED_IDENTITY } else { name };
                move_entry(&data_dir.join(name), &old.join(retired_name))?;
            }
        }
        durable::rename(&retiring, &installing)?;
    }
    if !exists(&installing)? {
        return Ok(None);
    }
    let retired = keep_retired(data_dir, &installing.join(OLD))?;
    for name in ENTRIES.into_iter().rev() {
        if exists(&installing.join(name))? {
            move_entry(&installing.join(name), &data_dir.join(name))?;
        }
    }
    fs::remove_dir_all(&installing).map_err(FileError::of("remove", &installing))?;
    durable::sync_directory(data_dir)?;
    Ok(retired)
}

/// Moves the old files to the first unused `retired/N`.
fn keep_retired(data_dir: &Path, old: &Path) -> Result<Option<PathBuf>, FileError> {
    if !exists(old)? {
        return Ok(None);
    }
    let parent = data_dir.join(RETIRED);
    durable::create_directory(&parent)?;
    let mut number = 1_u64;
    while exists(&parent.join(number.to_string()))? {
        number += 1;
    }
    let retired = parent.join(number.to_string());
    move_entry(old, &retired)?;
    Ok(Some(retired))
}

/// Renames across directories, and syncs both.
fn move_entry(from: &Path, to: &Path) -> Result<(), FileError> {
    durable::rename(from, to)?;
    durable::sync_directory(from.parent().unwrap_or(from))
}

fn exists(path: &Path) -> Result<bool, FileError> {
    path.try_exists().map_err(FileError::of("read the metadata of", path))
}
