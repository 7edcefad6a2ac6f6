//! Reads cumulative CPU time from a cgroup where there is one, and otherwise from the process tree.
//!
//! None of these files needs a capability. `ProtectProc=invisible` does not hide them from the agent, whose group is root.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The maximum number of processes in a tree.
const MAX_PROCESSES: usize = 16_384;
/// The unit of the times in `/proc/PID/stat`. `USER_HZ` is 100 on all supported architectures.
const TICK_US: u64 = 10_000;

/// A group of processes.
pub(super) enum Processes {
    /// A task, by the process of its command and the beginning of the name that the guard gives its cgroup.
    Task { pid: i32, cgroup_prefix: String },
    /// A container, by its main process and its ID, which engines put in the name of its cgroup.
    Container { pid: i32, id: String },
}

/// Returns the CPU time that these processes and their exited children have used, in microseconds.
pub(super) fn total_us(all: &[Processes]) -> io::Result<u64> {
    let proc = Path::new("/proc");
    let mounts = fs::read_to_string(proc.join("self/mountinfo")).unwrap_or_default();
    all.iter().try_fold(0_u64, |total, processes| Ok(total.saturating_add(processes.time_us(proc, &mounts)?)))
}

impl Processes {
    fn time_us(&self, proc: &Path, mounts: &str) -> io::Result<u64> {
        let (Self::Task { pid, .. } | Self::Container { pid, .. }) = self;
        let memberships = fs::read_to_string(proc.join(format!("{pid}/cgroup"))).unwrap_or_default();
        if let Some(time) = memberships.lines().rev().find_map(|line| self.cgroup_time_us(line, mounts)) {
            return Ok(time);
        }
        let root = match self {
            // The task's init adopts orphans, and inherits their times when they exit.
            Self::Task { .. } => {
                Some(Stat::read(proc, *pid)?.parent).filter(|init| *init > 1).unwrap_or(*pid)
            }
            Self::Container { .. } => *pid,
        };
        // A walk misses the whole time of a process that is reaped meanwhile, and the next sample would be too high by as much.
        Ok(tree_ticks(proc, root)?.max(tree_ticks(proc, root)?).saturating_mul(TICK_US))
    }

    fn owns(&self, cgroup: &str) -> bool {
        match self {
            Self::Task { cgroup_prefix, .. } => cgroup.starts_with(cgroup_prefix.as_str()),
            Self::Container { id, .. } => cgroup.contains(id.as_str()),
        }
    }

    /// `membership` is a line of `/proc/PID/cgroup`. A cgroup that is shared with other processes gives no result.
    fn cgroup_time_us(&self, membership: &str, mounts: &str) -> Option<u64> {
        let (controllers, path) = membership.split_once(':')?.1.split_once(':')?;
        let is_owned = |path: &&Path| {
            path.file_name().and_then(|name| name.to_str()).is_some_and(|name| self.owns(name))
        };
        let own = Path::new(path).ancestors().find(is_owned)?;
        if controllers.is_empty() {
            // cgroup v2 counts this even without the cpu controller.
            let stat =
                fs::read_to_string(directory(mounts, own, |kind, _| kind == "cgroup2")?.join("cpu.stat"))
                    .ok()?;
            stat.lines().find_map(|line| line.strip_prefix("usage_usec "))?.parse().ok()
        } else if has_cpuacct(controllers) {
            let directory = directory(mounts, own, |kind, options| kind == "cgroup" && has_cpuacct(options))?;
            let nanoseconds: u64 =
                fs::read_to_string(directory.join("cpuacct.usage")).ok()?.trim().parse().ok()?;
            Some(nanoseconds / 1000)
        } else {
            None
        }
    }
}

fn has_cpuacct(list: &str) -> bool {
    list.split(',').any(|item| item == "cpuacct")
}

/// Finds a cgroup below a mount, which is selected by its file system type and options.
fn directory(mounts: &str, cgroup: &Path, is_wanted: impl Fn(&str, &str) -> bool) -> Option<PathBuf> {
    mounts.lines().find_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let (mut mount, mut file_system) = (mount.split(' ').skip(3), file_system.split(' '));
        let (root, point) = (mount.next()?, mount.next()?);
        let below = cgroup.strip_prefix(root).ok()?;
        is_wanted(file_system.next()?, file_system.nth(1)?).then(|| Path::new(point).join(below))
    })
}

struct Stat {
    parent: i32,
    /// User and system time, including that of reaped children.
    ticks: u64,
}

impl Stat {
    fn read(proc: &Path, pid: i32) -> io::Result<Self> {
        let path = proc.join(format!("{pid}/stat"));
        let stat = fs::read(&path).map_err(|error| cannot_read(&path, &error))?;
        Self::parse(&String::from_utf8_lossy(&stat)).ok_or_else(|| cannot_read(&path, &"unknown format"))
    }

    fn parse(stat: &str) -> Option<Self> {
        // The name of the program comes first, and may contain any character.
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let ticks =
            fields.get(11..15)?.iter().try_fold(0_u64, |sum, field| sum.checked_add(field.parse().ok()?))?;
        Some(Self { parent: fields.get(1)?.parse().ok()?, ticks })
    }
}

fn cannot_read(path: &Path, cause: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot read {}: {cause}", path.display()))
}

/// Parents are read before their children, so no time is counted twice.
fn tree_ticks(proc: &Path, root: i32) -> io::Result<u64> {
    let mut ticks = Stat::read(proc, root)?.ticks;
    // A kernel without CONFIG_PROC_CHILDREN must not look like an idle task.
    let list = proc.join(format!("{root}/task/{root}/children"));
    fs::metadata(&list).map_err(|error| cannot_read(&list, &error))?;
    let mut pending = children(proc, root);
    for _ in 0..MAX_PROCESSES {
        let Some(pid) = pending.pop() else { return Ok(ticks) };
        // It may have exited.
        if let Ok(stat) = Stat::read(proc, pid) {
            ticks = ticks.saturating_add(stat.ticks);
            pending.extend(children(proc, pid));
        }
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
mod tests {
    use super::*;

    fn write(root: &Path, path: &str, text: &str) {
        fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        fs::write(root.join(path), text).unwrap();
    }

    /// An init (10), its command (11), a child of the command's second thread (13), and an orphan (14). Each has 10 ticks.
    fn host(cgroups: &str) -> (tempfile::TempDir, String) {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        for (pid, parent, children) in [(10, 9, "11 14 99 "), (11, 10, ""), (13, 11, ""), (14, 10, "")] {
            write(
                root,
                &format!("{pid}/stat"),
                &format!("{pid} (a) b) S {parent} 0 0 0 -1 0 0 0 0 0 1 2 3 4 20 0"),
            );
            write(root, &format!("{pid}/task/{pid}/children"), children);
        }
        write(root, "11/task/12/children", "13 ");
        write(root, "11/cgroup", cgroups);
        write(root, "v2/cpu.stat", "usage_usec 1\n");
        write(root, "v2/task-web-0-main.3/cpu.stat", "usage_usec 777\nuser_usec 700\n");
        write(root, "v1/docker/abc/cpuacct.usage", "555000\n");
        let at = root.display();
        let mounts = format!(
            "1 0 0:1 /guard {at}/v2 ro shared:4 - cgroup2 cgroup2 rw\n2 0 0:2 / {at}/v1 rw - cgroup cgroup rw,cpu,cpuacct\n"
        );
        (directory, mounts)
    }

    fn time_us(processes: &Processes, cgroups: &str) -> u64 {
        let (directory, mounts) = host(cgroups);
        processes.time_us(directory.path(), &mounts).unwrap()
    }

    #[test]
    fn a_task_is_measured_by_its_own_cgroup_or_by_the_tree_of_its_init() {
        let task = Processes::Task { pid: 11, cgroup_prefix: "task-web-0-main.".to_owned() };
        assert_eq!(time_us(&task, "2:cpu,cpuacct:/\n0::/guard/task-web-0-main.3/inner\n"), 777);
        for cgroups in ["", "0::/guard\n", "0::/not-mounted/task-web-0-main.3\n"] {
            assert_eq!(time_us(&task, cgroups), 40 * TICK_US, "{cgroups}");
        }
    }

    #[test]
    fn a_container_is_measured_by_its_own_cgroup_or_by_its_tree() {
        let container = Processes::Container { pid: 11, id: "abc".to_owned() };
        assert_eq!(time_us(&container, "2:cpu,cpuacct:/docker/abc\n0::/guard\n"), 555);
        assert_eq!(time_us(&container, "2:cpu,cpuacct:/docker\n0::/guard\n"), 20 * TICK_US);
    }

    #[test]
    fn a_missing_process_is_an_error() {
        let (directory, mounts) = host("");
        let task = Processes::Task { pid: 99, cgroup_prefix: "task-".to_owned() };
        assert!(task.time_us(directory.path(), &mounts).unwrap_err().to_string().contains("99/stat"));
    }
}
