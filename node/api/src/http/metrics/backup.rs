//! Metrics about backups.

use std::time::Duration;

use muster_core::state::State;
use muster_core::time::Timestamp;

use super::family::Page;
use super::{count, flag, float};

pub(super) fn record(page: &Page, state: &State) {
    let backups = &state.backups;
    page.gauge(
        "muster_backup_last_success_timestamp_seconds",
        "Unix time of the last good snapshot, scheduled or manual; 0 if there has never been one.",
    )
    .set(backups.last_good.as_ref().map_or(0.0, |last| seconds(last.time)));
    page.gauge(
        "muster_backup_last_failure_timestamp_seconds",
        "Unix time of the latest scheduled snapshot if it failed; otherwise 0.",
    )
    .set(backups.last_failure.as_ref().map_or(0.0, |last| seconds(last.time)));
    page.gauge("muster_backup_interval_seconds", "Interval of the snapshot schedule; 0 without a schedule.")
        .set(backups.schedule.as_ref().map_or(0.0, |(schedule, _)| schedule.every.as_secs_f64()));
    page.gauge("muster_backup_size_bytes", "Size of the last good snapshot; 0 if there has never been one.")
        .set(backups.last_good.as_ref().map_or(0.0, |last| float(last.bytes)));
}

pub(super) fn record_repository(page: &Page, state: &State, now: Timestamp) {
    page.gauge("muster_backup_repository_enabled", "1 if backups to a repository are enabled.")
        .set(flag(state.data_backups.enabled().is_some()));
    let saved = state.data_backups.repository.as_ref().and_then(|repository| repository.state_saved);
    page.gauge(
        "muster_backup_repository_state_timestamp_seconds",
        "Unix time of the latest cluster state in the repository; 0 if there is none.",
    )
    .set(saved.map_or(0.0, |(_, time)| seconds(time)));
    let condition = page.gauge("muster_data_backup_condition", "1 for the condition of a service's backups.");
    let from =
        page.gauge("muster_data_backup_restorable_from_timestamp_seconds", "The earliest restorable time.");
    let until =
        page.gauge("muster_data_backup_restorable_until_timestamp_seconds", "The latest restorable time.");
    let gaps = page.gauge("muster_data_backup_gaps", "Periods between those times that cannot be restored.");
    let taken = page.gauge("muster_data_backup_last_success_timestamp_seconds", "Time of the latest backup.");
    let size = page.gauge("muster_data_backup_size_bytes", "Size of the data in the latest backup.");
    let tested =
        page.gauge("muster_data_backup_last_test_timestamp_seconds", "When a restore test last passed.");
    let took = page.gauge("muster_data_backup_last_test_duration_seconds", "Duration of that test.");
    for assessment in state.assess_backups(now) {
        let service = ("service", assessment.service.as_str());
        condition.set_for(&[service, ("condition", assessment.condition.as_str())], 1);
        if let Some((first, last)) = assessment.window {
            from.set_for(&[service], seconds(first));
            until.set_for(&[service], seconds(last));
            gaps.set_for(&[service], count(assessment.gaps.len()));
        }
        if let Some(backup) = assessment.lineage.and_then(|lineage| lineage.backup.as_ref()) {
            taken.set_for(&[service], seconds(backup.time));
            size.set_for(&[service], float(backup.bytes));
        }
        if let Some(test) = assessment.lineage.and_then(|lineage| lineage.test.as_ref()) {
            tested.set_for(&[service], seconds(test.time));
            took.set_for(&[service], Duration::from_millis(test.duration_ms).as_secs_f64());
        }
    }
}

fn seconds(time: Timestamp) -> f64 {
    Duration::from_millis(time.0).as_secs_f64()
}
