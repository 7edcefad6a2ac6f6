//! The expiry of leases, and the termination of guards, shims and tasks.

use std::sync::atomic::Ordering;

use libtest_mimic::{Failed, Trial};
use muster_core::id::{Generation, SessionId};
use muster_guard::client::ClientError;
use muster_guard::protocol::{
    Binding, ClientRole, Enforcement, Event, LeasePhase, Refusal, Request, TaskSpec,
};
use muster_test_support::safety_violation;
use nix::sys::signal::Signal;

use crate::harness::{
    Host, NOBODY, TTL_MS, TestResult, assert_dead, boottime_ns, descendants, dies, eventually, init_of,
    last_stamp_ns, parent_of, runs, shell, signal, skipped, slot, trial,
};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("a_lease_that_ends_kills_and_fences", false, a_lease_that_ends_kills_and_fences),
        trial("unbound_tasks_outlive_the_lease", false, unbound_tasks_outlive_the_lease),
        trial("a_primary_dies_with_the_lease", false, a_primary_dies_with_the_lease),
        trial("a_forgotten_primary_leaves_no_shim", false, a_forgotten_primary_leaves_no_shim),
        trial("a_closed_session_kills_at_once", false, a_closed_session_kills_at_once),
        trial("an_agent_ends_its_own_session", false, an_agent_ends_its_own_session),
        trial("a_frozen_guard_does_not_save_its_tasks", false, a_frozen_guard_does_not_save_its_tasks),
        trial("a_frozen_shim_does_not_save_its_tasks", false, a_frozen_shim_does_not_save_its_tasks),
        trial("tasks_die_with_guard_and_shim_frozen", false, tasks_die_with_guard_and_shim_frozen),
        trial("a_task_that_changed_its_user_dies_too", true, a_task_that_changed_its_user_dies_too),
        trial("a_daemon_dies_too", false, a_daemon_dies_too),
        trial("an_init_that_kills_ends_the_lease", false, an_init_that_kills_ends_the_lease),
        trial("an_init_kills_without_the_kernels_timer", true, an_init_kills_without_the_kernels_timer),
        trial("tasks_die_with_their_guard", false, tasks_die_with_their_guard),
        trial("frozen_helpers_die_with_their_guard", false, frozen_helpers_die_with_their_guard),
        trial("a_frozen_init_keeps_no_revoked_task_alive", false, a_frozen_init_keeps_no_revoked_task_alive),
        trial("guard_stops_gracefully_on_request", false, guard_stops_gracefully_on_request),
        trial("a_release_without_an_agent_is_carried_out", false, a_release_without_an_agent_is_carried_out),
        trial(
            "release_requested_while_an_agent_was_connected_is_dropped",
            false,
            release_requested_while_an_agent_was_connected_is_dropped,
        ),
        trial("a_new_session_waits_for_the_old_ones_end", false, a_new_session_waits_for_the_old_ones_end),
        trial("unprivileged_tasks_die_too", true, unprivileged_tasks_die_too),
        trial("without_namespaces_tasks_die_too", true, without_namespaces_tasks_die_too),
        trial(
            "without_namespaces_a_killed_init_leaves_nothing",
            true,
            without_namespaces_a_killed_init_leaves_nothing,
        ),
    ]
}

pub const MS: u64 = 1_000_000;

/// Waits until the task stops stamping, and fails unless its last stamp precedes the lease's expiry: at most a TTL after
/// `no_renewal_since_ns`.
pub fn dies_in_time(host: &Host, file: &str, pid: i32, no_renewal_since_ns: u64) -> TestResult {
    dies(pid)?;
    let last_ns = last_stamp_ns(&host.path(file)).ok_or("no stamp")?;
    let late_ns = last_ns.saturating_sub(no_renewal_since_ns + u64::from(TTL_MS) * MS);
    if late_ns > 0 {
        return Err(safety_violation(format!("the task ran {late_ns} ns longer than its lease")).into());
    }
    Ok(())
}

/// The shim's timer fires slightly early, by the possible clock drift. Until the deadline, the guard itself might still renew.
fn wait_for_the_deadline(no_renewal_since_ns: u64) -> TestResult {
    let deadline_ns = no_renewal_since_ns + u64::from(TTL_MS) * MS;
    eventually("the deadline has passed", || (boottime_ns() > deadline_ns).then_some(()))
}

fn a_lease_that_ends_kills_and_fences() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    host.voter.acks.store(false, Ordering::Relaxed);
    let stopped_ns = boottime_ns();
    host.wait_for_phase(LeasePhase::Lapsed)?;
    assert_dead(pid, "the lease has lapsed");
    dies_in_time(&host, "db", pid, stopped_ns)?;
    eventually("Fenced was sent again", || (host.voter.fenced.load(Ordering::Relaxed) > 2).then_some(()))?;
    host.voter.acks.store(true, Ordering::Relaxed);
    let heartbeats = host.voter.heartbeats.load(Ordering::Relaxed);
    host.voter.closed.store(true, Ordering::Relaxed);
    host.wait_for_phase(LeasePhase::Ended)?;
    assert_eq!(host.voter.heartbeats.load(Ordering::Relaxed), heartbeats, "no heartbeat after the lapse");
    Ok(())
}

fn unbound_tasks_outlive_the_lease() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let order = host.order("free", 5, Binding::Free, shell("exec sleep 1000"));
    let free = host.start_task(order)?;
    let mut order = host.order("quorum", 5, Binding::Free, shell("exec sleep 1000"));
    order.stop_on_quorum_loss = true;
    let with_quorum = host.start_task(order)?;
    host.voter.acks.store(false, Ordering::Relaxed);
    host.wait_for_phase(LeasePhase::Lapsed)?;
    eventually("what stops on quorum loss stopped", || (!runs(with_quorum)).then_some(()))?;
    assert!(runs(free));
    let order = host.order("another", 5, Binding::Free, shell("exec sleep 1000"));
    host.start_task(order)?;
    assert_eq!(descendants(host.pid(), "muster-shim").len(), 1, "the guard still knows it");
    Ok(())
}

fn a_primary_dies_with_the_lease() -> TestResult {
    let mut host = Host::start()?;
    let start = |host: &mut Host, name: &str| {
        let order = host.order(name, 5, Binding::Promotable, host.stamping("stamp", name));
        host.start_task(order)
    };
    let (secondary, primary) = (start(&mut host, "b")?, start(&mut host, "a")?);
    let set = |session, primary| Request::SetPrimary { slot: slot("a"), session, primary };
    let early = host.call(set(SessionId(10), true));
    assert!(matches!(early, Err(ClientError::Refused(Refusal::NoValidLease))), "{early:?}");
    let session = host.open_session()?;
    for primary in [true, false, true] {
        host.call(set(session, primary))?;
    }
    // The timer alone must kill it.
    signal(host.pid(), Signal::SIGSTOP);
    let stopped_ns = boottime_ns();
    dies_in_time(&host, "a", primary, stopped_ns)?;
    assert!(runs(secondary));
    wait_for_the_deadline(stopped_ns)?;
    signal(host.pid(), Signal::SIGCONT);
    host.wait_for_phase(LeasePhase::Lapsed)?;
    assert!(runs(secondary));
    Ok(())
}

fn a_forgotten_primary_leaves_no_shim() -> TestResult {
    let mut host = Host::start()?;
    let session = host.open_session()?;
    for generation in [5, 6] {
        let order = host.order("a", generation, Binding::Promotable, host.stamping("stamp", "a"));
        let shim = parent_of(init_of(host.start_task(order)?)?)?;
        host.call(Request::SetPrimary { slot: slot("a"), session, primary: true })?;
        host.call(Request::Revoke { slot: slot("a"), generation: Generation(generation) })?;
        assert!(runs(shim));
        host.call(Request::ForgetSlot { slot: slot("a") })?;
        eventually("the shim to exit", || (!runs(shim)).then_some(()))?;
        assert_eq!(host.phase()?, LeasePhase::Valid);
    }
    Ok(())
}

fn a_closed_session_kills_at_once() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    host.voter.closed.store(true, Ordering::Relaxed);
    let closed_ns = boottime_ns();
    host.wait_for_phase(LeasePhase::Ended)?;
    assert_dead(pid, "its session has ended");
    assert!(boottime_ns() - closed_ns < u64::from(TTL_MS) * MS, "long before the deadline");
    assert!(descendants(host.pid(), "muster-shim").is_empty(), "it was waited for");
    Ok(())
}

/// An agent does this before its host is shut down.
fn an_agent_ends_its_own_session() -> TestResult {
    let mut host = Host::start()?;
    let session = host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    let foreign = host.call(Request::CloseSession { session: SessionId(999) });
    assert!(matches!(foreign, Err(ClientError::Refused(Refusal::WrongSession { .. }))), "{foreign:?}");
    assert!(runs(pid) && host.phase()? == LeasePhase::Valid);
    let asked_ns = boottime_ns();
    host.call(Request::CloseSession { session })?;
    eventually("Fenced was sent", || (host.voter.fenced.load(Ordering::Relaxed) > 0).then_some(()))?;
    assert_dead(pid, "its session has ended");
    assert!(boottime_ns() - asked_ns < u64::from(TTL_MS) * MS, "long before the deadline");
    Ok(())
}

fn a_frozen_guard_does_not_save_its_tasks() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    signal(host.pid(), Signal::SIGSTOP);
    let stopped_ns = boottime_ns();
    dies_in_time(&host, "db", pid, stopped_ns)?;
    wait_for_the_deadline(stopped_ns)?;
    signal(host.pid(), Signal::SIGCONT);
    // The messages queued in its socket arrive too late to change anything.
    host.wait_for_phase(LeasePhase::Lapsed)
}

fn a_frozen_shim_does_not_save_its_tasks() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    for shim in descendants(host.pid(), "muster-shim") {
        signal(shim, Signal::SIGSTOP);
    }
    let stopped_ns = boottime_ns();
    dies_in_time(&host, "db", pid, stopped_ns)?;
    // The lease is still valid, and the killed task may be restarted under a new shim.
    host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    assert_eq!(host.phase()?, LeasePhase::Valid);
    host.start_stamping("db", "stamp").map(drop)
}

fn tasks_die_with_guard_and_shim_frozen() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    let family = ["muster-shim", "muster-init"].map(|name| descendants(host.pid(), name)).concat();
    assert_eq!(family.len(), 2);
    let stopped_ns = boottime_ns();
    signal(host.pid(), Signal::SIGSTOP);
    family.into_iter().for_each(|pid| signal(pid, Signal::SIGSTOP));
    dies_in_time(&host, "db", pid, stopped_ns + 20 * MS)
}

fn a_task_that_changed_its_user_dies_too() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let directory = host.path("open");
    std::fs::create_dir(&directory)?;
    std::fs::set_permissions(&directory, std::os::unix::fs::PermissionsExt::from_mode(0o777))?;
    let spec = TaskSpec { user: Some("nobody".to_owned()), ..host.stamping("stamp", "open/db") };
    let order = host.order("db", 5, Binding::Exclusive, spec);
    let pid = host.start_task(order)?;
    eventually("the task stamps", || last_stamp_ns(&host.path("open/db")))?;
    signal(host.pid(), Signal::SIGSTOP);
    let stopped_ns = boottime_ns();
    dies_in_time(&host, "open/db", pid, stopped_ns)
}

fn a_daemon_dies_too() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    host.start_stamping("db", "daemon")?;
    let daemon = eventually("the daemon runs", || stamping_below(&host).first().copied())?;
    signal(host.pid(), Signal::SIGSTOP);
    let stopped_ns = boottime_ns();
    dies_in_time(&host, "db", daemon, stopped_ns)
}

/// The stamping processes below the guard.
pub fn stamping_below(host: &Host) -> Vec<i32> {
    let stamps = |pid: &i32| {
        let arguments = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        arguments.split('\0').nth(1) == Some("stamp")
    };
    descendants(host.pid(), &host.own_name()).into_iter().filter(stamps).collect()
}

/// The lease lapses if a guard resumes just after an init has killed its task, even if the guard's own clock would still allow a
/// renewal.
fn an_init_that_kills_ends_the_lease() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    signal(host.pid(), Signal::SIGSTOP);
    eventually("the init kills", || (!runs(pid)).then_some(()))?;
    signal(host.pid(), Signal::SIGCONT);
    host.wait_for_phase(LeasePhase::Lapsed)
}

/// Only the page marks the lease as expired: acks continue, so the timer never fires.
fn an_init_kills_without_the_kernels_timer() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    let mut files = std::fs::read_dir(format!("/proc/{}/fd", host.pid()))?.flatten().map(|file| file.path());
    let page =
        files.find(|file| file.read_link().is_ok_and(|to| to.to_string_lossy().contains("memfd:deadline")));
    let page = std::fs::File::options().write(true).open(page.ok_or("there is no page")?)?;
    eventually("the init kills", || {
        std::os::unix::fs::FileExt::write_all_at(&page, &1_u64.to_ne_bytes(), 0).ok()?;
        (!runs(pid)).then_some(())
    })
}

fn tasks_die_with_their_guard() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let exclusive = host.start_stamping("db", "stamp")?;
    let order = host.order("free", 5, Binding::Free, shell("exec sleep 1000"));
    let free = host.start_task(order)?;
    host.kill_guard()?;
    eventually("all tasks are dead", || (!runs(exclusive) && !runs(free)).then_some(()))
}

/// Stopped processes cannot react, and these tasks are not bound to a lease, so the kernel has to kill them.
fn frozen_helpers_die_with_their_guard() -> TestResult {
    let mut host = Host::start()?;
    let order = host.order("free", 5, Binding::Free, shell("exec sleep 1000"));
    let free = host.start_task(order)?;
    let family = ["muster-shim", "muster-init"].map(|name| descendants(host.pid(), name)).concat();
    family.into_iter().for_each(|pid| signal(pid, Signal::SIGSTOP));
    host.kill_guard()?;
    eventually("the task is dead", || (!runs(free)).then_some(()))
}

fn a_frozen_init_keeps_no_revoked_task_alive() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    descendants(host.pid(), "muster-init").into_iter().for_each(|init| signal(init, Signal::SIGSTOP));
    host.call(Request::Revoke { slot: slot("db"), generation: Generation(5) })?;
    assert_dead(pid, "it was revoked");
    Ok(())
}

/// Simulates the OOM killer. Surviving background processes would run concurrently with the restarted task.
fn without_namespaces_a_killed_init_leaves_nothing() -> TestResult {
    let Some(mut host) = Host::start_without_namespaces()? else { return Ok(()) };
    host.open_session()?;
    host.start_stamping("dm", "daemon")?;
    let daemon = eventually("the daemon runs", || stamping_below(&host).first().copied())?;
    let init = descendants(host.pid(), "muster-init")[0];
    let order = host.order("web", 5, Binding::Free, shell("exec sleep 1000"));
    let other = host.start_task(order)?;
    signal(init, Signal::SIGKILL);
    host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    assert_dead(daemon, "its task is reported as exited");
    assert!(runs(other));
    Ok(())
}

fn guard_stops_gracefully_on_request() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let file = host.path("said");
    let script = format!(
        "trap 'echo goodbye > {}; exit 0' TERM; echo up; while :; do sleep 0.05; done",
        file.display()
    );
    let spec = TaskSpec { stop_grace_ms: 10_000, ..shell(&script) };
    let order = host.order("db", 5, Binding::Exclusive, spec);
    let pid = host.start_task(order)?;
    eventually("the script got on", || {
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
        (!children.is_empty()).then_some(())
    })?;
    signal(host.pid(), Signal::SIGTERM);
    eventually("Fenced was sent", || (host.voter.fenced.load(Ordering::Relaxed) > 0).then_some(()))?;
    assert_dead(pid, "its session has ended");
    assert_eq!(std::fs::read_to_string(file)?, "goodbye\n");
    host.voter.closed.store(true, Ordering::Relaxed);
    let requested_ns = boottime_ns();
    assert!(host.wait_for_guard()?);
    assert!(boottime_ns() - requested_ns < 2000 * MS, "a host that shuts down does not wait for it");
    Ok(())
}

fn a_release_without_an_agent_is_carried_out() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let order = host.order("free", 5, Binding::Free, shell("exec sleep 1000"));
    let free = host.start_task(order)?;
    let pid = host.start_stamping("db", "stamp")?;
    host.voter.release.store(true, Ordering::Relaxed);
    host.wait_for_event(|event| matches!(event, Event::ReleaseRequested { .. }))?;
    assert!(runs(pid), "with an agent it is the agent's to do");
    host.agent = None;
    eventually("the guard stopped it", || (!runs(pid)).then_some(()))?;
    eventually("Fenced was sent", || (host.voter.fenced.load(Ordering::Relaxed) > 0).then_some(()))?;
    assert!(runs(free), "it may run elsewhere too");
    Ok(())
}

fn release_requested_while_an_agent_was_connected_is_dropped() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    host.voter.release.store(true, Ordering::Relaxed);
    host.wait_for_event(|event| matches!(event, Event::ReleaseRequested { .. }))?;
    host.voter.release.store(false, Ordering::Relaxed);
    let acked = host.voter.heartbeats.load(Ordering::Relaxed);
    eventually("the wish is withdrawn", || {
        (host.voter.heartbeats.load(Ordering::Relaxed) > acked + 2).then_some(())
    })?;
    let _observer = host.client(ClientRole::Observer)?;
    host.agent = None;
    eventually("the guard says so", || (!host.voter.agent_present.load(Ordering::Relaxed)).then_some(()))?;
    let acked = host.voter.heartbeats.load(Ordering::Relaxed);
    eventually("the lease goes on", || {
        (host.voter.heartbeats.load(Ordering::Relaxed) > acked + 5).then_some(())
    })?;
    assert!(runs(pid), "an agent that is restarted stops nothing");
    assert_eq!(host.voter.fenced.load(Ordering::Relaxed), 0);
    Ok(())
}

fn a_new_session_waits_for_the_old_ones_end() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    let early: Result<_, Failed> = host.open_session_without_lease();
    assert!(early.is_err(), "the old session still holds");
    eventually("the old session's task is dead", || (!runs(pid)).then_some(()))?;
    host.wait_for_phase(LeasePhase::Lapsed)?;
    host.open_session()?;
    host.start_stamping("db", "stamp").map(drop)
}

fn unprivileged_tasks_die_too() -> TestResult {
    let mut host = Host::start_as(Some(NOBODY))?;
    if host.prepare()?.enforcement != Enforcement::Kernel {
        return skipped("no user namespaces here");
    }
    host.open_session()?;
    let pid = host.start_stamping("db", "stamp")?;
    for process in [descendants(host.pid(), "muster-shim"), vec![host.pid()]].concat() {
        signal(process, Signal::SIGSTOP);
    }
    let stopped_ns = boottime_ns();
    dies_in_time(&host, "db", pid, stopped_ns)
}

fn without_namespaces_tasks_die_too() -> TestResult {
    let Some(mut host) = Host::start_without_namespaces()? else { return Ok(()) };
    assert_eq!(host.prepare()?.enforcement, Enforcement::User);
    host.open_session()?;
    let simple = host.start_stamping("db", "stamp")?;
    host.start_stamping("dm", "daemon")?;
    assert_eq!(stamping_below(&host).len(), 2);
    host.voter.acks.store(false, Ordering::Relaxed);
    let stopped_ns = boottime_ns();
    host.wait_for_phase(LeasePhase::Lapsed)?;
    dies_in_time(&host, "db", simple, stopped_ns)?;
    stamping_below(&host).into_iter().for_each(|pid| assert_dead(pid, "the lease has lapsed"));
    Ok(())
}
