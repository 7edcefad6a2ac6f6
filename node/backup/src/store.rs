//! Writes a file so that it appears completely or not at all.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const PARTIAL_SUFFIX: &str = ".partial";

/// The behaviour of [`store`] if the file exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfExists {
    /// Fail with [`ErrorKind::AlreadyExists`].
    Fail,
    /// Replace it.
    Replace,
}

/// Writes a file with mode 0600 under a temporary name, and gives it its name once it is on the disk.
///
/// # Errors
/// The error of the system. No partial file remains.
pub fn store(path: &Path, content: &[u8], if_exists: IfExists) -> io::Result<()> {
    let mut name = OsString::from(".");
    name.push(path.file_name().ok_or(ErrorKind::IsADirectory)?);
    name.push(format!(".{}{PARTIAL_SUFFIX}", std::process::id()));
    let partial = path.with_file_name(name);

    remove_if_present(&partial)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial)?;
    let written = file.write_all(content).and_then(|()| file.sync_all());
    let stored = written.and_then(|()| match if_exists {
        IfExists::Fail => name_exclusively(&partial, path),
        IfExists::Replace => fs::rename(&partial, path),
    });
    drop(file);

    // The temporary name remains after a failure, and after a hard link.
    let removed = remove_if_present(&partial);
    stored?;
    removed?;

    sync_directory_of(path)
}

fn sync_directory_of(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match File::open(directory).and_then(|directory| directory.sync_all()) {
        // Some network file systems cannot sync a directory, and a drop directory cannot be opened.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::PermissionDenied) => Ok(()),
        synced => synced,
    }
}

/// If `name` is a temporary name that [`store`] uses, returns the final name.
#[must_use]
pub fn final_name_of_partial(name: &str) -> Option<&str> {
    let (name, process) = name.strip_prefix('.')?.strip_suffix(PARTIAL_SUFFIX)?.rsplit_once('.')?;
    process.parse::<u32>().is_ok().then_some(name)
}

fn name_exclusively(partial: &Path, path: &Path) -> io::Result<()> {
    match fs::hard_link(partial, path) {
        Ok(()) => Ok(()),
        Err(_) if path.symlink_metadata().is_ok() => Err(ErrorKind::AlreadyExists.into()),
        // FAT and many FUSE file systems have no hard links.
        Err(_) => fs::rename(partial, path),
    }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
