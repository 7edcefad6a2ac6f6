//! The `write` probe of a mounted volume. A thread of its holder writes to a file without a name, and publishes the result.
//!
//! Nothing waits for this thread, and it holds no lock, so a write that hangs delays neither V6 nor another part of the holder.
//! The agent measures the time.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use muster_base::{clock, probes};
use muster_core::problem::volume::NEARLY_FULL_PERCENT;
use nix::libc;
use rustix::fs::StatVfsMountFlags;
use serde::{Deserialize, Serialize};

use super::record::{self, Record};

/// The interval at which the counters and flags of the file system are read. A change starts a write at once.
const TICK: Duration = Duration::from_secs(1);
/// The interval between two writes after one has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// One block.
const CONTENT: [u8; 4096] = [0; 4096];

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Written {
    /// It is durable, or the volume is mounted read-only on request.
    Done,
    /// The file system has no free block.
    NoSpace,
    /// The file system has no free inode.
    NoInodes,
    /// The file system has become read-only, or was shut down.
    Refused,
}

/// The state of the probe of one volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteProbe {
    /// The number of the write that is in progress.
    pub pending: Option<u64>,
    /// The latest result, if there is one. A failure appears only when it has been repeated.
    pub result: Option<Written>,
    /// Whether the used share of the inodes has reached [`NEARLY_FULL_PERCENT`].
    pub has_few_inodes: bool,
}

/// The properties of a file system that can be read without I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Condition {
    device: u64,
    is_read_only: bool,
    has_space: bool,
    has_inodes: bool,
    has_few_inodes: bool,
}

impl Condition {
    fn of(root: &Path) -> io::Result<Self> {
        let counts = rustix::fs::statvfs(root)?;
        let used = counts.f_files.saturating_sub(counts.f_favail);
        Ok(Self {
            device: root.metadata()?.dev(),
            is_read_only: counts.f_flag.contains(StatVfsMountFlags::RDONLY),
            has_space: counts.f_bavail > 0,
            // Some file systems below a local volume, such as Btrfs, count no inodes.
            has_inodes: counts.f_favail > 0 || counts.f_files == 0,
            has_few_inodes: counts.f_files > 0
                && used.saturating_mul(100) >= counts.f_files.saturating_mul(NEARLY_FULL_PERCENT),
        })
    }
}

/// Starts the probe of the volume that has just been mounted at `root`.
pub(super) fn start(record: Record, minor: u32, root: &Path) -> io::Result<()> {
    let mounted = Condition::of(root)?;
    let root = root.to_owned();
    let probe = move || run(&record, minor, &root, mounted);
    std::thread::Builder::new().name("probe".to_owned()).spawn(probe).map(drop)
}

fn run(record: &Record, minor: u32, root: &Path, mounted: Condition) {
    // If the file cannot be written, the agent keeps seeing the previous state.
    let publish = |probe: WriteProbe| drop(record::write_json(&record::path(&minor, "probe"), &probe));
    if mounted.is_read_only {
        return publish(WriteProbe { result: Some(Written::Done), ..WriteProbe::default() });
    }

    let mut probe = WriteProbe::default();
    let mut previous_result = None;
    let mut tested_condition = None;
    let mut due = clock::monotonic();
    for round in 0..u64::MAX {
        // XFS refuses even these queries after a shutdown.
        let condition = Condition::of(root).ok();
        if condition.is_some_and(|now| now.device != mounted.device) {
            // The holder has unmounted the volume.
            return;
        }

        let is_due = condition != tested_condition || clock::monotonic() >= due;
        if is_due && record.observe_now().is_ok_and(|seen| !seen.is_suspended) {
            publish(WriteProbe { pending: Some(round), ..probe });
            let result = classify(write(root), condition.is_none_or(|now| now.has_inodes));

            // A failure is published only when it has been repeated.
            if result == Some(Written::Done) || result == previous_result {
                probe.result = result;
            }
            probe.has_few_inodes = condition.is_some_and(|now| now.has_few_inodes);
            publish(probe);

            let pause = if result == Some(Written::Done) { probes::INTERVAL } else { RETRY_PAUSE };
            previous_result = result;
            tested_condition = condition;
            due = clock::monotonic() + pause;
        }
        std::thread::sleep(TICK);
    }
}

/// The file never appears in a directory. The kernel frees it when it is closed, or when the journal is replayed.
fn write(root: &Path) -> io::Result<()> {
    let mut file = File::options().write(true).mode(0o600).custom_flags(libc::O_TMPFILE).open(root)?;
    file.write_all(&CONTENT)?;
    file.sync_all()
}

/// Returns `None` for an error that does not concern the storage, such as a lack of memory or an immutable directory.
fn classify(written: io::Result<()>, has_inodes: bool) -> Option<Written> {
    let Err(error) = written else { return Some(Written::Done) };
    match error.raw_os_error()? {
        libc::ENOSPC if has_inodes => Some(Written::NoSpace),
        libc::ENOSPC => Some(Written::NoInodes),
        libc::EROFS | libc::EIO => Some(Written::Refused),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_leaves_its_directory_unchanged() {
        let root = tempfile::tempdir().unwrap();
        let modified = || root.path().metadata().unwrap().modified().unwrap();
        let (before, written) = (modified(), write(root.path()));
        // Not every file system for temporary files has files without a name.
        assert!(written.err().is_none_or(|error| error.raw_os_error() == Some(libc::EOPNOTSUPP)));
        assert_eq!((modified(), root.path().read_dir().unwrap().count()), (before, 0));
    }

    #[test]
    fn only_errors_of_the_storage_are_failures() {
        let after = |errno, has_inodes| classify(Err(io::Error::from_raw_os_error(errno)), has_inodes);
        assert_eq!(after(libc::ENOSPC, true), Some(Written::NoSpace));
        assert_eq!(after(libc::ENOSPC, false), Some(Written::NoInodes));
        assert_eq!([libc::EROFS, libc::EIO].map(|errno| after(errno, true)), [Some(Written::Refused); 2]);
        assert_eq!([libc::EPERM, libc::ENOMEM].map(|errno| after(errno, true)), [None; 2]);
    }
}
