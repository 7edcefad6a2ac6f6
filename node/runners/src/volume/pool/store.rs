//! The operations in which the two kinds of pool differ.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;

use muster_base::clock;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tokio::time::Instant;

use super::Disks;
use super::directory::Directory;
use super::lvm::VolumeGroup;
use super::name::Part;
use crate::volume::VolumeError;

/// Serialises the changes to all pools of the host.
const LOCK_FILE: &str = "/run/muster-pool.lock";
const LOCK_RETRY: Duration = Duration::from_millis(10);
/// The unit in which a snapshot saves overwritten data.
pub(super) const CHUNK_BYTES: u64 = 32 << 10;

/// The size of a file or logical volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::volume) struct Extent {
    /// The space that it takes.
    pub reserved: u64,
    /// The size without the end that has yet to be zeroed.
    pub usable: u64,
}

/// The entries of a pool that have Muster's prefix, by name.
pub(in crate::volume) type Entries = BTreeMap<String, Extent>;

/// The state of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::volume) struct SnapshotState {
    /// Its block device; `None` if it has run out of space or is incomplete.
    pub device: Option<PathBuf>,
    /// Whether it is open or mounted.
    pub is_open: bool,
}

/// A pool. Callers hold the [`lock`] while they change it; `open`, `refresh` and `close` take it themselves if they need it.
pub(in crate::volume) trait Store {
    /// Checks that it is safe to store copies here.
    fn check(&self) -> Result<(), VolumeError>;
    fn list(&self) -> Result<Entries, VolumeError>;
    /// Returns the space that Muster may still allocate.
    fn free_bytes(&self) -> Result<u64, VolumeError>;
    /// Returns the largest logical sector size of its disks, if it can be determined.
    fn sector_bytes(&self) -> Option<u32>;
    /// Returns the path of a part's file or logical volume.
    fn path(&self, part: &Part) -> PathBuf;
    /// Makes an existing part accessible, and returns its path.
    fn activate(&self, part: &Part) -> Result<PathBuf, VolumeError>;
    /// Creates or extends a part, whose new space reads as zeros. Returns false if that is unfinished at the deadline.
    fn allocate(&self, part: &Part, bytes: u64, deadline: Instant) -> Result<bool, VolumeError>;
    /// Gives a complete part its final name, durably.
    fn publish(&self, part: &Part) -> Result<(), VolumeError>;
    /// Deletes an existing part. Fails if it is in use.
    fn delete(&self, part: &Part) -> Result<(), VolumeError>;
    /// Returns the short text that is stored with a part.
    fn note(&self, part: &Part) -> Result<Option<String>, VolumeError>;
    fn set_note(&self, part: &Part, note: &str) -> Result<(), VolumeError>;
    fn open(&self, data: &Part) -> Result<Disks, VolumeError>;
    /// Gives the block devices of a volume their present sizes, if it is open.
    fn refresh(&self, data: &Part) -> Result<(), VolumeError>;
    fn close(&self, data: &Part) -> Result<(), VolumeError>;
    /// Takes a writable snapshot of an open volume, with `bytes` of space for the differences. Returns its block device.
    fn take_snapshot(&self, snapshot: &Part, bytes: u64) -> Result<PathBuf, VolumeError>;
    fn snapshot_state(&self, snapshot: &Part) -> Result<SnapshotState, VolumeError>;
}

/// Returns the pool at the location from `agent.toml`.
pub(in crate::volume) fn at(pool: &str) -> Box<dyn Store> {
    if is_directory(pool) { Box::new(Directory::new(pool.into())) } else { Box::new(VolumeGroup::new(pool)) }
}

pub(super) fn is_directory(pool: &str) -> bool {
    pool.contains('/')
}

/// Returns the logical sector size of a block device. A partition has that of its disk.
pub(super) fn sector_bytes_of(major: u32, minor: u32) -> Option<u32> {
    let read =
        |queue| std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/{queue}/logical_block_size"));
    read("queue").or_else(|_| read("../queue")).ok()?.trim().parse().ok()
}

/// Returns the entries whose names are valid.
pub(in crate::volume) fn parts(entries: &Entries) -> impl Iterator<Item = Part> {
    entries.keys().filter_map(|name| Part::parse(name))
}

/// Waits for the lock, which is held until the file is closed.
pub(in crate::volume) fn lock() -> Result<File, VolumeError> {
    lock_within(Duration::MAX)
}

/// Waits for the lock for a limited time.
pub(in crate::volume) fn lock_within(limit: Duration) -> Result<File, VolumeError> {
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(LOCK_FILE);
    let file = file.map_err(VolumeError::io(LOCK_FILE))?;
    let start = clock::monotonic();
    loop {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            Err(Errno::WOULDBLOCK) if start.elapsed() < limit => std::thread::sleep(LOCK_RETRY),
            Err(errno) => return Err(VolumeError::io(LOCK_FILE)(errno.into())),
        }
    }
}
