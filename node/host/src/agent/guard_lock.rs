//! Proves that an earlier guard has exited (LEASES.md R26).
//!
//! A guard holds a flock on `guard.lock` for as long as it runs. The agent writes into that file which guard holds it, together
//! with the kernel's boot ID and the file's own device and inode numbers. If all of these still match while another guard
//! runs, that guard has taken the very same lock. A copy of the file has another inode or belongs to another kernel.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_base::blocking;
use muster_core::id::BootId;

const KERNEL_BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The timeout for accessing the file, so that a hung disk does not block the session.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);
/// More than the length of any record.
const MAX_RECORD_BYTES: u64 = 256;

/// The guard's lock file in the data directory.
pub(super) struct GuardLock(PathBuf);

impl GuardLock {
    pub(super) fn in_directory(data_dir: &Path) -> Self {
        Self(data_dir.join("guard.lock"))
    }

    /// Records the running guard. The record is valid only in this kernel boot, so it needs no fsync. Without it, the
    /// guard's exit cannot be proven, which is safe.
    pub(super) async fn record_holder(&self, guard: BootId) {
        if let Err(error) = self.access(move |path, kernel| write(path, kernel, guard)).await {
            tracing::debug!(%error, "cannot record the guard in its lock file");
        }
    }

    /// Whether `guard` held this file in this kernel boot. If another guard runs now, `guard` has exited.
    pub(super) async fn was_held_by(&self, guard: BootId) -> bool {
        self.access(move |path, kernel| matches(path, kernel, guard)).await.unwrap_or(false)
    }

    async fn access<T: Send + 'static>(
        &self,
        action: impl FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let path = self.0.clone();
        let work = blocking::run(move || action(&path, fs::read_to_string(KERNEL_BOOT_ID)?.trim()));
        tokio::time::timeout(DISK_TIMEOUT, work).await?.map_err(|_| io::ErrorKind::Interrupted)?
    }
}

fn record(file: &File, kernel: &str, guard: BootId) -> io::Result<String> {
    let metadata = file.metadata()?;
    Ok(format!("guard {} kernel {kernel} device {} inode {}\n", guard.0, metadata.dev(), metadata.ino()))
}

fn write(path: &Path, kernel: &str, guard: BootId) -> io::Result<()> {
    let file = OpenOptions::new().write(true).truncate(true).open(path)?;
    file.write_all_at(record(&file, kernel, guard)?.as_bytes(), 0)
}

fn matches(path: &Path, kernel: &str, guard: BootId) -> io::Result<bool> {
    let file = File::open(path)?;
    let mut found = String::new();
    (&file).take(MAX_RECORD_BYTES).read_to_string(&mut found)?;
    Ok(!kernel.is_empty() && found == record(&file, kernel, guard)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_copy_nor_another_kernel_boot_is_proof() {
        let directory = tempfile::tempdir().unwrap();
        let (lock, copy) = (directory.path().join("guard.lock"), directory.path().join("copy"));
        File::create(&lock).unwrap();
        assert!(!matches(&lock, "a", BootId(1)).unwrap(), "an older agent recorded nothing");
        write(&lock, "a", BootId(1)).unwrap();
        assert!(matches(&lock, "a", BootId(1)).unwrap());
        assert!(!matches(&lock, "a", BootId(2)).unwrap());
        assert!(!matches(&lock, "b", BootId(1)).unwrap());
        fs::copy(&lock, &copy).unwrap();
        assert!(!matches(&copy, "a", BootId(1)).unwrap());
    }
}
