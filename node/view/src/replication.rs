//! The primary and the standbys of a promotable service.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::state::{ReplicaRole, ReplicaState, ReplicationState};
use crate::{some, time};

/// The replication status of a promotable service.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Replication {
    /// serving (clients may be sent to the primary), opening (a promotion is in progress) or electing (no primary).
    pub state: ReplicationState,
    /// The node of the primary.
    pub primary: Option<String>,
    /// The timeline of the primary, or of the election. Every election has a higher one.
    pub timeline: u64,
    /// Number of standbys that currently must have a write before it is acknowledged.
    pub confirmed_by: u32,
    /// `confirmed_by` of the service spec.
    pub declared_confirmed_by: u32,
    /// Whether commits wait because too few standbys replicate.
    pub commits_blocked: bool,
    /// Whether automatic failover is paused.
    pub failover_paused: bool,
    /// Whether enough standbys and voters would be left to elect a new primary if the primary's host failed now.
    pub can_fail_over: bool,
    /// The target node of a switchover in progress.
    pub switchover_to: Option<String>,
    /// The reason why the state is not serving.
    pub obstacle: Option<String>,
    /// PostgreSQL only: a libpq connection string that finds the primary among all hosts.
    pub connection_string: Option<String>,
    /// PostgreSQL only: a libpq connection string for the virtual IP of the primary.
    pub vip_connection_string: Option<String>,
    /// The copies of the data.
    pub instances: Vec<Replica>,
}

/// One instance of a promotable service.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Replica {
    /// SERVICE/INDEX. The index of a replaced instance is not reused.
    pub instance: String,
    /// The node that holds its data.
    pub node: Option<String>,
    /// primary, standby or unknown.
    pub role: ReplicaRole,
    /// starting, detached, copying, connecting, streaming, promoting, primary or down.
    pub state: ReplicaState,
    /// The end of its log, as last reported.
    pub position: Option<LogPosition>,
    /// How far a streaming standby is behind the primary, in units of the offset (PostgreSQL: bytes).
    pub lag: Option<u64>,
    /// Whether its data has caught up with a primary since it was last replaced, so that it counts in elections.
    pub in_sync: bool,
    /// Parameters whose new values take effect at the next restart.
    pub pending_restart: Vec<String>,
    /// Progress or advice.
    pub message: Option<String>,
    /// A fault that needs an operator.
    pub problem: Option<String>,
    /// Whether the other fields may be out of date, because its agent is not responding.
    pub stale: bool,
    /// Whether it is being removed or replaced.
    pub retiring: bool,
    /// Whether a `service reinit` has not finished copying.
    pub reinit_pending: bool,
    /// Time of the last change to its report.
    pub reported: Option<String>,
}

/// A position in a replication log.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct LogPosition {
    /// The timeline of the last record.
    pub timeline: u64,
    /// The offset of the end of the log.
    pub offset: u64,
    /// PostgreSQL only: the offset as an LSN, such as `0/3000148`.
    pub lsn: Option<String>,
}

impl From<pb::ReplicationStatus> for Replication {
    fn from(wire: pb::ReplicationStatus) -> Self {
        Self {
            state: wire.state.as_str().into(),
            primary: some(&wire.primary),
            timeline: wire.timeline,
            confirmed_by: wire.confirmed_by,
            declared_confirmed_by: wire.declared_confirmed_by,
            commits_blocked: wire.commits_blocked,
            failover_paused: wire.failover_paused,
            can_fail_over: wire.can_fail_over,
            switchover_to: some(&wire.switchover_to),
            obstacle: some(&wire.obstacle),
            connection_string: some(&wire.connection_string),
            vip_connection_string: some(&wire.vip_connection_string),
            instances: wire.instances.into_iter().map(Replica::from).collect(),
        }
    }
}

impl From<pb::ReplicaStatus> for Replica {
    fn from(wire: pb::ReplicaStatus) -> Self {
        let position = |at: pb::ReplicaLogPosition| LogPosition {
            timeline: at.timeline,
            offset: at.offset,
            lsn: some(&at.lsn),
        };
        Self {
            instance: wire.instance,
            node: some(&wire.node),
            role: wire.role.as_str().into(),
            state: wire.state.as_str().into(),
            position: wire.position.map(position),
            lag: wire.lag,
            in_sync: wire.in_sync,
            pending_restart: wire.pending_restart,
            message: some(&wire.message),
            problem: some(&wire.problem),
            stale: wire.stale,
            retiring: wire.retiring,
            reinit_pending: wire.reinit_pending,
            reported: time(wire.reported_ms),
        }
    }
}
