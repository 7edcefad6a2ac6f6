//! Set-up inside a task's namespaces: ID maps, mounts, a private `/proc` and the first PID.

use std::io;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::{Gid, Uid};

use crate::launch::Isolation;

/// The last PID allocated in the namespace. The next process gets the following one.
const LAST_PID: &str = "/proc/sys/kernel/ns_last_pid";
/// The file with the kernel's PID limit, followed by that limit's default.
const PID_MAX: &str = "/proc/sys/kernel/pid_max";
const USUAL_PID_MAX: u32 = 32_768;
/// Lower PIDs may have been used by earlier runs whose numbering started at 1.
const PID_MIN: u32 = 1000;

/// Maps the guard's user and group to themselves. Must be called first in a new user namespace.
pub(crate) fn map_identity(uid: Uid, gid: Gid) -> std::io::Result<()> {
    // The kernel requires this before an unprivileged process may write `gid_map`.
    std::fs::write("/proc/self/setgroups", "deny")?;
    std::fs::write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
    std::fs::write("/proc/self/gid_map", format!("{gid} {gid} 1"))
}

/// Enters the mount namespace of the process with host PID `pid`. An isolated task then unshares it, to keep its own mounts
/// separate. Must be called while `/proc` is still the host's.
pub(crate) fn take_mounts_of(pid: i32, isolation: Isolation) -> io::Result<()> {
    let theirs = std::fs::File::open(format!("/proc/{pid}/ns/mnt"))?;
    setns(theirs, CloneFlags::CLONE_NEWNS)?;
    if isolation != Isolation::Nothing {
        unshare(CloneFlags::CLONE_NEWNS)?;
    }
    Ok(())
}

/// Mounts a `/proc` for the task's PID namespace. Returns a warning if that is refused, as in many containers. The task then runs
/// with the host's `/proc`, whose PIDs do not match its own.
pub(crate) fn own_proc(isolation: Isolation) -> Option<String> {
    let refused = |step: &str, errno: Errno| Some(format!("no private /proc: {step}: {errno}"));
    if isolation == Isolation::Nothing {
        return Some("no namespaces: its processes are found and killed individually".to_owned());
    }
    // A slave mount rather than a private one, so that the host's later mounts propagate to the task.
    let slave = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    if let Err(errno) = mount(None::<&str>, "/", None::<&str>, slave, None::<&str>) {
        return refused("mount propagation", errno);
    }
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    match mount(Some("proc"), "/proc", Some("proc"), flags, None::<&str>) {
        Ok(()) => None,
        Err(errno) => refused("mount", errno),
    }
}

/// Starts the namespace's PIDs at a random value, so that they are unlikely to match those of an earlier run. A killed task leaves
/// its PID file behind, possibly on a shared disk. If that PID is in use again, even by the program that checks the file, the
/// program refuses to start. Returns a warning if the kernel refuses the change.
pub(crate) fn randomize_first_pid(isolation: Isolation) -> Option<String> {
    let begin = || {
        let mut random = [0; 4];
        getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
        let pid_max = std::fs::read_to_string(PID_MAX)?.trim().parse().unwrap_or(USUAL_PID_MAX);
        std::fs::write(LAST_PID, last_pid(u32::from_ne_bytes(random), pid_max).to_string())
    };
    // Without a namespace the host allocates the PIDs, and restarts the numbering only at boot.
    let refused = if isolation == Isolation::Nothing { None } else { begin().err() };
    refused.map(|error: io::Error| format!("its process ids start at 1 each time: {LAST_PID}: {error}"))
}

/// Picks a value in the lower half of the range, so that PIDs rarely wrap around.
fn last_pid(random: u32, pid_max: u32) -> u32 {
    PID_MIN + random % (pid_max / 2).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{as_init, as_root};

    #[test]
    fn process_ids_begin_within_the_limits_of_the_kernel() {
        for pid_max in [USUAL_PID_MAX, 4_194_304] {
            for random in [0, 1, pid_max / 2, pid_max, u32::MAX] {
                let last = last_pid(random, pid_max);
                assert!((PID_MIN..pid_max).contains(&last), "{random} of {pid_max}: {last}");
            }
        }
    }

    #[test]
    fn user_namespace_preserves_uid_and_gid() {
        as_root(|| {
            unshare(CloneFlags::CLONE_NEWUSER).unwrap();
            map_identity(0.into(), 0.into()).unwrap();
            assert_eq!((Uid::effective(), Gid::effective()), (0.into(), 0.into()));
        });
    }

    #[test]
    fn task_proc_is_mounted_nosuid_nodev_noexec() {
        as_root(|| {
            as_init(|| {
                assert_eq!(own_proc(Isolation::Namespaces), None);
                let mounts = std::fs::read_to_string("/proc/1/mounts").unwrap();
                assert!(
                    mounts.lines().last().unwrap().contains("/proc proc rw,nosuid,nodev,noexec"),
                    "{mounts}"
                );
            })
        });
    }
}
