//! Metrics about hooks.

use std::time::Duration;

use muster_core::state::State;
use muster_core::time::Timestamp;

use super::family::Page;
use super::flag;

pub(super) fn record(page: &Page, state: &State) {
    let failing = page.gauge("muster_hook_failing", "1 if the latest delivery to a hook failed.");
    let since = page.gauge(
        "muster_hook_failing_since_timestamp_seconds",
        "Unix time since which deliveries to a hook have failed; 0 if it is not failing.",
    );
    let delivered = page.gauge(
        "muster_hook_last_delivery_timestamp_seconds",
        "Unix time of the last successful delivery to a hook; 0 if there has never been one.",
    );
    let seconds =
        |time: Option<Timestamp>| Duration::from_millis(time.map_or(0, |time| time.0)).as_secs_f64();
    for (name, hook) in &state.hooks {
        let labels = [("hook", name.as_str())];
        let failing_since = hook.failure.as_ref().map(|failure| failure.since);
        failing.set_for(&labels, flag(failing_since.is_some()));
        since.set_for(&labels, seconds(failing_since));
        delivered.set_for(&labels, seconds(hook.last_delivery));
    }
}
