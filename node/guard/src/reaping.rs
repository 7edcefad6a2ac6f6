//! Keeps the real-time processes from reaping (`docs/decisions/0047`).
//!
//! Reaping a process removes its directory in `/proc`. If another thread is removing an entry of that directory, most kernels
//! busy-wait for it, and a reaper with a higher priority keeps that thread from ever finishing. The guard, the shims and the inits
//! therefore have no zombies: each of their children releases itself when it exits, at its own priority. They learn of an exit from
//! `SIGCHLD` and [`is_running`]. An exit status has to come from a parent of ordinary priority.

use nix::errno::Errno;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, kill, sigaction};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

use crate::kernel::{self, Fork};
use crate::priority;

/// Makes `waitid` report a state without blocking or reaping.
const PEEK: WaitPidFlag = WaitPidFlag::WEXITED.union(WaitPidFlag::WNOHANG).union(WaitPidFlag::WNOWAIT);

/// Makes the children of this process release themselves when they exit. `SIGCHLD` is still sent, but a pending one is discarded.
/// A forked child inherits the setting, and an exec clears it.
pub(crate) fn let_children_release_themselves() {
    set_child_flags(SaFlags::SA_NOCLDWAIT);

    // A child can have exited during the exec of an upgrade.
    if !matches!(waitid(Id::All, PEEK), Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD)) {
        priority::without_realtime(|| while let Ok(Some(_)) = kernel::ended_child() {});
    }
}

/// Forks a helper that can wait for its own children. The restrictions of [`kernel::fork`] apply.
pub(crate) fn fork_helper() -> nix::Result<Fork> {
    let side = kernel::fork(0)?;
    if side == Fork::Child {
        keep_zombies();
    }
    Ok(side)
}

/// Reverts [`let_children_release_themselves`].
pub(crate) fn keep_zombies() {
    set_child_flags(SaFlags::empty());
}

fn set_child_flags(flags: SaFlags) {
    let action = SigAction::new(SigHandler::SigDfl, flags, SigSet::empty());
    // SAFETY: no handler is installed.
    unsafe { sigaction(Signal::SIGCHLD, &action) }.expect("the action of SIGCHLD can be set");
}

/// Whether `child` is a child of this process that has not exited.
pub(crate) fn is_running(child: Pid) -> bool {
    waitid(Id::Pid(child), PEEK) == Ok(WaitStatus::StillAlive)
}

/// Whether this process has a child in the process group.
pub(crate) fn has_child_in(group: Pid) -> bool {
    waitid(Id::PGid(group), PEEK) != Err(Errno::ECHILD)
}

/// Whether this process has any child, including a zombie.
pub(crate) fn has_children() -> bool {
    waitid(Id::All, PEEK) != Err(Errno::ECHILD)
}

/// Sends a signal to a child unless it has exited, because another process may then have its PID.
pub(crate) fn signal_child(child: Pid, signal: Signal) {
    if is_running(child) {
        let _just_exited = kill(child, signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{SOON_MS, apart, ends_within, idle};

    fn kill_and_await(child: Pid) {
        signal_child(child, Signal::SIGKILL);
        assert!(ends_within(child, SOON_MS));
    }

    #[test]
    fn no_zombie_remains_of_a_child_that_exits_before_or_after_the_change() {
        apart(|| {
            let [earlier, later] = [0; 2].map(idle);
            kill_and_await(earlier);

            let_children_release_themselves();
            assert!(!has_child_in(earlier) && has_child_in(later) && is_running(later));

            kill_and_await(later);
            assert!(!is_running(later) && !has_children());
        });
    }

    #[test]
    fn a_process_that_is_not_a_child_gets_no_signal() {
        apart(|| signal_child(Pid::this(), Signal::SIGKILL));
    }
}
