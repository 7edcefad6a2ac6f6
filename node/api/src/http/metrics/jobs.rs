//! Metrics of jobs. They come from the replicated state, so every agent reports the same values.

use muster_core::state::State;
use muster_core::state::job::{RunOutcome, SkipReason};
use muster_proto::v1::ClusterStatus;
use muster_view::state::{HasState, RunState, ServiceState};

use super::family::Page;
use super::{flag, float};

pub(super) fn record(page: &Page, status: &ClusterStatus, state: &State) {
    totals(page, state);
    let running = page.gauge("muster_job_running", "1 if a run of the job is in progress.");
    let queued = page.gauge("muster_job_queued", "Runs that wait for a node or for an earlier run.");
    let unplaced = page.gauge("muster_job_unplaced", "1 if no node can take the next run.");
    let failed = page
        .gauge("muster_job_failed", "1 if the latest run of a started job failed, timed out or was lost.");
    let success = page.gauge("muster_job_last_success_timestamp_seconds", "When a run last succeeded.");
    let duration = page.gauge("muster_job_last_duration_seconds", "Duration of the latest finished run.");
    let next =
        page.gauge("muster_job_next_tick_timestamp_seconds", "The next tick of a started job's schedule.");
    for service in &status.services {
        let Some(job) = &service.job else { continue };
        let labels = [("service", service.name.as_str())];
        running
            .set_for(&labels, flag(job.current.as_ref().is_some_and(|run| run.state() != RunState::Queued)));
        queued.set_for(&labels, job.queued);
        unplaced.set_for(&labels, flag(service.state() == ServiceState::Unplaced));
        // The failure of a generated job is a problem of the service's backups, which has its own alert.
        if service.generated_for.is_empty() {
            let has_failed = job.last.as_ref().is_some_and(|run| run.state() != RunState::Succeeded);
            failed.set_for(&labels, flag(has_failed && service.state() != ServiceState::Stopped));
        }
        let took = job.last.as_ref().and_then(|run| Some(run.ended_ms?.saturating_sub(run.started_ms?)));
        for (gauge, ms) in [(&success, job.last_success_ms), (&duration, took), (&next, job.next_tick_ms)] {
            if let Some(ms) = ms {
                gauge.set_for(&labels, float(ms) / 1000.0);
            }
        }
    }
}

fn totals(page: &Page, state: &State) {
    let runs = page.counter("muster_job_runs_total", "Finished runs of a job, by outcome.");
    let skipped =
        page.counter("muster_job_skipped_ticks_total", "Ticks of a job that got no run, by reason.");
    for (name, service) in &state.services {
        let Some(job) = &service.job else { continue };
        let label = ("service", name.as_str());
        for (outcome, count) in RunOutcome::ALL.into_iter().zip(job.totals.runs) {
            runs.set_for(&[label, ("outcome", outcome.as_str())], count);
        }
        for (reason, count) in SkipReason::ALL.into_iter().zip(job.totals.skipped) {
            skipped.set_for(&[label, ("reason", reason.as_str())], count);
        }
    }
}
