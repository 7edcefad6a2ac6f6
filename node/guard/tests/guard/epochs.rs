//! Leases whose terms change while the session is open (LEASES.md R15).

use std::sync::atomic::Ordering;

use libtest_mimic::{Failed, Trial};
use muster_core::id::Epoch;
use muster_core::lease::terms::{AckTerms, LeaseReport};
use muster_guard::protocol::{LeasePhase, Request};
use muster_test_support::safety_violation;
use nix::sys::signal::Signal;

use crate::ending::MS;
use crate::harness::{
    HEARTBEAT_MS, Host, KILL_BUDGET_MS, TTL_MS, TestResult, assert_dead, boottime_ns, descendants, dies,
    eventually, last_stamp_ns, runs, signal, trial,
};
use crate::upgrading::own_exe;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("epochs_a_long_grant_survives_silent_voters", false, a_long_grant_survives_silent_voters),
        trial("epochs_inits_enforce_a_shortened_lease", false, || shortened_lease_is_enforced("muster-shim")),
        trial("epochs_shims_enforce_a_shortened_lease", false, || shortened_lease_is_enforced("muster-init")),
        trial("epochs_a_stopped_shim_delays_confirmation", false, a_stopped_shim_delays_confirmation),
        trial("epochs_change_the_heartbeat_period", false, epochs_change_the_heartbeat_period),
    ]
}

/// The lease of a pause.
const LONG_MS: u32 = 900_000;

fn terms(epoch: u64, lease_ms: u32) -> AckTerms {
    AckTerms {
        epoch: Epoch(epoch),
        grant_ms: lease_ms,
        limit_ms: lease_ms,
        heartbeat_ms: HEARTBEAT_MS,
        kill_budget_ms: KILL_BUDGET_MS,
    }
}

fn reported(host: &Host, description: &str, is_it: impl Fn(LeaseReport) -> bool) -> TestResult {
    eventually(description, || host.voter.report().filter(|report| is_it(*report))).map(drop)
}

/// Returns a host with a long lease in epoch 1, and the PID of its exclusive task. The task starts under the long lease, so
/// that its init's alarm is far away.
fn paused_host() -> Result<(Host, i32), Failed> {
    let mut host = Host::start()?;
    host.open_session()?;
    host.voter.grant(terms(1, LONG_MS));
    reported(&host, "the lease is long", |report| report.epoch == Epoch(1) && report.remaining_ms > TTL_MS)?;
    let pid = host.start_stamping("db", "stamp")?;
    Ok((host, pid))
}

fn task_runs_for(host: &Host, ms: u32) -> TestResult {
    let until_ns = boottime_ns() + u64::from(ms) * MS;
    eventually("the task ran on", || last_stamp_ns(&host.path("db")).filter(|at| *at > until_ns)).map(drop)
}

fn heartbeats_pass(host: &Host, count: u64) -> TestResult {
    let sent = || host.voter.heartbeats.load(Ordering::Relaxed);
    let goal = sent() + count;
    eventually("heartbeats arrive", || (sent() >= goal).then_some(()))
}

fn a_long_grant_survives_silent_voters() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    host.voter.grant(terms(1, LONG_MS));
    reported(&host, "the lease is long", |report| report.remaining_ms > TTL_MS)?;
    host.voter.acks.store(false, Ordering::Relaxed);
    task_runs_for(&host, TTL_MS * 3 / 2)?;
    host.call(Request::Reload { exe: own_exe() })?;
    task_runs_for(&host, TTL_MS * 3 / 2)?;
    assert_eq!(host.phase()?, LeasePhase::Valid);
    // The pause ends, so missing acks expire the lease again.
    host.voter.grant(terms(2, TTL_MS));
    host.voter.acks.store(true, Ordering::Relaxed);
    reported(&host, "epoch 2 is confirmed", |report| report.epoch == Epoch(2))?;
    task_runs_for(&host, TTL_MS * 3 / 2)?;
    host.voter.acks.store(false, Ordering::Relaxed);
    host.wait_for_phase(LeasePhase::Lapsed)?;
    assert_dead(pid, "the lease has lapsed");
    Ok(())
}

/// Stops the guard and its helpers named `stopped` after a shorter epoch is confirmed.
fn shortened_lease_is_enforced(stopped: &str) -> TestResult {
    let (host, pid) = paused_host()?;
    let helpers = descendants(host.pid(), stopped);
    assert!(!helpers.is_empty(), "no {stopped}");
    host.voter.grant(terms(2, TTL_MS));
    reported(&host, "epoch 2 is confirmed", |report| report.epoch == Epoch(2))?;
    for pid in std::iter::once(host.pid()).chain(helpers) {
        signal(pid, Signal::SIGSTOP);
    }
    let deadline_ns = boottime_ns() + u64::from(TTL_MS) * MS;
    dies(pid)?;
    let last_ns = last_stamp_ns(&host.path("db")).ok_or("no stamp")?;
    if last_ns >= deadline_ns {
        let late_ms = (last_ns - deadline_ns) / MS;
        return Err(safety_violation(format!("it ran {late_ms} ms past the short deadline")).into());
    }
    Ok(())
}

fn a_stopped_shim_delays_confirmation() -> TestResult {
    // A resumed shim first applies the oldest timer value in its socket, and is killed if that time has passed. The
    // shortened lease must therefore outlast the time for which the shim is stopped.
    const SHORTER_MS: u32 = LONG_MS / 3;
    let (mut host, pid) = paused_host()?;
    let [shim] = descendants(host.pid(), "muster-shim")[..] else { return Err("expected one shim".into()) };
    signal(shim, Signal::SIGSTOP);
    let is_stopped =
        || std::fs::read_to_string(format!("/proc/{shim}/stat")).is_ok_and(|s| s.contains(") T "));
    eventually("the shim is stopped", || is_stopped().then_some(()))?;
    host.voter.grant(terms(2, SHORTER_MS));
    reported(&host, "the deadline is cut", |report| report.remaining_ms <= SHORTER_MS)?;
    host.call(Request::Reload { exe: own_exe() })?;
    heartbeats_pass(&host, 10)?;
    assert_eq!(
        host.voter.report().map(|report| report.epoch),
        Some(Epoch(1)),
        "{}",
        safety_violation("the epoch was confirmed while the shim's timer was still long")
    );
    signal(shim, Signal::SIGCONT);
    reported(&host, "the upgraded guard confirms epoch 2", |report| report.epoch == Epoch(2))?;
    assert!(runs(pid));
    Ok(())
}

fn epochs_change_the_heartbeat_period() -> TestResult {
    const SLOW_MS: u32 = 250;
    let (host, pid) = paused_host()?;
    let period_ms = || -> Result<u64, Failed> {
        heartbeats_pass(&host, 2)?;
        let since_ns = boottime_ns();
        heartbeats_pass(&host, 5)?;
        Ok((boottime_ns() - since_ns) / MS / 5)
    };
    host.voter.grant(AckTerms { heartbeat_ms: SLOW_MS, kill_budget_ms: SLOW_MS, ..terms(2, 10_000) });
    reported(&host, "epoch 2 is confirmed", |report| report.epoch == Epoch(2))?;
    let slow_ms = period_ms()?;
    host.voter.grant(terms(3, TTL_MS));
    reported(&host, "epoch 3 is confirmed", |report| report.epoch == Epoch(3))?;
    let fast_ms = period_ms()?;
    let between_ms = u64::from(SLOW_MS.midpoint(HEARTBEAT_MS));
    assert!(fast_ms < between_ms && between_ms < slow_ms, "periods of {slow_ms} ms, then {fast_ms} ms");
    assert!(runs(pid));
    Ok(())
}
