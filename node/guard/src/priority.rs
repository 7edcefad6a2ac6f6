//! Scheduling priority for code that must not wait for a CPU: the guard, its shims and inits, and the voter's ack thread.

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};
use nix::unistd::Pid;

use crate::{kernel, memory};

/// The highest real-time priority, for the guard, its shims and its inits. A runaway task with a higher priority could keep them
/// from killing tasks at lease expiry. None of them runs for long.
const GUARD: i32 = 99;
/// For the voter's ack thread: above normal processes, and equal to `LimitRTPRIO=` in the agent's unit. If this thread is late,
/// hosts lose their leases, but nothing runs twice.
const VOTER: i32 = 40;
/// Nice value where real-time priority is not allowed.
const URGENT_NICE: i32 = -20;

/// Raises the calling thread to the real-time priority of the voter's ack thread or, failing that, lowers its nice value if
/// permitted. Returns whether it got real-time priority.
pub fn raise_this_thread() -> bool {
    raise(VOTER)
}

/// Prepares the voter process before it drops its privileges: real-time priority, which its threads inherit, locked memory, and
/// exemption from the OOM killer. Each step is skipped where it is not permitted.
pub fn protect_voter_process() {
    raise(VOTER);
    let _refused = std::fs::write("/proc/self/oom_score_adj", "-1000");
    memory::release_program_pages();
    // Without its privileges, a process with locked memory could not allocate beyond this limit.
    if setrlimit(Resource::RLIMIT_MEMLOCK, RLIM_INFINITY, RLIM_INFINITY).is_ok() {
        kernel::lock_memory();
    }
}

/// Like [`raise_this_thread`], with the guard's priority. Shims and inits inherit it.
pub(crate) fn raise_guard() -> bool {
    raise(GUARD)
}

/// Gives another process the guard's priority, as far as that is permitted.
pub(crate) fn raise_helper(pid: Pid) {
    // Fails without privileges, or if the process has exited. Both are harmless.
    let _refused =
        kernel::give_priority(pid, GUARD).or_else(|_| kernel::give_priority(pid, GUARD.min(allowed())));
}

/// Removes real-time priority from another process.
pub(crate) fn lower(pid: Pid) {
    // Fails only if the process has exited.
    let _ended = kernel::take_priority(pid);
}

/// Whether the process exists and has real-time priority.
pub(crate) fn is_realtime(pid: Pid) -> bool {
    kernel::realtime_priority(pid).is_ok_and(|priority| priority > 0)
}

/// Switches the calling thread to ordinary scheduling.
pub(crate) fn make_ordinary(nice: i32) {
    // A negative nice value is refused without privileges, but the policy is changed first.
    let _refused = kernel::set_ordinary_priority(nice);
}

/// Gives up real-time priority, but stays ahead of ordinary processes. Unlike real-time priority, that starves none of them.
pub(crate) fn leave_realtime() {
    if is_realtime(Pid::this()) {
        make_ordinary(URGENT_NICE);
    }
}

/// Runs `work` without real-time priority. A busy host can delay it, so this is only for rare events.
pub(crate) fn without_realtime(work: impl FnOnce()) {
    let was_realtime = is_realtime(Pid::this());
    lower(Pid::this());
    work();
    if was_realtime {
        raise_helper(Pid::this());
    }
}

fn raise(wanted: i32) -> bool {
    let realtime = kernel::set_realtime(wanted) || kernel::set_realtime(wanted.min(allowed()));
    if !realtime {
        // Fails without privileges; the thread then keeps its priority.
        let _refused = kernel::set_ordinary_priority(URGENT_NICE);
    }
    realtime
}

/// The highest real-time priority that an unprivileged process may set, or 0 if it may set none.
fn allowed() -> i32 {
    let limit = getrlimit(Resource::RLIMIT_RTPRIO).map_or(0, |(soft, _)| soft);
    i32::try_from(limit).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{as_root, become_stranger};

    #[test]
    fn an_init_without_privileges_can_leave_realtime_priority() {
        as_root(|| {
            raise_guard();
            kernel::keep_priority_from_children().unwrap();
            become_stranger();
            leave_realtime();
            assert!(!is_realtime(Pid::this()));
        });
    }

    #[test]
    fn realtime_priority_is_reported_only_if_granted() {
        as_root(|| {
            assert_eq!([raise_this_thread(), raise_guard()], [kernel::set_realtime(1); 2]);
            kernel::set_ordinary_priority(0).unwrap();
            for limit in [7, 0] {
                // Even root may lack the capability to raise a limit.
                if nix::sys::resource::setrlimit(Resource::RLIMIT_RTPRIO, limit, limit).is_ok() {
                    assert_eq!(u64::try_from(allowed()), Ok(limit));
                }
            }
            become_stranger();
            assert_eq!([raise_this_thread(), raise_guard()], [false; 2]);
        });
    }
}
