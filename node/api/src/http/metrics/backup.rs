//! Metrics about backups.

use std::time::Duration;

use muster_core::state::State;
use muster_core::time::Timestamp;

use super::family::Page;
use super::float;

pub(super) fn record(page: &Page, state: &State) {
    let backups = &state.backups;
    let seconds = |time: Timestamp| Duration::from_millis(time.0).as_secs_f64();
    page.gauge(
        "muster_backup_last_success_timestamp_seconds",
        "Unix time of the last good backup, scheduled or manual; 0 if there has never been one.",
    )
    .set(backups.last_good.as_ref().map_or(0.0, |last| seconds(last.time)));
    page.gauge(
        "muster_backup_last_failure_timestamp_seconds",
        "Unix time of the latest scheduled backup if it failed; otherwise 0.",
    )
    .set(backups.last_failure.as_ref().map_or(0.0, |last| seconds(last.time)));
    page.gauge("muster_backup_interval_seconds", "Interval of the backup schedule; 0 without a schedule.")
        .set(backups.schedule.as_ref().map_or(0.0, |(schedule, _)| schedule.every.as_secs_f64()));
    page.gauge("muster_backup_size_bytes", "Size of the last good backup; 0 if there has never been one.")
        .set(backups.last_good.as_ref().map_or(0.0, |last| float(last.bytes)));
}
