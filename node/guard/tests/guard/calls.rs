//! Operator calls to running tasks.

use libtest_mimic::Trial;
use muster_guard::client::ClientError;
use muster_guard::protocol::{
    Binding, Call, Event, ExitHow, LogSpec, Refusal, Reply, Request, TaskCall, TaskSpec,
};
use nix::sys::signal::Signal;

use crate::harness::{Host, TestResult, descendants, eventually, runs, shell, slot, task_name, trial};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("a_signal_to_all_spares_the_init_and_its_helpers", false, signal_to_all),
        trial("without_namespaces_a_signal_reaches_all_as_well", false, signal_to_all_without_namespaces),
    ]
}

fn call(call: Call) -> Request {
    Request::Call(TaskCall { slot: slot("web"), task: task_name(), call })
}

fn signal_to_all() -> TestResult {
    signalled(Host::start()?)
}

fn signal_to_all_without_namespaces() -> TestResult {
    Host::start_without_namespaces()?.map_or(Ok(()), signalled)
}

/// The main process ignores the signal; its child handles it.
fn signalled(mut host: Host) -> TestResult {
    let log = LogSpec { path: host.path("log").display().to_string(), max_bytes: 1 << 20, keep: 1 };
    let script = "trap : HUP; (trap 'exit 7' HUP; echo up; while :; do sleep 0.01; done); exit $?";
    let spec = TaskSpec { log: Some(log), checks: true, ..shell(script) };
    let order = host.order("web", 3, Binding::Free, spec);
    let main = host.start_task(order)?;
    let log = host.path("log");
    eventually("the task is up", || {
        std::fs::read_to_string(&log).is_ok_and(|text| text == "up\n").then_some(())
    })?;
    let helpers =
        ["muster-init", "muster-log", "muster-check"].map(|name| descendants(host.pid(), name)).concat();
    assert_eq!(helpers.len(), 3);
    assert!(runs(main));
    host.call(call(Call::SignalAll { signal: Signal::SIGSTOP as i32 }))?;
    let check =
        Request::RunCheck { slot: slot("web"), task: task_name(), argv: shell(":").argv, timeout_ms: 10_000 };
    assert_eq!(
        host.call(check)?,
        Reply::Checked { how: Some(ExitHow::Code(0)), output: String::new() },
        "helpers go on"
    );
    host.call(call(Call::SignalAll { signal: Signal::SIGCONT as i32 }))?;
    let wrong = host.call(call(Call::SignalAll { signal: 0 }));
    assert!(matches!(wrong, Err(ClientError::Refused(Refusal::BadSpec { .. }))), "{wrong:?}");
    host.call(call(Call::SignalAll { signal: Signal::SIGHUP as i32 }))?;
    let event = host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    assert!(matches!(event, Event::TaskExited { how: ExitHow::Code(7), .. }), "{event:?}");
    let gone = host.call(call(Call::SignalAll { signal: Signal::SIGHUP as i32 }));
    assert!(matches!(gone, Err(ClientError::Refused(Refusal::NoSuchTask))), "{gone:?}");
    Ok(())
}
