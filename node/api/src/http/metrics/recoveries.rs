//! Metrics about failovers. They come from the replicated state, so every agent reports the same values.

use muster_core::state::State;
use muster_core::state::failover::{BUCKETS_MS, FailoverCause};

use super::family::family;

/// Returns the series in the text format.
pub(super) fn render(state: &State) -> String {
    let totals = &state.failovers.totals;
    let count = totals.recovered.into_iter().fold(0, u64::saturating_add);
    let by_cause = FailoverCause::ALL.into_iter().zip(totals.recovered);
    let by_cause = by_cause.map(|(cause, count)| format!("{{cause=\"{}\"}} {count}", cause.as_str()));
    let buckets = BUCKETS_MS.into_iter().map(seconds).zip(totals.buckets).chain([("+Inf".to_owned(), count)]);
    let histogram = buckets
        .map(|(bound, count)| format!("_bucket{{le=\"{bound}\"}} {count}"))
        .chain([format!("_sum {}", seconds(totals.sum_ms)), format!("_count {count}")]);
    [
        family(
            "muster_recoveries_total",
            "counter",
            "Failovers that ended with a healthy instance.",
            by_cause,
        ),
        family(
            "muster_recoveries_rto_missed_total",
            "counter",
            "Finished failovers that took longer than the service's rto.",
            [format!(" {}", totals.missed)],
        ),
        family(
            "muster_recoveries_abandoned_total",
            "counter",
            "Failovers that ended because the instance was no longer wanted.",
            [format!(" {}", totals.abandoned)],
        ),
        family(
            "muster_recoveries_in_progress",
            "gauge",
            "Instances that are not healthy again after a failure.",
            [format!(" {}", state.failovers.open.len())],
        ),
        family(
            "muster_recovery_duration_seconds",
            "histogram",
            "Time from a failure until the instance was healthy again.",
            histogram,
        ),
    ]
    .concat()
}

/// Formats milliseconds as seconds, without trailing zeros.
pub(super) fn seconds(ms: u64) -> String {
    let text = format!("{}.{:03}", ms / 1000, ms % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
