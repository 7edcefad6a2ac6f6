//! The release commands whose work a restore of their database has undone (B23).

use super::RestoreStage;
use crate::calendar::UtcTime;
use crate::id::ServiceName;
use crate::problem::{Problem, kind};
use crate::spec::backup::Method;
use crate::spec::release::job_name;
use crate::state::State;
use crate::state::rules::Rules;
use crate::time::Timestamp;

impl State {
    /// The period whose writes the latest restore of a service has discarded.
    fn discarded_period(&self, name: &ServiceName) -> Option<(Timestamp, Timestamp)> {
        let restore = self.data_backups.restores.get(name)?;
        let (_, point) = restore.prepared?;
        let is_in_use = match self.replica_sets.get(name) {
            Some(set) => set.id == restore.data,
            None => restore.stage == RestoreStage::Restored,
        };
        if restore.is_copy || !is_in_use {
            return None;
        }

        // PostgreSQL's point is its last commit, which can be long before the end of the restored WAL.
        let is_continuous = self.services.get(name)?.spec.backup_method() == Some(Method::Postgres);
        let from = if is_continuous && !restore.accept_loss { restore.to? } else { point };

        // The first lineage of the restored data began at the switch.
        let lineage = self.data_backups.lineages_of(name).find(|lineage| lineage.created > restore.request);
        Some((from, lineage.map_or(restore.since, |lineage| lineage.since)))
    }

    /// The database whose restore has undone the release command of a service's current version, and the time of its data.
    pub(crate) fn undone_release(&self, name: &ServiceName) -> Option<(&ServiceName, Timestamp)> {
        let service = self.services.get(name)?;
        let job = self.release_job(name)?;
        let succeeded = job.job.as_ref()?.last_success?;
        if !self.has_rules(Rules::V0_6) || service.awaits_release() {
            return None;
        }

        let undone = service.spec.placement.after.iter().find_map(|database| {
            let (from, until) = self.discarded_period(database)?;
            (from < succeeded && succeeded <= until).then_some((database, from))
        })?;

        // After a rollback, the job belongs to another version.
        let expected = service.spec.with_ports(&service.spec.release_ports()).release_job()?;
        // An older leader has stored the job without numbers for the automatic ports.
        let without_ports = service.spec.release_job()?;
        let is_current_version = job.spec.tasks == expected.tasks || job.spec.tasks == without_ports.tasks;
        is_current_version.then_some(undone)
    }

    pub(super) fn undone_release_problems(&self) -> Vec<Problem> {
        if self.data_backups.restores.is_empty() {
            return Vec::new();
        }

        let mut problems = Vec::new();
        for name in self.services.values().filter_map(|job| job.spec.release_of()) {
            let Some((database, time)) = self.undone_release(name) else { continue };
            let message = format!(
                "service {database} was restored to {}, before the release command of service {name}; repeat that with \
                 'musterctl job run {} --wait', or run 'musterctl service rollback {name}'",
                UtcTime(time.0),
                job_name(name)
            );
            problems.push(Problem::new(kind::RELEASE_UNDONE, message).of(name));
        }
        problems
    }
}
