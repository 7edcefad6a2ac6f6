//! Inspects and creates cgroups in the unified hierarchy.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use libtest_mimic::Failed;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid};

use super::{TestResult, eventually};

/// The directory of the process's cgroup.
pub fn cgroup_of(pid: i32) -> Result<PathBuf, Failed> {
    let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
    let root =
        roots.into_iter().find(|root| root.join("cgroup.controllers").exists()).ok_or("no cgroup v2")?;
    let membership = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    Ok(root.join(membership.lines().find_map(|line| line.strip_prefix("0::/")).ok_or("no cgroup")?))
}

/// Whether the process is in a cgroup whose processes have all been frozen.
pub fn is_frozen(pid: i32) -> Result<bool, Failed> {
    Ok(fs::read_to_string(cgroup_of(pid)?.join("cgroup.events"))?.contains("frozen 1"))
}

/// A cgroup that belongs to no guard. Dropping it kills its processes and removes it.
pub struct Cgroup {
    path: PathBuf,
    stranger: Option<Child>,
}

impl Cgroup {
    /// Fails unless the hierarchy is writable and has a freezer.
    pub fn create() -> Result<Self, Failed> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let (pid, number) = (getpid().as_raw(), CREATED.fetch_add(1, Ordering::Relaxed));
        let path = cgroup_of(pid)?.join(format!("muster-test-{pid}-{number}"));
        fs::create_dir(&path)?;
        let cgroup = Self { path, stranger: None };
        fs::metadata(cgroup.path.join("cgroup.freeze"))?;
        Ok(cgroup)
    }

    /// Moves a process into the cgroup.
    pub fn add(&self, pid: i32) -> TestResult {
        Ok(fs::write(self.path.join("cgroup.procs"), pid.to_string())?)
    }

    /// Starts a process in the cgroup that belongs to no task, and returns its ID.
    pub fn add_stranger(&mut self) -> Result<i32, Failed> {
        let child = Command::new("sleep").arg("1000").stdin(Stdio::null()).spawn()?;
        let pid = i32::try_from(self.stranger.insert(child).id())?;
        self.add(pid)?;
        Ok(pid)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Some(mut stranger) = self.stranger.take() {
            stranger.kill().ok();
            stranger.wait().ok();
        }
        eventually("the cgroup is empty", || {
            let members = fs::read_to_string(self.path.join("cgroup.procs")).ok()?;
            for pid in members.lines().filter_map(|pid| pid.parse::<i32>().ok()).filter(|pid| *pid > 0) {
                // It may have just exited.
                kill(Pid::from_raw(pid), Signal::SIGKILL).ok();
            }
            fs::remove_dir(&self.path).ok()
        })
        .ok();
    }
}
