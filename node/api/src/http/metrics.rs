//! `/metrics` for Prometheus. Values are read from the handles at each scrape, so a removed service leaves no series behind.

mod backup;
mod control;
mod fence;
mod hooks;
mod recoveries;
mod replication;

use std::sync::atomic::Ordering;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use metrics::{counter, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::PrometheusBuilder;
use muster_guard::datagram::Rejection;
use muster_guard::protocol::LeaseStatus;
use muster_tls::Certificate;

use crate::handles::Handles;
use muster_cluster::raft::Role;

/// The text format that is written.
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";
const MEBIBYTE: f64 = 1_048_576.0;

pub(super) async fn render(State(handles): State<Handles>) -> impl IntoResponse {
    let status = crate::local_status(&handles).await;
    // Without an answer of the guard its series are missing, as they should be.
    let lease = handles.agent.status().await.lease;
    let state = handles.published.state.borrow().clone();
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        describe();
        raft(&handles);
        cluster(&status);
        agent(&handles);
        control::record(&state);
        backup::record(&state);
        fence::record(&state);
        hooks::record(&state);
        replication::record(&status);
        if let Some(lease) = &lease {
            guard(lease);
        }
    });
    ([(CONTENT_TYPE, TEXT_FORMAT)], recorder.handle().render() + &recoveries::render(&state))
}

fn describe() {
    describe_gauge!("muster_raft_term", "The current Raft term.");
    describe_gauge!("muster_raft_applied_index", "Index of the last log entry applied by this node.");
    describe_gauge!(
        "muster_raft_committed_index",
        "Index of the last committed log entry, as seen by this node."
    );
    describe_gauge!("muster_raft_is_leader", "1 if this node is the leader.");
    describe_gauge!(
        "muster_raft_has_leader",
        "1 if this node is in contact with a leader, or is the leader and has a quorum."
    );
    describe_gauge!("muster_raft_log_bytes", "Size of the Raft log on disk.");
    describe_gauge!("muster_quorum_voters", "Number of voters.");
    describe_gauge!("muster_quorum_voters_alive", "Number of voters that are up.");
    describe_gauge!(
        "muster_quorum_margin",
        "Number of further voters that can fail without losing the quorum."
    );
    describe_gauge!("muster_nodes", "Nodes by state.");
    describe_gauge!("muster_problems", "The number of problems that the status lists.");
    describe_gauge!("muster_problem", "Problems by node, kind and service.");
    describe_gauge!(
        "muster_build_info",
        "Always 1; the labels hold the version of this host's agent and guard."
    );
    describe_gauge!("muster_sessions", "Open sessions.");
    describe_gauge!(
        "muster_lease_headroom_min_seconds",
        "Smallest remaining time of any lease. Reported only by the leader."
    );
    describe_gauge!("muster_service_wanted", "Desired number of instances of a service.");
    describe_gauge!("muster_service_running", "Running instances of a service.");
    describe_gauge!("muster_service_healthy", "Running and healthy instances of a service.");
    describe_gauge!("muster_node_instances", "Instances placed on a node.");
    describe_gauge!("muster_node_memory_used_bytes", "Memory reserved on a node.");
    describe_counter!("muster_heartbeats_answered_total", "Heartbeats acknowledged by this voter.");
    describe_counter!("muster_heartbeats_rejected_total", "Datagrams that failed verification.");
    describe_counter!(
        "muster_heartbeat_rejected_total",
        "Datagrams dropped without a response, by receiving side of the lease (label half) and reason."
    );
    describe_counter!(
        "muster_heartbeat_overflowed_total",
        "Datagrams that the kernel dropped because a receive buffer was full."
    );
    describe_counter!("muster_refused_total", "Connections and calls that were refused, by reason.");
    describe_counter!(
        "muster_audit_summed_calls_total",
        "Refused calls that the audit trail records only as a count, because there were too many."
    );
    describe_gauge!(
        "muster_certificate_end_timestamp_seconds",
        "Expiry time of this node's certificate, and the earliest expiry time of a trusted CA."
    );
    describe_gauge!("muster_revision", "The revision of this node's copy of the state.");
    describe_counter!(
        "muster_history_dropped_events_total",
        "Events that the event history could not store."
    );
}

fn raft(handles: &Handles) {
    let raft = handles.raft.status();
    let index = |at: Option<muster_cluster::raft::Position>| at.map_or(0, |at| at.index);
    gauge!("muster_raft_term").set(float(raft.term));
    gauge!("muster_raft_applied_index").set(float(index(raft.applied)));
    gauge!("muster_raft_committed_index").set(float(index(raft.committed)));
    gauge!("muster_raft_is_leader").set(flag(raft.role == Role::Leader));
    gauge!("muster_raft_has_leader").set(flag(raft.leader.is_some()));
    gauge!("muster_raft_log_bytes").set(float(raft.log_bytes));
}

fn cluster(status: &muster_proto::v1::ClusterStatus) {
    gauge!("muster_revision").set(float(status.revision));
    gauge!("muster_quorum_voters").set(f64::from(status.voters));
    gauge!("muster_quorum_voters_alive").set(f64::from(status.voters_alive));
    gauge!("muster_quorum_margin").set(f64::from(status.margin));
    for state in ["joining", "alive", "suspect", "lost"] {
        let count = status.nodes.iter().filter(|node| node.state == state).count();
        gauge!("muster_nodes", "state" => state).set(float(u64::try_from(count).unwrap_or(u64::MAX)));
    }
    gauge!("muster_problems").set(float(u64::try_from(status.problems.len()).unwrap_or(u64::MAX)));
    for problem in &status.problems {
        let labels = [
            ("node", problem.node.clone()),
            ("kind", problem.kind.clone()),
            ("service", problem.service.clone()),
        ];
        gauge!("muster_problem", &labels).increment(1.0);
    }
    for node in &status.nodes {
        let used_mib = node.used.as_ref().map_or(0, |used| used.memory_mib);
        gauge!("muster_node_instances", "node" => node.name.clone()).set(f64::from(node.instances));
        gauge!("muster_node_memory_used_bytes", "node" => node.name.clone())
            .set(f64::from(used_mib) * MEBIBYTE);
    }
    for service in &status.services {
        let name = || service.name.clone();
        gauge!("muster_service_wanted", "service" => name()).set(f64::from(service.wanted));
        gauge!("muster_service_running", "service" => name()).set(f64::from(service.running));
        gauge!("muster_service_healthy", "service" => name()).set(f64::from(service.healthy));
    }
}

fn agent(handles: &Handles) {
    gauge!("muster_build_info", "component" => "agent", "version" => muster_guard::version::get()).set(1.0);
    let guard = handles.agent.guard_view();
    if guard.boot.is_some() {
        gauge!("muster_build_info", "component" => "guard", "version" => guard.program).set(1.0);
    }
    let counters = handles.lease_voter.counters();
    counter!("muster_heartbeats_answered_total").absolute(counters.answered.load(Ordering::Relaxed));
    let kinds = Rejection::ALL.iter();
    let all: u64 = kinds.clone().map(|kind| counters.rejected(*kind)).sum();
    counter!("muster_heartbeats_rejected_total").absolute(all);
    for kind in kinds {
        rejected_heartbeats("voter", *kind, counters.rejected(*kind));
    }
    let overflowed = counters.overflowed.load(Ordering::Relaxed);
    counter!("muster_heartbeat_overflowed_total", "half" => "voter").absolute(overflowed);
    counter!("muster_history_dropped_events_total").absolute(handles.history.dropped());
    counter!("muster_audit_summed_calls_total").absolute(handles.recorder.summed());
    for (reason, count) in handles.rejections.counts() {
        counter!("muster_refused_total", "reason" => reason).absolute(count);
    }
    let seconds = |stamp: muster_core::time::Timestamp| float(stamp.0 / 1000);
    if let Some(own) = handles.live.as_ref().map(muster_tls::ReloadableCredentials::credentials) {
        gauge!("muster_certificate_end_timestamp_seconds", "of" => "node").set(seconds(own.identity().ends));
        if let Some(ends) = own.trust().authorities().iter().map(Certificate::ends).min() {
            gauge!("muster_certificate_end_timestamp_seconds", "of" => "ca").set(seconds(ends));
        }
    }
    let sessions = handles.published.state.borrow().sessions.len();
    gauge!("muster_sessions").set(float(u64::try_from(sessions).unwrap_or(u64::MAX)));
    let healths = handles.healths.borrow().clone();
    let state = handles.published.state.borrow().clone();
    let known = healths.iter().filter(|(id, health)| {
        health.lease_age.is_some()
            && !state.sessions.get(*id).is_some_and(|session| session.is_silent_with_long_lease(health))
    });
    if let Some(least) = known.map(|(_, health)| health.headroom).min() {
        gauge!("muster_lease_headroom_min_seconds").set(least.as_secs_f64());
    }
}

/// What the guard counted: of its current session, from its own socket.
fn guard(lease: &LeaseStatus) {
    for kind in Rejection::ALL {
        rejected_heartbeats("guard", *kind, lease.rejections.of(*kind));
    }
    counter!("muster_heartbeat_overflowed_total", "half" => "guard").absolute(lease.overflowed);
}

fn rejected_heartbeats(half: &'static str, kind: Rejection, count: u64) {
    counter!("muster_heartbeat_rejected_total", "half" => half, "reason" => kind.as_str()).absolute(count);
}

fn flag(is: bool) -> f64 {
    f64::from(u8::from(is))
}

#[allow(clippy::cast_precision_loss, reason = "a gauge is a float; above 2^53 its last digits do not matter")]
fn float(value: u64) -> f64 {
    value as f64
}
