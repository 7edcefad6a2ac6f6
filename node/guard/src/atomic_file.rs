//! Replaces a file by renaming a new one, so that a reader sees either the old content or the new.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// A failed file or directory operation, with its action and path.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}", path.display())]
pub struct FileError {
    /// The verb: "read", "sync", "rename to".
    pub action: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The error of the system.
    #[source]
    pub source: io::Error,
}

impl FileError {
    /// For `map_err`: wraps the I/O error.
    pub fn of(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self { action, path, source }
    }
}

/// The users that may read the new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readers {
    /// Only its owner.
    Owner,
    /// Those that the umask permits.
    Umask,
    /// All users, regardless of the umask.
    All,
}

/// The state of the file after a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// It may be damaged. Nothing waits for the disk.
    None,
    /// It has the old content or the new. The file is synced.
    Intact,
    /// It has the new content. The file and its directory are synced.
    Full,
}

/// Writes `content` to `temporary`, which must be in the same directory as `path`, and renames it to `path`.
///
/// # Errors
/// The step that failed. Unless it is the sync of the directory, the old content is still in place.
pub fn replace(
    path: &Path,
    temporary: &Path,
    content: &[u8],
    readers: Readers,
    durability: Durability,
) -> Result<(), FileError> {
    // The leftover of an interrupted attempt may have other permissions.
    remove_if_present(temporary)?;
    let mut file = create(temporary, readers).map_err(FileError::of("create", temporary))?;
    let mut install = || {
        file.write_all(content).map_err(FileError::of("write", temporary))?;
        if durability != Durability::None {
            file.sync_all().map_err(FileError::of("sync", temporary))?;
        }
        fs::rename(temporary, path).map_err(FileError::of("rename to", path))
    };
    if let Err(error) = install() {
        // The file system may be full.
        let _stays = fs::remove_file(temporary);
        return Err(error);
    }
    if durability == Durability::Full { sync_directory(path.parent().unwrap_or(path)) } else { Ok(()) }
}

fn create(path: &Path, readers: Readers) -> io::Result<File> {
    let mode = match readers {
        Readers::Owner => 0o600,
        Readers::Umask => 0o666,
        Readers::All => 0o644,
    };
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    if readers == Readers::All {
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    Ok(file)
}

/// Returns `path` with `suffix` appended to its last component.
#[must_use]
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Renames a file or directory, and makes the new name durable.
///
/// # Errors
/// If the rename or the sync of the directory fails.
pub fn rename(from: &Path, to: &Path) -> Result<(), FileError> {
    fs::rename(from, to).map_err(FileError::of("rename to", to))?;
    sync_directory(to.parent().unwrap_or(to))
}

/// Makes the names in a directory durable. Without this, a new file can be missing after a power failure.
///
/// # Errors
/// If the directory cannot be opened or synced.
pub fn sync_directory(path: &Path) -> Result<(), FileError> {
    // The parent of a relative path with one component is the empty path.
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    File::open(path).and_then(|directory| directory.sync_all()).map_err(FileError::of("sync", path))
}

/// Removes a file. A missing file is not an error.
///
/// # Errors
/// If it exists and cannot be removed.
pub fn remove_if_present(path: &Path) -> Result<(), FileError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(FileError::of("remove", path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leftover_affects_neither_the_content_nor_the_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.json");
        let temporary = with_suffix(&path, ".new");
        assert!(temporary.ends_with("a.json.new"));
        for (readers, durability, mode) in [
            (Readers::Owner, Durability::Full, 0o600),
            (Readers::All, Durability::None, 0o644),
            (Readers::Owner, Durability::Intact, 0o600),
        ] {
            fs::write(&temporary, "a longer leftover").unwrap();
            fs::set_permissions(&temporary, Permissions::from_mode(0o777)).unwrap();
            let content = format!("{durability:?}");
            replace(&path, &temporary, content.as_bytes(), readers, durability).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, mode);
            assert!(!temporary.exists());
        }
    }

    #[test]
    fn a_failure_keeps_the_old_content_and_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let [file, folder, temporary] = ["file", "folder", "new"].map(|name| directory.path().join(name));
        fs::write(&file, "old").unwrap();
        fs::create_dir(&folder).unwrap();
        let failure = |path: &Path, temporary: &Path| {
            replace(path, temporary, b"new", Readers::Umask, Durability::None).unwrap_err().action
        };
        assert_eq!(failure(&file, &folder), "remove");
        assert_eq!(fs::read_to_string(&file).unwrap(), "old");
        assert_eq!(failure(&folder, &temporary), "rename to");
        assert!(!temporary.exists());
    }
}
