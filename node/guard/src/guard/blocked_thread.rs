//! Decides whether a thread that has not frozen yet counts as stopped (LEASES.md R29).
//!
//! A thread that sleeps in the kernel cannot return to user space: the write to `cgroup.freeze` has left a trap pending on it, and
//! on every child that it may be forking. Its system call can still complete, which is harmless unless another host sees the result.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::mount_table::{self, Mount};

/// The types of file systems that no other host can use at the same time.
const LOCAL: &str = "bcachefs binfmt_misc bpf btrfs cgroup cgroup2 configfs debugfs devpts devtmpfs efivarfs erofs \
    exfat ext2 ext3 ext4 f2fs fuse.lxcfs fusectl hugetlbfs iso9660 mqueue nfsd nsfs overlay proc pstore ramfs rootfs rpc_pipefs \
    securityfs selinuxfs squashfs sysfs tmpfs tracefs vfat xfs zfs";
/// The system calls that change at most the file whose descriptor is their first argument.
const ON_ONE_FILE: [libc::c_long; 12] = [
    libc::SYS_read,
    libc::SYS_readv,
    libc::SYS_pread64,
    libc::SYS_preadv,
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pwrite64,
    libc::SYS_pwritev,
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_fallocate,
    libc::SYS_ftruncate,
];

/// Whether the thread with this directory in `/proc` is frozen, or blocked in a call that may complete later. With
/// `has_volume` every call may, because a network outage blocks each access to a replicated volume.
pub(super) fn has_stopped(thread: &Path, has_volume: bool) -> io::Result<bool> {
    Ok(match state(thread)? {
        State::Running => false,
        State::Stopped => true,
        State::Blocked => has_volume || waits_for_local_file(thread).unwrap_or(false),
    })
}

/// The file on which the thread is blocked, as the target of its link in `/proc`.
pub(super) fn blocking_file(thread: &Path) -> Option<PathBuf> {
    let State::Blocked = state(thread).ok()? else { return None };
    let call = system_call(thread)?;
    fs::read_link(thread.join(format!("fd/{}", call.fd))).ok()
}

enum State {
    Running,
    Stopped,
    Blocked,
}

fn state(thread: &Path) -> io::Result<State> {
    let status = fs::read(thread.join("status"))?;
    let letter = field(&String::from_utf8_lossy(&status), "State:").and_then(|state| state.chars().next());

    Ok(match letter {
        None | Some('R') => State::Running,
        // The freeze has ended every interruptible sleep.
        Some('S' | 'T' | 't' | 'Z' | 'X') => State::Stopped,
        Some(_) => State::Blocked,
    })
}

/// A system call in progress.
struct SystemCall {
    number: libc::c_long,
    /// The first argument, which is a descriptor only for some calls.
    fd: u32,
}

/// The thread's call in progress, if its first argument can be a descriptor.
fn system_call(thread: &Path) -> Option<SystemCall> {
    let call = fs::read_to_string(thread.join("syscall")).ok()?;
    let mut words = call.split(' ');

    let number = words.next()?.parse().ok()?;
    let first_argument = words.next()?.strip_prefix("0x")?;
    let fd = u32::from_str_radix(first_argument, 16).ok()?;
    Some(SystemCall { number, fd })
}

fn waits_for_local_file(thread: &Path) -> Option<bool> {
    // systemd has an automount below /proc. Any other one may lead to a network file system.
    let is_local =
        |mount: &Mount| mount.point.starts_with("/proc") || LOCAL.split(' ').any(|kind| kind == mount.kind);
    let mounts = mount_table::read_of(thread).ok()?;

    // After chroot(2), the table can lack the mount of the root directory.
    if mounts.iter().all(is_local) && mounts.iter().any(|mount| mount.point == Path::new("/")) {
        return Some(true);
    }

    // Another mount may be shared with other hosts, so the call must be on one file of a local mount.
    let call = system_call(thread).filter(|call| ON_ONE_FILE.contains(&call.number))?;
    let fd_info = fs::read_to_string(thread.join(format!("fdinfo/{}", call.fd))).ok()?;
    let mount_id: u64 = field(&fd_info, "mnt_id:")?.parse().ok()?;
    mounts.iter().find(|mount| mount.id == mount_id).map(is_local)
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A temporary directory stands in for that of the thread. Descriptor 0x10 is on the first mount, and 0x11 on the second.
    #[test]
    fn beside_a_network_file_system_only_a_call_on_a_local_file_may_block() {
        let thread = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(thread.path().join(name), text).unwrap();
        fs::create_dir(thread.path().join("fdinfo")).unwrap();
        write("fdinfo/16", "pos:\t0\nmnt_id:\t1\n");
        write("fdinfo/17", "pos:\t0\nmnt_id:\t2\n");
        for (state, kind, call, fd, expected) in [
            ("R", "xfs", libc::SYS_fsync, 16, false),
            ("S", "nfs4", libc::SYS_read, 17, true),
            ("D", "xfs", libc::SYS_openat, 16, true),
            ("D", "nfs4", libc::SYS_fsync, 16, true),
            ("D", "nfs4", libc::SYS_fsync, 17, false),
            ("I", "lustre", libc::SYS_fsync, 17, false),
            ("D", "nfs4", libc::SYS_fsync, 18, false),
            ("D", "nfs4", libc::SYS_openat, 16, false),
            ("D", "autofs", libc::SYS_openat, 16, false),
            ("D", "nfs4", -1, 16, false),
        ] {
            write("status", &format!("Name:\tdb\nState:\t{state} (any)\n"));
            write("mountinfo", &format!("1 0 8:1 / / rw - ext4 a rw\n2 1 0:9 / /srv rw - {kind} b rw\n"));
            write("syscall", &format!("{call} {fd:#x} 0x0\n"));
            assert_eq!(has_stopped(thread.path(), false).unwrap(), expected, "{state} {kind} {call} {fd}");
            assert_eq!(has_stopped(thread.path(), true).unwrap(), state != "R");
        }
    }
}
