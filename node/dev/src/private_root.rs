//! Gives a node its own `/var/lib` and `/run`, so that it runs service files that were written for real hosts.
//!
//! They are directories below the node's own, mounted in a mount namespace that ends with the node's last process.

use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use super::DevError;

/// The directories that each node has for itself.
const PRIVATE: [&str; 2] = ["/var/lib", "/run"];
/// Each node has an empty file system here.
const SHARED_MEMORY: &str = "/dev/shm";

/// The location of a node's private `path`, as the rest of the machine sees it.
pub(super) fn resolve(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}

/// The private directory that would hide `path` from the nodes.
pub(super) fn hiding(path: &Path) -> Option<&'static str> {
    PRIVATE.into_iter().chain([SHARED_MEMORY]).find(|private| path.starts_with(private))
}

/// Creates the empty directories.
pub(super) fn create(root: &Path) -> Result<(), DevError> {
    PRIVATE.into_iter().map(|private| resolve(root, private)).try_for_each(|path| {
        std::fs::create_dir_all(&path).map_err(DevError::io(format!("creating {}", path.display())))
    })
}

/// Mounts them for the calling thread and its future children. Shared memory is private too, because a killed PostgreSQL
/// does not remove its own.
pub(super) fn enter(root: &Path) -> std::io::Result<()> {
    const NONE: Option<&str> = None;
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWIPC)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    for private in PRIVATE {
        mount(Some(&resolve(root, private)), private, NONE, MsFlags::MS_BIND, NONE)?;
    }
    mount(Some("tmpfs"), SHARED_MEMORY, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, NONE)?;
    Ok(())
}
