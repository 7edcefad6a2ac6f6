//! Metrics about fencing.

use muster_core::state::State;

pub(super) fn record(_state: &State) {}
