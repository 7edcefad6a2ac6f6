//! The primary and the standbys of a promotable service.

use std::time::Duration;

use muster_core::spec::duration::Time;
use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::state::{FailoverReadiness, ReplicaRole, ReplicaState, ReplicationState, UpgradeState};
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
    /// Whether enough standbys and voters would be left to elect a new primary if the primary's host failed now, and
    /// `failed_probes` is empty.
    pub can_fail_over: bool,
    /// The reason why writes would not resume if the primary's host failed now; null if they would, or without a primary.
    pub failover_obstacle: Option<String>,
    /// ready (a standby would take over, and all probes on which that depends have recently passed), not_ready or unknown.
    pub failover_readiness: FailoverReadiness,
    /// For each standby that should not become the primary, a failed probe with its cause.
    pub failed_probes: Vec<String>,
    /// The probes on which a failover depends and that have no recent outcome.
    pub unknown_probes: Vec<String>,
    /// The target node of a switchover in progress.
    pub switchover_to: Option<String>,
    /// The target node of a scheduled failback.
    pub failback_to: Option<String>,
    /// Time at which that failback begins.
    pub failback_at: Option<String>,
    /// The reason why the primary does not fail back to a preferred instance, despite `failback = "auto"`.
    pub failback_obstacle: Option<String>,
    /// The reason why the state is not serving.
    pub obstacle: Option<String>,
    /// PostgreSQL only: a URI of the published port on `127.0.0.1`, for any driver on a node. Replace `DATABASE` in it.
    pub local_uri: Option<String>,
    /// PostgreSQL only: a URI of the virtual IP of the primary, for any driver. Replace `DATABASE` in it.
    pub vip_uri: Option<String>,
    /// PostgreSQL only: a URI of the published port on several hosts, which node-postgres does not accept. It has no timeouts.
    /// Replace `DATABASE` in it.
    pub published_uri: Option<String>,
    /// PostgreSQL only: a libpq connection string for the published port, which leads to the primary from every node.
    pub published_connection_string: Option<String>,
    /// PostgreSQL only: a libpq connection string that finds the primary among all hosts.
    pub connection_string: Option<String>,
    /// PostgreSQL only: a libpq connection string for the virtual IP of the primary.
    pub vip_connection_string: Option<String>,
    /// PostgreSQL only: a JDBC URL for the published port, or else for all hosts. Replace `DATABASE` in it.
    pub jdbc_url: Option<String>,
    /// The copies of the data.
    pub instances: Vec<Replica>,
    /// PostgreSQL only: the latest `service upgrade`.
    pub upgrade: Option<MajorUpgrade>,
}

/// A major upgrade of PostgreSQL.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct MajorUpgrade {
    /// checking, checked, converting, switching, upgraded, verifying, reverting, rolled_back, finished or failed.
    pub state: UpgradeState,
    /// Time at which that state began.
    pub since: Option<String>,
    /// The current step of the conversion.
    pub progress: Option<String>,
    /// The old version.
    pub from: Installation,
    /// The new version.
    pub to: Installation,
    /// Whether the new version has been written to, so that a rollback would lose data; null if that is unknown.
    pub written: Option<bool>,
    /// Tasks that the upgrade leaves to the operator.
    pub warnings: Vec<String>,
    /// The reason why the upgrade has failed, or the latest rollback has not taken place.
    pub failure: Option<String>,
    /// After `--finish`: the nodes that have not deleted their old data.
    pub deleting: Vec<String>,
}

/// The programs and the data directory of one major version.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Installation {
    /// The key `version`; null if the service file has `bin`.
    pub version: Option<u32>,
    /// The directory of the programs.
    pub bin: String,
    /// The data directory.
    pub data: String,
}

impl Installation {
    /// Names the programs in messages.
    pub fn name(&self) -> String {
        self.version.map_or_else(|| self.bin.clone(), |version| format!("PostgreSQL {version}"))
    }
}

impl MajorUpgrade {
    /// Describes the upgrade in one line; `None` if nothing of it concerns the operator any longer.
    pub fn text(&self) -> Option<String> {
        let from = self.from.name();
        let to = self.to.name();
        Some(match (&self.state, self.written) {
            (UpgradeState::Finished, _) if self.deleting.is_empty() => return None,
            (UpgradeState::Finished, _) => {
                format!("{} is not yet deleted on {}", self.from.data, self.deleting.join(", "))
            }
            (UpgradeState::Failed, _) => {
                format!("to {to} has failed: {}", self.failure.as_deref().unwrap_or_default())
            }
            (UpgradeState::Checked, _) => format!("to {to} has passed its checks"),
            (UpgradeState::RolledBack, _) => format!("to {to} was rolled back"),
            (UpgradeState::Upgraded, written) => {
                let rollback = match written {
                    Some(true) => "a rollback would lose writes",
                    Some(false) => "nothing has been written since",
                    None => "it is unknown whether anything has been written since",
                };
                format!(
                    "from {from}; {rollback}; {} is kept until 'service upgrade --finish'",
                    self.from.data
                )
            }
            (state, _) => format!("from {from} to {to}: {state}"),
        })
    }
}

impl From<pb::UpgradeStatus> for MajorUpgrade {
    fn from(wire: pb::UpgradeStatus) -> Self {
        let installation = |wire: Option<pb::UpgradeInstallation>| {
            let pb::UpgradeInstallation { version, bin, data } = wire.unwrap_or_default();
            Installation { version, bin, data }
        };
        Self {
            state: wire.state.as_str().into(),
            since: time(wire.since_ms),
            progress: some(&wire.progress),
            from: installation(wire.from),
            to: installation(wire.to),
            written: wire.written,
            warnings: wire.warnings,
            failure: some(&wire.failure),
            deleting: wire.deleting,
        }
    }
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
    /// starting, detached, copying, connecting, streaming, replaying (a delayed standby that is not connected and still has WAL
    /// to apply), promoting, primary or down.
    pub state: ReplicaState,
    /// The end of its log, as last reported.
    pub position: Option<LogPosition>,
    /// How far a streaming standby is behind the primary, in units of the offset (PostgreSQL: bytes). For a delayed standby, the
    /// log that it has not received.
    pub lag: Option<u64>,
    /// For a read-only standby, the age of the oldest WAL that it has not received; 0 if it has all, and null if that is unknown.
    pub lag_seconds: Option<u64>,
    /// For a read-only standby that can be promoted now, the writes that would be lost.
    pub promotion_loss: Option<String>,
    /// Whether it runs and its data has caught up with a primary, so that it counts in elections. Unknown while `stale`.
    pub in_sync: bool,
    /// Whether it is a read-only standby, which wins no election, confirms nothing and is never `in_sync`.
    pub read_only: bool,
    /// The declared delay of a read-only standby in milliseconds; null without one.
    pub delay_ms: Option<u64>,
    /// The delay that is in effect; null if unknown. It is below `delay_ms` after a copy, a rewind or an increase of the delay.
    pub effective_delay_ms: Option<u64>,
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

impl Replication {
    /// Returns whether current reports and probes show that a standby would take over and accept writes.
    pub fn is_failover_ready(&self) -> bool {
        self.has_no_obstacle() && self.failover_readiness == FailoverReadiness::Ready
    }

    fn has_no_obstacle(&self) -> bool {
        self.can_fail_over && !self.failover_paused && self.failover_obstacle.is_none()
    }

    /// Describes the readiness for a failover; `None` if no primary is serving.
    pub fn failover_text(&self) -> Option<String> {
        let why =
            self.failover_obstacle.as_deref().unwrap_or("too few standbys or voters are up and in sync");
        Some(if self.failover_paused {
            "paused".to_owned()
        } else if self.state != ReplicationState::Serving {
            return None;
        } else if self.is_failover_ready() {
            "ready".to_owned()
        } else if self.has_no_obstacle() {
            let probe = self.unknown_probes.first();
            probe.map_or("unknown: no probe has a recent outcome".to_owned(), |it| {
                format!("unknown: {it} has no recent outcome")
            })
        } else if self.can_fail_over || !self.failed_probes.is_empty() {
            format!("not ready: {why}")
        } else if self.instances.iter().any(|replica| replica.stale) {
            "unknown: some reports are out of date".to_owned()
        } else {
            format!("not possible: {why}")
        })
    }

    /// Describes the pending failback; `None` if there is none.
    pub fn failback_text(&self) -> Option<String> {
        let scheduled = self.failback_to.as_ref().zip(self.failback_at.as_ref());
        let scheduled = scheduled.map(|(to, at)| format!("to {to} at {at}"));
        scheduled.or_else(|| self.failback_obstacle.as_ref().map(|why| format!("not scheduled: {why}")))
    }
}

impl Replica {
    /// The role in tables.
    pub fn role_text(&self) -> &str {
        if self.read_only { "read-only" } else { self.role.as_str() }
    }

    /// Combines the formatted lag in units of the offset with the lag in seconds.
    pub fn lag_text(&self, offset: Option<String>) -> Option<String> {
        match (offset, self.lag_seconds) {
            (Some(offset), Some(seconds)) => Some(format!("{offset}, {seconds} s")),
            (offset, seconds) => offset.or(seconds.map(|seconds| format!("{seconds} s"))),
        }
    }

    /// Describes the effect of its promotion, if it is a read-only standby that can be promoted now.
    pub fn promotion_text(&self) -> Option<String> {
        self.promotion_loss.as_ref().map(|loss| format!("if it is promoted, {loss}"))
    }

    /// Describes the delay, if it has one.
    pub fn delay_text(&self) -> Option<String> {
        let declared = self.delay_ms?;
        let time = |ms| Time(Duration::from_millis(ms));
        Some(match self.effective_delay_ms {
            Some(ms) if ms < declared => {
                format!("delayed by {} so far, of {}", time(ms - ms % 1000), time(declared))
            }
            Some(_) => format!("delayed by {}", time(declared)),
            None => format!("declared delay: {}", time(declared)),
        })
    }

    /// yes, no, unknown if its report may be out of date, or n/a for a read-only standby.
    pub fn in_sync_text(&self) -> &'static str {
        match (self.stale, self.in_sync) {
            _ if self.read_only => "n/a",
            (true, _) => "unknown",
            (false, true) => "yes",
            (false, false) => "no",
        }
    }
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
            failover_obstacle: some(&wire.failover_obstacle),
            failover_readiness: some(&wire.failover_readiness)
                .map_or(FailoverReadiness::Undetermined, |it| it.as_str().into()),
            failed_probes: wire.failed_probes,
            unknown_probes: wire.unknown_probes,
            switchover_to: some(&wire.switchover_to),
            failback_to: some(&wire.failback_to),
            failback_at: time(wire.failback_at_ms),
            failback_obstacle: some(&wire.failback_obstacle),
            obstacle: some(&wire.obstacle),
            local_uri: some(&wire.local_uri),
            vip_uri: some(&wire.vip_uri),
            published_uri: some(&wire.published_uri),
            published_connection_string: some(&wire.published_connection_string),
            connection_string: some(&wire.connection_string),
            vip_connection_string: some(&wire.vip_connection_string),
            jdbc_url: some(&wire.jdbc_url),
            instances: wire.instances.into_iter().map(Replica::from).collect(),
            upgrade: wire.upgrade.map(|upgrade| (*upgrade).into()),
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
            lag_seconds: wire.lag_seconds,
            promotion_loss: some(&wire.promotion_loss),
            in_sync: wire.in_sync,
            read_only: wire.read_only,
            delay_ms: Some(wire.delay_ms).filter(|ms| *ms > 0),
            effective_delay_ms: wire.effective_delay_ms,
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
