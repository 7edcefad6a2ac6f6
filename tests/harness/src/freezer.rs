//! Gives a host the cgroup v2 hierarchy, without which its guard kills tasks instead of suspending them.
//!
//! A host's `/sys` is a new mount without cgroups. The whole hierarchy is mounted there, because the guard derives directories
//! from the paths in `/proc/PID/cgroup`. The agent starts in a group of the host, so its guard creates the tasks' groups below
//! that one, and they are removed with it.

use std::path::{Path, PathBuf};

use muster_test_support::PATIENCE;
use nix::unistd::{AccessFlags, Pid, access};

use super::machine::Machine;
use super::{HarnessError, sweep, wait};

/// Mounts the hierarchy on `$1`. The options `$2` are those of the machine, because they apply to all mounts of the hierarchy.
const MOUNT: &str = r#"
[ "$1" = /sys/fs/cgroup ] || mountpoint -q /sys/fs/cgroup || mount -t tmpfs none /sys/fs/cgroup
mkdir -p "$1"
mountpoint -q "$1" || mount -t cgroup2 -o "$2" none "$1""#;
/// Enters the group `$0`, and executes the arguments.
const ENTER: &str = r#"echo 0 > "$0/cgroup.procs" && exec "$@""#;

/// The cgroup of one host.
#[derive(Debug)]
pub struct Freezer {
    path: PathBuf,
}

impl Freezer {
    /// The reason why tasks cannot be suspended here, if any.
    #[must_use]
    pub fn skip_reason() -> Option<String> {
        let is_writable = own_group().is_some_and(|own| access(own.as_path(), AccessFlags::W_OK).is_ok());
        (!is_writable).then(|| "no writable cgroup v2 hierarchy is mounted".to_owned())
    }

    /// Names the group after the host's network namespace, so that the group of a killed test is swept.
    pub(crate) fn new(namespace: &str) -> Result<Self, HarnessError> {
        Ok(Self { path: own_group().ok_or_else(no_hierarchy)?.join(namespace) })
    }

    /// Creates the group and mounts the hierarchy in the host, unless that has been done.
    pub(crate) fn attach(&self, machine: &Machine) -> Result<(), HarnessError> {
        std::fs::create_dir_all(&self.path).map_err(HarnessError::io(self.path.display().to_string()))?;
        let (point, options) = hierarchy().ok_or_else(no_hierarchy)?;
        machine.run(Path::new("sh"), &["-ec", MOUNT, "sh", &point, &options])?.success().map(drop)
    }

    /// The beginning of a command line that runs the rest in the group.
    pub(crate) fn wrapper(&self) -> [String; 4] {
        ["/bin/sh".to_owned(), "-c".to_owned(), ENTER.to_owned(), self.path.display().to_string()]
    }

    /// Removes the group and those of the tasks, as a power cut does.
    pub(crate) fn remove(&self) -> Result<(), HarnessError> {
        wait::until(PATIENCE, &format!("{} to be empty", self.path.display()), || {
            if !self.path.exists() {
                return Ok(());
            }
            sweep::remove_group(&self.path).map_err(|error| error.to_string())
        })
    }
}

/// Whether the process is in a cgroup whose processes are all frozen.
#[must_use]
pub fn is_frozen(pid: Pid) -> bool {
    let events = group_of(pid).and_then(|group| std::fs::read_to_string(group.join("cgroup.events")).ok());
    events.is_some_and(|events| events.lines().any(|line| line == "frozen 1"))
}

/// The directory of this process's cgroup, which contains the groups of the hosts.
pub(crate) fn own_group() -> Option<PathBuf> {
    group_of(Pid::this())
}

fn group_of(pid: Pid) -> Option<PathBuf> {
    let membership = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let path = membership.lines().find_map(|line| line.strip_prefix("0::/"))?;
    Some(Path::new(&hierarchy()?.0).join(path))
}

/// The mount point and the mount options of the hierarchy.
fn hierarchy() -> Option<(String, String)> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").ok()?;
    mounts.lines().find_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, point, "cgroup2", options, ..] => Some((point.to_owned(), options.to_owned())),
        _ => None,
    })
}

fn no_hierarchy() -> HarnessError {
    HarnessError::broken("no cgroup v2 hierarchy is mounted")
}
