//! Metrics about this agent: its identity, its Raft log, its certificates and its counters.

use muster_cluster::raft::{Position, Role};
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_tls::{Certificate, ReloadableCredentials};

use super::family::Page;
use super::{flag, float};
use crate::handles::Handles;

pub(super) fn record(page: &Page, handles: &Handles, state: &State) {
    identity(page, handles, state);
    raft(page, handles);
    certificates(page, handles);
    counters(page, handles);
    probes(page, handles);
}

fn probes(page: &Page, handles: &Handles) {
    let success =
        page.gauge("muster_probe_success", "1 if a recent probe of this node passed, 0 if it failed.");
    for probe in handles.probes() {
        let labels = [
            ("node", &*handles.name),
            ("kind", probe.kind.as_str()),
            ("service", probe.service.as_str()),
            ("peer", probe.peer.as_str()),
        ];
        success.set_for(&labels, flag(probe.failure.is_none()));
    }
}

fn identity(page: &Page, handles: &Handles, state: &State) {
    if let Some(cluster) = &state.cluster {
        let id = cluster.id.to_string();
        page.gauge("muster_agent_info", "Always 1; the labels identify this node and its cluster.").set_for(
            &[("node", &*handles.name), ("cluster_name", cluster.name.as_str()), ("cluster_id", id.as_str())],
            1,
        );
    }
    let build = page
        .gauge("muster_build_info", "Always 1; the labels hold the version of this host's agent and guard.");
    build.set_for(&[("component", "agent"), ("version", muster_guard::version::get())], 1);
    let guard = handles.agent.guard_view();
    if guard.boot.is_some() {
        build.set_for(&[("component", "guard"), ("version", guard.program.as_str())], 1);
    }
}

fn raft(page: &Page, handles: &Handles) {
    let raft = handles.raft.status();
    let index = |at: Option<Position>| float(at.map_or(0, |at| at.index));
    page.gauge("muster_raft_term", "The current Raft term.").set(float(raft.term));
    page.gauge("muster_raft_applied_index", "Index of the last log entry applied by this node.")
        .set(index(raft.applied));
    page.gauge("muster_raft_committed_index", "Index of the last committed log entry, as seen by this node.")
        .set(index(raft.committed));
    page.gauge("muster_raft_is_leader", "1 if this node is the leader.").set(flag(raft.role == Role::Leader));
    page.gauge(
        "muster_raft_has_leader",
        "1 if this node is in contact with a leader, or is the leader and has a quorum.",
    )
    .set(flag(raft.leader.is_some()));
    page.gauge("muster_raft_log_bytes", "Size of the Raft log on disk.").set(float(raft.log_bytes));
}

fn certificates(page: &Page, handles: &Handles) {
    let Some(own) = handles.live.as_ref().map(ReloadableCredentials::credentials) else { return };
    let seconds = |stamp: Timestamp| float(stamp.0 / 1000);
    let expiry = page.gauge(
        "muster_certificate_end_timestamp_seconds",
        "Expiry time of this node's certificate, and the earliest expiry time of a trusted CA.",
    );
    expiry.set_for(&[("of", "node")], seconds(own.identity().ends));
    if let Some(ends) = own.trust().authorities().iter().map(Certificate::ends).min() {
        expiry.set_for(&[("of", "ca")], seconds(ends));
    }
}

fn counters(page: &Page, handles: &Handles) {
    page.counter("muster_history_dropped_events_total", "Events that the event history could not store.")
        .set(handles.history.dropped());
    page.counter(
        "muster_audit_summed_calls_total",
        "Refused calls that the audit trail records only as a count, because there were too many.",
    )
    .set(handles.recorder.summed());
    let refused = page.counter("muster_refused_total", "Connections and calls that were refused, by reason.");
    for (reason, count) in handles.rejections.counts() {
        refused.set_for(&[("reason", reason)], count);
    }
    let traces = handles.traces.borrow().clone();
    page.counter("muster_traces_exported_total", "Failover traces that the OTLP endpoint accepted.")
        .set(traces.exported);
    page.counter("muster_traces_dropped_total", "Failover traces that were given up.").set(traces.dropped);
    page.counter("muster_trace_export_failures_total", "Failed attempts to send failover traces.")
        .set(traces.failures);
}
