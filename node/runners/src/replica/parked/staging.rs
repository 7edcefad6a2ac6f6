//! The directory that a restore job or a restore test fills, beside data that may be in use.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::time::Timestamp;

use super::{Parked, RECEIPT, Receipt};
use crate::replica::backend::Error;
use crate::replica::data_dir::{self, read_anchor, remove, write_durably};
use crate::replica::external::{self, External};
use crate::replica::{device, log_line, process};
use crate::task_clock::{self, sleep};

/// The free space that is left to the running database on each disk, unless that is more than a tenth of the disk.
const RESERVE_BYTES: u64 = 256 << 20;
/// The pause between two measurements of the free space, and between two attempts to take the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the runner may take to delete the files of an earlier attempt.
const LOCK_TIME: Duration = Duration::from_secs(300);
/// The time limit for writing the restored data to the disks.
const SYNC_TIME: Duration = Duration::from_secs(3600);

/// Unfinished data. If it is dropped, the next attempt or the runner deletes it.
pub(crate) struct Staging {
    parked: Parked,
    set: String,
    external: External,
    _lock: File,
}

/// The free space beyond the reserve.
fn usable_bytes(path: &Path) -> Option<u64> {
    // A file system without a fixed size reports no blocks.
    let disk = nix::sys::statvfs::statvfs(path).ok().filter(|disk| disk.blocks() > 0)?;
    let free = disk.blocks_available().saturating_mul(disk.fragment_size());
    let total = disk.blocks().saturating_mul(disk.fragment_size());
    let reserve = RESERVE_BYTES.min(total / 10);
    Some(free.saturating_sub(reserve))
}

impl Staging {
    /// Provides empty directories for the data of a set, or for [`super::TEST`].
    pub async fn begin(data: &Path, set: &str, external: External) -> Result<Self, Error> {
        let parked = Parked::of(data, set);
        let is_in_use = data_dir::owner(data).ok().flatten().is_some_and(|owner| owner.set == set);
        if is_in_use || parked.was_used()? {
            let cause = format!("the result of this restore was already used in {}", data.display());
            return Err(Error::Failed(format!("{cause}; start another restore")));
        }

        // The runner holds the lock while it deletes the files of an earlier attempt.
        let deadline = task_clock::now() + LOCK_TIME;
        loop {
            match parked.delete(&external).await {
                Err(Error::Pending(_)) if task_clock::now() < deadline => sleep(POLL_INTERVAL).await,
                result => break result?,
            }
        }

        fs::DirBuilder::new().recursive(true).mode(0o700).create(&parked.0).map_err(|error| {
            let remedy = "the task's user must own the parent of the data directory";
            Error::Failed(format!("cannot create {}: {error}; {remedy}", parked.0.display()))
        })?;
        let this = Self { _lock: parked.lock()?, parked, set: set.to_owned(), external };
        if let Err(error) = this.create_directories() {
            this.discard().await;
            return Err(error);
        }
        Ok(this)
    }

    fn create_directories(&self) -> Result<(), Error> {
        external::create(&self.work())?;
        self.external.prepare(&self.work())?;
        self.places().try_for_each(|place| external::create(&place))
    }

    /// The directory that becomes the data directory.
    pub fn data(&self) -> PathBuf {
        self.parked.data()
    }

    /// A directory for temporary files.
    pub fn work(&self) -> PathBuf {
        self.parked.0.join("work")
    }

    /// The location of a tablespace that belongs in a declared directory.
    pub fn tablespace(&self, directory: &Path) -> PathBuf {
        external::aside(directory, &self.parked.0)
    }

    /// The directories that receive the data.
    fn places(&self) -> impl Iterator<Item = PathBuf> {
        let tablespaces = self.external.tablespaces.iter().map(|directory| self.tablespace(directory));
        std::iter::once(self.data()).chain(tablespaces)
    }

    /// Removes the data that was restored so far.
    pub async fn clear(&self) -> Result<(), Error> {
        for place in self.places() {
            remove(&place).await?;
        }
        self.create_directories()
    }

    /// The cause and the remedy, if all disks together cannot hold data of this size.
    pub fn lack_of_space(&self, bytes: u64) -> Option<String> {
        // Several places may share a disk, which counts once.
        let mut usable_by_device = BTreeMap::new();
        for place in self.places() {
            usable_by_device.insert(device::of(&place)?, usable_bytes(&place)?);
        }

        let free = usable_by_device.into_values().fold(0, u64::saturating_add);
        if free >= bytes {
            return None;
        }
        Some(format!(
            "there is too little space in {}: the restore needs {} MiB, and {} MiB are available; free some space",
            self.parked.0.parent().unwrap_or(&self.parked.0).display(),
            bytes.div_ceil(1 << 20),
            free >> 20
        ))
    }

    /// Cancels the work with [`Error::Full`] before it fills a disk.
    pub async fn watch_space<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let shortage = async {
            loop {
                sleep(POLL_INTERVAL).await;
                let is_short = |place: &PathBuf| usable_bytes(place) == Some(0);
                if let Some(place) = self.places().find(is_short) {
                    return place;
                }
            }
        };
        tokio::select! {
            result = work => result,
            place = shortage => Err(Error::Full(format!(
                "there is too little space in {}: the restore was stopped before it filled the disk; free some space",
                place.display()
            ))),
        }
    }

    /// Makes the data durable, and then available to the runner. `point` is the time of the data.
    pub async fn complete(self, point: Timestamp) -> Result<(), Error> {
        remove(&self.work()).await?;
        let mut sync = process::command("sync");
        process::run(sync.arg("--file-system").args(self.places()), SYNC_TIME).await?.success("sync")?;

        let receipt = Receipt { set: self.set.clone(), anchor: read_anchor(&self.data()), point };
        let json = serde_json::to_vec(&receipt).map_err(|error| Error::Failed(error.to_string()))?;
        write_durably(&self.parked.0.join(RECEIPT), &json)
    }

    /// Deletes everything. A failure is logged.
    pub async fn discard(self) {
        self.parked.remove(&self.external).await.unwrap_or_else(log_line);
    }
}
