//! The problems that `check` reports about the repository, the services' backups, and restores.

use super::assessment::{HOST_DATA, START_TIME};
use super::{Assessment, Condition, DataRestore, RestoreStage, STATE_INTERVAL};
use crate::calendar::UtcTime;
use crate::id::ServiceName;
use crate::problem::{Problem, kind};
use crate::state::State;
use crate::time::Timestamp;

impl State {
    /// All problems of the repository, of the services' backups, and of restores.
    #[must_use]
    pub fn backup_problems(&self, now: Timestamp) -> Vec<Problem> {
        let mut problems = Vec::new();

        if let Some(problem) = self.repository_problem(now) {
            problems.push(problem);
        }
        for assessment in self.assess_backups(now) {
            if let Some(problem) = self.backup_problem(&assessment) {
                problems.push(problem.of(assessment.service));
            }
        }
        for (service, restore) in &self.data_backups.restores {
            if let Some(problem) = self.data_restore_problem(service, restore) {
                problems.push(problem.of(service));
            }
        }
        problems.extend(self.undone_release_problems());

        problems
    }

    fn repository_problem(&self, now: Timestamp) -> Option<Problem> {
        let repository = self.data_backups.enabled()?;
        // The leader does not write to the repository until a disaster recovery is finished.
        if self.is_held() {
            return None;
        }

        if let Some(cause) = &repository.failure {
            return Some(Problem::new(kind::BACKUP_FAILING, format!("the backup repository fails: {cause}")));
        }

        let saved = repository.state_saved.map_or(repository.since, |(_, time)| time);
        if now.since(saved) <= STATE_INTERVAL + START_TIME {
            return None;
        }
        let message =
            format!("the cluster's state has not been saved to the repository since {}", UtcTime(saved.0));
        Some(Problem::new(kind::BACKUP_STALE, message))
    }

    fn backup_problem(&self, assessment: &Assessment<'_>) -> Option<Problem> {
        let (kind, summary) = match assessment.condition {
            Condition::Gap => (kind::ARCHIVE_GAP, "has a gap in its backups"),
            Condition::Failing => (kind::BACKUP_FAILING, "may not be restorable"),
            Condition::Stale => (kind::BACKUP_STALE, "has no recent backup"),
            Condition::Untested => (kind::BACKUP_UNTESTED, "has an untested backup"),
            Condition::Uncovered => (kind::NO_BACKUP, "has data without a backup"),
            Condition::Ok => return self.partial_backup_problem(assessment.service),
            Condition::Pending | Condition::Disabled | Condition::External | Condition::Closed => {
                return None;
            }
        };

        let reason = assessment.reason.as_deref().unwrap_or_default();
        Some(Problem::new(kind, format!("service {} {summary}: {reason}", assessment.service)))
    }

    /// A5: a service whose backups work may have further data, which they do not cover.
    fn partial_backup_problem(&self, service: &ServiceName) -> Option<Problem> {
        if !self.services.get(service)?.spec.has_data_on_hosts() && self.homes_of(service).is_empty() {
            return None;
        }

        let message = format!(
            "only the replicated volumes of service {service} have a backup: {HOST_DATA}; move that data to \
             a volume"
        );
        Some(Problem::new(kind::NO_BACKUP, message))
    }

    fn data_restore_problem(&self, service: &ServiceName, restore: &DataRestore) -> Option<Problem> {
        if restore.lacks_data && restore.stage == RestoreStage::Failed {
            let cause = &restore.message;
            let message = format!("service {service} has no data, because its restore has failed: {cause}");
            return Some(Problem::new(kind::RESTORE_FAILED, message));
        }

        if let Some(obstacle) = self.restore_wait(service) {
            let message = format!(
                "the restore of service {service} is {obstacle}, or cancel it with \
                 'musterctl service restore {service} --rollback'"
            );
            return Some(Problem::new(kind::RESTORE_BLOCKED, message));
        }

        if restore.stage.keeps_data() {
            let message = format!("service {service} keeps unused data of its last restore");
            return Some(Problem::new(kind::RESTORE_KEEPS_DATA, message));
        }

        None
    }
}
