//! Metrics of autoscaled services.

use muster_core::state::State;

use crate::handles::Handles;

pub(super) fn record(_handles: &Handles, _state: &State) {}
