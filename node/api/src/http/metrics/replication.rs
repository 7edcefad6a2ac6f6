//! Metrics about promotable services. A stopped service has no series.

use muster_proto::v1;
use muster_view::state::{FailoverReadiness, HasState, ReplicaRole, ReplicaState, ReplicationState};

use super::family::Page;
use super::{flag, float};

pub(super) fn record(page: &Page, status: &v1::ClusterStatus) {
    for service in status.services.iter().filter(|service| service.wanted > 0) {
        let Some(replication) = &service.replication else { continue };
        let labels = [("service", service.name.as_str())];
        let set = |name, help, value: f64| page.gauge(name, help).set_for(&labels, value);
        set(
            "muster_replication_has_primary",
            "1 if clients may be sent to a primary of the service.",
            flag(replication.state() == ReplicationState::Serving),
        );
        set(
            "muster_replication_timeline",
            "The timeline of the primary or of the election.",
            float(replication.timeline),
        );
        set(
            "muster_replication_confirmed_by",
            "Standbys that currently must confirm each write.",
            replication.confirmed_by.into(),
        );
        set(
            "muster_replication_declared_confirmed_by",
            "confirmed_by of the service spec.",
            replication.declared_confirmed_by.into(),
        );
        set(
            "muster_replication_commits_blocked",
            "1 if commits wait because too few standbys replicate.",
            flag(replication.commits_blocked),
        );
        set(
            "muster_replication_can_fail_over",
            "1 if enough standbys and voters are up to elect a new primary, and no standby has failed a probe.",
            flag(replication.can_fail_over),
        );
        set(
            "muster_replication_failover_paused",
            "1 if automatic failover is paused.",
            flag(replication.failover_paused),
        );
        for state in [FailoverReadiness::Ready, FailoverReadiness::NotReady, FailoverReadiness::Undetermined]
        {
            page.gauge(
                "muster_replication_failover_readiness",
                "1 for the service's readiness for a failover.",
            )
            .set_for(
                &[labels[0], ("state", state.as_str())],
                flag(replication.failover_readiness == state.as_str()),
            );
        }
        for replica in replication.instances.iter().filter(|replica| !replica.node.is_empty()) {
            record_replica(page, &service.name, replica);
        }
    }
}

/// A node has at most one instance of a service, so it identifies the series.
fn record_replica(page: &Page, service: &str, replica: &v1::ReplicaStatus) {
    let labels = [("service", service), ("node", replica.node.as_str())];
    let set = |name, help, value: f64| page.gauge(name, help).set_for(&labels, value);
    set(
        "muster_replica_is_primary",
        "1 if the instance is the primary.",
        flag(ReplicaRole::from(&*replica.role) == ReplicaRole::Primary),
    );
    set(
        "muster_replica_streaming",
        "1 if the instance is known to replicate from the primary.",
        flag(replica.state() == ReplicaState::Streaming && !replica.stale),
    );
    set(
        "muster_replica_in_sync",
        "1 if the instance is known to run and to count in elections.",
        flag(replica.in_sync && !replica.stale),
    );
    set(
        "muster_replica_pending_restart",
        "1 if a changed parameter needs a restart.",
        flag(!replica.pending_restart.is_empty()),
    );
    set("muster_replica_problem", "1 if the instance reports a fault.", flag(!replica.problem.is_empty()));
    set("muster_replica_stale", "1 if the instance's report may be out of date.", flag(replica.stale));
    set("muster_replica_read_only", "1 if the instance is a read-only standby.", flag(replica.read_only));
    if replica.delay_ms > 0 {
        set(
            "muster_replica_delay_seconds",
            "The declared delay of a delayed standby.",
            float(replica.delay_ms) / 1000.0,
        );
    }
    if let Some(ms) = replica.effective_delay_ms {
        set("muster_replica_effective_delay_seconds", "The delay that is in effect.", float(ms) / 1000.0);
    }
    if let Some(lag) = replica.lag {
        set("muster_replica_lag_bytes", "How far a streaming standby is behind the primary.", float(lag));
    }
    if let Some(seconds) = replica.lag_seconds {
        set(
            "muster_replica_lag_seconds",
            "The age of the oldest WAL that a read-only standby lacks.",
            float(seconds),
        );
    }
}
