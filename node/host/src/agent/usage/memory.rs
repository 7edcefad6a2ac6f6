//! Reads the memory in use from a cgroup where there is one, and otherwise from the process tree.

use std::fs;
use std::io;
use std::path::Path;

use muster_guard::mount_table::Mount;

use super::processes::{Processes, cannot_read, descendants, field};

/// Returns the memory that a group of processes uses, in bytes.
pub(super) fn bytes(processes: &Processes, proc: &Path, mounts: &[Mount]) -> io::Result<u64> {
    let from_cgroup = processes.read_cgroup(proc, mounts, "memory", |directory, is_v2| {
        let (total, cache) = if is_v2 {
            ("memory.current", "inactive_file ")
        } else {
            ("memory.usage_in_bytes", "total_inactive_file ")
        };
        let total: u64 = fs::read_to_string(directory.join(total)).ok()?.trim().parse().ok()?;
        Some(total.saturating_sub(field(&fs::read_to_string(directory.join("memory.stat")).ok()?, cache)?))
    });
    from_cgroup.map_or_else(|| tree_bytes(processes, proc), Ok)
}

/// Adds up anonymous memory. The processes of a task mostly map the same files and shared memory, so these count only once.
fn tree_bytes(processes: &Processes, proc: &Path) -> io::Result<u64> {
    let main = processes.pid();
    let root = processes.root(proc)?;
    let resident_kib = |pid: i32| {
        let status = fs::read(proc.join(format!("{pid}/status"))).ok()?;
        let value = |key| field(&String::from_utf8_lossy(&status), key);
        Some((value("RssAnon:")?, value("RssFile:")?.saturating_add(value("RssShmem:")?)))
    };
    let unreadable = || cannot_read(&proc.join(format!("{main}/status")), &"it reports no resident memory");
    let (mut private, mut shared) = resident_kib(main).ok_or_else(unreadable)?;
    // A task's init is part of Muster, and is left out. Any other process may have exited.
    for (own, mapped) in
        descendants(proc, root)?.into_iter().filter(|pid| *pid != main).filter_map(resident_kib)
    {
        private = private.saturating_add(own);
        shared = shared.max(mapped);
    }
    Ok(private.saturating_add(shared).saturating_mul(1024))
}

#[cfg(test)]
mod tests {
    use super::super::processes::fixture::host;
    use super::*;

    fn measure(processes: &Processes, cgroups: &str) -> u64 {
        let (directory, mounts) = host(cgroups);
        bytes(processes, directory.path(), &mounts).unwrap()
    }

    #[test]
    fn a_cgroup_is_measured_without_its_inactive_cache() {
        let task = Processes::Task { pid: 11, cgroup_prefix: "task-web-0-main.".to_owned() };
        assert_eq!(measure(&task, "0::/guard/task-web-0-main.3\n"), 9000 - 2000);
        let container = Processes::Container { pid: 11, id: "abc".to_owned() };
        assert_eq!(measure(&container, "3:memory:/docker/abc\n0::/guard\n"), 5000 - 1000);
    }

    #[test]
    fn a_tree_counts_shared_memory_once_and_leaves_out_the_init() {
        let task = Processes::Task { pid: 11, cgroup_prefix: "task-web-0-main.".to_owned() };
        assert_eq!(measure(&task, "3:memory:/docker\n0::/guard\n"), (3 * 100 + 50) * 1024);
        let container = Processes::Container { pid: 11, id: "abc".to_owned() };
        assert_eq!(measure(&container, ""), (2 * 100 + 50) * 1024);
    }
}
