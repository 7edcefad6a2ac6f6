//! CPU and memory limits for a host's processes, using version 1 control groups.

use std::path::{Path, PathBuf};

use muster_test_support::PATIENCE;
use nix::unistd::Pid;

use super::{HarnessError, processes, sweep, wait};

/// Where the controllers are mounted.
pub const ROOT: &str = "/sys/fs/cgroup";
/// The period of the CPU quota.
const PERIOD_US: u64 = 100_000;
/// Real-time threads need their own budget to join a group. They get the same share as the others.
const REAL_TIME_PERIOD_US: u64 = 1_000_000;

/// A control group that a test has created.
#[derive(Clone, Debug)]
pub struct ControlGroup {
    controller: String,
    path: PathBuf,
}

impl ControlGroup {
    /// The reason why no such group can be created here, if any.
    #[must_use]
    pub fn skip_reason(controller: &str) -> Option<String> {
        let probe = Path::new(ROOT).join(controller).join("cgroup.procs");
        (!probe.is_file()).then(|| format!("no cgroup controller '{controller}' of version 1 is mounted"))
    }

    /// Creates a group.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn make(controller: &str, name: &str) -> Result<Self, HarnessError> {
        let name = format!("{}{}-{name}", sweep::NAMESPACE_PREFIX, std::process::id());
        let path = Path::new(ROOT).join(controller).join(name);
        std::fs::create_dir_all(&path).map_err(HarnessError::io(format!("{}", path.display())))?;
        Ok(Self { controller: controller.to_owned(), path })
    }

    fn write(&self, file: &str, text: &str) -> Result<(), HarnessError> {
        let path = self.path.join(file);
        std::fs::write(&path, text).map_err(HarnessError::io(format!("'{text}' to {}", path.display())))
    }

    /// Limits the group to this percentage of one CPU.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn limit_cpu(&self, percent: u64) -> Result<(), HarnessError> {
        self.write("cpu.cfs_period_us", &PERIOD_US.to_string())?;
        self.write("cpu.cfs_quota_us", &(PERIOD_US * percent / 100).to_string())?;
        if self.path.join("cpu.rt_runtime_us").exists() {
            self.write("cpu.rt_runtime_us", &(REAL_TIME_PERIOD_US * percent / 100).to_string())?;
        }
        Ok(())
    }

    /// Limits the group's memory.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn limit_memory(&self, bytes: u64) -> Result<(), HarnessError> {
        self.write("memory.limit_in_bytes", &bytes.to_string())
    }

    fn members(&self) -> PathBuf {
        self.path.join("cgroup.procs")
    }

    /// Moves a process into the group.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn take(&self, pid: Pid) -> Result<(), HarnessError> {
        self.write("cgroup.procs", &pid.to_string())
    }

    /// Moves all processes of a network namespace into the group.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn take_all(&self, namespace: &str) -> Result<(), HarnessError> {
        for pid in processes::inside(namespace)?.into_iter().filter(|pid| processes::is_alive(*pid)) {
            // A process that has exited in the meantime cannot be moved.
            if let Err(error) = self.take(pid)
                && processes::is_alive(pid)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Whether the limit was ever reached. If it was not, the fault had no effect.
    #[must_use]
    pub fn limit_was_hit(&self) -> bool {
        let read = |file: &str| std::fs::read_to_string(self.path.join(file)).unwrap_or_default();
        let throttled = read("cpu.stat")
            .lines()
            .any(|line| line.strip_prefix("nr_throttled ").is_some_and(|count| count.trim() != "0"));
        let failed = read("memory.failcnt");
        throttled || !matches!(failed.trim(), "" | "0")
    }

    /// Moves the members out of the group, and removes it.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn remove(&self) -> Result<(), HarnessError> {
        let parent = Path::new(ROOT).join(&self.controller).join("cgroup.procs");
        wait::until(PATIENCE, &format!("{} to be empty", self.path.display()), || {
            let members = std::fs::read_to_string(self.members()).unwrap_or_default();
            for pid in members.lines() {
                std::fs::write(&parent, pid).map_err(|e| format!("{pid}: {e}"))?;
            }
            std::fs::remove_dir(&self.path).map_err(|e| e.to_string())
        })
    }
}
