//! A host on which an unrelated real-time process never yields a CPU.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering;

use libtest_mimic::Trial;
use muster_guard::protocol::{Reply, Request};

use crate::ending::dies_in_time;
use crate::harness::{Host, TestResult, alone, boottime_ns, eventually, skipped};

pub fn trials() -> Vec<Trial> {
    vec![alone("a_runaway_task_keeps_nothing_alive", true, a_runaway_task_keeps_nothing_alive)]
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
