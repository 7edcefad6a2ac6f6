//! Disk space that is set aside for the Raft log, so that the cluster can still move services when the disk is full.
//!
//! The reserve is a file with allocated blocks and no content. It shrinks in small steps just before the log writes, because
//! the program that has filled the disk may take all space that becomes free.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{FallocateFlags, fallocate};

use crate::directory::free_bytes;

/// The size of a complete reserve: thousands of log entries, or 128 if each step is lost to another program.
const BYTES: u32 = 8 << 20;
/// The space that must be free in addition to a write, for record headers, metadata and writes that are still queued.
const MARGIN_BYTES: u64 = 64 << 10;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
const FILE: &str = "reserve";

/// The reserve in one directory. All of its state is in the file.
#[derive(Clone, Debug)]
pub struct Reserve {
    directory: PathBuf,
}

impl Reserve {
    /// Names the reserve in `directory` without creating it.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned() }
    }

    /// Allocates the whole reserve if at least twice its size is free. Returns whether the disk is too full for that.
    ///
    /// # Errors
    /// If the file cannot be created, or the file system cannot allocate space in advance.
    pub fn replenish(&self) -> io::Result<bool> {
        let file = self.open(true)?;
        // A copy of the data directory may have a sparse file of the same length.
        if file.metadata()?.blocks() * BLOCK_BYTES >= u64::from(BYTES) {
            return Ok(false);
        }
        if free_bytes(&self.directory).map_err(|error| error.source)? < 2 * u64::from(BYTES) {
            return Ok(true);
        }
        fallocate(&file, FallocateFlags::empty(), 0, BYTES.into())?;
        Ok(false)
    }

    /// Releases the part of the reserve that a write of `bytes` needs. If that fails, the write itself reports the full disk.
    pub fn make_room(&self, bytes: u64) {
        let Ok(free) = free_bytes(&self.directory) else { return };
        let missing = (bytes + MARGIN_BYTES).saturating_sub(free);
        if missing == 0 {
            return;
        }
        let released =
            self.open(false).and_then(|file| file.set_len(file.metadata()?.len().saturating_sub(missing)));
        if let Err(error) = released {
            tracing::debug!(%error, "cannot release reserved disk space");
        }
    }

    fn open(&self, create: bool) -> io::Result<File> {
        File::options().write(true).create(create).truncate(false).mode(0o600).open(self.directory.join(FILE))
    }
}
