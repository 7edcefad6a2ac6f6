//! System calls that have no safe wrapper, each behind a safe function.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::protocol::ExitHow;

/// libc's constant of this name does not fit its type.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// Which side of a fork this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fork {
    /// The new process.
    Child,
    /// The old one, with the new one's id.
    Parent(Pid),
}

/// Forks, optionally into new namespaces (`CLONE_NEW…`). The caller must be its process's only thread, or its
/// other threads must never hold a lock (the allocator's): both sides go on with ordinary code.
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

/// What tells a process that a helper of it has ended.
pub(crate) const HELPER_ENDED: Signal = Signal::SIGUSR1;

/// Forks a helper: a child that an ordinary `wait` passes over, so that it can be told whether others are left. It takes
/// `__WALL` to reap it. For whom this is allowed: see [`fork`].
pub(crate) fn fork_helper() -> nix::Result<Fork> {
    let flags = libc::c_long::from(HELPER_ENDED as libc::c_int);
    // SAFETY: without a stack and without CLONE_VM this is a fork; all further arguments are unused.
    side_of(unsafe { libc::syscall(libc::SYS_clone, flags, 0, 0, 0, 0) })
}

fn side_of(result: libc::c_long) -> nix::Result<Fork> {
    match Errno::result(result)? {
        0 => Ok(Fork::Child),
        pid => Ok(Fork::Parent(Pid::from_raw(i32::try_from(pid).expect("a process id")))),
    }
}

/// Reaps a child that has ended, if there is one; helpers too. nix's wrapper knows no real-time signals: it would reap a child
/// that one has ended, and then fail.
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
        // It has asked to be traced, and was only stopped.
    }
}

/// Ends the process at once, without running what the parent registered for its own end.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: takes no pointers and does not return.
    unsafe { libc::_exit(code) }
}

/// A descriptor that becomes readable when the process has ended, all of its PID namespace included if it is
/// the first process of one.
pub(crate) fn pidfd_open(pid: Pid) -> nix::Result<OwnedFd> {
    // SAFETY: integers only; the result is a new descriptor that nobody else owns.
    let fd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid.as_raw(), 0) })?;
    let fd = RawFd::try_from(fd).expect("a descriptor");
    // SAFETY: as above.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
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

/// Sends a signal to exactly the process behind the descriptor, whoever has its number by now.
pub(crate) fn pidfd_signal(pidfd: BorrowedFd<'_>, signal: Signal) -> nix::Result<()> {
    // SAFETY: the information is null, which the kernel allows.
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

/// To open ports below 1024; from `linux/capability.h`.
const CAP_NET_BIND_SERVICE: u32 = 10;
/// The only form of `capset` that is in use.
const CAPABILITY_VERSION: u32 = 0x2008_0522;

/// Gives up all capabilities but the one to open ports below 1024, which an exec keeps. After a change of user that kept them
/// (`PR_SET_KEEPCAPS`).
pub(crate) fn keep_low_ports_only() -> nix::Result<()> {
    let header: [u32; 2] = [CAPABILITY_VERSION, 0];
    let only = 1 << CAP_NET_BIND_SERVICE;
    // Effective, permitted and inheritable ones, and the same for numbers from 32 on.
    let sets: [u32; 6] = [only, only, only, 0, 0, 0];
    // SAFETY: both are as long as this version has them, and outlive the call.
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

/// Closes all descriptors from `first` on, or only marks them to be closed by exec.
pub(crate) fn close_from(first: RawFd, only_at_exec: bool) {
    let flags = if only_at_exec { libc::CLOSE_RANGE_CLOEXEC } else { 0 };
    // SAFETY: in a freshly forked process that owns none of them as a Rust value it will use again.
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

/// Lets a descriptor live through an exec; nothing happens when the number is not in use.
pub(crate) fn keep_open_at_exec(fd: RawFd) {
    // SAFETY: integers only.
    unsafe { libc::fcntl(fd, libc::F_SETFD, 0) };
}

/// Takes over a descriptor that the process inherited under this number.
pub(crate) fn inherited(fd: RawFd) -> OwnedFd {
    // SAFETY: the parent put a descriptor for this process there, and it is taken over once.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

/// Puts `source` under the number `target`, without the close-on-exec flag.
pub(crate) fn place_fd(source: BorrowedFd<'_>, target: RawFd) -> nix::Result<()> {
    if source.as_raw_fd() == target {
        keep_open_at_exec(target);
        return Ok(());
    }
    // SAFETY: whatever `target` was is not used any more by the caller.
    Errno::result(unsafe { libc::dup2(source.as_raw_fd(), target) }).map(drop)
}

/// Whether reads and writes return at once.
pub(crate) fn set_nonblocking(fd: BorrowedFd<'_>) -> nix::Result<()> {
    let flags = nix::fcntl::fcntl(fd, nix::fcntl::FcntlArg::F_GETFL)?;
    let flags = nix::fcntl::OFlag::from_bits_retain(flags) | nix::fcntl::OFlag::O_NONBLOCK;
    nix::fcntl::fcntl(fd, nix::fcntl::FcntlArg::F_SETFL(flags)).map(drop)
}

/// Real-time priority; `false` when it is not allowed.
pub(crate) fn set_realtime(priority: i32) -> bool {
    set_scheduler(THIS, libc::SCHED_RR, priority).is_ok()
}

/// Ordinary scheduling with the given nice value.
pub(crate) fn set_ordinary_priority(nice: i32) -> nix::Result<()> {
    set_scheduler(THIS, libc::SCHED_OTHER, 0)?;
    // SAFETY: integers only.
    Errno::result(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) }).map(drop)
}

/// This process keeps its priority; every process that it forks has the ordinary one.
pub(crate) fn keep_priority_from_children() -> nix::Result<()> {
    let (policy, priority) = scheduler(THIS)?;
    set_scheduler(THIS, policy | libc::SCHED_RESET_ON_FORK, priority)
}

/// Gives another process the priority of this one. What that one forks has the priority that it would have had.
pub(crate) fn give_own_priority(pid: Pid) -> nix::Result<()> {
    let (policy, priority) = scheduler(THIS)?;
    let kept_from_children = scheduler(pid)?.0 & libc::SCHED_RESET_ON_FORK;
    set_scheduler(pid, policy | kept_from_children, priority)
}

/// Takes real-time priority from another process.
pub(crate) fn take_priority(pid: Pid) -> nix::Result<()> {
    let kept_from_children = scheduler(pid)?.0 & libc::SCHED_RESET_ON_FORK;
    set_scheduler(pid, libc::SCHED_OTHER | kept_from_children, 0)
}

const THIS: Pid = Pid::from_raw(0);

fn scheduler(pid: Pid) -> nix::Result<(libc::c_int, i32)> {
    // SAFETY: integers only.
    let policy = Errno::result(unsafe { libc::sched_getscheduler(pid.as_raw()) })?;
    // SAFETY: a structure of integers, for which zero is a valid value.
    let mut parameters: libc::sched_param = unsafe { std::mem::zeroed() };
    // SAFETY: the structure outlives the call.
    Errno::result(unsafe { libc::sched_getparam(pid.as_raw(), &raw mut parameters) })?;
    Ok((policy, parameters.sched_priority))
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
    // SAFETY: integers only. An error can't be told from the value -1, which does no harm here.
    unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) }
}

/// Takes the flock on an open file; `EWOULDBLOCK` when another process holds it.
pub(crate) fn try_flock(file: BorrowedFd<'_>) -> nix::Result<()> {
    // SAFETY: integers only. nix's wrapper would release the lock when it is dropped, even before an exec.
    Errno::result(unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) }).map(drop)
}

/// Keeps in memory what is used, now and later; pages that are never touched stay out of it. Without privileges nothing happens.
pub(crate) fn lock_memory() {
    // SAFETY: integers only.
    unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) };
}

/// Gives every signal its default action: handlers don't survive an exec, but ignored signals do.
pub(crate) fn default_signal_actions() {
    for number in 1..=64 {
        // SAFETY: SIG_DFL is valid for each number; those that can't be changed are refused, harmlessly.
        unsafe { libc::signal(number, libc::SIG_DFL) };
    }
}

/// Lets the kernel reap this process's children by itself.
pub(crate) fn ignore_children() {
    // SAFETY: SIG_IGN is a valid action.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
}

/// Asks for SIGKILL when the parent's thread ends, and tells whether the parent was still `parent` by then.
pub(crate) fn die_with_parent(parent: Option<Pid>) -> nix::Result<bool> {
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
    Ok(parent.is_none_or(|parent| nix::unistd::getppid() == parent))
}

/// A descriptor that its owner keeps open meanwhile.
pub(crate) fn borrowed(fd: &RawFd) -> BorrowedFd<'_> {
    // SAFETY: it is not -1. Nothing but calls of the kernel is made of it, which answer EBADF when it is not open.
    unsafe { BorrowedFd::borrow_raw(*fd) }
}

/// Waits until a descriptor is readable or hung up, for `timeout_ms` (-1: without limit).
pub(crate) fn wait_readable(fd: BorrowedFd<'_>, timeout_ms: i32) -> io::Result<bool> {
    let mut entry = libc::pollfd { fd: fd.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    poll(std::slice::from_mut(&mut entry), timeout_ms).map(|()| entry.revents != 0)
}

/// `poll`; an interruption counts as nothing ready.
pub(crate) fn poll(entries: &mut [libc::pollfd], timeout_ms: i32) -> io::Result<()> {
    let timeout = (timeout_ms >= 0)
        .then(|| std::time::Duration::from_millis(u64::try_from(timeout_ms).expect("checked")));
    poll_for(entries, timeout)
}

/// `poll` with a finer timeout; `None`: without limit.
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
    fn a_priority_stays_kept_from_children_when_it_is_taken() {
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
