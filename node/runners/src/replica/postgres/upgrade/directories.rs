//! The directory that an instance does not run: the old one after an upgrade, the new one before it or after a rollback. Every
//! operation first proves whose data it is, and can be repeated after a crash.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use muster_core::promotion::upgrade::UpgradeOrder;
use nix::unistd::{AccessFlags, access};

use crate::replica::backend::Error;
use crate::replica::data_dir::{self, is_empty, remove, rename_durably, write_durably};
use crate::replica::postgres::{Layout, adopt, lock_file};
use crate::replica::{external, log_line};

/// The file that remains in the old data directory. A restored cluster or an outdated service file would otherwise find the
/// directory empty, and create a new database in it (P1).
const NOTICE: (&str, &str) =
    ("UPGRADED", "'musterctl service upgrade' has moved this database to another directory.\n");

/// Names the set whose data was converted into the directory, and the new major version.
fn marker(target: &Layout) -> PathBuf {
    target.state.join("converted-from")
}

/// The path itself or its closest ancestor that exists.
pub(super) fn existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(path)
}

/// Checks that the data of the new version can be created without replacing anything.
pub(super) fn check_vacant(target: &Layout, version: u32) -> Result<(), Error> {
    let refuse =
        |reason: String| Err(Error::Failed(format!("cannot use {}: {reason}", target.data.display())));
    let parent = existing(target.data.parent().unwrap_or(&target.data));
    if access(parent, AccessFlags::W_OK).is_err() {
        return refuse(format!(
            "{} cannot write to {}; create the parent directory for that user",
            target.user,
            parent.display()
        ));
    }
    for path in [&target.data, &target.state] {
        if !is_empty(path).map_err(Error::io("read", path))? {
            return refuse(format!(
                "{} is not empty; move it away, or choose another directory with --data",
                path.display()
            ));
        }
    }
    let device = fs::metadata(parent).map_err(Error::io("read", parent))?.dev();
    if fs::symlink_metadata(&target.data).is_ok_and(|own| !own.is_dir() || own.dev() != device) {
        return refuse("it is a mount point or a symbolic link; use a subdirectory".to_owned());
    }
    for directory in target.external.directories() {
        if let Some(name) = external::entries(directory, version)?.first() {
            return refuse(format!("{} exists; move it away", directory.join(name).display()));
        }
    }
    adopt::check_autostart(&target.data)
}

/// Records that everything which appears in the vacant directory is a conversion of this set.
pub(super) fn reserve(target: &Layout, set: &str, version: u32) -> Result<(), Error> {
    check_vacant(target, version)?;
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&target.state);
    let synced =
        created.and_then(|()| target.state.ancestors().take(3).try_for_each(data_dir::sync_directory));
    synced.map_err(Error::io("create", &target.state))?;
    write_durably(&marker(target), format!("{version} {set}").as_bytes())
}

/// Deletes a conversion of this set's data, unless an instance has ever started on it.
pub(super) async fn discard(target: &Layout, set: &str) -> Result<(), Error> {
    let text = fs::read_to_string(marker(target)).unwrap_or_default();
    let version = text
        .split_once(' ')
        .filter(|(_, source)| *source == set)
        .and_then(|(version, _)| version.parse().ok());
    let Some(version) = version else { return Ok(()) };
    if data_dir::owner(&target.data)?.is_some_and(|owner| owner.was_started) {
        return Ok(());
    }
    log_line(format_args!("removing the unused conversion in {}", target.data.display()));
    remove_data(target, Some(version)).await?;
    remove(&target.state).await
}

/// Checks that the old version could be started again.
pub(super) fn check_kept(old: &Layout, set: &str) -> Result<(), Error> {
    let program = Path::new(old.spec.programs.directory()).join("postgres");
    let is_kept = data_dir::owner(&old.data)?.is_some_and(|owner| owner.set == set && !owner.is_partial);
    if !is_kept || external::major_version(&old.data).is_none() {
        Err(Error::Failed(format!("{} does not hold the old data", old.data.display())))
    } else if !program.exists() {
        Err(Error::Failed(format!("{} is missing; install the old version again", program.display())))
    } else {
        Ok(())
    }
}

/// Deletes the data of the old version.
pub(super) async fn delete(old: &Layout, set: &str) -> Result<(), Error> {
    if data_dir::owner(&old.data)?.is_none_or(|owner| owner.set != set) {
        return Ok(());
    }
    log_line(format_args!("removing the data of the old version in {}", old.data.display()));
    remove_data(old, external::major_version(&old.data)).await?;
    external::create(&old.data)?;
    write_durably(&old.data.join(NOTICE.0), NOTICE.1.as_bytes())?;
    remove(&old.state).await
}

/// Leaves the state directory, which is the proof for the next attempt after a crash.
async fn remove_data(layout: &Layout, version: Option<u32>) -> Result<(), Error> {
    lock_file::release(&layout.data).await?;
    if let Some(version) = version {
        layout.external.remove_version(version).await?;
    }
    remove(&layout.data).await
}

/// Renames the data of the new version after a rollback. Muster never deletes it.
pub(super) async fn set_aside(new: &Layout, order: &UpgradeOrder) -> Result<(), Error> {
    let has_data = !is_empty(&new.data).map_err(Error::io("read", &new.data))?;
    if data_dir::owner(&new.data)?.map_or(has_data, |owner| owner.set != order.other_set) {
        return Ok(());
    }
    let kept = PathBuf::from(format!("{}.abandoned-{}", new.data.display(), order.request));
    if has_data {
        rename_durably(&new.data, &kept).map_err(Error::io("rename", &new.data))?;
        log_line(format_args!("the data of the new version is kept in {}", kept.display()));
    }
    new.external.set_aside(&kept)?;
    remove(&new.state).await
}
