//! Priority for what must not wait for the CPU: the guard's family, and the voter's thread that acks.

use nix::sys::resource::{Resource, getrlimit};
use nix::unistd::Pid;

use crate::kernel;

/// The guard, its shims and its inits: the highest that there is. A runaway task above them would keep them from ending
/// what hangs on the lease. None of them runs for long.
const GUARD: i32 = 99;
/// A voter's thread: above ordinary work, and as much as the agent's unit allows (`LimitRTPRIO=`). When it is late, hosts
/// lose their leases, and nothing runs twice.
const VOTER: i32 = 40;
/// Nice value where real-time priority is not allowed.
const URGENT_NICE: i32 = -20;

/// Gives the calling thread, which acks heartbeats, real-time priority where that is allowed, a low nice value otherwise
/// if that is. Returns whether it got real-time priority.
pub fn raise_this_thread() -> bool {
    raise(VOTER)
}

/// The same for the guard, from which its shims and inits have it.
pub(crate) fn raise_guard() -> bool {
    raise(GUARD)
}

/// Gives a shim or an init the guard's own priority: an older binary may have started it with less.
pub(crate) fn raise_to_own(pid: Pid) {
    // Refused without privileges, or it has ended: it then goes on as it is.
    let _refused = kernel::give_own_priority(pid);
}

/// Gives an init on which no lease depends the priority of ordinary work.
pub(crate) fn lower(pid: Pid) {
    // It has ended: nothing else refuses it.
    let _ended = kernel::take_priority(pid);
}

fn raise(wanted: i32) -> bool {
    let realtime = kernel::set_realtime(wanted) || kernel::set_realtime(wanted.min(allowed()));
    if !realtime {
        // Refused without privileges: it then goes on as it is.
        let _refused = kernel::set_ordinary_priority(URGENT_NICE);
    }
    realtime
}

/// What an unprivileged process may have; 0, which is no real-time priority, where that is nothing.
fn allowed() -> i32 {
    let limit = getrlimit(Resource::RLIMIT_RTPRIO).map_or(0, |(soft, _)| soft);
    i32::try_from(limit).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{as_root, become_stranger};

    #[test]
    fn real_time_priority_is_claimed_where_it_is_had_and_nowhere_else() {
        as_root(|| {
            assert_eq!([raise_this_thread(), raise_guard()], [kernel::set_realtime(1); 2]);
            kernel::set_ordinary_priority(0).unwrap();
            for limit in [7, 0] {
                // Not every root may raise a limit.
                if nix::sys::resource::setrlimit(Resource::RLIMIT_RTPRIO, limit, limit).is_ok() {
                    assert_eq!(u64::try_from(allowed()), Ok(limit));
                }
            }
            become_stranger();
            assert_eq!([raise_this_thread(), raise_guard()], [false; 2]);
        });
    }
}
