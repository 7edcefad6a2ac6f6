//! The hardware watchdog (LEASES.md R22), with a test device that kills the guard and its tasks when it expires.

pub mod device;

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use libtest_mimic::{Failed, Trial};
use muster_guard::client::ClientError;
use muster_guard::protocol::{
    ArmedWatchdog, Binding, CleanUp, LeasePhase, Refusal, Reply, Request, StartTask, TaskSpec, WatchdogConfig,
};
use muster_test_support::safety_violation;
use nix::sys::signal::Signal;

use self::device::{Device, TIMEOUT, Timer};
use crate::harness::{Host, TTL_MS, TestResult, eventually, runs, shell, signal, skipped, trial};
use crate::upgrading::own_exe;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("watchdog_is_fed_until_an_orderly_stop", false, || on_host(is_fed_until_an_orderly_stop)),
        trial("watchdog_resets_after_a_failed_clean_up", false, || on_host(resets_after_a_failed_clean_up)),
        trial("watchdog_resets_under_a_new_session", false, || on_host(resets_under_a_new_session)),
        trial("watchdog_resets_after_a_guard_hangs", false, || on_host(resets_after_a_guard_hangs)),
        trial("watchdog_stays_armed_after_an_unclean_stop", false, || {
            on_host(stays_armed_after_an_unclean_stop)
        }),
        trial("watchdog_is_fed_by_a_clean_successor", false, || on_host(is_fed_by_a_clean_successor)),
        trial("watchdog_is_not_fed_by_an_unclean_successor", false, || {
            on_host(is_not_fed_by_an_unclean_successor)
        }),
        trial("watchdog_refuses_unusable_devices", false, || on_host(refuses_unusable_devices)),
    ]
}

/// Runs a test on a host with a valid lease and a device that is not armed yet.
fn on_host(test: fn(&mut Host, &Device) -> TestResult) -> TestResult {
    if !std::path::Path::new(device::COMPILER).exists() {
        return skipped("there is no C compiler");
    }
    let directory = tempfile::tempdir()?;
    let mut host = Host::start_through(vec!["env".to_owned(), device::preload(directory.path())?])?;
    let pid_file = host.path("run/guard.pid");
    let device = Device::create(host.path("watchdog-0"), move || {
        let pid = std::fs::read_to_string(pid_file).ok().and_then(|text| text.trim().parse().ok());
        if let Some(pid) = pid.filter(|pid| runs(*pid)) {
            signal(pid, Signal::SIGKILL);
        }
    })?;
    host.open_session()?;
    test(&mut host, &device)
}

fn arm(host: &mut Host, device: PathBuf, timeout_s: u32) -> Result<ArmedWatchdog, ClientError> {
    match host.call(Request::ArmWatchdog(WatchdogConfig { device, timeout_s }))? {
        Reply::Watchdog(armed) => Ok(armed),
        other => panic!("{other:?}"),
    }
}

/// An exclusive task with a clean-up command.
fn task(host: &Host, name: &str, clean_up: &str, watchdog: bool) -> StartTask {
    let clean_up = CleanUp { argv: shell(clean_up).argv, timeout_ms: 10_000, ..CleanUp::default() };
    let spec = TaskSpec { clean_up: Some(clean_up), watchdog, ..shell("exec sleep 1000") };
    host.order(name, 5, Binding::Exclusive, spec)
}

fn start_covered(host: &mut Host, device: &Device, clean_up: &str) -> Result<i32, Failed> {
    arm(host, device.path.clone(), 1)?;
    host.start_task(task(host, "db", clean_up, true))
}

fn reaches(device: &Device, timer: Timer) -> TestResult {
    eventually(&format!("the timer is {timer:?}"), || (device.timer() == timer).then_some(()))
}

fn stays_fed(device: &Device) -> TestResult {
    reaches(device, Timer::Running)?;
    let since = Instant::now();
    eventually("the timeout has passed", || {
        assert_eq!(device.timer(), Timer::Running);
        (since.elapsed() > TIMEOUT * 5 / 4).then_some(())
    })
}

/// Checks that the host is reset within the time that a leader waits after the lease.
fn is_reset(device: &Device) -> TestResult {
    let since = Instant::now();
    reaches(device, Timer::Expired)?;
    let limit = Duration::from_millis(TTL_MS.into()) + 2 * TIMEOUT;
    assert!(
        since.elapsed() < limit,
        "{}",
        safety_violation(format!("the reset came after {:?}", since.elapsed()))
    );
    Ok(())
}

fn is_fed_until_an_orderly_stop(host: &mut Host, device: &Device) -> TestResult {
    let armed = arm(host, device.path.clone(), 1)?;
    assert_eq!(
        (armed.timeout_ms, armed.identity.as_str()),
        (2000, "Test Watchdog"),
        "as the driver reports them"
    );
    assert_eq!(arm(host, device.path.clone(), 30)?, armed, "the cluster relies on the first timeout");
    start_covered(host, device, "sleep 0.1")?;
    host.call(Request::Reload { exe: own_exe() })?;
    stays_fed(device)?;
    // Neither a lapse with a successful clean-up nor the failed clean-up of another task resets the host.
    host.start_task(task(host, "other", "false", false))?;
    host.voter.acks.store(false, Ordering::Relaxed);
    host.wait_for_phase(LeasePhase::Killing)?;
    stays_fed(device)?;
    signal(host.pid(), Signal::SIGTERM);
    host.wait_for_guard()?;
    reaches(device, Timer::Stopped)
}

fn resets_after_a_failed_clean_up(host: &mut Host, device: &Device) -> TestResult {
    start_covered(host, device, "false")?;
    let free = host.start_task(host.order("web", 5, Binding::Free, shell("exec sleep 1000")))?;
    host.voter.acks.store(false, Ordering::Relaxed);
    is_reset(device)?;
    assert_eq!(host.voter.fenced.load(Ordering::Relaxed), 0);
    eventually("the reset has ended all tasks", || (!runs(free)).then_some(()))
}

/// The lease of a later session does not cover the remains of an earlier one.
fn resets_under_a_new_session(host: &mut Host, device: &Device) -> TestResult {
    start_covered(host, device, "false")?;
    host.call(Request::CloseSession { session: host.session() })?;
    eventually("a new session is open", || host.open_session().ok())?;
    is_reset(device)
}

fn resets_after_a_guard_hangs(host: &mut Host, device: &Device) -> TestResult {
    start_covered(host, device, "true")?;
    signal(host.pid(), Signal::SIGSTOP);
    is_reset(device)
}

fn stays_armed_after_an_unclean_stop(host: &mut Host, device: &Device) -> TestResult {
    start_covered(host, device, "false")?;
    signal(host.pid(), Signal::SIGTERM);
    host.wait_for_guard()?;
    is_reset(device)
}

fn is_fed_by_a_clean_successor(host: &mut Host, device: &Device) -> TestResult {
    start_covered(host, device, "sleep 0.1")?;
    host.kill_guard()?;
    // No agent connects.
    host.start_guard()?;
    stays_fed(device)?;
    signal(host.pid(), Signal::SIGTERM);
    host.wait_for_guard()?;
    reaches(device, Timer::Stopped)
}

fn is_not_fed_by_an_unclean_successor(host: &mut Host, device: &Device) -> TestResult {
    start_covered(host, device, "false")?;
    host.kill_guard()?;
    host.start_guard()?;
    host.connect()?;
    let refused = arm(host, device.path.clone(), 1);
    assert!(matches!(refused, Err(ClientError::Refused(Refusal::Watchdog { .. }))), "{refused:?}");
    is_reset(device)
}

fn refuses_unusable_devices(host: &mut Host, device: &Device) -> TestResult {
    let plain = Device::create(host.path("watchdog-plain"), || ())?;
    std::fs::write(host.path("file"), "data")?;
    for (name, words) in [
        ("watchdog-missing", "does not exist"),
        ("watchdog-busy", "RuntimeWatchdogSec"),
        ("watchdog-plain", "magic close"),
        ("file", "not a watchdog"),
    ] {
        let path = host.path(name);
        let error = match arm(host, path, 1) {
            Err(ClientError::Refused(Refusal::Watchdog { reason })) => reason,
            other => return Err(format!("{name}: {other:?}").into()),
        };
        assert!(error.contains(words), "{name}: {error}");
        assert!(matches!(host.refusal(task(host, "db", "true", true))?, Refusal::Watchdog { .. }));
    }
    assert_eq!(std::fs::read_to_string(host.path("file"))?, "data");
    reaches(&plain, Timer::Stopped)?;
    start_covered(host, device, "true")?;
    reaches(device, Timer::Running)
}
