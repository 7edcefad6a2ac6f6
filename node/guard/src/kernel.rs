//! System calls that have no safe wrapper, each behind a safe function.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::protocol::ExitHow;

/// Defined here because libc's constant overflows its type.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// Which side of a fork this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fork {
    /// The new process.
    Child,
    /// The original process, with the child's PID.
    Parent(Pid),
}

/// Forks, optionally into new namespaces (`CLONE_NEW…`). The caller must be single-threaded, or its other threads must never hold a
/// lock such as the allocator's, because both processes continue to run ordinary code.
pub(crate) fn fork(namespaces: libc::c_int) -> nix::Result<Fork> {
    if namespaces == 0 {
        // SAFETY: see above; libc's own fork keeps its locks consistent.
        return side_of(unsafe { libc::fork() }.into());
    }
    let flags = libc::c_long::from(namespaces | libc::SIGCHLD);
    // SAFETY: without a stack and without CLONE_VM this is a fork; all further arguments are unused.
    side_of(unsafe { libc::syscall(libc::SYS_clone, flags, 0, 0, 0, 0) })
}

/// Forks into the cgroup whose directory is open as `cgroup`.
pub(crate) fn fork_into_cgroup(cgroup: BorrowedFd<'_>) -> nix::Result<Fork> {
    // SAFETY: a structure of integers, for which zero is a valid value.
    let mut arguments: libc::clone_args = unsafe { std::mem::zeroed() };
    arguments.flags = CLONE_INTO_CGROUP;
    arguments.exit_signal = Signal::SIGCHLD as u64;
    arguments.cgroup = u64::try_from(cgroup.as_raw_fd()).expect("a descriptor is not negative");
    // SAFETY: the structure outlives the call; without a stack and without CLONE_VM this is a fork.
    side_of(unsafe { libc::syscall(libc::SYS_clone3, &raw mut arguments, size_of::<libc::clone_args>()) })
}

fn side_of(result: libc::c_long) -> nix::Result<Fork> {
    match Errno::result(result)? {
        0 => Ok(Fork::Child),
        pid => Ok(Fork::Parent(Pid::from_raw(i32::try_from(pid).expect("a process id")))),
    }
}

/// Reaps one exited child, if there is one. The caller must not have real-time priority ([`crate::reaping`]). nix's wrapper does not
/// support real-time signals: it would reap a child that was killed by one, and then return an error.
pub(crate) fn ended_child() -> nix::Result<Option<(Pid, ExitHow)>> {
    loop {
        let mut status = 0;
        // SAFETY: the status outlives the call.
        let found = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG | libc::__WALL) };
        let pid = match Errno::result(found) {
            Ok(0) | Err(Errno::ECHILD) => return Ok(None),
            pid => Pid::from_raw(pid?),
        };
        if libc::WIFEXITED(status) {
            return Ok(Some((pid, ExitHow::Code(libc::WEXITSTATUS(status)))));
        }
        if libc::WIFSIGNALED(status) {
            return Ok(Some((pid, ExitHow::Signal(libc::WTERMSIG(status)))));
        }
        // A traced child has only stopped, not exited.
    }
}

/// Exits immediately, without running the exit handlers inherited from the parent.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: takes no pointers and does not return.
    unsafe { libc::_exit(code) }
}

/// Opens a pidfd, which becomes readable when the process has exited. For PID 1 of a namespace, all its processes have then exited too.
pub(crate) fn pidfd_open(pid: Pid) -> nix::Result<OwnedFd> {
    // SAFETY: integers only; the result is a new descriptor that nobody else owns.
    let fd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid.as_raw(), 0) })?;
    let fd = RawFd::try_from(fd).expect("a descriptor");
    // SAFETY: as above.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Copies a descriptor of another process. Needs Linux 5.6, and the permission to trace the process.
pub(crate) fn pidfd_getfd(pidfd: BorrowedFd<'_>, fd: RawFd) -> nix::Result<OwnedFd> {
    // SAFETY: integers only.
    let copy = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_getfd, pidfd.as_raw_fd(), fd, 0) })?;
    Ok(inherited(RawFd::try_from(copy).expect("a descriptor")))
}

/// Opens the PID namespace of the process's future children, even one that has no process yet. Needs Linux 6.11.
pub(crate) fn pidfd_children_namespace(pidfd: BorrowedFd<'_>) -> nix::Result<OwnedFd> {
    /// `PIDFD_GET_PID_FOR_CHILDREN_NAMESPACE` of linux/pidfd.h.
    const REQUEST: libc::Ioctl = libc::_IO(0xFF, 6);
    // SAFETY: integers only; the result is a new descriptor that nobody else owns.
    let fd = Errno::result(unsafe { libc::ioctl(pidfd.as_raw_fd(), REQUEST, 0_usize) })?;
    // SAFETY: as above.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Sends a signal through a pidfd, so that it cannot reach another process that has reused the PID.
pub(crate) fn pidfd_signal(pidfd: BorrowedFd<'_>, signal: Signal) -> nix::Result<()> {
    // SAFETY: the `siginfo` pointer is null, which the kernel allows.
    let result = unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            pidfd.as_raw_fd(),
            signal as i32,
            std::ptr::null::<()>(),
            0,
        )
    };
    Errno::result(result).map(drop)
}

/// The capability to bind ports below 1024, from `linux/capability.h`.
const CAP_NET_BIND_SERVICE: u32 = 10;
/// `_LINUX_CAPABILITY_VERSION_3`, the current `capset` format.
const CAPABILITY_VERSION: u32 = 0x2008_0522;

/// Drops all capabilities except `CAP_NET_BIND_SERVICE`, and makes it ambient so that it survives an exec. Call this after a change
/// of user with `PR_SET_KEEPCAPS`.
pub(crate) fn keep_low_ports_only() -> nix::Result<()> {
    let header: [u32; 2] = [CAPABILITY_VERSION, 0];
    let only = 1 << CAP_NET_BIND_SERVICE;
    // The effective, permitted and inheritable sets for capabilities 0 to 31, then for 32 to 63.
    let sets: [u32; 6] = [only, only, only, 0, 0, 0];
    // SAFETY: both arrays have the size that this version requires, and outlive the call.
    Errno::result(unsafe { libc::syscall(libc::SYS_capset, header.as_ptr(), sets.as_ptr()) })?;
    let capability = libc::c_ulong::from(CAP_NET_BIND_SERVICE);
    // SAFETY: integers only.
    let raised = unsafe {
        libc::prctl(
            libc::PR_CAP_AMBIENT,
            libc::PR_CAP_AMBIENT_RAISE as libc::c_ulong,
            capability,
            0_u64,
            0_u64,
        )
    };
    Errno::result(raised).map(drop)
}

/// Closes all descriptors from `first` upwards. With `only_at_exec`, marks them close-on-exec instead.
pub(crate) fn close_from(first: RawFd, only_at_exec: bool) {
    let flags = if only_at_exec { libc::CLOSE_RANGE_CLOEXEC } else { 0 };
    // SAFETY: in a new process or file table, whose thread owns none of them as a Rust value it will use again.
    let result = unsafe { libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, flags) };
    if result != 0 {
        for fd in first..4096 {
            // SAFETY: as above.
            unsafe {
                if only_at_exec { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) } else { libc::close(fd) }
            };
        }
    }
}

/// Clears the close-on-exec flag. Does nothing if the descriptor is not open.
pub(crate) fn keep_open_at_exec(fd: RawFd) {
    // SAFETY: integers only.
    unsafe { libc::fcntl(fd, libc::F_SETFD, 0) };
}

/// Takes ownership of an inherited descriptor.
pub(crate) fn inherited(fd: RawFd) -> OwnedFd {
    // SAFETY: the parent passed this descriptor to the process, and ownership is taken only once.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

/// Duplicates `source` as descriptor `target`, without the close-on-exec flag.
pub(crate) fn place_fd(source: BorrowedFd<'_>, target: RawFd) -> nix::Result<()> {
    if source.as_raw_fd() == target {
        keep_open_at_exec(target);
        return Ok(());
    }
    // SAFETY: the caller no longer uses the descriptor that `target` replaces.
    Errno::result(unsafe { libc::dup2(source.as_raw_fd(), target) }).map(drop)
}

/// Moves `fd` to the number `target`, and closes all higher descriptors. For a forked process that uses none of them again.
pub(crate) fn keep_only(fd: OwnedFd, target: RawFd) -> nix::Result<OwnedFd> {
    place_fd(fd.as_fd(), target)?;
    // The descriptor is either `target` or closed by the next call, so `drop` must not close it.
    std::mem::forget(fd);
    close_from(target + 1, false);
    Ok(inherited(target))
}

/// Sets `O_NONBLOCK`.
pub(crate) fn set_nonblocking(fd: BorrowedFd<'_>) -> nix::Result<()> {
    let flags = nix::fcntl::fcntl(fd, nix::fcntl::FcntlArg::F_GETFL)?;
    let flags = nix::fcntl::OFlag::from_bits_retain(flags) | nix::fcntl::OFlag::O_NONBLOCK;
    nix::fcntl::fcntl(fd, nix::fcntl::FcntlArg::F_SETFL(flags)).map(drop)
}

/// Switches to real-time scheduling (`SCHED_RR`). Returns false if that is not permitted.
pub(crate) fn set_realtime(priority: i32) -> bool {
    set_scheduler(THIS, libc::SCHED_RR, priority).is_ok()
}

/// Switches to ordinary scheduling (`SCHED_OTHER`) with the given nice value.
pub(crate) fn set_ordinary_priority(nice: i32) -> nix::Result<()> {
    take_priority(THIS)?;
    // SAFETY: integers only.
    Errno::result(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) }).map(drop)
}

/// Sets `SCHED_RESET_ON_FORK`: this process keeps its priority, and its children start with ordinary priority.
pub(crate) fn keep_priority_from_children() -> nix::Result<()> {
    let (policy, priority) = scheduler(THIS)?;
    set_scheduler(THIS, policy | libc::SCHED_RESET_ON_FORK, priority)
}

/// Switches another process to real-time scheduling, and preserves its `SCHED_RESET_ON_FORK` flag.
pub(crate) fn give_priority(pid: Pid, priority: i32) -> nix::Result<()> {
    let kept_from_children = scheduler(pid)?.0 & libc::SCHED_RESET_ON_FORK;
    set_scheduler(pid, libc::SCHED_RR | kept_from_children, priority)
}

/// The real-time priority of a process, which is 0 under ordinary scheduling.
pub(crate) fn realtime_priority(pid: Pid) -> nix::Result<i32> {
    // SAFETY: a structure of integers, for which zero is a valid value.
    let mut parameters: libc::sched_param = unsafe { std::mem::zeroed() };
    // SAFETY: the structure outlives the call.
    Errno::result(unsafe { libc::sched_getparam(pid.as_raw(), &raw mut parameters) })?;
    Ok(parameters.sched_priority)
}

/// Switches a process from real-time to ordinary scheduling. Clearing its `SCHED_RESET_ON_FORK` flag would need privileges.
pub(crate) fn take_priority(pid: Pid) -> nix::Result<()> {
    let kept_from_children = scheduler(pid)?.0 & libc::SCHED_RESET_ON_FORK;
    set_scheduler(pid, libc::SCHED_OTHER | kept_from_children, 0)
}

const THIS: Pid = Pid::from_raw(0);

fn scheduler(pid: Pid) -> nix::Result<(libc::c_int, i32)> {
    // SAFETY: integers only.
    let policy = Errno::result(unsafe { libc::sched_getscheduler(pid.as_raw()) })?;
    Ok((policy, realtime_priority(pid)?))
}

fn set_scheduler(pid: Pid, policy: libc::c_int, priority: i32) -> nix::Result<()> {
    // SAFETY: a structure of integers, for which zero is a valid value.
    let mut parameters: libc::sched_param = unsafe { std::mem::zeroed() };
    parameters.sched_priority = priority;
    // SAFETY: the structure outlives the call.
    Errno::result(unsafe { libc::sched_setscheduler(pid.as_raw(), policy, &raw const parameters) }).map(drop)
}

/// This process's nice value.
pub(crate) fn nice() -> i32 {
    // SAFETY: integers only. An error is indistinguishable from the value -1, which is harmless here.
    unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) }
}

/// Takes the flock on an open file; `EWOULDBLOCK` when another process holds it.
pub(crate) fn try_flock(file: BorrowedFd<'_>) -> nix::Result<()> {
    // SAFETY: integers only. nix's wrapper would release the lock when it is dropped, even before an exec.
    Errno::result(unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) }).map(drop)
}

/// Locks current and future pages in memory once they are touched. Does nothing if `RLIMIT_MEMLOCK` restricts this process,
/// because allocations beyond that limit would then fail.
pub(crate) fn lock_memory() {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_MEMLOCK) else { return };
    // With a limit of 0, the kernel accepts the call only from a process that is exempt from the limit.
    if soft != RLIM_INFINITY && setrlimit(Resource::RLIMIT_MEMLOCK, 0, hard).is_err() {
        return;
    }
    // SAFETY: integers only.
    unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) };
    // Tasks inherit the limit. Any process may raise it up to the hard limit.
    let _restored = setrlimit(Resource::RLIMIT_MEMLOCK, soft, hard);
}

/// Gives every signal its default action: handlers don't survive an exec, but ignored signals do.
pub(crate) fn default_signal_actions() {
    for number in 1..=64 {
        // SAFETY: SIG_DFL is valid for each number; those that can't be changed are refused, harmlessly.
        unsafe { libc::signal(number, libc::SIG_DFL) };
    }
}

/// Ignores SIGCHLD, so that the kernel reaps this process's children automatically.
pub(crate) fn ignore_children() {
    // SAFETY: SIG_IGN is a valid action.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
}

/// Requests SIGKILL when the parent thread exits (`PR_SET_PDEATHSIG`). Returns false if `parent` is given and has already exited.
pub(crate) fn die_with_parent(parent: Option<Pid>) -> nix::Result<bool> {
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
    Ok(parent.is_none_or(|parent| nix::unistd::getppid() == parent))
}

/// Borrows a raw descriptor. Its owner must keep it open during the borrow.
pub(crate) fn borrowed(fd: &RawFd) -> BorrowedFd<'_> {
    // SAFETY: it is not -1, and it is used only in system calls, which return EBADF if it is not open.
    unsafe { BorrowedFd::borrow_raw(*fd) }
}

/// Waits until a descriptor is readable or hung up, for `timeout_ms` (-1: without limit).
pub(crate) fn wait_readable(fd: BorrowedFd<'_>, timeout_ms: i32) -> io::Result<bool> {
    let mut entry = libc::pollfd { fd: fd.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    poll(std::slice::from_mut(&mut entry), timeout_ms).map(|()| entry.revents != 0)
}

/// Calls `poll`. An interruption by a signal is reported as no descriptor being ready.
pub(crate) fn poll(entries: &mut [libc::pollfd], timeout_ms: i32) -> io::Result<()> {
    let timeout = (timeout_ms >= 0)
        .then(|| std::time::Duration::from_millis(u64::try_from(timeout_ms).expect("checked")));
    poll_for(entries, timeout)
}

/// Like [`poll`], with nanosecond resolution. `None` waits indefinitely.
pub(crate) fn poll_for(entries: &mut [libc::pollfd], timeout: Option<std::time::Duration>) -> io::Result<()> {
    let timeout = timeout.map(|timeout| libc::timespec {
        tv_sec: timeout.as_secs().try_into().unwrap_or(libc::time_t::MAX),
        tv_nsec: timeout.subsec_nanos().into(),
    });
    let timeout = timeout.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
    let count = entries.len() as libc::nfds_t;
    // SAFETY: the entries and the timeout outlive the call, and `count` is their number.
    let result = unsafe { libc::ppoll(entries.as_mut_ptr(), count, timeout, std::ptr::null()) };
    match Errno::result(result) {
        Ok(_) => Ok(()),
        Err(Errno::EINTR) => {
            entries.iter_mut().for_each(|entry| entry.revents = 0);
            Ok(())
        }
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{SOON_MS, apart, ends_within, idle};

    #[test]
    fn taking_a_priority_keeps_reset_on_fork() {
        apart(|| {
            keep_priority_from_children().unwrap();
            take_priority(THIS).unwrap();
            assert_eq!(scheduler(THIS), Ok((libc::SCHED_RESET_ON_FORK, 0)));
        });
    }

    #[test]
    fn a_child_is_reaped_whichever_signal_ends_it() {
        apart(|| {
            for signal in [libc::SIGKILL, libc::SIGRTMIN(), libc::SIGRTMAX()] {
                let child = idle(0);
                assert_eq!(ended_child(), Ok(None), "it runs");
                // SAFETY: integers only.
                unsafe { libc::kill(child.as_raw(), signal) };
                assert!(ends_within(child, SOON_MS));
                assert_eq!(ended_child(), Ok(Some((child, ExitHow::Signal(signal)))));
            }
            assert_eq!(ended_child(), Ok(None), "there is none");
        });
    }

    #[test]
    fn ignored_children_leave_no_zombies() {
        apart(|| {
            ignore_children();
            nix::sys::signal::kill(idle(0), Signal::SIGKILL).unwrap();
            assert_eq!(nix::sys::wait::wait(), Err(Errno::ECHILD));
        });
    }
}
