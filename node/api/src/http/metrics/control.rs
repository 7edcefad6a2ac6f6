//! Metrics about the number of voters, pauses and disaster recovery.

use muster_core::state::State;

use super::family::Page;
use super::{count, flag};

pub(super) fn record(page: &Page, state: &State) {
    page.gauge("muster_quorum_voters_target", "Configured number of voters.")
        .set(count(state.target_voters()));
    page.gauge("muster_paused", "1 while the cluster is paused, and lost hosts are not replaced.")
        .set(flag(state.pause.is_some()));
    page.gauge("muster_restore_pending", "1 while a disaster recovery waits for 'musterctl recover finish'.")
        .set(flag(state.is_held()));
}
