//! Helpers for unit tests that kill or reap processes, or change process-wide state.

use std::os::fd::AsFd;
use std::panic::{AssertUnwindSafe, catch_unwind};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::mount::{MsFlags, mount};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{Gid, Pid, Uid};

use crate::kernel::{self, Fork};
use crate::launch::{Isolation, Launch, Ordinary};
use crate::protocol::TaskSpec;
use crate::report::report;

/// A UID and GID with no entry in the user database.
pub(crate) const STRANGER: u32 = 54_321;

/// Runs a test in a separate process, which shares no descriptors or children with concurrent tests.
pub(crate) fn apart(test: impl FnOnce()) {
    forked(0, || {
        kernel::close_from(3, false);
        test();
    });
}

/// Like [`apart`], for a test that needs root and permission to create namespaces. Skips the test otherwise.
pub(crate) fn as_root(test: impl FnOnce()) {
    let unshare = || nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS);
    // The skip must be recorded in this process. A mount namespace that a thread creates ends with that thread.
    if std::thread::spawn(unshare).join().unwrap().is_err() {
        return muster_test_support::skip_or_panic("needs root");
    }
    apart(|| {
        unshare().unwrap();
        test();
    });
}

/// Runs a test as PID 1 of new PID and mount namespaces, like an init. Must be called inside [`as_root`].
pub(crate) fn as_init(test: impl FnOnce()) {
    // Keep the test's mounts from propagating to the host.
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
    forked(libc::CLONE_NEWPID | libc::CLONE_NEWNS, test);
}

fn forked(namespaces: i32, test: impl FnOnce()) {
    let Fork::Parent(pid) = kernel::fork(namespaces).unwrap() else {
        let Err(panic) = catch_unwind(AssertUnwindSafe(test)) else { kernel::exit_now(0) };
        // Output captured by the test harness is lost when this process exits, so print the message directly.
        let why = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        report!("{}", why.unwrap_or_default());
        kernel::exit_now(1);
    };
    if !ends_within(pid, 3 * SOON_MS) {
        nix::sys::signal::kill(pid, nix::sys::signal::SIGKILL).unwrap();
    }
    assert_eq!(waitpid(pid, None), Ok(WaitStatus::Exited(pid, 0)));
}

pub(crate) fn become_stranger() {
    nix::unistd::setgid(Gid::from_raw(STRANGER)).unwrap();
    nix::unistd::setuid(Uid::from_raw(STRANGER)).unwrap();
}

/// Forks a process that sleeps until it is killed. It joins process group `group`, or gets its own if that is 0.
pub(crate) fn idle(group: i32) -> Pid {
    let parent = nix::unistd::getpid();
    let Fork::Parent(pid) = kernel::fork(0).unwrap() else {
        kernel::close_from(0, false);
        while kernel::die_with_parent(Some(parent)) == Ok(true) {
            nix::unistd::pause();
        }
        kernel::exit_now(0);
    };
    nix::unistd::setpgid(pid, Pid::from_raw(group)).unwrap();
    pid
}

/// A generous timeout for an event that should happen immediately.
#[expect(clippy::cast_possible_truncation, reason = "a minute in milliseconds fits")]
pub(crate) const SOON_MS: i32 = muster_test_support::PATIENCE.as_millis() as i32;
/// Long enough for a killed process to exit.
pub(crate) const A_MOMENT_MS: i32 = 20;

/// Whether a child has exited, or exits within `ms` milliseconds.
pub(crate) fn ends_within(pid: Pid, ms: i32) -> bool {
    match kernel::pidfd_open(pid) {
        // Older kernels return `EINVAL` while a process releases itself.
        Err(Errno::ESRCH | Errno::EINVAL) => true,
        pidfd => kernel::wait_readable(pidfd.unwrap().as_fd(), ms).unwrap(),
    }
}

pub(crate) fn is_closed_by_exec(file: impl AsFd) -> bool {
    fcntl(file, FcntlArg::F_GETFD) == Ok(libc::FD_CLOEXEC)
}

pub(crate) fn launch(spec: TaskSpec) -> Launch {
    let ordinary = Ordinary { nice: 0, oom_score_adj: 0, core_bytes: None };
    Launch {
        isolation: Isolation::Nothing,
        spec,
        ordinary,
        cgroup: None,
        mounts_of: None,
        name: String::new(),
    }
}

pub(crate) fn write_program(path: &std::path::Path, text: &str, mode: u32) {
    std::fs::write(path, text).unwrap();
    std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
}

/// Returns the first number after `name` in the text of a `/proc` file.
pub(crate) fn kilobytes(text: &str, name: &str) -> u64 {
    text.split_once(name).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}
