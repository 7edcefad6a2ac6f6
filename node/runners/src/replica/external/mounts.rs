//! Distinguishes an empty directory from one whose file system is not mounted.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use muster_guard::mount_table;

use super::External;
use crate::replica::backend::Error;
use crate::replica::data_dir::write_durably;

/// The mount point of each directory at its last use, in the state directory.
const RECORD: &str = "mounts.json";
const FSTAB: &str = "/etc/fstab";

/// The mount points in the text of `/etc/fstab`.
fn declared_points(table: &str) -> Vec<PathBuf> {
    let rows = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    let fields = rows.filter_map(|line| line.split_whitespace().nth(1));
    fields.filter(|field| field.starts_with('/')).map(|field| field.replace(r"\040", " ").into()).collect()
}

fn resolve(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

/// Checks that each directory exists, belongs to the user, and is on the file system that `/etc/fstab` names and that it was on
/// before.
pub(super) fn check(external: &External, state: &Path) -> Result<(), Error> {
    // This also triggers automounts, so it precedes the reading of the table.
    let resolved: Vec<_> = external.directories().map(|path| (path, resolve(&path.join(".")))).collect();
    let table = mount_table::read().map_err(Error::io("read", Path::new(mount_table::PATH)))?;
    let mounted: Vec<PathBuf> = table.into_iter().map(|mount| mount.point).collect();
    let declared = declared_points(&String::from_utf8_lossy(&fs::read(FSTAB).unwrap_or_default()));
    let record = state.join(RECORD);
    let before: BTreeMap<PathBuf, PathBuf> =
        fs::read(&record).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
    let mut now = BTreeMap::new();
    for (directory, real) in resolved {
        let refuse =
            |reason: String| Err(Error::Failed(format!("cannot use {}: {reason}", directory.display())));
        let covers = |point: &&PathBuf| real.starts_with(point) || directory.starts_with(point);
        let is_missing = |point: &&PathBuf| point.parent().is_some() && !mounted.contains(&resolve(point));
        if let Some(point) = declared.iter().filter(covers).find(is_missing) {
            return refuse(format!("{} is listed in {FSTAB}, but is not mounted; mount it", point.display()));
        } else if let Some(point) = before.get(directory).filter(is_missing) {
            return refuse(format!(
                "{} is no longer mounted; mount it, or remove {} if you have moved the files",
                point.display(),
                record.display()
            ));
        }
        let remedy = "mount its file system, or create the directory for the task's user";
        match fs::metadata(directory) {
            Ok(found) if found.is_dir() && found.uid() == nix::unistd::geteuid().as_raw() => {}
            Ok(_) => return refuse(format!("it is not a directory that the task's user owns; {remedy}")),
            Err(error) => return refuse(format!("{error}; {remedy}")),
        }
        // The record is JSON, which cannot hold a path that is not UTF-8.
        let point = mounted
            .iter()
            .filter(|point| real.starts_with(point) && point.to_str().is_some())
            .max_by_key(|point| point.as_os_str().len());
        now.extend(point.map(|point| (directory.to_owned(), point.clone())));
    }
    if now == before {
        return Ok(());
    }
    write_durably(&record, &serde_json::to_vec(&now).map_err(|error| Error::Failed(error.to_string()))?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn comments_and_swap_are_not_mount_points() {
        let fstab = "# /dev/a /old ext4\n/dev/b none swap\n\n/dev/c\t/srv/a\\040b/  ext4 defaults\n";
        assert_eq!(declared_points(fstab), [Path::new("/srv/a b")]);
    }

    proptest! {
        #[test]
        fn every_mount_point_is_absolute(table in "[ -~\n\t]{0,200}") {
            prop_assert!(declared_points(&table).iter().all(|path| path.is_absolute()));
        }
    }
}
