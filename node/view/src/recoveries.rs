//! Records of failovers, and drills.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::state::RecoveryState;
use crate::{iso, some};

/// `recoveries`: records of failovers.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RecoveryList {
    /// Finished failovers, oldest first, followed by those in progress.
    pub recoveries: Vec<Recovery>,
    /// Number of matching records beyond the limit.
    pub omitted: u64,
    /// Number of older records that the cluster no longer keeps.
    pub expired: u64,
    /// False until all agents run a version that records failovers.
    pub recording: bool,
}

impl From<pb::ListRecoveriesReply> for RecoveryList {
    fn from(wire: pb::ListRecoveriesReply) -> Self {
        let recoveries = wire.recoveries.into_iter().map(Recovery::from).collect();
        Self { recoveries, omitted: wire.omitted, expired: wire.expired, recording: wire.recording }
    }
}

/// One failover of one instance.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Recovery {
    /// The log entry that opened the record.
    pub revision: u64,
    /// The service.
    pub service: String,
    /// SERVICE/INDEX.
    pub instance: String,
    /// `host-lost`, `lease-released`, `host-fenced`, `instance-failed` or `drill`.
    pub cause: String,
    /// The revision at which the drill started; null if the failover was not a drill.
    pub drill: Option<u64>,
    /// The node on which the instance ran.
    pub from: String,
    /// The node on which it was placed last; null until it is placed.
    pub to: Option<String>,
    /// `in-progress`, `recovered`, `returned` (the original instance came back with its node) or `abandoned` (it is no longer
    /// wanted).
    pub state: RecoveryState,
    /// Time of the last heartbeat that a majority of voters acknowledged; null if the host was not lost.
    pub last_heartbeat: Option<String>,
    /// Time at which the session was closed, the host gave the instance up, or the drill of the instance started.
    pub detected: String,
    /// Time of the last placement.
    pub placed: Option<String>,
    /// Time of the new host's first report of the instance.
    pub started: Option<String>,
    /// Time at which the instance was reported running and healthy.
    pub healthy: Option<String>,
    /// The duration of each phase.
    pub phases: RecoveryPhases,
    /// The recovery time, or the time so far; null if abandoned.
    pub total_ms: Option<u64>,
    /// The service's `rto` when the failover began.
    pub rto_ms: Option<u64>,
    /// Whether `total_ms` exceeds `rto_ms`.
    pub rto_missed: bool,
    /// The start of the outage, in milliseconds since 1970 UTC.
    #[serde(skip)]
    pub began_ms: u64,
}

/// The durations of the phases of a failover. A phase that does not apply or has not ended is null.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RecoveryPhases {
    /// From `last_heartbeat` to `detected`.
    pub detect_ms: Option<u64>,
    /// From `detected` to `placed`.
    pub place_ms: Option<u64>,
    /// From `placed` to `started`.
    pub start_ms: Option<u64>,
    /// From `started` to `healthy`.
    pub health_ms: Option<u64>,
}

impl From<pb::Recovery> for Recovery {
    fn from(wire: pb::Recovery) -> Self {
        let between =
            |from: Option<u64>, to: Option<u64>| from.zip(to).map(|(from, to)| to.saturating_sub(from));
        Self {
            revision: wire.revision,
            service: wire.service,
            instance: wire.instance,
            cause: wire.cause,
            drill: wire.drill,
            from: wire.from,
            to: some(&wire.to),
            state: wire.state.as_str().into(),
            last_heartbeat: wire.last_heartbeat_ms.map(iso),
            detected: iso(wire.detected_ms),
            placed: wire.placed_ms.map(iso),
            started: wire.started_ms.map(iso),
            healthy: wire.healthy_ms.map(iso),
            phases: RecoveryPhases {
                detect_ms: between(wire.last_heartbeat_ms, Some(wire.detected_ms)),
                place_ms: between(Some(wire.detected_ms), wire.placed_ms),
                start_ms: between(wire.placed_ms, wire.started_ms),
                health_ms: between(wire.started_ms, wire.healthy_ms),
            },
            total_ms: wire.total_ms,
            rto_ms: wire.rto_ms,
            rto_missed: wire.rto_missed,
            began_ms: wire.last_heartbeat_ms.unwrap_or(wire.detected_ms),
        }
    }
}

/// `drill --dry-run`: the predicted effect of a drill.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DrillPreview {
    /// The node; null for the drill of an instance.
    pub node: Option<String>,
    /// The affected instances.
    pub instances: Vec<DrillTarget>,
}

/// An instance that a drill would affect.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DrillTarget {
    /// SERVICE/INDEX.
    pub instance: String,
    /// The node on which it runs.
    pub from: String,
    /// The node that the scheduler would choose now.
    pub to: String,
    /// Whether it is killed. Otherwise it keeps running, and is replaced only if its node stays away for `replace_after`.
    pub killed: bool,
    /// The service's `rto`.
    pub rto_ms: Option<u64>,
}

impl From<pb::DrillTarget> for DrillTarget {
    fn from(wire: pb::DrillTarget) -> Self {
        Self {
            instance: wire.instance,
            from: wire.from,
            to: wire.to,
            killed: wire.killed,
            rto_ms: wire.rto_ms,
        }
    }
}

/// `drill`: the measured result of a drill.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DrillReport {
    /// The log entry that started the drill.
    pub revision: u64,
    /// The node; null for the drill of an instance.
    pub node: Option<String>,
    /// Whether the times include the detection of the failure, which is the case for a node only.
    pub includes_detection: bool,
    /// Whether every instance is healthy again and the node has a new session.
    pub complete: bool,
    /// Whether any instance missed its `rto`.
    pub rto_missed: bool,
    /// One record for each affected instance.
    pub recoveries: Vec<Recovery>,
}
