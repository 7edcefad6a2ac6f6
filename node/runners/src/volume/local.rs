//! V18: copies that are plain directories. They have no devices, so attaching one only records it for its mount holders.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use muster_core::volume::local;
use muster_core::volume::report::VolumeReport;
use muster_guard::atomic_file;

use super::protocol::{Allocation, CopyName, Resource, Volume};
use super::record::{self, Record};
use super::{VolumeError, file_system, import, pool, staging};

fn directory(pool: &str, name: &CopyName) -> PathBuf {
    Path::new(&local::root(pool)).join(local::entry(&name.service, &name.cluster, name.number))
}

/// The directory with the files of a volume.
pub(super) fn volume_directory(resource: &Resource, volume: &Volume) -> PathBuf {
    directory(&resource.pool, &resource.name).join(volume.name.as_str())
}

/// The space that is available for the directories of a pool, which need not exist yet.
pub(super) fn free_bytes(pool: &str) -> u64 {
    let root = PathBuf::from(local::root(pool));
    root.ancestors().find_map(|path| file_system::usage(path).ok()).map_or(0, |usage| usage.free_bytes)
}

/// Creates the directories that have never existed, and reports on all of them.
pub(super) fn provide(resource: &Resource) -> Allocation {
    let mut allocation =
        Allocation { name: resource.name.clone(), volumes: Vec::new(), error: None, obstacle: None };
    for volume in resource.allocated_volumes() {
        match provide_volume(resource, volume) {
            Ok(report) => allocation.volumes.push(report),
            Err(error) => allocation.error = Some(pool::message(error)),
        }
    }
    allocation
}

fn provide_volume(resource: &Resource, volume: &Volume) -> Result<VolumeReport, VolumeError> {
    let path = volume_directory(resource, volume);
    if !path.try_exists().map_err(VolumeError::io(path.display()))? {
        // The disk of the pool may not be mounted yet. An empty directory would hide that.
        if volume.is_formatted {
            return Err(VolumeError(format!(
                "{} does not exist; make it available again, or see 'musterctl service restore --help'",
                path.display()
            )));
        }
        create(&path).map_err(VolumeError::io(format_args!("cannot create {}", path.display())))?;
    }

    let content_bytes = resource.is_measured.then(|| import::disk_usage(&path).ok()).flatten();
    Ok(VolumeReport {
        name: volume.name.clone(),
        allocated_bytes: volume.wanted_bytes,
        device_bytes: 0,
        usage: None,
        snapshot: None,
        kept: None,
        content_bytes,
    })
}

/// Only root can enter the parents. The directory itself has the mode of the root of a new file system.
fn create(path: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))?;
    for parent in path.ancestors().skip(1) {
        atomic_file::sync_directory(parent).map_err(|error| error.source)?;
    }
    Ok(())
}

/// Fills a new volume from its import, or gives it to `owner`. The caller must hold the grant of V8.
pub(super) fn format(
    resource: &Resource,
    volume: &Volume,
    owner: Option<&str>,
    log: &dyn Fn(&str),
) -> Result<(), VolumeError> {
    let path = volume_directory(resource, volume);
    let content = file_system::Content::find(volume, owner)?;
    if volume.import.is_some() {
        // An interrupted import has left files.
        staging::delete(&path)?;
        create(&path).map_err(VolumeError::io(format_args!("cannot create {}", path.display())))?;
    }

    content.fill(&path, log)
}

/// Deletes a copy if it is local. Returns false if that is unfinished; the next inspection continues.
pub(super) fn delete(pool: &str, name: &CopyName) -> Result<bool, VolumeError> {
    let path = directory(pool, name);
    if !path.try_exists().map_err(VolumeError::io(path.display()))? {
        return Ok(true);
    }
    staging::delete_for_a_while(vec![path])
}

/// The paths of the pool's directories that belong to none of these copies.
pub(super) fn unknown(pool: &str, known: &[&CopyName]) -> Vec<String> {
    let entries = fs::read_dir(local::root(pool)).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| known.iter().all(|name| directory(pool, name) != *path));
    paths.sort();
    paths.iter().map(|path| path.display().to_string()).collect()
}

pub(super) fn attach(resource: &Resource, agent: &Path) -> Result<(), VolumeError> {
    Record { is_local: true, ..Record::new(resource, agent) }.write()
}

pub(super) fn detach(record: &Record) -> Result<(), VolumeError> {
    record::remove(&record::path(&record.name.service, "json")).map(drop)
}
