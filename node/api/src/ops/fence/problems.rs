//! Derives the problems about held slots and fence devices.

use std::collections::BTreeMap;

use muster_core::problem::kind;
use muster_core::state::State;
use muster_core::state::fence::{DeviceKind, FenceHold, FencePurpose, Plug, PlugState};
use muster_core::time::Timestamp;
use muster_proto::v1;

use super::named;
use crate::ops::view::cluster_problem;

/// Returns the problems for `status` and `check`.
pub(in crate::ops) fn problems(state: &State, now: Timestamp) -> Vec<v1::Problem> {
    let mut remedies = BTreeMap::new();
    let mut problems = Vec::new();
    for (slot, hold) in &state.fencing.holds {
        let key = (hold.node, hold.watchdog_ms.is_some());
        let remedy = remedies.entry(key).or_insert_with(|| remedy(state, hold, now));
        problems.push(v1::Problem {
            node: state.name_of(hold.node),
            service: slot.service.to_string(),
            ..cluster_problem(kind::FENCE_PENDING, format!("{slot} {}; {remedy}", state.describe_hold(hold)))
        });
    }
    let plugs = state.fence_plugs();
    problems.extend(plugs.iter().filter_map(broken));
    problems.extend(plugs.chunk_by(|a, b| a.device.config.name == b.device.config.name).filter_map(untested));
    problems
}

fn remedy(state: &State, hold: &FenceHold, now: Timestamp) -> String {
    let name = state.name_of(hold.node);
    if let Some(wait) = hold.watchdog_wait() {
        return format!("this takes about {} s", wait.as_secs());
    }
    let obstacle = state
        .automatic_fence_obstacle(hold.node, now)
        .or_else(|| state.automatic_fence_devices(hold.node).is_empty().then_some("it has no tested device"));
    let cause = obstacle.map(|why| format!("{name} is not fenced automatically, because {why}; "));
    format!(
        "{}if you have verified that the host is off or was reset, run 'musterctl node fence {name} --confirm'",
        cause.unwrap_or_default()
    )
}

fn broken(plug: &Plug<'_>) -> Option<v1::Problem> {
    let device = &plug.device.config.name;
    let node = &plug.node.name;
    let test = format!("'musterctl node fence {node} --test --device {device}'");
    let message = match (plug.state, plug.failure) {
        (PlugState::Refuted, _) => format!(
            "fence device {device} reported {node} off, but the host kept running; correct its plug or address, then run {test}"
        ),
        (_, Some(failure)) if failure.attempt.purpose == FencePurpose::Unfence => format!(
            "fence device {device} did not switch {node} on: {}; correct the cause, then run 'musterctl node unfence \
             {node} --device {device}'",
            failure.message
        ),
        (_, Some(failure)) => format!(
            "fence device {device} failed for {node}: {}; correct the cause, then run {test}",
            failure.message
        ),
        (_, None) => return None,
    };
    Some(v1::Problem { node: node.to_string(), ..cluster_problem(kind::FENCE_DEVICE, message) })
}

/// Takes the plugs of one device. Storage devices need no test.
fn untested(plugs: &[Plug<'_>]) -> Option<v1::Problem> {
    let device = Some(&plugs.first()?.device.config).filter(|config| config.kind == DeviceKind::Power)?;
    let untested = plugs.iter().filter(|plug| plug.state == PlugState::Untested);
    let nodes: Vec<String> = untested.map(|plug| plug.node.name.to_string()).collect();
    let message = format!(
        "fence device {0} is untested for {1} and releases no instance there; run 'musterctl node fence {2} --test \
         --device {0}'",
        device.name,
        named(&nodes),
        nodes.first()?
    );
    Some(v1::Problem { advisory: true, ..cluster_problem(kind::FENCE_DEVICE, message) })
}
