//! A host with one CPU, which a real-time process that busy-waits for another thread would occupy forever.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use libtest_mimic::{Failed, Trial};
use muster_core::id::Generation;
use muster_guard::protocol::{Binding, DemotedProcess, Event, LeasePhase, LogSpec, Reply, Request, TaskSpec};
use nix::sys::signal::Signal;

use crate::harness::{
    Host, TestResult, alone, descendants, eventually, init_of, runs, scheduling, shell, signal, skipped,
    slot, task_name,
};
use crate::upgrading::own_exe;
use crate::watchdog::device::{COMPILER, preload_code};

pub fn trials() -> Vec<Trial> {
    vec![
        alone("one_cpu_dying_threads_keep_no_helper_busy", true, dying_threads_keep_no_helper_busy),
        alone("one_cpu_a_spinning_init_is_demoted", true, a_spinning_init_is_demoted),
        alone("one_cpu_a_spinning_shim_is_demoted", true, a_spinning_shim_is_demoted),
        alone("one_cpu_a_spinning_guard_is_demoted", true, a_spinning_guard_is_demoted),
        alone("one_cpu_a_busy_guard_is_not_demoted", true, a_busy_guard_is_not_demoted),
    ]
}

const THREADS: usize = 8;
/// An init that reaps at real-time priority spins within three rounds, on a kernel that busy-waits.
const ROUNDS: u64 = 12;
/// Several times as long as a shim tolerates a guard that is busy and silent.
const BUSY_FOR: Duration = Duration::from_millis(1500);

/// Runs this binary as a task with sleeping threads.
pub fn run_threads() -> ExitCode {
    let sleep = || std::thread::sleep(Duration::from_secs(1000));
    for _ in 0..THREADS {
        std::thread::spawn(sleep);
    }
    sleep();
    ExitCode::SUCCESS
}

/// The wrapper command that binds a guard to one CPU. The test itself can use the others.
fn on_one_cpu() -> Result<Vec<String>, Failed> {
    let allowed = nix::sched::sched_getaffinity(nix::unistd::Pid::this())?;
    let last = (0..nix::sched::CpuSet::count()).rfind(|cpu| allowed.is_set(*cpu) == Ok(true));
    Ok(vec!["taskset".to_owned(), "-c".to_owned(), last.ok_or("no CPU")?.to_string()])
}

fn demoted(host: &mut Host) -> Result<Option<DemotedProcess>, Failed> {
    let Reply::Lease(status) = host.call(Request::LeaseStatus)? else { return Err("no lease".into()) };
    Ok(status.demotion.map(|demotion| demotion.process))
}

/// Reads the threads' files as a monitoring program does, so that the kernel has entries to remove when they exit.
fn list_threads(pid: i32) -> usize {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let is_readable = |thread: &std::fs::DirEntry| {
        ["stat", "status", "comm"].iter().all(|file| std::fs::read(thread.path().join(file)).is_ok())
    };
    threads.filter(is_readable).count()
}

fn dying_threads_keep_no_helper_busy() -> TestResult {
    let mut host = Host::start_through(on_one_cpu()?)?;
    host.open_session()?;

    for generation in 1..=ROUNDS {
        let policy = ["--other 0", "--rr 40", "--idle 0"][usize::try_from(generation % 3)?];
        let log = LogSpec { path: host.path("log").display().to_string(), max_bytes: 1 << 20, keep: 1 };
        let spec = TaskSpec { log: Some(log), ..shell(&format!("exec chrt {policy} {} threads", own_exe())) };
        let order = host.order("db", generation, Binding::Exclusive, spec);
        let main = host.start_task(order)?;
        eventually("it has its threads", || (list_threads(main) > THREADS).then_some(()))?;
        for log in descendants(host.pid(), "muster-log") {
            list_threads(log);
        }

        match generation % 4 {
            0 => signal(init_of(main)?, Signal::SIGKILL),
            1 => drop(host.call(Request::Revoke { slot: slot("db"), generation: Generation(generation) })?),
            _ => signal(main, Signal::SIGKILL),
        }
        host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
        assert_eq!(demoted(&mut host)?, None, "round {generation}");
    }
    assert_eq!(host.phase()?, LeasePhase::Valid);
    Ok(())
}

/// A guard with a task, whose processes spin on request.
struct Spinning {
    host: Host,
    task: i32,
    triggers: tempfile::TempDir,
}

impl Spinning {
    /// Returns `None` if the test is skipped.
    fn start() -> Result<Option<Self>, Failed> {
        if !Path::new(COMPILER).exists() {
            return skipped("no C compiler").map(|()| None);
        }
        let triggers = tempfile::tempdir()?;
        let library = preload_code(triggers.path(), include_str!("one_cpu/spin.c"))?;
        let mut wrapper = on_one_cpu()?;
        wrapper.extend(["env".to_owned(), library, format!("SPIN_DIR={}", triggers.path().display())]);

        let mut host = Host::start_through(wrapper)?;
        let order = host.order("web", 1, Binding::Free, shell("exec sleep 1000"));
        let task = host.start_task(order)?;
        Ok(Some(Self { host, task, triggers }))
    }

    fn spin_at_next_message(&self, name: &str) -> TestResult {
        Ok(std::fs::write(self.triggers.path().join(name), "")?)
    }

    /// Waits for the report, and until all three kinds of process have their priority again.
    fn recovers_from(&mut self, expected: &DemotedProcess) -> TestResult {
        let reported = eventually("a demotion is reported", || demoted(&mut self.host).ok().flatten())?;
        assert_eq!(reported, *expected);

        let guard = self.host.pid();
        let helpers = ["muster-shim", "muster-init"].map(|name| descendants(guard, name)).concat();
        for pid in helpers.into_iter().chain([guard]) {
            let has_priority = || scheduling(pid).ok().filter(|[_, priority, _]| priority == "99");
            eventually("it has real-time priority", has_priority)?;
        }
        assert!(runs(self.task));
        Ok(())
    }
}

fn a_spinning_init_is_demoted() -> TestResult {
    let Some(mut scene) = Spinning::start()? else { return Ok(()) };
    scene.spin_at_next_message("muster-init")?;
    let signal = Signal::SIGCONT as i32;
    scene.host.call(Request::Signal { slot: slot("web"), task: task_name(), signal })?;
    scene.recovers_from(&DemotedProcess::Init { slot: slot("web"), task: task_name(), is_outdated: false })
}

/// The shim forks an init while it is demoted.
fn a_spinning_shim_is_demoted() -> TestResult {
    let Some(mut scene) = Spinning::start()? else { return Ok(()) };
    scene.spin_at_next_message("muster-shim")?;
    let order = scene.host.order("other", 1, Binding::Free, shell("exec sleep 1000"));
    scene.host.start_task(order)?;
    scene.recovers_from(&DemotedProcess::Shim)
}

fn a_spinning_guard_is_demoted() -> TestResult {
    let Some(mut scene) = Spinning::start()? else { return Ok(()) };
    scene.spin_at_next_message(&scene.host.own_name())?;
    let order = scene.host.order("other", 1, Binding::Free, shell("exec sleep 1000"));
    scene.host.start_task(order)?;
    scene.recovers_from(&DemotedProcess::Guard)
}

/// A guard that serves requests without a pause is not stuck, and neither are the helpers of a task that uses the whole CPU.
fn a_busy_guard_is_not_demoted() -> TestResult {
    let mut host = Host::start_through(on_one_cpu()?)?;
    let order = host.order("web", 1, Binding::Free, shell("while :; do :; done"));
    host.start_task(order)?;

    let begun = Instant::now();
    while begun.elapsed() < BUSY_FOR {
        let agent = host.agent.as_mut().ok_or("no agent")?;
        for _ in 0..200 {
            agent.send(Request::ListTasks)?;
        }
        assert_eq!(demoted(&mut host)?, None);
    }
    Ok(())
}
