//! What inits know of their shim's timer, by which the kernel kills it: a page that they share with the guard (LEASES.md R4).
//!
//! The kernel kills what hangs on a process only after that process has let go of its memory. For that it takes a lock
//! of each file that the process maps, libc's among them, and whoever holds one of these for an exec or an
//! exit of its own may wait long for a processor (`docs/decisions/0022`). So the death of a shim, which the kernel's timer
//! brings, is the last resort: a little earlier each init kills its namespace itself, which takes no such lock.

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

/// How long an init has for killing what it holds before it is killed itself, in nanoseconds: enough for one with real-time
/// priority to get its turn and to send the signals.
pub(crate) const INIT_KILLS_WITHIN_NS: u64 = 5_000_000;
/// A value that has passed on every host.
const PASSED_NS: u64 = 1;
const PAGE_BYTES: usize = 4096;
const FILE_BYTES: i64 = 4096;

/// The guard's side: it writes what the timer is set to.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TimerPage {
    file: Handle,
    #[serde(skip)]
    page: OnceCell<Page>,
}

impl TimerPage {
    /// Of a timer that is not set.
    pub(crate) fn new() -> nix::Result<Self> {
        let file = memfd_create(c"deadline", MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING)?;
        nix::unistd::ftruncate(&file, FILE_BYTES)?;
        // Nobody can take the page away from those who map it.
        let seals = SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_GROW | SealFlag::F_SEAL_SEAL;
        fcntl(&file, FcntlArg::F_ADD_SEALS(seals))?;
        let page = OnceCell::from(Page::map(file.as_fd(), ProtFlags::PROT_WRITE)?);
        Ok(Self { file: file.into(), page })
    }

    /// What an init maps.
    pub(crate) fn file(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }

    /// Notes what the timer is set to, as `CLOCK_BOOTTIME` in nanoseconds (0: it is not set). True when that is earlier than
    /// it was: then the inits have to be woken, because they sleep until the moment that they know.
    pub(crate) fn set(&self, boottime_ns: u64) -> bool {
        let Some(page) = self.page() else { return false };
        // This guard alone writes it, so nothing changes between the two.
        let before_ns = page.timer_ns().load(Ordering::Acquire);
        if before_ns == PASSED_NS {
            return false;
        }
        page.timer_ns().store(boottime_ns, Ordering::Release);
        boottime_ns != 0 && (before_ns == 0 || boottime_ns < before_ns)
    }

    /// Now, and for good: killing is irrevocable.
    pub(crate) fn pass(&self) {
        self.set(PASSED_NS);
    }

    /// After an in-place upgrade of the guard, the page is mapped again. If that fails, the inits keep
    /// the last value. If the lease is shortened afterwards, the shim's timer kills them.
    fn page(&self) -> Option<&Page> {
        if self.page.get().is_none() {
            let page = Page::map(self.file.as_fd(), ProtFlags::PROT_WRITE).ok()?;
            // It was empty just now.
            let _set = self.page.set(page);
        }
        self.page.get()
    }
}

/// An init's side: it reads it.
#[derive(Debug)]
pub(crate) struct TimerView(Page);

impl TimerView {
    pub(crate) fn map(file: &OwnedFd) -> nix::Result<Self> {
        Page::map(file.as_fd(), ProtFlags::PROT_READ).map(Self)
    }

    /// When the init kills what it holds, as `CLOCK_BOOTTIME` in nanoseconds; `None`: never, as long as it stays so.
    pub(crate) fn init_kills_at_ns(&self) -> Option<u64> {
        match self.0.timer_ns().load(Ordering::Acquire) {
            0 => None,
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
        // SAFETY: a new mapping at a place of the kernel's choice; the file's size is sealed.
        let page = Self(unsafe { mmap(None, length, access, MapFlags::MAP_SHARED, file, 0)? });
        // No process that is forked from here maps it, so none ever waits for another one at its file's lock.
        // SAFETY: the mapping was made above and is this process's own.
        unsafe { madvise(page.0, PAGE_BYTES, MmapAdvise::MADV_DONTFORK)? };
        Ok(page)
    }

    fn timer_ns(&self) -> &AtomicU64 {
        // SAFETY: the page is mapped as long as this value lives, is aligned, and its processes use it as this only.
        unsafe { self.0.cast().as_ref() }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // SAFETY: mapped by `map`, and no reference to it can be left.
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
    fn inits_are_woken_when_the_moment_comes_nearer() {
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
        // Both own the descriptor of one number, which only a process that was replaced may do.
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
