//! Health checks run in the task's environment, and their results are kept separate.

use std::time::{Duration, Instant};

use libtest_mimic::Trial;
use muster_guard::client::ClientError;
use muster_guard::protocol::{Binding, ExitHow, Refusal, Reply, Request, TaskSpec};
use nix::sys::signal::Signal;

use crate::harness::{
    Host, TestResult, descendants, eventually, runs, shell, signal, slot, task_name, trial,
};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("checks_run_inside_the_namespaces", false, checks_run_inside_the_namespaces),
        trial("a_stopped_process_for_checks_is_replaced", false, a_stopped_process_for_checks_is_replaced),
        trial("concurrent_checks_get_their_own_results", false, concurrent_checks_get_their_own_results),
    ]
}

fn checks_run_inside_the_namespaces() -> TestResult {
    let mut host = Host::start()?;
    let order = host.order("web", 3, Binding::Free, shell("exec sleep 1000"));
    host.start_task(order)?;
    let mut check = |script: &str, timeout_ms| {
        let argv = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
        let request = Request::RunCheck { slot: slot("web"), task: task_name(), argv, timeout_ms };
        host.call(request)
    };
    assert_eq!(check("exit 3", 5000)?, Reply::Checked { how: Some(ExitHow::Code(3)), output: String::new() });
    // It runs in the task's PID namespace.
    let script = "grep -q muster-init /proc/1/comm && grep -qs sleep /proc/[0-9]*/comm";
    assert_eq!(check(script, 5000)?, Reply::Checked { how: Some(ExitHow::Code(0)), output: String::new() });
    let start = Instant::now();
    assert_eq!(check("sleep 1000 & wait", 100)?, Reply::Checked { how: None, output: String::new() });
    assert!(start.elapsed() < Duration::from_secs(1));
    assert_eq!(
        check("/nowhere/at/all", 5000)?,
        Reply::Checked { how: Some(ExitHow::Code(127)), output: String::new() }
    );
    let long = format!("exit 5 # {}", "x".repeat(10_000));
    assert_eq!(check(&long, 5000)?, Reply::Checked { how: Some(ExitHow::Code(5)), output: String::new() });
    let too_long = check(&"x".repeat(100_000), 5000);
    assert!(matches!(too_long, Err(ClientError::Refused(Refusal::BadSpec { .. }))), "{too_long:?}");
    eventually("what the check started has ended, and the task has not", || {
        (descendants(host.pid(), "sleep").into_iter().filter(|pid| runs(*pid)).count() == 1).then_some(())
    })
}

fn a_stopped_process_for_checks_is_replaced() -> TestResult {
    let mut host = Host::start()?;
    let spec = TaskSpec { checks: true, ..shell("exec sleep 1000") };
    let order = host.order("web", 3, Binding::Free, spec);
    host.start_task(order)?;
    let check = |host: &mut Host, script: &str| {
        let argv = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
        host.call(Request::RunCheck { slot: slot("web"), task: task_name(), argv, timeout_ms: 200 })
    };
    let processes = descendants(host.pid(), "muster-check");
    assert_eq!(processes.len(), 1, "it runs before the first check");
    signal(processes[0], Signal::SIGSTOP);
    assert_eq!(
        check(&mut host, "exit 0")?,
        Reply::Checked { how: None, output: String::new() },
        "nobody runs it"
    );
    eventually("it is killed", || (!runs(processes[0])).then_some(()))?;
    assert_eq!(
        check(&mut host, "exit 0")?,
        Reply::Checked { how: Some(ExitHow::Code(0)), output: String::new() }
    );
    Ok(())
}

fn concurrent_checks_get_their_own_results() -> TestResult {
    let mut host = Host::start()?;
    let order = host.order("web", 3, Binding::Free, shell("exec sleep 1000"));
    host.start_task(order)?;
    let go_on = host.path("go-on");
    let check = |script: &str| {
        let argv = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
        Request::RunCheck { slot: slot("web"), task: task_name(), argv, timeout_ms: 600_000 }
    };
    let slow = check(&format!("while ! test -e {}; do sleep 0.01; done; exit 3", go_on.display()));
    host.agent.as_mut().ok_or("no agent")?.send(slow)?;
    assert_eq!(
        host.call(check("exit 4"))?,
        Reply::Checked { how: Some(ExitHow::Code(4)), output: String::new() }
    );
    Ok(())
}
