//! Safe wrappers for the system calls that the holder of a mounted file system needs.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::signal::Signal;

use crate::kernel;

/// The release signal, which tells a holder to shut down its file system. It has no other use in a task.
pub const RELEASE_SIGNAL: Signal = Signal::SIGPWR;

/// `XFS_IOC_GOINGDOWN`, which ext4 and other file systems also support.
const SHUT_DOWN: libc::Ioctl = libc::_IOR::<u32>(0x58, 125);
/// `XFS_FSOP_GOING_FLAGS_NOLOGFLUSH`: do not flush even the journal.
const AT_ONCE: u32 = 2;

/// Shuts a file system down: it accepts no more writes and drops unwritten file data. `root` is any open file or directory in it.
///
/// Blocks that are dirty in the cache of the block device are still written, so the caller must flush the device next.
///
/// # Errors
/// If the file system does not support the shutdown.
pub fn shut_down(root: impl AsFd) -> io::Result<()> {
    let how = AT_ONCE;
    // SAFETY: the kernel reads one integer, which outlives the call.
    Errno::result(unsafe { libc::ioctl(root.as_fd().as_raw_fd(), SHUT_DOWN, &raw const how) })?;
    Ok(())
}

/// Flushes a file system's cached data to disk (`syncfs`).
///
/// # Errors
/// If any of the data cannot be written.
pub fn write_out(root: impl AsFd) -> io::Result<()> {
    // SAFETY: takes no pointers.
    Errno::result(unsafe { libc::syncfs(root.as_fd().as_raw_fd()) })?;
    Ok(())
}

/// Opens a block device exclusively.
///
/// # Errors
/// `EBUSY` if the device is in use, for example mounted in any namespace; otherwise the errors of `open`.
pub fn open_unused(device: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_EXCL).open(device)
}

/// Locks this process in memory, so that it keeps working while disks are unresponsive.
pub fn stay_in_memory() {
    kernel::lock_memory();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{as_root, kilobytes};

    #[test]
    fn failed_shutdown_and_sync_return_errors() {
        let only_named = OpenOptions::new().read(true).custom_flags(libc::O_PATH).open("/dev/null").unwrap();
        assert!(shut_down(&only_named).is_err() && write_out(&only_named).is_err());
    }

    #[test]
    fn later_allocations_are_locked_in_memory() {
        as_root(|| {
            stay_in_memory();
            let locked = || kilobytes(&std::fs::read_to_string("/proc/self/status").unwrap(), "VmLck:");
            let before = locked();
            let _taken = std::hint::black_box(Vec::<u8>::with_capacity(128 << 20));
            assert!(locked() >= before + 100_000);
        });
    }
}
