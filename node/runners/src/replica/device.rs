//! The free space and the load of the file system that holds a path.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::stat::{major, minor};

/// A file system with less free space counts as full.
const MIN_FREE_BYTES: u64 = 1 << 20;
/// A disk is nearly full if both less than this and less than a twentieth of it is free.
const LOW_SPACE_BYTES: u64 = 1 << 30;

/// The size of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    free: u64,
    total: u64,
}

impl Space {
    pub fn is_low(self) -> bool {
        self.free < LOW_SPACE_BYTES && self.free < self.total / 20
    }

    /// Whether it has at least twice the room of any disk that is nearly full.
    pub fn is_ample(self) -> bool {
        self.free >= 2 * LOW_SPACE_BYTES
    }
}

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

/// The bytes that a database can still write there, and the size of the file system. `None` if it has no fixed size.
pub(super) fn space(path: &Path) -> Option<Space> {
    let disk = nix::sys::statvfs::statvfs(path).ok().filter(|disk| disk.blocks() > 0)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    Some(Space { free: bytes(disk.blocks_available()), total: bytes(disk.blocks()) })
}

/// The reads and writes of some disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Requests {
    pub completed: u64,
    pub in_flight: u64,
}

/// The requests of the disks below a device; `None` if it is no block device, as with ZFS or NFS.
pub(super) fn requests(device: u64) -> Option<Requests> {
    requests_below(Path::new(&format!("/sys/dev/block/{}:{}", major(device), minor(device))))
}

/// A partition or a logical volume is also slow while another one keeps their disk busy. `device` is its directory in sysfs.
fn requests_below(device: &Path) -> Option<Requests> {
    if device.join("partition").exists() {
        return requests_below(&device.join(".."));
    }

    let lower: Vec<_> = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().collect();
    if !lower.is_empty() {
        let mut sum = Requests::default();
        for entry in lower {
            let requests = requests_below(&entry.path())?;
            sum.completed += requests.completed;
            sum.in_flight += requests.in_flight;
        }
        return Some(sum);
    }

    let counters = fs::read_to_string(device.join("stat")).ok()?;
    let field = |index: usize| counters.split_whitespace().nth(index)?.parse::<u64>().ok();
    Some(Requests { completed: field(0)?.checked_add(field(4)?)?, in_flight: field(8)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reads_and_writes_of_all_disks_below_a_device_are_added() {
        let sys = tempfile::tempdir().unwrap();
        let at = |path: &str| sys.path().join(path);
        for (file, text) in [
            ("sda/stat", "   900 1 2 3    90 4 5 6    3\n"),
            ("sda/sda1/stat", "1 0 0 0 1 0 0 0 1\n"),
            ("sda/sda1/partition", "1\n"),
            ("dm-0/slaves/sdb/stat", "7 0 0 0 2 0 0 0 1\n"),
            ("cut/stat", "1"),
        ] {
            fs::create_dir_all(at(file).parent().unwrap()).unwrap();
            fs::write(at(file), text).unwrap();
        }
        std::os::unix::fs::symlink(at("sda/sda1"), at("dm-0/slaves/sda1")).unwrap();
        let counts = ["sda/sda1", "dm-0", "cut", "absent"].map(|device| requests_below(&at(device)));
        let requests = |completed, in_flight| Some(Requests { completed, in_flight });
        assert_eq!(counts, [requests(990, 3), requests(999, 4), None, None]);
    }
}
