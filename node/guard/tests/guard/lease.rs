//! The exact time at which a lease expires, and the processes that wait for it.

use std::sync::atomic::Ordering;

use libtest_mimic::Trial;
use muster_guard::protocol::{Binding, Event, LeasePhase, Reply, Request};

use crate::ending::MS;
use crate::harness::{
    HEARTBEAT_MS, Host, KILL_BUDGET_MS, TTL_MS, TestResult, assert_dead, boottime_ns, descendants,
    eventually, processor_time, runs, shell, trial,
};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("a_lease_without_acks_lasts_to_its_end", false, a_lease_without_acks_lasts_to_its_end),
        trial("a_recovered_cluster_uses_a_running_guard", false, a_recovered_cluster_uses_a_running_guard),
    ]
}

/// Inits kill 5 ms before their timer, and the timer is early by the possible clock slew in one period: a tenth.
const EARLY_MS: u32 = 5 + HEARTBEAT_MS / 10;
/// For a guard that sends two heartbeats late.
const SLACK_MS: u32 = 2 * HEARTBEAT_MS / 10;

/// The limit on a process's CPU time in nearly a second, in hundredths of a second.
const BUSY: u32 = 40;

/// Timers that were early by a tenth of the *lease* would tolerate only 17 consecutive lost acks instead of 19.
fn a_lease_without_acks_lasts_to_its_end() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    for (name, script) in [("job", "exit 0"), ("web", "exec sleep 1000")] {
        let order = host.order(name, 5, Binding::Free, shell(script));
        host.start_task(order)?;
    }
    host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    host.start_stamping("db", "stamp")?;
    let status = eventually("the lease was renewed", || match host.call(Request::LeaseStatus) {
        Ok(Reply::Lease(status)) => Some(status).filter(|status| status.headroom_ms > 0),
        _ => None,
    })?;
    assert!(status.sent > 0 && status.acked > 0, "{status:?}");
    assert!((1..u64::from(TTL_MS)).contains(&status.headroom_ms), "{status:?}");
    let family = ["muster-shim", "muster-init", "muster-check", &host.own_name()]
        .map(|name| descendants(host.pid(), name))
        .concat();
    let worked = || family.iter().map(|pid| processor_time(*pid).unwrap_or(0)).collect::<Vec<_>>();
    let worked_before = worked();
    // A heartbeat that the voter has not read yet would never be acked.
    let since_ns = eventually("every heartbeat is acked", || {
        let now_ns = boottime_ns();
        let Ok(Reply::Lease(status)) = host.call(Request::LeaseStatus) else { return None };
        (status.sent == status.acked).then_some(now_ns)
    })?;
    host.voter.acks.store(false, Ordering::Relaxed);
    let event = host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    let Event::TaskExited { at_boottime_ns, .. } = event else { return Err("another event".into()) };
    // The last heartbeat that was acked was sent at most a period before.
    let least_ms = TTL_MS - KILL_BUDGET_MS - HEARTBEAT_MS - EARLY_MS - SLACK_MS;
    let lived_ms = at_boottime_ns.saturating_sub(since_ns) / MS;
    assert!(lived_ms >= u64::from(least_ms), "killed after {lived_ms} ms, {least_ms} ms were sure");
    // No process may busy-wait meanwhile: at this priority it would starve others of CPU time.
    let busiest =
        worked().into_iter().zip(worked_before).map(|(now, before)| now.saturating_sub(before)).max();
    assert!(busiest < Some(BUSY), "{busiest:?} hundredths of a second");
    Ok(())
}

/// The old voters are gone, so the old session's `Fenced` is never answered.
fn a_recovered_cluster_uses_a_running_guard() -> TestResult {
    const BASE: u64 = 1_800_000_000_000_000;
    let mut host = Host::start()?;
    let old = host.open_session()?;
    let exclusive = host.start_stamping("db", "stamp")?;
    let free = host.start_task(host.order("web", 5, Binding::Free, shell("exec sleep 1000")))?;
    host.voter.keys.lock().expect("not poisoned").clear();
    host.call(Request::CloseSession { session: old })?;
    host.wait_for_phase(LeasePhase::Lapsed)?;
    host.follow_recovery(BASE);
    host.open_session()?;
    host.start_task(host.order("db", BASE + 20, Binding::Exclusive, shell("exec sleep 1000")))?;
    assert_dead(exclusive, "its session has ended");
    assert!(runs(free));
    let status = host.call(Request::LeaseStatus)?;
    let Reply::Lease(status) = status else { return Err(format!("{status:?}").into()) };
    let [link] = &status.links[..] else { return Err(format!("{status:?}").into()) };
    assert_eq!((link.address, link.sent, link.acked), (host.voter.address, status.sent, status.acked));
    assert!(link.round_trip_us.is_some(), "{link:?}");
    Ok(())
}
