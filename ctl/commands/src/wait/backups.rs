//! Waits for backups and restores. They can take hours, so their progress is also printed without a terminal.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::data_backup::{DataBackups, ServiceBackup};
use muster_view::state::{BackupCondition, HasState, ServiceState};
use tokio::time::{Instant, sleep};

use super::service::output::with_output;
use super::{SLOW, Verdict};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::progress::{Progress, ProgressLog};
use crate::run::{Run, find_service};

/// The default timeout of a call in which agents use the store. It exceeds their own limits, so that they report the cause.
pub const STORE_TIME: Duration = Duration::from_secs(120);
/// The default timeout of a wait. It is enough for 6 TB at 10 MB/s.
const TRANSFER_TIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// A fault ends the wait for the first backups after this time. The restart of a database causes shorter ones.
const FAULT_TIME: Duration = Duration::from_secs(60);

/// Polls until `evaluate` is satisfied. The status is never older than the backups.
///
/// # Errors
/// The failure from `evaluate`, or [`Failure::TimedOut`] with the conditions that were last unmet.
pub async fn until(
    run: &mut Run,
    mut evaluate: impl FnMut(&DataBackups, &pb::ClusterStatus, Instant) -> Verdict,
) -> Result<(DataBackups, pb::ClusterStatus), Failure> {
    run.wait_at_most(TRANSFER_TIME);
    let progress = Progress::new(run.out.draws_progress());
    let mut log = ProgressLog::after(Duration::ZERO);
    let mut missing = Vec::new();
    loop {
        match poll(run).await {
            Ok((backups, status)) => match evaluate(&backups, &status, Instant::now()) {
                Verdict::Done => return Ok((backups, status)),
                Verdict::Over(failure) => return Err(with_output(run, failure, status.services).await),
                Verdict::Waiting(conditions) => missing = conditions,
            },
            Err(failure) if failure.exit() == Exit::TimedOut && !missing.is_empty() => {}
            Err(failure) if failure.is_unanswered() => {
                missing = vec![format!("the cluster to respond ({failure})")]
            }
            Err(failure) => return Err(failure),
        }
        progress.show(&missing);
        log.show(run.out, &missing);
        if Instant::now() + SLOW >= run.client.deadline() {
            return Err(Failure::TimedOut { limit: run.client.limit(), waiting_for: missing, goes_on: true });
        }
        sleep(SLOW).await;
    }
}

/// Uses the ordinary timeout, so that an unreachable cluster appears in the progress.
async fn poll(run: &mut Run) -> Result<(DataBackups, pb::ClusterStatus), Failure> {
    let calls = async { Ok((run.client.data_backups(false).await?, run.client.get_status(false).await?)) };
    let silent = || Failure::NoQuorum("no leader is reachable".to_owned());
    tokio::time::timeout(crate::run::TIMEOUT, calls).await.unwrap_or_else(|_| Err(silent()))
}

/// Whether a database archives outside the repository.
pub fn has_own_archive(service: &ServiceBackup) -> bool {
    service.method.as_deref() == Some("archive_command")
}

/// Waits until the cluster state is saved, and every covered service that is started has passed a restore test.
#[derive(Default)]
pub struct FirstBackups {
    /// The beginning of the current fault of each service, and of the repository.
    faulty_since: BTreeMap<String, Instant>,
}

impl FirstBackups {
    /// Evaluates the condition.
    pub fn evaluate(&mut self, backups: &DataBackups, status: &pb::ClusterStatus, now: Instant) -> Verdict {
        let Some(repository) = backups.repository.as_ref().filter(|it| it.enabled) else {
            return Verdict::Over(Failure::Ended {
                message: "another request has disabled the backups".to_owned(),
                hint: None,
            });
        };
        let mut missing = Vec::new();
        let mut faults = BTreeMap::new();
        for backup in backups.services.iter().filter(|it| !has_own_archive(it)) {
            use BackupCondition::{Failing, Gap, Pending, Stale, Untested};
            let Ok(service) = find_service(status, &backup.service) else { continue };
            let subject = format!("service {}", service.name);
            let is_job = service.job.is_some();
            match backup.condition {
                Failing | Gap | Stale | Untested => {
                    drop(faults.insert(subject, backup.reason.clone().unwrap_or_default()))
                }
                Pending if backup.last_test.is_some() => {
                    missing.push(format!("the backup of {subject} to be recorded"))
                }
                Pending if backup.last_backup.is_some() => {
                    missing.push(format!("the restore test of {subject}"))
                }
                Pending if service.state() == ServiceState::Stopped || (is_job && backup.path.is_none()) => {}
                Pending if service.running == 0 && !is_job => {
                    drop(faults.insert(subject, "it is not running".to_owned()))
                }
                Pending => missing.push(format!("the first backup of {subject}")),
                _ => {}
            }
        }
        if let Some(cause) = &repository.failure {
            faults.insert("the cluster state".to_owned(), cause.clone());
        } else if repository.state_saved.as_ref().is_none_or(|saved| *saved < repository.since) {
            missing.push("the backup of the cluster state".to_owned());
        }
        self.faulty_since.retain(|subject, _| faults.contains_key(subject));
        for (subject, cause) in faults {
            if now >= *self.faulty_since.entry(subject.clone()).or_insert(now) + FAULT_TIME {
                return Verdict::Over(Failure::Ended {
                    message: format!("backups are enabled, but {subject} may not be restorable: {cause}"),
                    hint: Some("keep the kit, correct the cause, and repeat this command; see also 'musterctl backup status'".to_owned()),
                });
            }
            missing.push(format!("{subject} ({cause})"));
        }
        Verdict::all([Verdict::Waiting(missing)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluate(first: &mut FirstBackups, condition: &str, state: &str, now: Instant) -> Verdict {
        let backup =
            pb::ServiceBackupView { service: "db".into(), condition: condition.into(), ..Default::default() };
        let repository = Some(pb::RepositoryView { enabled: true, state_saved_ms: 1, ..Default::default() });
        let backups = pb::DataBackupsView { repository, services: vec![backup], ..Default::default() };
        let running = (state == "running").into();
        let services =
            vec![pb::ServiceStatus { name: "db".into(), state: state.into(), running, ..Default::default() }];
        first.evaluate(&backups.into(), &pb::ClusterStatus { services, ..Default::default() }, now)
    }

    #[test]
    fn only_a_lasting_fault_ends_the_wait() {
        for (condition, state) in [("failing", "running"), ("untested", "running"), ("pending", "unplaced")] {
            let (mut first, mut now) = (FirstBackups::default(), Instant::now());
            for (condition, state) in
                [(condition, state), ("pending", "running"), ("pending", "running"), (condition, state)]
            {
                assert!(matches!(evaluate(&mut first, condition, state, now), Verdict::Waiting(_)));
                now += FAULT_TIME;
            }
            assert!(matches!(evaluate(&mut first, condition, state, now), Verdict::Over(_)));
            assert!(matches!(evaluate(&mut first, "pending", "stopped", now), Verdict::Done));
        }
    }
}
