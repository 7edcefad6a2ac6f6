//! Metrics of autoscaled services.

use muster_core::state::State;

use super::family::Page;
use super::{flag, float};
use crate::autoscaler_status::unplaced;
use crate::handles::Handles;

pub(super) fn record(page: &Page, handles: &Handles, state: &State) {
    let min = page.gauge("muster_autoscaling_min", "Lowest count of an autoscaled service.");
    let max = page.gauge("muster_autoscaling_max", "Highest count of an autoscaled service.");
    let target = page.gauge("muster_autoscaling_target", "Desired load per instance.");
    let paused = page.gauge("muster_autoscaling_paused", "1 if a manual count has paused autoscaling.");
    let without_node = page
        .gauge("muster_autoscaling_unplaced", "Instances of an autoscaled service that no node can take.");
    let load = page.gauge("muster_autoscaling_load", "Mean load per ready instance. Leader only.");
    let desired =
        page.gauge("muster_autoscaling_desired", "Count that the latest sample calls for. Leader only.");
    let failing = page.gauge("muster_autoscaling_failing", "1 if the load cannot be measured. Leader only.");

    let status = handles.autoscaler.borrow().clone();
    for (name, service) in &state.services {
        let Some(scale) = &service.spec.scale else { continue };
        let labels = [("service", name.as_str())];
        min.set_for(&labels, scale.min);
        max.set_for(&labels, scale.max);
        target.set_for(&labels, scale.target);
        paused.set_for(&labels, flag(service.is_scaling_paused));
        without_node.set_for(&labels, unplaced(state, service));

        let Some(latest) = status.latest.get(name) else { continue };
        failing.set_for(&labels, flag(latest.is_failing));
        if let Some(milli) = latest.load_milli
            && let Some(count) = latest.desired
        {
            load.set_for(&labels, float(milli) / 1000.0);
            desired.set_for(&labels, count);
        }
    }
}
