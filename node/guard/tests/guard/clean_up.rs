//! The kernel state of a killed task is cleaned up before its exit is reported.

use std::process::Command;
use std::sync::atomic::Ordering;

use libtest_mimic::{Failed, Trial};
use muster_core::id::{Generation, TaskName};
use muster_guard::client::ClientError;
use muster_guard::protocol::{
    Binding, CleanUp, ClientRole, Event, LeasePhase, Refusal, Reply, Request, StartTask, TaskReport,
    TaskSpec, TaskState,
};
use nix::sys::signal::Signal;

use crate::harness::{
    Host, TestResult, alone, descendants, eventually, runs, scheduling, shell, signal, slot, task_name, trial,
};
use crate::upgrading::own_exe;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("an_address_is_gone_before_fenced_is_sent", true, an_address_is_gone_before_fenced_is_sent),
        trial("a_clean_up_is_tried_until_it_succeeds", false, a_clean_up_is_tried_until_it_succeeds),
        trial("failing_clean_up_is_replaced_for_the_same_task_only", false, failing_clean_up_is_replaced),
        trial("only_the_replacement_clean_up_counts", false, only_the_replacement_clean_up_counts),
        trial("slot_is_cleaned_up_in_reverse_order", false, slot_is_cleaned_up_in_reverse_order),
        trial("a_clean_up_that_hangs_is_killed", false, a_clean_up_that_hangs_is_killed),
        // It uses the same address as the first test.
        alone("a_successor_cleans_up_before_it_sends_fenced", true, a_successor_cleans_up),
        trial("stopping_guard_retries_a_clean_up_once", false, stopping_guard_retries_a_clean_up_once),
        trial("only_its_own_slot_waits_for_a_clean_up", false, only_its_own_slot_waits_for_a_clean_up),
        trial("task_that_never_ran_is_not_cleaned_up", false, task_that_never_ran_is_not_cleaned_up),
    ]
}

const ADDRESS: &str = "127.77.0.1";

fn has_address() -> bool {
    let shown = Command::new("ip").args(["-o", "address", "show", "dev", "lo"]).output().expect("ip runs");
    String::from_utf8_lossy(&shown.stdout).contains(ADDRESS)
}

/// Removes the address regardless of the test's result.
struct Address;

impl Drop for Address {
    fn drop(&mut self) {
        if has_address() {
            Command::new("ip").args(["address", "del", &format!("{ADDRESS}/32"), "dev", "lo"]).status().ok();
        }
    }
}

/// A task whose clean-up is a shell script.
fn cleaned(task: &str, clean_up: &str) -> TaskSpec {
    let clean_up = CleanUp { argv: shell(clean_up).argv, timeout_ms: 10_000, ..CleanUp::default() };
    TaskSpec { clean_up: Some(clean_up), ..shell(task) }
}

/// A script that fails unless the file exists.
fn only_with(host: &Host, file: &str) -> String {
    let file = host.path(file).display().to_string();
    format!("echo x >> {file}.tries; test -e {file} || {{ echo begins; echo >&2 no {file}; exit 3; }}")
}

fn tries(host: &Host, file: &str) -> usize {
    std::fs::read_to_string(host.path(&format!("{file}.tries"))).map_or(0, |tries| tries.lines().count())
}

fn exclusive(host: &Host, spec: TaskSpec) -> StartTask {
    host.order("db", 5, Binding::Exclusive, spec)
}

fn report(host: &mut Host) -> Result<TaskReport, Failed> {
    match host.call(Request::ListTasks)? {
        Reply::Tasks(tasks) => Ok(tasks.into_iter().next().ok_or("no task is reported")?),
        other => Err(format!("{other:?}").into()),
    }
}

fn wait_for_failure(host: &mut Host) -> Result<String, Failed> {
    let observer = &mut host.client(ClientRole::Observer)?;
    let failure = eventually("the clean-up failed", || match observer.call(Request::ListTasks) {
        Ok(Reply::Tasks(tasks)) => tasks.into_iter().find_map(|task| task.clean_up_failure),
        _ => None,
    })?;
    println!("{failure}");
    Ok(failure)
}

fn with_address(clean_up: &str) -> TaskSpec {
    let task = format!("ip address add {ADDRESS}/32 dev lo && exec sleep 1000");
    cleaned(&task, &format!("{clean_up} ip address del {ADDRESS}/32 dev lo"))
}

fn an_address_is_gone_before_fenced_is_sent() -> TestResult {
    let mut host = Host::start()?;
    let _address = Address;
    host.open_session()?;
    // Cleaning up after a task that was bound to a lease needs no lease.
    let order = StartTask { stop_on_quorum_loss: true, ..exclusive(&host, with_address("")) };
    host.start_task(order)?;
    eventually("the address is there", || has_address().then_some(()))?;
    host.voter.acks.store(false, Ordering::Relaxed);
    eventually("Fenced is sent", || (host.voter.fenced.load(Ordering::Relaxed) > 0).then_some(()))?;
    assert!(!has_address());
    Ok(())
}

fn a_clean_up_is_tried_until_it_succeeds() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let order = exclusive(&host, cleaned("exec sleep 1000", &only_with(&host, "may")));
    let pid = host.start_task(order.clone())?;
    let revoke = Request::Revoke { slot: slot("db"), generation: order.generation };
    let mut revoker = host.agent.take().expect("an agent is connected");
    let revoked = std::thread::spawn(move || revoker.call(revoke));
    eventually("it is revoked", || (!runs(pid)).then_some(()))?;
    host.connect()?;
    let failure = wait_for_failure(&mut host)?;
    assert!(failure.contains("status 3") && failure.contains(": no /"), "{failure}");
    assert!(!revoked.is_finished());
    assert_eq!(report(&mut host)?.state, TaskState::Stopping { pid: 0 });
    let next = StartTask { generation: Generation(6), ..order };
    assert!(matches!(host.refusal(next.clone())?, Refusal::SlotBusy { .. }));
    // The clean-up continues after the guard's binary is replaced.
    assert_eq!(host.call(Request::Reload { exe: own_exe() })?, Reply::Ok);
    eventually("it is tried again", || (tries(&host, "may") > 1).then_some(()))?;
    std::fs::write(host.path("may"), "")?;
    host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    assert_eq!(report(&mut host)?.clean_up_failure, None);
    assert_eq!(revoked.join().expect("it does not panic")?, Reply::Ok);
    host.start_task(next).map(drop)
}

fn failing_clean_up_is_replaced() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let mut spec = cleaned("exec sleep 1000", "exit 3");
    let own = spec.clean_up.as_mut().expect("it has one");
    own.of = 7;
    let good = CleanUp { argv: shell("echo mended").argv, ..own.clone() };
    let anothers = host.path("anothers").display().to_string();
    let of_another = CleanUp { argv: shell(&format!("touch {anothers}")).argv, of: 8, ..own.clone() };
    let order = exclusive(&host, spec);
    host.start_task(order)?;
    let mend = |clean_up| Request::MendCleanUp { slot: slot("db"), task: task_name(), clean_up };
    assert_eq!(host.call(mend(good.clone()))?, Reply::Ok);
    host.call(Request::StopTask { slot: slot("db"), task: task_name(), grace_ms: 0 })?;
    let failure = wait_for_failure(&mut host)?;
    assert!(failure.contains("status 3"), "what does not fail is not changed: {failure}");
    // The clean-up of another task would not undo this task's work.
    host.call(mend(of_another))?;
    host.call(mend(good))?;
    eventually("it is cleaned up", || {
        let report = report(&mut host).ok()?;
        matches!(report.state, TaskState::Exited { .. }).then_some(())
    })?;
    assert!(!std::path::Path::new(&anothers).exists());
    Ok(())
}

/// An attempt that finishes after its command was replaced does not count: the new command has to succeed.
fn only_the_replacement_clean_up_counts() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let [first, fail, early, begun, go, done] =
        ["first", "fail", "early", "begun", "go", "done"].map(|n| host.path(n).display().to_string());
    let wait_for = |file: &str| format!("while ! test -e {file}; do sleep 0.01; done");
    let script = format!(
        "test -e {first} || {{ touch {first}; {}; exit 3; }}; touch {begun}; {}",
        wait_for(&fail),
        wait_for(&go)
    );
    let mut spec = cleaned("exec sleep 1000", &script);
    let own = spec.clean_up.as_mut().expect("it has one").clone();
    let mend = |file: &str| {
        let clean_up = CleanUp { argv: shell(&format!("touch {file}")).argv, ..own.clone() };
        Request::MendCleanUp { slot: slot("db"), task: task_name(), clean_up }
    };
    let exists = |file: &str| std::path::Path::new(file).exists();
    let order = exclusive(&host, spec);
    host.start_task(order)?;
    host.call(Request::StopTask { slot: slot("db"), task: task_name(), grace_ms: 0 })?;
    eventually("the first attempt", || exists(&first).then_some(()))?;
    host.call(mend(&early))?;
    std::fs::write(&fail, "")?;
    eventually("the second attempt", || exists(&begun).then_some(()))?;
    assert!(!exists(&early), "what has not failed is not changed");
    host.call(mend(&done))?;
    std::fs::write(&go, "")?;
    eventually("it is cleaned up", || {
        let report = report(&mut host).ok()?;
        matches!(report.state, TaskState::Exited { .. }).then_some(())
    })?;
    assert!(exists(&done));
    Ok(())
}

/// A task may use resources that earlier tasks have set up. Each clean-up has its own environment.
fn slot_is_cleaned_up_in_reverse_order() -> TestResult {
    let mut host = Host::start()?;
    let log = host.path("log").display().to_string();
    let start = |host: &mut Host, generation| -> TestResult {
        for (name, takes_s) in [("disk", "0"), ("mount", "0.1")] {
            let up = host.path(&format!("{name}{generation}"));
            let on_term = format!("sleep {takes_s}; echo {name} ended >> {log}; exit");
            let script =
                format!("trap '{on_term}' TERM; echo > {}; while :; do sleep 0.01; done", up.display());
            let mut spec = cleaned(&script, &format!("echo $WHO cleaned up >> {log}"));
            spec.clean_up.as_mut().ok_or("it was just set")?.env = [("WHO".to_owned(), name.into())].into();
            let order = host.order("db", generation, Binding::Free, spec);
            host.start_task(StartTask { task: TaskName::new(name)?, ..order })?;
            eventually("it hears signals", || up.exists().then_some(()))?;
        }
        Ok(())
    };
    start(&mut host, 5)?;
    host.call(Request::Revoke { slot: slot("db"), generation: Generation(5) })?;
    assert_eq!(std::fs::read_to_string(&log)?, "mount cleaned up\ndisk cleaned up\n");
    std::fs::remove_file(&log)?;
    start(&mut host, 6)?;
    assert_eq!(host.call(Request::StopGuard { grace_ms: 10_000 })?, Reply::Ok);
    assert_eq!(
        std::fs::read_to_string(&log)?,
        "mount ended\nmount cleaned up\ndisk ended\ndisk cleaned up\n"
    );
    Ok(())
}

fn a_clean_up_that_hangs_is_killed() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pids = host.path("pids").display().to_string();
    let script =
        format!("test -e {pids} && exit 0; setsid sleep 1000 & echo $! $$ > {pids}; exec sleep 1000");
    let mut spec = cleaned("exit 0", &script);
    spec.clean_up.as_mut().expect("it was just set").timeout_ms = 1000;
    let order = exclusive(&host, spec);
    host.start_task(order)?;
    let hangs = || std::fs::read_to_string(&pids).ok().filter(|pids| pids.ends_with('\n'));
    let pids = eventually("it hangs", hangs)?;
    // A process forked by an init briefly has the init's name.
    let init = eventually("only the init of the clean-up is left", || {
        let inits = descendants(host.pid(), "muster-init");
        (inits.len() == 1).then(|| inits[0])
    })?;
    assert_eq!(scheduling(init)?[2], "0", "no lease depends on it");
    let failure = wait_for_failure(&mut host)?;
    assert!(failure.contains("did not exit within 1000 ms"), "{failure}");
    let pids: Vec<i32> = pids.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect();
    assert!(pids.len() == 2 && !pids.into_iter().any(runs));
    host.wait_for_event(|event| matches!(event, Event::TaskExited { .. })).map(drop)
}

fn a_successor_cleans_up() -> TestResult {
    let mut host = Host::start()?;
    let _address = Address;
    host.open_session()?;
    let order = exclusive(&host, with_address(&format!("{} &&", only_with(&host, "may"))));
    host.start_task(order)?;
    eventually("the address is there", || has_address().then_some(()))?;
    host.kill_guard()?;
    host.start_guard()?;
    host.connect()?;
    wait_for_failure(&mut host)?;
    assert_eq!(report(&mut host)?.slot, slot("db"));
    assert!(has_address());
    // The clean-up is also retried after the successor itself is killed.
    host.kill_guard()?;
    host.start_guard()?;
    host.connect()?;
    wait_for_failure(&mut host)?;
    assert_eq!(host.voter.fenced.load(Ordering::Relaxed), 0);
    std::fs::write(host.path("may"), "")?;
    eventually("Fenced is sent", || (host.voter.fenced.load(Ordering::Relaxed) > 0).then_some(()))?;
    assert!(!has_address());
    assert_eq!(host.call(Request::ListTasks)?, Reply::Tasks(Vec::new()), "it was another guard's");
    Ok(())
}

fn stopping_guard_retries_a_clean_up_once() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let order = exclusive(&host, cleaned("exec sleep 1000", &only_with(&host, "may")));
    let pid = host.start_task(order)?;
    signal(pid, Signal::SIGKILL);
    wait_for_failure(&mut host)?;
    let before = tries(&host, "may");
    let outcome = host.call(Request::StopGuard { grace_ms: 0 });
    assert!(matches!(outcome, Err(ClientError::Refused(Refusal::SlotBusy { .. }))), "{outcome:?}");
    assert!(host.wait_for_guard()?);
    assert!(tries(&host, "may") > before);
    assert_eq!(host.voter.fenced.load(Ordering::Relaxed), 0);
    std::fs::write(host.path("may"), "")?;
    host.start_guard()?;
    eventually("the next one sends Fenced", || (host.voter.fenced.load(Ordering::Relaxed) > 0).then_some(()))
}

fn only_its_own_slot_waits_for_a_clean_up() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let order = exclusive(&host, cleaned("exec sleep 1000", "exit 1"));
    host.start_task(order.clone())?;
    host.voter.acks.store(false, Ordering::Relaxed);
    wait_for_failure(&mut host)?;
    assert_eq!(host.phase()?, LeasePhase::Killing);
    // The cluster grants a new session after it has expired the old one.
    host.voter.acks.store(true, Ordering::Relaxed);
    let session = host.open_session()?;
    let next = StartTask { session, generation: Generation(6), ..order };
    assert!(matches!(host.refusal(next)?, Refusal::SlotBusy { .. }));
    host.start_stamping("other", "stamp")?;
    assert_eq!(host.voter.fenced.load(Ordering::Relaxed), 0);
    Ok(())
}

fn task_that_never_ran_is_not_cleaned_up() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let mut spec = cleaned("", &only_with(&host, "may"));
    spec.argv = vec!["/nowhere/at/all".to_owned()];
    let order = exclusive(&host, spec);
    assert!(matches!(host.refusal(order)?, Refusal::CommandNotFound { .. }));
    assert_eq!(host.call(Request::Revoke { slot: slot("db"), generation: Generation(5) })?, Reply::Ok);
    assert_eq!(tries(&host, "may"), 0);
    let mut spec = cleaned("exit 0", "exit 0");
    spec.clean_up.as_mut().expect("it was just set").timeout_ms = 0;
    let order = host.order("web", 5, Binding::Free, spec);
    assert!(matches!(host.refusal(order)?, Refusal::BadSpec { .. }));
    Ok(())
}
