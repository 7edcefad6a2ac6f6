//! Metrics about the number of voters, pauses and disaster recovery.

use metrics::{describe_gauge, gauge};
use muster_core::state::State;

use super::{flag, float};

pub(super) fn record(state: &State) {
    describe_gauge!("muster_quorum_voters_target", "Configured number of voters.");
    describe_gauge!("muster_paused", "1 while the cluster is paused, and lost hosts are not replaced.");
    describe_gauge!(
        "muster_restore_pending",
        "1 while a disaster recovery waits for 'musterctl recover finish'."
    );
    gauge!("muster_quorum_voters_target")
        .set(float(u64::try_from(state.target_voters()).unwrap_or_default()));
    gauge!("muster_paused").set(flag(state.pause.is_some()));
    gauge!("muster_restore_pending").set(flag(state.is_held()));
}
