//! A host on which an unrelated real-time process never yields a CPU.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering;

use libtest_mimic::Trial;
use muster_guard::protocol::{Binding, Reply, Request};

use crate::ending::dies_in_time;
use crate::harness::{
    Host, TestResult, alone, boottime_ns, descendants, eventually, scheduling, shell, skipped,
};

pub fn trials() -> Vec<Trial> {
    vec![
        alone("a_runaway_task_keeps_nothing_alive", true, a_runaway_task_keeps_nothing_alive),
        alone("upgrade_raises_priority_of_old_helpers", true, upgrade_raises_priority_of_old_helpers),
    ]
}

/// Just below the guard's.
const PRIORITY: &str = "98";
/// It exits after this many seconds of CPU time, regardless of the test's outcome.
const SECONDS: u32 = 6;

struct Runaway(Child);

impl Runaway {
    fn start(processor: &str) -> std::io::Result<Self> {
        let script = format!("ulimit -t {SECONDS}; while :; do :; done");
        let mut command = Command::new("taskset");
        command.args(["-c", processor, "chrt", "-f", PRIORITY, "sh", "-c", &script]);
        command.stdin(Stdio::null()).spawn().map(Self)
    }
}

impl Drop for Runaway {
    fn drop(&mut self) {
        // It may have exited already.
        let _ended = self.0.kill();
        let _reaped = self.0.wait();
    }
}

fn a_runaway_task_keeps_nothing_alive() -> TestResult {
    let processors = std::thread::available_parallelism()?.get();
    if processors == 1 {
        return skipped("this test itself needs a processor");
    }
    let last = (processors - 1).to_string();
    let mut host = Host::start_through(["taskset", "-c", &last].map(str::to_owned).to_vec())?;
    host.open_session()?;
    let Reply::Lease(status) = host.call(Request::LeaseStatus)? else { return Err("no lease".into()) };
    assert!(status.realtime, "the agent warns without it");
    let pid = host.start_stamping("db", "stamp")?;
    let runaway = Runaway::start(&last)?;
    let sent = host.voter.heartbeats.load(Ordering::Relaxed);
    eventually("the guard goes on", || {
        (host.voter.heartbeats.load(Ordering::Relaxed) > sent + 10).then_some(())
    })?;
    host.voter.acks.store(false, Ordering::Relaxed);
    let in_time = dies_in_time(&host, "db", pid, boottime_ns());
    drop(runaway);
    in_time
}

fn upgrade_raises_priority_of_old_helpers() -> TestResult {
    let mut host = Host::start()?;
    let order = host.order("web", 3, Binding::Free, shell("exec sleep 1000"));
    let task = host.start_task(order)?;
    let family = ["muster-shim", "muster-init"].map(|name| descendants(host.pid(), name)).concat();
    for pid in &family {
        let lowered = Command::new("chrt").args(["-r", "-p", "40", &pid.to_string()]).status()?;
        assert!(lowered.success());
        assert_ne!(scheduling(*pid)?, scheduling(host.pid())?);
    }
    let before = scheduling(task)?;
    let exe = std::env::current_exe()?.display().to_string();
    assert_eq!(host.call(Request::Reload { exe })?, Reply::Ok);
    for pid in family {
        assert_eq!(scheduling(pid)?, scheduling(host.pid())?);
    }
    assert_eq!(scheduling(task)?, before, "the task itself keeps the ordinary one");
    let order = host.order("db", 3, Binding::Free, shell("exec sleep 1000"));
    host.start_task(order)?;
    for pid in descendants(host.pid(), "muster-init") {
        assert_eq!(scheduling(pid)?, scheduling(host.pid())?);
    }
    Ok(())
}
