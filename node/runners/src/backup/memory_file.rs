//! Files for child processes that must reach no disk.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::sys::memfd::{MFdFlags, memfd_create};

use crate::replica::backend::Error;

/// A file in memory. Processes of the same user can open it until it is dropped.
#[derive(Debug)]
pub struct MemoryFile {
    file: OwnedFd,
    path: PathBuf,
}

impl MemoryFile {
    /// # Errors
    /// If there is no memory, or `/proc` is not mounted.
    pub fn new(content: &[u8]) -> Result<Self, Error> {
        let create = || {
            let mut file = File::from(memfd_create(c"backup", MFdFlags::MFD_CLOEXEC)?);
            file.write_all(content)?;
            // pgBackRest closes inherited descriptors, so the path names this process.
            let path = std::fs::canonicalize("/proc/self")?.join(format!("fd/{}", file.as_raw_fd()));
            io::Result::Ok(Self { file: file.into(), path })
        };
        create().map_err(|error| Error::Failed(format!("cannot create a file in memory: {error}")))
    }

    /// Replaces the content atomically. The path stays the same.
    ///
    /// # Errors
    /// If there is no memory.
    pub fn replace(&mut self, content: &[u8]) -> Result<(), Error> {
        rustix::io::dup3(&Self::new(content)?.file, &mut self.file, rustix::io::DupFlags::CLOEXEC)
            .map_err(|error| Error::Failed(format!("cannot replace a file in memory: {error}")))
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}
