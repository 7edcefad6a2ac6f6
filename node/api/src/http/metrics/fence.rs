//! Metrics about fencing.

use muster_core::state::State;
use muster_core::state::fence::{DeviceKind, PlugState};

use super::count;
use super::family::Page;

pub(super) fn record(page: &Page, state: &State) {
    page.gauge("muster_fence_held_instances", "Instances that wait for the fence of their previous host.")
        .set(count(state.fencing.holds.len()));
    page.gauge("muster_fences_in_progress", "Nodes that are being fenced, tested or switched on.")
        .set(count(state.fencing.attempts.len()));
    let by_state =
        page.gauge("muster_fence_plugs", "Pairs of a fence device and a node, by kind of device and state.");
    let plugs = state.fence_plugs();
    for kind in [DeviceKind::Power, DeviceKind::Storage] {
        for condition in PlugState::ALL {
            let matching =
                plugs.iter().filter(|plug| plug.device.config.kind == kind && plug.state == condition);
            by_state
                .set_for(&[("kind", kind.as_str()), ("state", condition.as_str())], count(matching.count()));
        }
    }
}
