//! Metrics about fencing.

use metrics::{describe_gauge, gauge};
use muster_core::state::State;
use muster_core::state::fence::{DeviceKind, PlugState};

use super::float;

pub(super) fn record(state: &State) {
    describe_gauge!(
        "muster_fence_held_instances",
        "Instances that wait for the fence of their previous host."
    );
    describe_gauge!("muster_fences_in_progress", "Nodes that are being fenced, tested or switched on.");
    describe_gauge!("muster_fence_plugs", "Pairs of a fence device and a node, by kind of device and state.");
    let count = |count: usize| float(u64::try_from(count).unwrap_or(u64::MAX));
    gauge!("muster_fence_held_instances").set(count(state.fencing.holds.len()));
    gauge!("muster_fences_in_progress").set(count(state.fencing.attempts.len()));
    let plugs = state.fence_plugs();
    for kind in [DeviceKind::Power, DeviceKind::Storage] {
        for condition in PlugState::ALL {
            let matching =
                plugs.iter().filter(|plug| plug.device.config.kind == kind && plug.state == condition);
            gauge!("muster_fence_plugs", "kind" => kind.as_str(), "state" => condition.as_str())
                .set(count(matching.count()));
        }
    }
}
