//! Creates a cgroup for each task, if the cgroup v2 hierarchy is writable. It enforces the task's resource limits and provides an
//! additional way to kill it. The lease guarantee depends on cgroups only during a suspension (`freezer.rs`).

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::leftovers;
use crate::mount_table;
use crate::process::{errno_of, is_gone};
use crate::protocol::Limits;

/// The period for `cpu.max`, in microseconds. This is the kernel's default.
const CPU_PERIOD_US: u64 = 100_000;

/// The parent directory of the tasks' cgroups.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Cgroups {
    base: Option<PathBuf>,
    made: u64,
}

/// The cgroup of one task.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Cgroup {
    pub(crate) path: PathBuf,
}

impl Cgroups {
    /// Finds the guard's own cgroup. If systemd has delegated it, the guard moves into a leaf, because a cgroup with processes
    /// cannot enable controllers for its children. Otherwise the tasks get a subdirectory that is named after the data directory,
    /// so that the next guard finds any leftovers.
    pub(crate) fn find(data_dir: &Path, delegated: bool) -> Self {
        match own_cgroup() {
            Some(own) => Self::below(own, data_dir, delegated),
            None => Self { base: None, made: 0 },
        }
    }

    pub(super) fn below(own: PathBuf, data_dir: &Path, delegated: bool) -> Self {
        let base = if !delegated {
            Some(own.join(format!("muster-{}", leftovers::name_of(data_dir))))
        } else if move_into_leaf(&own).is_some() {
            // The tasks' cgroups are still empty, as `offer_controllers` requires.
            offer_controllers(&own);
            Some(own)
        } else {
            None
        };
        Self { base, made: 0 }
    }

    /// Whether this host has a cgroup v2 hierarchy for the tasks. It may still be read-only.
    pub(crate) const fn are_available(&self) -> bool {
        self.base.is_some()
    }

    /// Returns the processes in all task cgroups, including those of an earlier guard.
    ///
    /// # Errors
    /// If the cgroups cannot be read, for example for lack of descriptors or memory.
    pub(crate) fn members(&self) -> io::Result<Vec<Pid>> {
        let mut members = Vec::new();
        for task in self.of_tasks()? {
            match fs::read_to_string(task.join("cgroup.procs")) {
                Ok(pids) => {
                    members.extend(pids.lines().filter_map(|pid| pid.parse().ok()).map(Pid::from_raw));
                }
                // The cgroup has just been removed, or it is threaded and its parent lists the processes.
                Err(error)
                    if matches!(errno_of(&error), Errno::ENOENT | Errno::ENODEV | Errno::EOPNOTSUPP) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(members)
    }

    fn of_tasks(&self) -> io::Result<Vec<PathBuf>> {
        let Some(base) = &self.base else { return Ok(Vec::new()) };
        let entries = match fs::read_dir(base) {
            Err(error) if is_gone(&error) => return Ok(Vec::new()),
            entries => entries?,
        };

        let mut paths = Vec::new();
        for entry in entries {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(b"task-") {
                paths.push(entry.path());
            }
        }
        Ok(paths)
    }

    /// Creates the cgroup of a new task. The directory's name includes `name`.
    pub(crate) fn make(&mut self, name: &str) -> Option<Cgroup> {
        let base = self.base.as_deref()?;
        // The parent is created for the first task and removed when the guard stops, so a guard without tasks creates nothing.
        if fs::create_dir(base).is_ok() {
            offer_controllers(base);
        }
        make(base)?;

        // A cgroup that an earlier guard has left may still be frozen, so none is reused.
        let path = loop {
            self.made += 1;
            let path = base.join(format!("task-{name}.{}", self.made));
            if !path.exists() {
                break path;
            }
        };
        make(&path)?;
        Some(Cgroup { path })
    }

    /// Removes all task cgroups and their parent. A cgroup that is not empty remains.
    pub(crate) fn remove(&self) {
        let Some(base) = &self.base else { return };
        for task in self.of_tasks().unwrap_or_default() {
            let _stays = fs::remove_dir(task);
        }
        let _stays = fs::remove_dir(base);
    }
}

impl Cgroup {
    /// Kills all members through `cgroup.kill`. Kernels before 5.14 lack that file, and rely on the PID namespace.
    pub(crate) fn kill(&self) {
        let file = OpenOptions::new().write(true).open(self.path.join("cgroup.kill"));
        let _unsupported = file.and_then(|mut file| file.write_all(b"1"));
    }

    /// Applies the task's memory and CPU limits. Returns a warning that lists those that could not be set.
    pub(crate) fn limit(&self, limits: &Limits) -> Option<String> {
        let memory_max = limits.memory_max_bytes.map(|bytes| bytes.to_string());
        let cpu_max = limits.cpu_max_percent.map(|percent| {
            let quota_us = u64::from(percent).saturating_mul(CPU_PERIOD_US / 100);
            format!("{quota_us} {CPU_PERIOD_US}")
        });

        let mut warnings = Vec::new();
        for (controller, file, value) in [("memory", "memory.max", memory_max), ("cpu", "cpu.max", cpu_max)] {
            let Some(value) = value else { continue };
            if let Err(error) = self.set(file, &value) {
                warnings.push(format!("{controller}_max is not enforced on this host: {file}: {error}"));
            }
        }

        if warnings.is_empty() { None } else { Some(warnings.join("; ")) }
    }

    fn set(&self, file: &str, value: &str) -> io::Result<()> {
        // Do not create the file: its absence means that the controller is unavailable.
        OpenOptions::new().write(true).open(self.path.join(file))?.write_all(value.as_bytes())
    }

    /// The number of its processes that the OOM killer has killed, or 0 if that is unknown.
    pub(crate) fn killed_for_memory(&self) -> u64 {
        let events = fs::read_to_string(self.path.join("memory.events")).unwrap_or_default();
        let count = events.lines().find_map(|line| line.strip_prefix("oom_kill "));
        count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
    }
}

/// Moves the guard into a leaf, because a cgroup with processes cannot enable controllers for its children.
fn move_into_leaf(own: &Path) -> Option<()> {
    let leaf = own.join("guard");
    make(&leaf)?;
    fs::write(leaf.join("cgroup.procs"), "0").ok()
}

/// Enables the memory and CPU controllers for the task cgroups, where available. Call it only while those are empty: the kernel
/// migrates all their members, which would block the guard.
fn offer_controllers(base: &Path) {
    // Enable them separately, because only one of them may be available.
    for controller in ["+memory", "+cpu"] {
        let _not_here = fs::write(base.join("cgroup.subtree_control"), controller);
    }
}

fn make(path: &Path) -> Option<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => None,
        _ => Some(()),
    }
}

/// The directory of this process's cgroup in the unified hierarchy.
fn own_cgroup() -> Option<PathBuf> {
    directory_of(&fs::read_to_string("/proc/self/cgroup").ok()?)
}

/// The directory in the unified hierarchy that the contents of a `/proc/PID/cgroup` file name.
pub(super) fn directory_of(membership: &str) -> Option<PathBuf> {
    static MOUNT_POINT: OnceLock<PathBuf> = OnceLock::new();
    let path = membership.lines().find_map(|line| line.strip_prefix("0::/"))?;
    if MOUNT_POINT.get().is_none() {
        let found = mount_table::read().ok()?.into_iter().find(|mount| mount.kind == "cgroup2")?;
        MOUNT_POINT.get_or_init(|| found.point);
    }
    Some(MOUNT_POINT.get()?.join(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A temporary directory stands in for the cgroup that systemd delegates to the guard.
    #[test]
    fn under_systemd_tasks_can_be_limited() {
        let own = tempfile::tempdir().unwrap();
        let cgroups = Cgroups::below(own.path().to_owned(), Path::new("/data"), true);
        assert_eq!(cgroups.base.as_deref(), Some(own.path()));
        assert_eq!(fs::read_to_string(own.path().join("guard/cgroup.procs")).unwrap(), "0");
        // A regular file keeps only the last write.
        assert_eq!(fs::read_to_string(own.path().join("cgroup.subtree_control")).unwrap(), "+cpu");
    }

    /// A temporary directory stands in for the cgroup file system.
    #[test]
    fn unenforceable_limits_are_reported() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("task-1");
        fs::create_dir(&path).unwrap();
        let cgroup = Cgroup { path: path.clone() };
        let memory_max_bytes = Some(1 << 30);
        let limits = Limits { memory_max_bytes, cpu_max_percent: Some(150), ..Limits::default() };
        assert_eq!(cgroup.limit(&Limits::default()), None);
        let warning = cgroup.limit(&limits).unwrap();
        assert!(
            warning.contains("memory_max is not enforced") && warning.contains("cpu_max is not"),
            "{warning}"
        );
        for file in ["memory.max", "cpu.max"] {
            fs::write(path.join(file), "").unwrap();
        }
        assert_eq!(cgroup.limit(&limits), None);
        assert_eq!(fs::read_to_string(path.join("memory.max")).unwrap(), "1073741824");
        assert_eq!(fs::read_to_string(path.join("cpu.max")).unwrap(), "150000 100000");
        assert_eq!(cgroup.killed_for_memory(), 0);
        fs::write(path.join("memory.events"), "max 31\noom 2\noom_kill 2\noom_group_kill 0\n").unwrap();
        assert_eq!(cgroup.killed_for_memory(), 2);
    }

    #[test]
    fn members_are_listed_and_an_unreadable_cgroup_is_an_error() {
        let own = tempfile::tempdir().unwrap();
        let mut cgroups = Cgroups::below(own.path().to_owned(), Path::new("/data"), false);
        let [first, second] = [(); 2].map(|()| cgroups.make("db").unwrap().path.join("cgroup.procs"));
        fs::write(&first, "7\n8\n").unwrap();
        assert_eq!(cgroups.members().unwrap(), [7, 8].map(Pid::from_raw));
        fs::create_dir(second).unwrap();
        assert!(cgroups.members().is_err() && Cgroups { base: Some(first), made: 0 }.members().is_err());
    }

    #[test]
    fn the_cgroup_of_an_earlier_guard_is_not_reused() {
        let own = tempfile::tempdir().unwrap();
        let make =
            || Cgroups::below(own.path().to_owned(), Path::new("/data"), false).make("db").unwrap().path;
        assert_ne!(make(), make());
    }

    #[test]
    fn cgroup_is_killed_and_removed() {
        let own = tempfile::tempdir().unwrap();
        let mut cgroups = Cgroups::below(own.path().to_owned(), Path::new("/data"), false);
        let [first, _second] = [(); 2].map(|()| cgroups.make("db").unwrap());
        let switch = first.path.join("cgroup.kill");
        fs::write(&switch, "").unwrap();
        first.kill();
        assert_eq!(fs::read_to_string(&switch).unwrap(), "1");
        fs::remove_file(switch).unwrap();
        // In a real cgroup, the control files do not prevent `rmdir`.
        fs::remove_file(first.path.with_file_name("cgroup.subtree_control")).unwrap();
        cgroups.remove();
        assert_eq!(fs::read_dir(&own).unwrap().count(), 0);
    }
}
