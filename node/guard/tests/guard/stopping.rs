//! Graceful stops: which processes are signalled and waited for, and how those that do not exit in time are reported.

use std::path::Path;
use std::sync::atomic::Ordering;

use libtest_mimic::{Failed, Trial};
use muster_guard::protocol::{Binding, Event, ExitHow, KillMode, LogSpec, Reply, Request, TaskSpec};
use nix::sys::signal::Signal;

use crate::harness::{
    Host, TestResult, assert_dead, eventually, runs, shell, signal, slot, task_name, trial,
};

const LONG_MS: u64 = 1_000_000;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("stop_awaits_the_last_process", false, stop_awaits_the_last_process),
        trial("stop_awaits_all_without_namespaces", true, stop_awaits_all_without_namespaces),
        trial(
            "a_stop_of_the_main_process_reaches_no_other",
            false,
            a_stop_of_the_main_process_reaches_no_other,
        ),
        trial("processes_killed_after_grace_are_named", false, processes_killed_after_grace_are_named),
        trial("killed_background_process_is_reported", false, killed_background_process_is_reported),
        trial("stop_uses_the_shortest_grace_period", false, stop_uses_the_shortest_grace_period),
        trial("stops_last_task_outlives_the_session", false, stops_last_task_outlives_the_session),
    ]
}

/// A start script without `exec`, whose server needs a moment to write its data.
fn server(directory: &Path, on_term: &str) -> TaskSpec {
    let (up, saved) = (directory.join("up"), directory.join("saved"));
    let server = directory.join("server");
    let on_term = on_term.replace("SAVE", &format!("sleep 0.2; echo all > {}; exit", saved.display()));
    let text = format!("trap '{on_term}' TERM\necho > {}\nwhile :; do sleep 0.01; done\n", up.display());
    std::fs::write(&server, text).expect("it can be written");
    let log = LogSpec { path: directory.join("log").display().to_string(), max_bytes: 1 << 20, keep: 1 };
    TaskSpec { log: Some(log), checks: true, ..shell(&format!("/bin/sh {}; true", server.display())) }
}

fn start(host: &mut Host, spec: TaskSpec) -> TestResult {
    let up = host.path("up");
    // Left by a previous start.
    std::fs::remove_file(&up).ok();
    let order = host.order("db", 3, Binding::Free, spec);
    host.start_task(order)?;
    eventually("the server is up", || up.exists().then_some(()))
}

/// Returns how the main process exited, and the processes that had to be killed.
fn stop(host: &mut Host, grace_ms: u64) -> Result<(ExitHow, Option<String>), Failed> {
    host.call(Request::StopTask { slot: slot("db"), task: task_name(), grace_ms })?;
    match host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))? {
        Event::TaskExited { how, killed, .. } => Ok((how, killed)),
        other => Err(format!("{other:?}").into()),
    }
}

fn ends_in_order(host: &mut Host) -> TestResult {
    let spec = server(&host.path(""), "SAVE");
    start(host, spec)?;
    assert_eq!(stop(host, LONG_MS)?, (ExitHow::Signal(Signal::SIGTERM as i32), None));
    assert_eq!(std::fs::read_to_string(host.path("saved"))?, "all\n", "before the end was told");
    Ok(())
}

fn stop_awaits_the_last_process() -> TestResult {
    ends_in_order(&mut Host::start()?)
}

fn stop_awaits_all_without_namespaces() -> TestResult {
    Host::start_without_namespaces()?.map_or(Ok(()), |mut host| ends_in_order(&mut host))
}

fn a_stop_of_the_main_process_reaches_no_other() -> TestResult {
    let mut host = Host::start()?;
    let spec = TaskSpec { kill_mode: KillMode::Main, ..server(&host.path(""), "SAVE") };
    start(&mut host, spec)?;
    let (how, killed) = stop(&mut host, 500)?;
    assert_eq!(how, ExitHow::Signal(Signal::SIGTERM as i32));
    assert!(killed.is_some_and(|killed| killed.contains("sh")), "the server heard nothing");
    assert!(!host.path("saved").exists());
    Ok(())
}

fn processes_killed_after_grace_are_named() -> TestResult {
    let mut host = Host::start()?;
    let spec = server(&host.path(""), "");
    start(&mut host, spec)?;
    let (_, killed) = stop(&mut host, 100)?;
    let killed = killed.ok_or("nothing was killed")?;
    assert!(killed.contains("sh") && !killed.contains("muster"), "{killed}");
    let Reply::Tasks(tasks) = host.call(Request::ListTasks)? else { return Err("no tasks".into()) };
    assert_eq!(tasks[0].killed.as_ref(), Some(&killed), "for an agent that was away");
    Ok(())
}

fn killed_background_process_is_reported() -> TestResult {
    let mut host = Host::start()?;
    for (line, is_reported) in
        [("sleep 1000 & exit 0", true), ("true", false), ("sleep 1000 & exit 3", false)]
    {
        let order = host.order("db", 3, Binding::Free, shell(line));
        host.start_task(order)?;
        let exited = host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
        let Event::TaskExited { killed, .. } = exited else { return Err("no end".into()) };
        assert_eq!(killed.is_some(), is_reported, "{line}");
    }
    Ok(())
}

fn stop_uses_the_shortest_grace_period() -> TestResult {
    let mut host = Host::start()?;
    let spec = server(&host.path(""), "");
    start(&mut host, spec)?;
    host.call(Request::StopTask { slot: slot("db"), task: task_name(), grace_ms: 100 })?;
    let (_, killed) = stop(&mut host, LONG_MS)?;
    assert!(killed.is_some());
    Ok(())
}

/// A voter process must respond to the `Fenced` of its own host.
fn stops_last_task_outlives_the_session() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let exclusive = host.start_stamping("db", "stamp")?;
    let mut start = |name: &str, stops_last| {
        let order = host.order(name, 3, Binding::Free, TaskSpec { stops_last, ..shell("exec sleep 1000") });
        host.start_task(order)
    };
    let (free, last) = (start("web", false)?, start("voter", true)?);
    signal(host.pid(), Signal::SIGTERM);
    eventually("Fenced is repeated", || (host.voter.fenced.load(Ordering::Relaxed) > 2).then_some(()))?;
    assert_dead(exclusive, "Fenced was sent");
    assert!(!runs(free) && runs(last));
    host.voter.closed.store(true, Ordering::Relaxed);
    assert!(host.wait_for_guard()?);
    assert_dead(last, "its guard has exited");
    Ok(())
}
