//! Disaster recovery.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::state::{RestoreHostState, RestoreState};
use crate::{some, time};

/// `recover status`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RestoreStatus {
    /// none (the cluster was never recovered), held, finished, or copy (a rehearsal).
    pub state: RestoreState,
    /// When `muster recover` ran.
    pub since: Option<String>,
    /// When the hold was lifted.
    pub finished: Option<String>,
    /// The first revision of the recovered cluster. All later fencing tokens are greater.
    pub base: u64,
    /// The backup or member from which the cluster was recovered.
    pub source: Option<String>,
    /// The last revision of the source.
    pub source_revision: u64,
    /// The time of the last change in the source.
    pub source_time: Option<String>,
    /// Whether a majority of the old voters can still form: possible, blocked-by-followers, or blocked-by-confirmation (only
    /// while the hosts that were confirmed off stay off). Null if the state is none or copy.
    pub old_majority: Option<&'static str>,
    /// Milliseconds until `recover finish` no longer needs the unknown hosts. Null if no wait is running.
    pub wait_remaining_ms: Option<u64>,
    /// The hosts of the old cluster.
    pub hosts: Vec<RestoreHost>,
    /// Addresses for `muster recover --follow`.
    pub addresses: Vec<String>,
}

/// A host of the cluster from before a disaster recovery.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RestoreHost {
    /// Node name.
    pub name: String,
    /// unknown, followed or confirmed-off.
    pub status: RestoreHostState,
    /// Whether it was a voter.
    pub was_voter: bool,
    /// Its last known addresses.
    pub addresses: Vec<String>,
}

impl From<pb::RestoreView> for RestoreStatus {
    fn from(wire: pb::RestoreView) -> Self {
        let state = match (wire.base, wire.is_copy, wire.finished_ms) {
            (0, ..) => RestoreState::None,
            (_, true, _) => RestoreState::Copy,
            (_, false, 0) => RestoreState::Held,
            _ => RestoreState::Finished,
        };
        let old_majority = match wire.old_majority() {
            pb::OldMajority::Possible => "possible",
            pb::OldMajority::BlockedByFollowers => "blocked-by-followers",
            pb::OldMajority::BlockedByConfirmation => "blocked-by-confirmation",
        };
        let host = |host: pb::RestoreHost| RestoreHost {
            name: host.name,
            status: host.status.as_str().into(),
            was_voter: host.was_voter,
            addresses: host.addresses,
        };
        Self {
            state,
            since: time(wire.since_ms),
            finished: time(wire.finished_ms),
            base: wire.base,
            source: some(&wire.source),
            source_revision: wire.source_revision,
            source_time: time(wire.source_time_ms),
            old_majority: (wire.base > 0 && !wire.is_copy).then_some(old_majority),
            wait_remaining_ms: wire.wait_remaining_ms,
            hosts: wire.hosts.into_iter().map(host).collect(),
            addresses: wire.addresses,
        }
    }
}
