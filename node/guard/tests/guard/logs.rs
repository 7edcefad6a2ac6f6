//! Task logs: they are rotated, and never block a task.

use libtest_mimic::Trial;
use muster_guard::protocol::{Binding, Event, ExitHow, LogSpec, Reply, Request, TaskSpec};
use nix::sys::signal::Signal;

use crate::harness::{Host, TestResult, descendants, eventually, runs, shell, signal, trial};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("logs_are_rotated", false, logs_are_rotated),
        trial("a_stalled_log_drops_and_never_blocks", false, a_stalled_log_drops_and_never_blocks),
        trial("a_killed_log_process_is_replaced", false, a_killed_log_process_is_replaced),
    ]
}

fn logs_are_rotated() -> TestResult {
    let mut host = Host::start()?;
    let path = host.path("data/logs/web/0/main.log");
    let log = LogSpec { path: path.display().to_string(), max_bytes: 10_000, keep: 2 };
    // Slowly enough that nothing is dropped: the total output exceeds the capacity of a pipe.
    let script = "i=0; while [ $i -lt 60 ]; do i=$((i+1)); printf '%0999d\\n' $i; sleep 0.005; done";
    let order = host.order("web", 3, Binding::Free, TaskSpec { log: Some(log), ..shell(script) });
    host.start_task(order)?;
    host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    let read = |suffix: &str| std::fs::read_to_string(format!("{}{suffix}", path.display()));
    let all = [read(".2")?, read(".1")?, read("")?];
    assert!(all.iter().all(|text| text.len() <= 10_000));
    assert!(read(".3").is_err());
    let numbers: Vec<u32> = all.concat().lines().filter_map(|line| line.parse().ok()).collect();
    assert_eq!(numbers.last(), Some(&60));
    assert!(numbers.windows(2).all(|pair| pair[1] == pair[0] + 1), "{numbers:?}");
    Ok(())
}

fn a_stalled_log_drops_and_never_blocks() -> TestResult {
    let mut host = Host::start()?;
    // Opening a FIFO without a reader blocks, like a stalled disk.
    let path = host.path("stalled.log");
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::from_bits_truncate(0o666))?;
    let log = LogSpec { path: path.display().to_string(), max_bytes: 1 << 20, keep: 1 };
    let spec = TaskSpec { log: Some(log), ..shell("head -c 3000000 /dev/zero; exit 4") };
    let order = host.order("web", 3, Binding::Free, spec);
    host.start_task(order)?;
    let event = host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    assert!(matches!(event, Event::TaskExited { how: ExitHow::Code(4), .. }), "{event:?}");
    let Reply::Tasks(tasks) = host.call(Request::ListTasks)? else { return Err("no tasks".into()) };
    assert!(tasks[0].log_dropped_bytes > 2_000_000, "{}", tasks[0].log_dropped_bytes);
    Ok(())
}

fn a_killed_log_process_is_replaced() -> TestResult {
    let mut host = Host::start()?;
    let path = host.path("out.log");
    let log = LogSpec { path: path.display().to_string(), max_bytes: 1 << 20, keep: 1 };
    let script = "i=0; while :; do i=$((i+1)); echo $i; sleep 0.005; done";
    let order = host.order("web", 3, Binding::Free, TaskSpec { log: Some(log), ..shell(script) });
    let task = host.start_task(order)?;
    let size = || std::fs::metadata(&path).map_or(0, |metadata| metadata.len());
    eventually("the log is written", || (size() > 0).then_some(()))?;
    let first = descendants(host.pid(), "muster-log")[0];
    signal(first, Signal::SIGKILL);
    let another =
        || descendants(host.pid(), "muster-log").into_iter().find(|pid| *pid != first && runs(*pid));
    eventually("another process has taken its place", another)?;
    let before = size();
    eventually("the log goes on", || (size() > before).then_some(()))?;
    assert!(runs(task), "it never saw a pipe without a reader");
    Ok(())
}
