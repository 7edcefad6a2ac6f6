//! Metrics about promotable services. A stopped service has no series.

use metrics::{describe_gauge, gauge};
use muster_proto::v1;

use super::{flag, float};

pub(super) fn record(status: &v1::ClusterStatus) {
    describe();
    for service in status.services.iter().filter(|service| service.wanted > 0) {
        let Some(replication) = &service.replication else { continue };
        let labels = [("service", service.name.clone())];
        gauge!("muster_replication_has_primary", &labels).set(flag(replication.state == "serving"));
        gauge!("muster_replication_timeline", &labels).set(float(replication.timeline));
        gauge!("muster_replication_confirmed_by", &labels).set(f64::from(replication.confirmed_by));
        gauge!("muster_replication_declared_confirmed_by", &labels)
            .set(f64::from(replication.declared_confirmed_by));
        gauge!("muster_replication_commits_blocked", &labels).set(flag(replication.commits_blocked));
        gauge!("muster_replication_can_fail_over", &labels).set(flag(replication.can_fail_over));
        gauge!("muster_replication_failover_paused", &labels).set(flag(replication.failover_paused));
        for replica in replication.instances.iter().filter(|replica| !replica.node.is_empty()) {
            record_replica(&service.name, replica);
        }
    }
}

/// A node has at most one instance of a service, so it identifies the series.
fn record_replica(service: &str, replica: &v1::ReplicaStatus) {
    let labels = [("service", service.to_owned()), ("node", replica.node.clone())];
    gauge!("muster_replica_is_primary", &labels).set(flag(replica.role == "primary"));
    gauge!("muster_replica_streaming", &labels).set(flag(replica.state == "streaming" && !replica.stale));
    gauge!("muster_replica_in_sync", &labels).set(flag(replica.in_sync));
    gauge!("muster_replica_pending_restart", &labels).set(flag(!replica.pending_restart.is_empty()));
    gauge!("muster_replica_problem", &labels).set(flag(!replica.problem.is_empty()));
    gauge!("muster_replica_stale", &labels).set(flag(replica.stale));
    if let Some(lag) = replica.lag {
        gauge!("muster_replica_lag_bytes", &labels).set(float(lag));
    }
}

fn describe() {
    describe_gauge!(
        "muster_replication_has_primary",
        "1 if clients may be sent to a primary of the service."
    );
    describe_gauge!("muster_replication_timeline", "The timeline of the primary or of the election.");
    describe_gauge!("muster_replication_confirmed_by", "Standbys that currently must confirm each write.");
    describe_gauge!("muster_replication_declared_confirmed_by", "confirmed_by of the service spec.");
    describe_gauge!(
        "muster_replication_commits_blocked",
        "1 if commits wait because too few standbys replicate."
    );
    describe_gauge!(
        "muster_replication_can_fail_over",
        "1 if enough standbys and voters are up to elect a new primary."
    );
    describe_gauge!("muster_replication_failover_paused", "1 if automatic failover is paused.");
    describe_gauge!("muster_replica_is_primary", "1 if the instance is the primary.");
    describe_gauge!("muster_replica_streaming", "1 if the instance is known to replicate from the primary.");
    describe_gauge!("muster_replica_in_sync", "1 if the instance's data counts in elections.");
    describe_gauge!("muster_replica_pending_restart", "1 if a changed parameter needs a restart.");
    describe_gauge!("muster_replica_problem", "1 if the instance reports a fault.");
    describe_gauge!("muster_replica_stale", "1 if the instance's report may be out of date.");
    describe_gauge!("muster_replica_lag_bytes", "How far a streaming standby is behind the primary.");
}
