//! Metrics about the number of voters, pauses and disaster recovery.

use muster_core::state::State;

use super::family::Gauge;
use super::{count, flag};

pub(super) fn record(state: &State) {
    Gauge::new("muster_quorum_voters_target", "Configured number of voters.")
        .set(count(state.target_voters()));
    Gauge::new("muster_paused", "1 while the cluster is paused, and lost hosts are not replaced.")
        .set(flag(state.pause.is_some()));
    Gauge::new("muster_restore_pending", "1 while a disaster recovery waits for 'musterctl recover finish'.")
        .set(flag(state.is_held()));
}
