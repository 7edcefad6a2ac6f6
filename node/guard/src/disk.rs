//! System calls without a safe wrapper for whoever holds a file system for others.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::signal::Signal;

use crate::kernel;

/// Tells a holder that its time is over. Nobody sends it for anything else that a task may run.
pub const LET_GO: Signal = Signal::SIGPWR;

/// `XFS_IOC_GOINGDOWN`, which ext4 and others know as well.
const SHUT_DOWN: libc::Ioctl = libc::_IOR::<u32>(0x58, 125);
/// Not even the journal is written out.
const AT_ONCE: u32 = 2;

/// Shuts a file system down: it accepts no more writes and drops unwritten file data. `root`: something in it.
///
/// Blocks that are dirty in the cache of the block device are still written, so the caller must flush the device next.
///
/// # Errors
/// When its type does not know that.
pub fn shut_down(root: impl AsFd) -> io::Result<()> {
    let how = AT_ONCE;
    // SAFETY: the kernel reads one integer, which outlives the call.
    Errno::result(unsafe { libc::ioctl(root.as_fd().as_raw_fd(), SHUT_DOWN, &raw const how) })?;
    Ok(())
}

/// Writes out all that a file system has in memory.
///
/// # Errors
/// When some of it can't be written.
pub fn write_out(root: impl AsFd) -> io::Result<()> {
    // SAFETY: takes no pointers.
    Errno::result(unsafe { libc::syncfs(root.as_fd().as_raw_fd()) })?;
    Ok(())
}

/// Opens a block device that nobody else uses: while it is mounted, in whatever namespace, the kernel refuses with `EBUSY`.
///
/// # Errors
/// As for any file.
pub fn open_unused(device: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_EXCL).open(device)
}

/// Keeps this process in memory, so that it works while disks don't answer.
pub fn stay_in_memory() {
    kernel::lock_memory();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{as_root, kilobytes};

    #[test]
    fn what_the_kernel_refuses_is_not_taken_for_done() {
        let only_named = OpenOptions::new().read(true).custom_flags(libc::O_PATH).open("/dev/null").unwrap();
        assert!(shut_down(&only_named).is_err() && write_out(&only_named).is_err());
    }

    #[test]
    fn what_is_taken_later_stays_in_memory_too() {
        as_root(|| {
            stay_in_memory();
            let locked = || kilobytes(&std::fs::read_to_string("/proc/self/status").unwrap(), "VmLck:");
            let before = locked();
            let _taken = std::hint::black_box(Vec::<u8>::with_capacity(128 << 20));
            assert!(locked() >= before + 100_000);
        });
    }
}
