//! Metrics about failovers.

use muster_core::state::State;

/// Returns the series in the text format.
pub(super) fn render(_state: &State) -> String {
    String::new()
}
