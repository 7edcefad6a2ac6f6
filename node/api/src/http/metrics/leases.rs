//! Metrics about sessions, leases and heartbeats.

use muster_cluster::lease_voter::Place;
use muster_core::state::State;
use muster_guard::datagram::{Rejection, Rejections};
use muster_guard::protocol::{LeasePhase, LeaseStatus};

use super::family::Page;
use super::{count, flag, float};
use crate::handles::Handles;

/// `guard` is `None` if the guard did not respond; its series are then absent.
pub(super) fn record(page: &Page, handles: &Handles, state: &State, guard: Option<&LeaseStatus>) {
    page.gauge("muster_sessions", "Open sessions.").set(count(state.sessions.len()));
    if let Some(cluster) = &state.cluster {
        page.gauge("muster_lease_duration_seconds", "The configured duration of a lease.")
            .set(f64::from(cluster.timing.lease_ttl_ms) / 1000.0);
    }
    let healths = handles.healths.borrow().clone();
    let known = healths.iter().filter(|(id, health)| {
        health.lease_age.is_some()
            && state.sessions.get(*id).is_some_and(|session| !session.is_silent_with_long_lease(health))
    });
    if let Some(least) = known.map(|(_, health)| health.headroom).min() {
        page.gauge(
            "muster_lease_headroom_min_seconds",
            "Smallest remaining time of any lease. Reported only by the leader.",
        )
        .set(least.as_secs_f64());
    }
    if state.is_in_raft(handles.me) {
        page.gauge(
            "muster_voter_process",
            "1 if the voter process acknowledges heartbeats, so that leases outlast this agent.",
        )
        .set(u8::from(handles.lease_voter.standing().borrow().place == Place::Process));
    }
    if let Some(guard) = guard {
        suspensions(page, guard);
    }
    heartbeats(page, handles, guard);
}

fn suspensions(page: &Page, guard: &LeaseStatus) {
    page.gauge("muster_suspended", "1 while the exclusive tasks of this host are suspended.")
        .set(flag(guard.phase == LeasePhase::Suspended));
    page.counter("muster_suspensions_total", "Suspensions after which the tasks were resumed.")
        .set(guard.suspensions.resumed);
    page.time_counter(
        "muster_suspended_seconds_total",
        "Total duration of the suspensions after which the tasks were resumed.",
    )
    .set(float(guard.suspensions.total_ms) / 1000.0);
}

fn heartbeats(page: &Page, handles: &Handles, guard: Option<&LeaseStatus>) {
    let rejected = page.counter(
        "muster_heartbeat_rejected_total",
        "Datagrams dropped without a response, by receiving side of the lease (label half) and reason.",
    );
    let overflowed = page.counter(
        "muster_heartbeat_overflowed_total",
        "Datagrams that the kernel dropped because a receive buffer was full.",
    );
    let record = |half: &str, rejections: &Rejections, dropped: u64| {
        for kind in Rejection::ALL {
            rejected.set_for(&[("half", half), ("reason", kind.as_str())], rejections.of(*kind));
        }
        overflowed.set_for(&[("half", half)], dropped);
    };
    if let Some(voter) = handles.lease_voter.counters() {
        page.counter("muster_heartbeats_answered_total", "Heartbeats acknowledged by this voter.")
            .set(voter.answered);
        page.counter("muster_heartbeats_rejected_total", "Datagrams that failed verification.")
            .set(Rejection::ALL.iter().map(|kind| voter.rejected.of(*kind)).sum());
        record("voter", &voter.rejected, voter.overflowed);
    }
    if let Some(guard) = guard {
        record("guard", &guard.rejections, guard.overflowed);
    }
}
