//! Reads cumulative CPU time from a cgroup where there is one, and otherwise from the process tree.

use std::fs;
use std::io;
use std::path::Path;

use muster_guard::mount_table::Mount;

use super::processes::{Processes, Stat, TICK_US, descendants, field};

/// Returns the CPU time that a group of processes and their exited children have used, in microseconds.
pub(super) fn time_us(processes: &Processes, proc: &Path, mounts: &[Mount]) -> io::Result<u64> {
    let from_cgroup = processes.read_cgroup(proc, mounts, "cpuacct", |directory, is_v2| {
        if is_v2 {
            // cgroup v2 counts this even without the cpu controller.
            return field(&fs::read_to_string(directory.join("cpu.stat")).ok()?, "usage_usec ");
        }
        let nanoseconds: u64 =
            fs::read_to_string(directory.join("cpuacct.usage")).ok()?.trim().parse().ok()?;
        Some(nanoseconds / 1000)
    });
    if let Some(time) = from_cgroup {
        return Ok(time);
    }
    let root = processes.root(proc)?;
    // A walk misses the whole time of a process that is reaped meanwhile, and the next sample would be too high by as much.
    Ok(tree_ticks(proc, root)?.max(tree_ticks(proc, root)?).saturating_mul(TICK_US))
}

/// Parents are read before their children, so no time is counted twice.
fn tree_ticks(proc: &Path, root: i32) -> io::Result<u64> {
    let own = Stat::read(proc, root)?.ticks;
    // A descendant may have exited.
    let others = descendants(proc, root)?.into_iter().filter_map(|pid| Stat::read(proc, pid).ok());
    Ok(others.fold(own, |ticks, stat| ticks.saturating_add(stat.ticks)))
}

#[cfg(test)]
mod tests {
    use super::super::processes::fixture::host;
    use super::*;

    fn time_us(processes: &Processes, cgroups: &str) -> u64 {
        let (directory, mounts) = host(cgroups);
        super::time_us(processes, directory.path(), &mounts).unwrap()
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
        assert!(
            super::time_us(&task, directory.path(), &mounts).unwrap_err().to_string().contains("99/stat")
        );
    }
}
