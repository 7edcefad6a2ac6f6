//! Finds the cgroup and the process tree of a task or a container.
//!
//! None of these files needs a capability. `ProtectProc=invisible` does not hide them from the agent, whose group is root.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_guard::mount_table::Mount;
use muster_guard::process_stat::ProcessStat;

/// The maximum number of processes in a tree.
const MAX_PROCESSES: usize = 16_384;
/// The unit of the times in `/proc/PID/stat`. `USER_HZ` is 100 on all supported architectures.
pub(super) const TICK_US: u64 = 10_000;

/// A group of processes.
pub(super) enum Processes {
    /// A task, by the process of its command and the beginning of the name that the guard gives its cgroup.
    Task { pid: i32, cgroup_prefix: String },
    /// A container, by its main process and its ID, which engines put in the name of its cgroup.
    Container { pid: i32, id: String },
}

impl Processes {
    /// The main process.
    pub fn pid(&self) -> i32 {
        let (Self::Task { pid, .. } | Self::Container { pid, .. }) = self;
        *pid
    }

    /// The ancestor of all processes. A task's init adopts orphans, and inherits their times when they exit.
    pub fn root(&self, proc: &Path) -> io::Result<i32> {
        Ok(match self {
            Self::Task { pid, .. } => {
                Some(Stat::read(proc, *pid)?.parent).filter(|init| *init > 1).unwrap_or(*pid)
            }
            Self::Container { pid, .. } => *pid,
        })
    }

    /// Reads a value from the group's own cgroup, of version 2 or of a version 1 `controller`. `read` receives the directory
    /// and whether it is of version 2. A cgroup that is shared with other processes gives no result.
    pub fn read_cgroup(
        &self,
        proc: &Path,
        mounts: &[Mount],
        controller: &str,
        read: impl Fn(&Path, bool) -> Option<u64>,
    ) -> Option<u64> {
        let has_controller = |list: &str| list.split(',').any(|item| item == controller);
        let is_owned = |path: &&Path| {
            path.file_name().and_then(|name| name.to_str()).is_some_and(|name| self.owns(name))
        };
        let memberships = fs::read_to_string(proc.join(format!("{}/cgroup", self.pid()))).ok()?;
        memberships.lines().rev().find_map(|membership| {
            let (controllers, path) = membership.split_once(':')?.1.split_once(':')?;
            let own = Path::new(path).ancestors().find(is_owned)?;
            if controllers.is_empty() {
                read(&directory(mounts, own, |kind, _| kind == "cgroup2")?, true)
            } else if has_controller(controllers) {
                read(
                    &directory(mounts, own, |kind, options| kind == "cgroup" && has_controller(options))?,
                    false,
                )
            } else {
                None
            }
        })
    }

    fn owns(&self, cgroup: &str) -> bool {
        match self {
            Self::Task { cgroup_prefix, .. } => cgroup.starts_with(cgroup_prefix.as_str()),
            Self::Container { id, .. } => cgroup.contains(id.as_str()),
        }
    }
}

/// Returns the number after `key` in a kernel file with one value on each line.
pub(super) fn field(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

/// Finds a cgroup below a mount, which is selected by its file system type and options.
fn directory(mounts: &[Mount], cgroup: &Path, is_wanted: impl Fn(&str, &str) -> bool) -> Option<PathBuf> {
    mounts.iter().find_map(|mount| {
        let below = cgroup.strip_prefix(&mount.root).ok()?;
        is_wanted(&mount.kind, &mount.super_options).then(|| mount.point.join(below))
    })
}

pub(crate) struct Stat {
    pub parent: i32,
    /// User and system time, including that of reaped children.
    pub ticks: u64,
}

impl Stat {
    pub fn read(proc: &Path, pid: i32) -> io::Result<Self> {
        let path = proc.join(format!("{pid}/stat"));
        let stat = fs::read(&path).map_err(|error| cannot_read(&path, &error))?;
        Self::parse(&String::from_utf8_lossy(&stat)).ok_or_else(|| cannot_read(&path, &"unknown format"))
    }

    fn parse(stat: &str) -> Option<Self> {
        let stat = ProcessStat::parse(stat)?;
        Some(Self { parent: stat.parent()?, ticks: stat.cpu_ticks()? })
    }
}

pub(super) fn cannot_read(path: &Path, cause: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot read {}: {cause}", path.display()))
}

/// Lists the descendants of a process, parents before their children.
pub(crate) fn descendants(proc: &Path, root: i32) -> io::Result<Vec<i32>> {
    // A kernel without CONFIG_PROC_CHILDREN must not look like an idle task.
    let list = proc.join(format!("{root}/task/{root}/children"));
    fs::metadata(&list).map_err(|error| cannot_read(&list, &error))?;
    let mut all = children(proc, root);
    for next in 0..MAX_PROCESSES {
        let Some(&pid) = all.get(next) else { return Ok(all) };
        all.extend(children(proc, pid));
    }
    Err(io::Error::other(format!(
        "it has more than {MAX_PROCESSES} processes and no cgroup; use a host with cgroup v2"
    )))
}

fn children(proc: &Path, pid: i32) -> Vec<i32> {
    let threads = fs::read_dir(proc.join(format!("{pid}/task"))).into_iter().flatten().flatten();
    let mut children = Vec::new();
    for list in threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()) {
        children.extend(list.split_whitespace().filter_map(|child| child.parse::<i32>().ok()));
    }
    children
}

#[cfg(test)]
pub(super) mod fixture {
    use super::*;

    fn write(root: &Path, path: &str, text: &str) {
        fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        fs::write(root.join(path), text).unwrap();
    }

    /// An init (10), its command (11), a child of the command's second thread (13), and an orphan (14). Each has 10 ticks.
    pub fn host(cgroups: &str) -> (tempfile::TempDir, Vec<Mount>) {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        for (pid, parent, children) in [(10, 9, "11 14 99 "), (11, 10, ""), (13, 11, ""), (14, 10, "")] {
            write(
                root,
                &format!("{pid}/stat"),
                &format!("{pid} (a) b) S {parent} 0 0 0 -1 0 0 0 0 0 1 2 3 4 20 0"),
            );
            write(root, &format!("{pid}/task/{pid}/children"), children);
            write(root, &format!("{pid}/status"), "RssAnon:\t 100 kB\nRssFile:\t 30 kB\nRssShmem:\t 20 kB\n");
        }
        write(root, "11/task/12/children", "13 ");
        write(root, "11/cgroup", cgroups);
        write(root, "v2/cpu.stat", "usage_usec 1\n");
        write(root, "v2/task-web-0-main.3/cpu.stat", "usage_usec 777\nuser_usec 700\n");
        write(root, "v1/docker/abc/cpuacct.usage", "555000\n");
        write(root, "v2/task-web-0-main.3/memory.current", "9000\n");
        write(root, "v2/task-web-0-main.3/memory.stat", "anon 1\ninactive_file 2000\n");
        write(root, "v1/docker/abc/memory.usage_in_bytes", "5000\n");
        write(root, "v1/docker/abc/memory.stat", "inactive_file 1\ntotal_inactive_file 1000\n");
        let at = root.display();
        let mounts = format!(
            "1 0 0:1 /guard {at}/v2 ro shared:4 - cgroup2 cgroup2 rw\n2 0 0:2 / {at}/v1 rw - cgroup cgroup rw,cpu,cpuacct,memory\n"
        );
        (directory, muster_guard::mount_table::parse(mounts.as_bytes()))
    }
}
