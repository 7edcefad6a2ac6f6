//! Moves the WAL of a stopped server to the place that the service file names.
//!
//! The files are first linked or copied. One exchange then replaces `pg_wal`, so the data directory has its whole WAL at every
//! moment.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::{Layout, remove_file};
use crate::replica::backend::Error;
use crate::replica::data_dir::{is_empty, remove, sync_directory};
use crate::replica::external::{self, wal_entry};
use crate::replica::log_line;

/// The other side of the exchange: the new place before it, and the previous one after it.
fn spare(layout: &Layout) -> PathBuf {
    layout.state.join("pg_wal.spare")
}

/// Whether PostgreSQL keeps a file of this name in `pg_wal`. A mount point also has other files.
fn is_wal_file(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    ["archive_status", "summaries"].contains(&&*name)
        || name.ends_with(".history")
        || name.get(..24).is_some_and(|segment| segment.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Checks that the WAL is present and can be moved.
pub(super) fn check(layout: &Layout) -> Result<(), Error> {
    let wal = layout.wal();
    let has_files =
        fs::read_dir(&wal).is_ok_and(|all| all.flatten().any(|file| is_wal_file(&file.file_name())));
    if !has_files && let Ok(target) = fs::read_link(&wal) {
        return Err(Error::Failed(format!(
            "the WAL in {} is missing; mount its file system, or run 'musterctl service reinit' if it is lost",
            target.display()
        )));
    }

    let device = |path: &Path| fs::symlink_metadata(path).map(|found| found.dev()).ok();
    if layout.external.wal.is_some() && !wal.is_symlink() && device(&wal) != device(&layout.data) {
        return Err(Error::Failed(format!(
            "{} is missing or a mount point; mount it at the path in wal, and replace it with a symbolic link",
            wal.display()
        )));
    }
    Ok(())
}

/// Moves the WAL if it is elsewhere. Without the key `wal`, a link that Muster has not created is left alone.
pub(super) async fn place(layout: &Layout, version: u32) -> Result<(), Error> {
    check(layout)?;
    clear_spare(layout).await?;
    let wal = layout.wal();
    let spare = spare(layout);
    let name = wal_entry(version);
    let present = fs::read_link(&wal).ok();
    let wanted = layout.external.wal.as_ref().map(|path| path.join(&name));
    if present == wanted || wanted.is_none() && present.is_some_and(|target| !target.ends_with(&name)) {
        return Ok(());
    }
    if let Some(target) = &wanted {
        let is_same =
            fs::canonicalize(target).is_ok_and(|real| fs::canonicalize(&wal).is_ok_and(|own| own == real));
        if !is_same && !is_empty(target).map_err(Error::io("read", target))? {
            return Err(Error::Failed(format!(
                "{} has the WAL of another data directory; move it away, or change wal",
                target.display()
            )));
        }
        symlink(target, &spare)
            .and_then(|()| sync_directory(&layout.state))
            .map_err(Error::io("link", &spare))?;
        external::create(target)?;
        if is_same {
            return exchange(layout).await;
        }
    } else {
        external::create(&spare)?;
    }
    log_line(format_args!("moving the WAL to {}", wanted.as_ref().unwrap_or(&wal).display()));
    if let Err(error) = duplicate(&wal, &spare, !wal.is_symlink()) {
        clear_spare(layout).await?;
        return Err(Error::io("move", &wal)(error));
    }
    exchange(layout).await
}

async fn exchange(layout: &Layout) -> Result<(), Error> {
    let wal = layout.wal();
    renameat_with(CWD, spare(layout), CWD, &wal, RenameFlags::EXCHANGE)
        .map_err(io::Error::from)
        .and_then(|()| sync_directory(&layout.data))
        .and_then(|()| sync_directory(&layout.state))
        .map_err(Error::io("replace", &wal))?;
    clear_spare(layout).await
}

/// Links files, or copies them to another file system.
fn duplicate(from: &Path, to: &Path, takes_all: bool) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let source = entry.path();
        let target = to.join(entry.file_name());
        if !takes_all && !is_wal_file(&entry.file_name()) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::create_dir(&target)?;
            fs::set_permissions(&target, entry.metadata()?.permissions())?;
            duplicate(&source, &target, true)?;
        } else if fs::hard_link(&source, &target).is_err() {
            fs::copy(&source, &target)?;
            File::open(&target)?.sync_all()?;
        }
    }
    sync_directory(to)
}

/// Deletes the unfinished new WAL or the superseded one. The data directory's own WAL is known to be present.
async fn clear_spare(layout: &Layout) -> Result<(), Error> {
    let spare = spare(layout);
    let Ok(target) = fs::read_link(&spare) else { return remove(&spare).await };
    let wal = layout.wal();
    let target = layout.data.join(target);
    let own = fs::canonicalize(&wal).map_err(Error::io("read", &wal))?;
    if fs::canonicalize(&target).is_ok_and(|real| real != own) {
        let is_entry = external::major_version(&layout.data)
            .is_some_and(|version| target.ends_with(wal_entry(version)))
            && !own.starts_with(&target);
        for entry in fs::read_dir(&target).map_err(Error::io("read", &target))?.flatten() {
            match (is_entry || is_wal_file(&entry.file_name()), entry.path()) {
                (false, _) => {}
                (true, path) if path.is_dir() => remove(&path).await?,
                (true, path) => remove_file(&path)?,
            }
        }
        if is_entry {
            remove(&target).await?;
        }
    }
    remove_file(&spare)?;
    sync_directory(&layout.state).map_err(Error::io("write", &layout.state))
}
