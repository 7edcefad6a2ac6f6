//! The free space and the load of the file system that holds a path.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::stat::{major, minor};

/// A file system with less free space counts as full.
const MIN_FREE_BYTES: u64 = 1 << 20;

/// Whether a database could no longer extend or create a file there.
pub(super) fn is_full(path: &Path) -> bool {
    nix::sys::statvfs::statvfs(path).is_ok_and(|disk| {
        let blocks =
            if nix::unistd::geteuid().is_root() { disk.blocks_free() } else { disk.blocks_available() };
        // A file system without a fixed size or number of inodes reports 0.
        (disk.blocks() > 0 && blocks.saturating_mul(disk.fragment_size()) < MIN_FREE_BYTES)
            || (disk.files() > 0 && disk.files_available() == 0)
    })
}

/// The number of its device.
pub(super) fn of(path: &Path) -> Option<u64> {
    Some(path.metadata().ok()?.dev())
}

/// The number of reads and writes that the disks below a device have completed; `None` if it is no block device, as with ZFS or NFS.
pub(super) fn completed_requests(device: u64) -> Option<u64> {
    requests_below(Path::new(&format!("/sys/dev/block/{}:{}", major(device), minor(device))))
}

/// A partition or a logical volume is also slow while another one keeps their disk busy. `device` is its directory in sysfs.
fn requests_below(device: &Path) -> Option<u64> {
    if device.join("partition").exists() {
        return requests_below(&device.join(".."));
    }
    let lower: Vec<_> = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().collect();
    if !lower.is_empty() {
        return lower.iter().map(|entry| requests_below(&entry.path())).sum();
    }
    let counters = fs::read_to_string(device.join("stat")).ok()?;
    let field = |index: usize| counters.split_whitespace().nth(index)?.parse::<u64>().ok();
    field(0)?.checked_add(field(4)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reads_and_writes_of_all_disks_below_a_device_are_added() {
        let sys = tempfile::tempdir().unwrap();
        let at = |path: &str| sys.path().join(path);
        for (file, text) in [
            ("sda/stat", "   900 1 2 3    90 4 5 6\n"),
            ("sda/sda1/stat", "1 0 0 0 1 0 0 0\n"),
            ("sda/sda1/partition", "1\n"),
            ("dm-0/slaves/sdb/stat", "7 0 0 0 2 0 0 0\n"),
            ("cut/stat", "1"),
        ] {
            fs::create_dir_all(at(file).parent().unwrap()).unwrap();
            fs::write(at(file), text).unwrap();
        }
        std::os::unix::fs::symlink(at("sda/sda1"), at("dm-0/slaves/sda1")).unwrap();
        let counts = ["sda/sda1", "dm-0", "cut", "absent"].map(|device| requests_below(&at(device)));
        assert_eq!(counts, [Some(990), Some(999), None, None]);
    }
}
