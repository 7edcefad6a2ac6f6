//! A host that stalls for longer than the lease while its clocks keep running, as a suspended or frozen one does.

use std::path::PathBuf;

use libtest_mimic::{Failed, Trial};

use crate::ending::MS;
use crate::harness::{
    Host, KILL_BUDGET_MS, TTL_MS, TestResult, alone, boottime_ns, eventually, last_stamp_ns, runs, skipped,
};

pub fn trials() -> Vec<Trial> {
    vec![alone("task_thawed_after_its_lease_dies_at_once", true, task_thawed_after_its_lease_dies_at_once)]
}

/// The cgroup v1 freezer: no signal reaches a frozen process, not even SIGKILL.
struct Freezer(PathBuf);

impl Freezer {
    fn new() -> Option<Self> {
        let group = PathBuf::from(format!("/sys/fs/cgroup/freezer/muster-test-{}", std::process::id()));
        std::fs::create_dir(&group).ok().map(|()| Self(group))
    }

    /// Adds a process and all its descendants.
    fn take(&self, pid: i32) -> TestResult {
        std::fs::write(self.0.join("cgroup.procs"), pid.to_string())?;
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
        children.split_ascii_whitespace().try_for_each(|child| self.take(child.parse()?))
    }

    fn turn(&self, state: &str) -> TestResult {
        std::fs::write(self.0.join("freezer.state"), state)?;
        let is_reached =
            || std::fs::read_to_string(self.0.join("freezer.state")).is_ok_and(|s| s.trim() == state);
        eventually("the freezer has done it", || is_reached().then_some(()))
    }
}

impl Drop for Freezer {
    fn drop(&mut self) {
        self.turn("THAWED").ok();
        eventually("it holds nobody any more", || {
            for pid in std::fs::read_to_string(self.0.join("cgroup.procs")).ok()?.lines() {
                // It may have just exited.
                std::fs::write("/sys/fs/cgroup/freezer/cgroup.procs", pid).ok();
            }
            std::fs::remove_dir(&self.0).ok()
        })
        .ok();
    }
}

fn task_thawed_after_its_lease_dies_at_once() -> TestResult {
    let mut host = Host::start()?;
    // Dropped before the guard is killed and waited for.
    let Some(freezer) = Freezer::new() else {
        return skipped("no freezer of cgroup v1 here");
    };
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    freezer.take(host.pid())?;
    freezer.turn("FROZEN")?;
    let end_ns = boottime_ns() + u64::from(TTL_MS) * MS;
    eventually("the lease is over", || (boottime_ns() > end_ns).then_some(()))?;
    let thawed_ns = boottime_ns();
    freezer.turn("THAWED")?;
    eventually("the task is dead", || (!runs(pid)).then_some(()))?;
    let ran_ns = last_stamp_ns(&host.path("db")).ok_or("no stamp")?.saturating_sub(thawed_ns);
    println!("after the standstill the task ran on for {} us", ran_ns / 1000);
    let limit_ns = u64::from(KILL_BUDGET_MS) * MS;
    if ran_ns < limit_ns { Ok(()) } else { Err(Failed::from(format!("it ran on for {ran_ns} ns"))) }
}
