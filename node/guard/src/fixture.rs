//! Processes for unit tests that kill, reap, or change what belongs to a whole process.

use std::os::fd::AsFd;
use std::panic::{AssertUnwindSafe, catch_unwind};

use nix::fcntl::{FcntlArg, fcntl};
use nix::mount::{MsFlags, mount};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{Gid, Pid, Uid};

use crate::kernel::{self, Fork};
use crate::launch::{Isolation, Launch, Ordinary};
use crate::protocol::TaskSpec;
use crate::report::report;

/// A user and a group without an entry.
pub(crate) const STRANGER: u32 = 54_321;

/// Runs a test in a process of its own, which has no files or children of the tests beside it.
pub(crate) fn apart(test: impl FnOnce()) {
    forked(0, || {
        kernel::close_from(3, false);
        test();
    });
}

/// The same for one that needs root, with the right to make namespaces.
pub(crate) fn as_root(test: impl FnOnce()) {
    apart(|| {
        if nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).is_ok() {
            return test();
        }
        // Another thread may have held the lock of the standard error stream at the fork, so this child must not take it.
        report!("{}", muster_test_support::skip_message("this test needs root").unwrap());
    });
}

/// Goes on as the first process of new namespaces, as an init does. Only within [`as_root`].
pub(crate) fn as_init(test: impl FnOnce()) {
    // Whatever the code under test does, no mount reaches the host.
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
    forked(libc::CLONE_NEWPID | libc::CLONE_NEWNS, test);
}

fn forked(namespaces: i32, test: impl FnOnce()) {
    let Fork::Parent(pid) = kernel::fork(namespaces).unwrap() else {
        let Err(panic) = catch_unwind(AssertUnwindSafe(test)) else { kernel::exit_now(0) };
        // What the harness has captured ends with this process.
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

/// A process in that group, or in one of its own, that does nothing until it is killed.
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

/// Ample for what comes at once.
pub(crate) const SOON_MS: i32 = 10_000;
/// Long enough for a process that was killed.
pub(crate) const A_MOMENT_MS: i32 = 20;

/// Of a child that is not reaped.
pub(crate) fn ends_within(pid: Pid, ms: i32) -> bool {
    kernel::wait_readable(kernel::pidfd_open(pid).unwrap().as_fd(), ms).unwrap()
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

/// The first figure of that name in a file of /proc.
pub(crate) fn kilobytes(text: &str, name: &str) -> u64 {
    text.split_once(name).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}
