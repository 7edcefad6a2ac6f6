//! Builds the message that describes devices, held slots and fences.

use std::collections::BTreeMap;

use muster_core::state::State;
use muster_core::state::fence::{FenceAttempt, FenceRecord};
use muster_proto::v1;

pub(super) fn fencing(state: &State) -> v1::FencingView {
    let holds = state.fencing.holds.iter().map(|(slot, hold)| v1::FenceHoldView {
        instance: slot.to_string(),
        node: state.name_of(hold.node),
        fence: hold.fence.as_str().to_owned(),
        since_ms: hold.since.0,
        reason: state.describe_hold(hold),
    });
    let attempts = state.fencing.attempts.iter();
    v1::FencingView {
        devices: devices(state),
        holds: holds.collect(),
        in_progress: attempts.map(|(node, attempt)| in_progress(state.name_of(*node), attempt)).collect(),
        history: state.fencing.history.iter().map(|record| finished(record)).collect(),
    }
}

fn devices(state: &State) -> Vec<v1::FenceDeviceView> {
    let mut views = BTreeMap::new();
    for (name, device) in &state.fencing.devices {
        let config = Some(muster_wire::device_config_to_proto(&device.config));
        let tested = device.tested.iter().map(|node| state.name_of(*node)).collect();
        views.insert(name, v1::FenceDeviceView { config, tested, ..Default::default() });
    }
    for plug in state.fence_plugs() {
        if let Some(view) = views.get_mut(&plug.device.config.name) {
            view.states.insert(plug.node.name.to_string(), plug.state.as_str().to_owned());
        }
    }
    views.into_values().collect()
}

fn in_progress(node: String, attempt: &FenceAttempt) -> v1::FenceView {
    v1::FenceView {
        attempt: attempt.id.0,
        node,
        purpose: attempt.purpose.as_str().to_owned(),
        device: attempt.device.clone().unwrap_or_default(),
        started_ms: attempt.since.0,
        ..Default::default()
    }
}

fn finished(record: &FenceRecord) -> v1::FenceView {
    v1::FenceView {
        finished_ms: record.finished.0,
        result: record.result.as_str().to_owned(),
        message: record.message.clone(),
        closed_session: record.closed_session,
        released: record.released,
        ..in_progress(record.node.to_string(), &record.attempt)
    }
}
