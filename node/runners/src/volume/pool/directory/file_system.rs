//! The file system below a directory pool. The directory need not exist yet.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use muster_guard::mount_table::{self, Mount};

use crate::volume::VolumeError;

/// The host keeps this fraction of the file system for itself, up to [`MAX_RESERVE_BYTES`].
const RESERVE_DIVISOR: u64 = 10;
const MAX_RESERVE_BYTES: u64 = 4 << 30;

/// Checks that the file system overwrites preallocated space in place, and passes flushes to the disk.
pub(super) fn check(pool: &Path) -> Result<(), VolumeError> {
    let path = existing(pool);
    let device = std::fs::metadata(path).map_err(VolumeError::io(path.display()))?.dev();
    let number = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let mounts = mount_table::read().map_err(VolumeError::io(mount_table::PATH))?;
    objection(&mounts, &number).map_or(Ok(()), |why| {
        Err(VolumeError(format!(
            "the pool {} {why}; set volumes.pool to a directory on another ext4 or XFS file system, or to an LVM \
             volume group",
            pool.display()
        )))
    })
}

/// Returns the free space without the host's reserve.
pub(super) fn free_bytes(pool: &Path) -> Result<u64, VolumeError> {
    let path = existing(pool);
    let space = rustix::fs::statvfs(path).map_err(|errno| VolumeError::io(path.display())(errno.into()))?;
    let reserve = (space.f_blocks.saturating_mul(space.f_frsize) / RESERVE_DIVISOR).min(MAX_RESERVE_BYTES);
    Ok(space.f_bavail.saturating_mul(space.f_frsize).saturating_sub(reserve))
}

fn existing(pool: &Path) -> &Path {
    pool.ancestors().find(|path| path.exists()).unwrap_or(pool)
}

/// Returns the reason why the file system with this device number is unsuitable.
fn objection(mounts: &[Mount], number: &str) -> Option<String> {
    let mount = mounts.iter().find(|mount| mount.device == number);
    let (kind, options) = mount.map_or(("", ""), |mount| (mount.kind.as_str(), mount.super_options.as_str()));
    if !["ext4", "xfs"].contains(&kind) {
        // The subvolumes of Btrfs have device numbers of their own.
        let kind = if kind.is_empty() { "a file system" } else { kind };
        return Some(format!("is on {kind}, which does not guarantee preallocated space and direct I/O"));
    }
    options.split(',').find_map(|option| {
        let effect = match option {
            "ro" => "is read-only",
            "nobarrier" | "barrier=0" => "does not flush the disk's cache",
            "data=journal" => "does not support direct I/O",
            _ => return None,
        };
        Some(format!("is on a file system that {effect} (mount option {option})"))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn only_ext4_and_xfs_with_flushes_are_accepted(
            path in "/[!-~]{0,12}( shared:1)?",
            kind in "ext4|xfs|btrfs|zfs|nfs4|tmpfs",
            option in "errors=remount-ro|nobarrier|data=journal|data=ordered",
        ) {
            let mounts = format!("1 0 8:10 / / rw - ext4 /dev/a rw\n2 1 8:1 / {path} rw - {kind} /dev/b rw,{option}\n");
            let mounts = mount_table::parse(mounts.as_bytes());
            let is_safe = ["ext4", "xfs"].contains(&kind.as_str()) && !["nobarrier", "data=journal"].contains(&option.as_str());
            prop_assert_eq!(objection(&mounts, "8:1").is_none(), is_safe);
            prop_assert!(objection(&mounts, "0:40").is_some());
        }
    }
}
