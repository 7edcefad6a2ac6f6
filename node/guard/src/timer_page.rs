//! The timer page: shared memory in which the guard publishes the expiry time of a shim's timer to its inits (LEASES.md R4).
//!
//! The kernel kills a dying process's dependants (by `PR_SET_PDEATHSIG`, or with its PID namespace) only after it has released the
//! process's memory. That takes a lock on each mapped file, including libc. Another process may hold such a lock for its own exec
//! or exit while it waits a long time for a CPU (`docs/decisions/0022`). The shim's timer is therefore only a fallback: shortly
//! before it fires, each init kills its own namespace with `kill(-1, SIGKILL)`, which takes no such lock.

use std::cell::OnceCell;
use std::ffi::c_void;
use std::fmt;
use std::num::NonZeroUsize;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::mman::{MapFlags, MmapAdvise, ProtFlags, madvise, mmap, munmap};
use serde::{Deserialize, Serialize};

use crate::handle::Handle;

/// The time that an init gets to kill its task before it is killed itself, in nanoseconds. This is enough for a real-time process
/// to be scheduled and to send the signals.
pub(crate) const INIT_KILLS_WITHIN_NS: u64 = 5_000_000;
/// The value of a disarmed timer, and of a new page.
const DISARMED_NS: u64 = 0;
/// A time that is in the past on every host.
const PASSED_NS: u64 = 1;
const PAGE_BYTES: usize = 4096;
const FILE_BYTES: i64 = 4096;

/// The guard's writable mapping of the page.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TimerPage {
    file: Handle,
    #[serde(skip)]
    page: OnceCell<Page>,
}

impl TimerPage {
    /// Creates a page for a disarmed timer.
    pub(crate) fn new() -> nix::Result<Self> {
        let file = memfd_create(c"deadline", MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING)?;
        nix::unistd::ftruncate(&file, FILE_BYTES)?;

        // Seal the size, so that the file cannot be truncated while it is mapped.
        let seals = SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_GROW | SealFlag::F_SEAL_SEAL;
        fcntl(&file, FcntlArg::F_ADD_SEALS(seals))?;

        let page = Page::map(file.as_fd(), ProtFlags::PROT_WRITE)?;
        Ok(Self { file: file.into(), page: OnceCell::from(page) })
    }

    /// The memfd that an init maps.
    pub(crate) fn file(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }

    /// Publishes the timer's expiry time, in nanoseconds of `CLOCK_BOOTTIME` (0: disarmed). Returns true if the time moved earlier.
    /// The caller must then wake the inits, which sleep until the time that they last read.
    pub(crate) fn set(&self, boottime_ns: u64) -> bool {
        let Some(page) = self.page() else { return false };

        // The guard is the only writer, so the value cannot change between the load and the store.
        let before_ns = page.timer_ns().load(Ordering::Acquire);
        if before_ns == PASSED_NS {
            return false;
        }
        page.timer_ns().store(boottime_ns, Ordering::Release);

        let is_armed = boottime_ns != DISARMED_NS;
        let was_armed = before_ns != DISARMED_NS;
        is_armed && (!was_armed || boottime_ns < before_ns)
    }

    /// Marks the timer as expired. Later calls of [`Self::set`] have no effect, because killing is irrevocable (R4).
    pub(crate) fn pass(&self) {
        self.set(PASSED_NS);
    }

    /// After an in-place upgrade of the guard, the page is mapped again. If that fails, the inits keep
    /// the last value. If the lease is shortened afterwards, the shim's timer kills them.
    fn page(&self) -> Option<&Page> {
        if self.page.get().is_none() {
            let page = Page::map(self.file.as_fd(), ProtFlags::PROT_WRITE).ok()?;
            // Cannot fail: the cell is empty.
            let _set = self.page.set(page);
        }
        self.page.get()
    }
}

/// A read-only mapping of the page, in an init or its health check process.
#[derive(Debug)]
pub(crate) struct TimerView(Page);

impl TimerView {
    pub(crate) fn map(file: &OwnedFd) -> nix::Result<Self> {
        Page::map(file.as_fd(), ProtFlags::PROT_READ).map(Self)
    }

    /// When the init must kill its task, in nanoseconds of `CLOCK_BOOTTIME`. `None` while the timer is disarmed.
    pub(crate) fn init_kills_at_ns(&self) -> Option<u64> {
        match self.0.timer_ns().load(Ordering::Acquire) {
            DISARMED_NS => None,
            timer_ns => Some(timer_ns.saturating_sub(INIT_KILLS_WITHIN_NS)),
        }
    }
}

/// A mapped page that holds one number.
struct Page(NonNull<c_void>);

impl Page {
    fn map(file: BorrowedFd<'_>, access: ProtFlags) -> nix::Result<Self> {
        let length = NonZeroUsize::new(PAGE_BYTES).ok_or(Errno::EINVAL)?;
        let access = access | ProtFlags::PROT_READ;

        // SAFETY: this creates a new mapping at an address that the kernel chooses, and the file's size is sealed.
        let page = Self(unsafe { mmap(None, length, access, MapFlags::MAP_SHARED, file, 0)? });

        // Forked children do not inherit the mapping, so they never contend for this file's lock.
        // SAFETY: the mapping was created above and belongs to this value.
        unsafe { madvise(page.0, PAGE_BYTES, MmapAdvise::MADV_DONTFORK)? };
        Ok(page)
    }

    fn timer_ns(&self) -> &AtomicU64 {
        // SAFETY: the page is aligned and stays mapped while `self` lives. All processes access it only as an `AtomicU64`.
        unsafe { self.0.cast().as_ref() }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // SAFETY: `map` created the mapping, and no reference to it can outlive `self`.
        let unmapped = unsafe { munmap(self.0, PAGE_BYTES) };
        debug_assert_eq!(unmapped, Ok(()));
    }
}

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Page({})", self.timer_ns().load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn both_sides() -> (TimerPage, TimerView) {
        let page = TimerPage::new().expect("a page can be made");
        let file = page.file().try_clone_to_owned().expect("a descriptor can be doubled");
        let view = TimerView::map(&file).expect("it can be mapped");
        (page, view)
    }

    #[test]
    fn an_init_kills_a_little_before_the_kernels_timer() {
        let (page, view) = both_sides();
        assert_eq!(view.init_kills_at_ns(), None, "nothing is set");
        page.set(1_000_000_000);
        assert_eq!(view.init_kills_at_ns(), Some(1_000_000_000 - INIT_KILLS_WITHIN_NS));
        page.set(0);
        assert_eq!(view.init_kills_at_ns(), None, "it was taken away");
        page.pass();
        page.set(2_000_000_000);
        assert_eq!(view.init_kills_at_ns(), Some(0), "killing is irrevocable");
    }

    #[test]
    fn inits_are_woken_when_the_deadline_moves_earlier() {
        let (page, _view) = both_sides();
        assert!(page.set(1000), "any moment is earlier than none");
        assert!(!page.set(2000));
        assert!(!page.set(2000));
        assert!(page.set(1999));
        assert!(!page.set(0));
    }

    #[test]
    fn after_an_upgrade_the_same_page_is_written() {
        let (page, view) = both_sides();
        let saved = serde_json::to_string(&page).expect("it can be saved");
        let restored: TimerPage = serde_json::from_str(&saved).expect("it can be restored");
        restored.set(7_000_000_000);
        assert_eq!(view.init_kills_at_ns(), Some(7_000_000_000 - INIT_KILLS_WITHIN_NS));
        // Both values own the same descriptor, which is valid only across an exec. Avoid closing it twice.
        std::mem::forget(restored);
    }

    #[test]
    fn a_page_is_unmapped_with_its_holder() {
        let (page, view) = both_sides();
        let inode = format!(" {} ", nix::sys::stat::fstat(page.file()).unwrap().st_ino);
        let is_it = |line: &str| line.contains("memfd:deadline") && line.contains(&inode);
        let mapped = || std::fs::read_to_string("/proc/self/maps").unwrap().lines().any(is_it);
        assert!(mapped());
        drop((page, view));
        assert!(!mapped());
    }
}
