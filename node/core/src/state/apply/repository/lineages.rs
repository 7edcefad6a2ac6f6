//! Keeps one open lineage and its jobs for each covered service (B3, B7, B8), and records the gaps of archives (A3).

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::event::{Event, EventKind};
use crate::id::ServiceName;
use crate::refusal::Refusal;
use crate::repository::{
    ArchiveGap, ArchiveReport, Gap, JobKind, Lineage, MAX_LINEAGES, RestoreStage, WalEnd,
};
use crate::spec::ServiceSpec;
use crate::state::State;
use crate::state::apply::{Applied, Effect, MAX_SERVICES};

/// The most gaps of one lineage. Beyond that, the two oldest are shown as one.
const MAX_GAPS: usize = 32;

/// Whether the latest base backup in a report begins after a gap.
fn has_backup_after(report: &ArchiveReport, gap: &Gap) -> bool {
    report.backup_start.as_ref().is_some_and(|start| gap.precedes(start))
}

impl State {
    /// The ID of a service's data, if that is to be backed up.
    pub(crate) fn covered_data(&self, name: &ServiceName) -> Option<String> {
        if self.data_backups.enabled().is_none() || self.is_held() {
            return None;
        }

        let spec = &self.services.get(name)?.spec;
        if spec.backup.is_disabled || spec.backup_method().is_none() {
            return None;
        }
        if self.data_backups.restores.get(name).is_some_and(|restore| restore.lacks_data) {
            return None;
        }

        match self.replica_sets.get(name) {
            Some(set) => Some(set.id.clone()),
            None => self.volume_data_id(name),
        }
    }

    pub(super) fn advance_lineages(&mut self, events: &mut Vec<Event>) {
        let mut names = BTreeSet::new();
        for ((name, _), lineage) in &self.data_backups.lineages {
            if lineage.closed.is_none() {
                names.insert(name.clone());
            }
        }
        names.extend(self.replica_sets.keys().cloned());
        names.extend(self.volumes.sets.keys().cloned());

        for name in &names {
            self.advance_lineage(name, events);
        }
    }

    /// Makes the open lineage of a service, and its jobs, match the service's present data and spec.
    fn advance_lineage(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let data = self.covered_data(name);
        let previous_data = self.data_backups.open_lineage(name).map(|lineage| lineage.data.clone());
        let is_new = previous_data != data;
        if is_new && previous_data.is_some() {
            self.close_lineage(name, events);
        }

        let Some(data) = data else { return };
        let Some(service) = self.services.get(name) else { return };
        let spec = Arc::clone(&service.spec);
        let is_paused = service.is_paused();
        if is_new && !self.begin_lineage(&spec, data) {
            return;
        }

        // PostgreSQL reads `archive_mode` only at its start. A restart would resume an update that has failed.
        let begins_archiving = previous_data.is_none() && spec.postgres().is_some();
        if begins_archiving && self.has_placement_with_session(name) && !is_paused {
            let _is_no_job = self.restart_service(name, events);
        }

        let has_spec_changed =
            self.data_backups.open_lineage(name).is_some_and(|lineage| lineage.spec != spec);
        if has_spec_changed && let Some(lineage) = self.data_backups.open_lineage_mut(name) {
            lineage.spec = Arc::clone(&spec);
        }

        for kind in [JobKind::Backup, JobKind::Test] {
            let is_missing = !self.data_backups.jobs.contains_key(&kind.job_name(name));
            if is_new || has_spec_changed || is_missing {
                self.generate_job(&spec, kind);
            }
        }
    }

    fn has_placement_with_session(&self, name: &ServiceName) -> bool {
        let mut placements = self.slots_of(name).flat_map(|(_, slot)| &slot.placements);
        placements.any(|placement| placement.session.is_some())
    }

    /// Returns false at the limit. The time in the path separates two clusters that were recovered from one backup.
    fn begin_lineage(&mut self, spec: &Arc<ServiceSpec>, data: String) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        if self.data_backups.lineages.len() >= MAX_LINEAGES {
            return false;
        }
        let lineage = Lineage {
            path: format!("{}/{}/{}-{}", cluster.id, spec.name, self.now.0, self.revision),
            spec: Arc::clone(spec),
            data,
            created: self.revision,
            since: self.now,
            closed: None,
            first_backup: None,
            window: None,
            gaps: Vec::new(),
            wal_end: None,
            backup: None,
            test: None,
            backup_failure: None,
            test_failure: None,
            test_obstacle: None,
        };
        self.data_backups.lineages.insert((spec.name.clone(), self.revision), Arc::new(lineage));
        true
    }

    pub(super) fn close_lineage(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        if let Some(lineage) = self.data_backups.open_lineage_mut(name) {
            lineage.closed = Some(self.now);
        }

        let why = "the data is no longer backed up";
        self.cancel_backup_jobs(name, &[JobKind::Backup, JobKind::Test], why, events);
    }

    pub(super) fn cancel_backup_jobs(
        &mut self,
        service: &ServiceName,
        kinds: &[JobKind],
        why: &str,
        events: &mut Vec<Event>,
    ) {
        for job in kinds.iter().map(|kind| kind.job_name(service)) {
            if self.data_backups.jobs.contains_key(&job) {
                self.cancel_runs(&job, None, why, events);
            }
        }
    }

    /// Creates or updates a job. Returns false if its name is taken, or the cluster is full.
    pub(super) fn generate_job(&mut self, of: &ServiceSpec, kind: JobKind) -> bool {
        let spec = kind.spec(of);
        let name = spec.name.clone();
        let is_own = self.data_backups.jobs.contains_key(&name);
        if !is_own && (self.services.contains_key(&name) || self.services.len() >= MAX_SERVICES) {
            return false;
        }

        if self.services.get(&name).is_none_or(|job| *job.spec != spec) {
            self.declare(spec, None);
        }
        // The job may have been retired, and be needed again before its removal has finished.
        if self.services.get(&name).is_some_and(|job| job.removing)
            && let Ok(job) = self.existing_service_mut(&name)
        {
            job.removing = false;
            job.wanted = true;
        }

        self.data_backups.jobs.insert(name, (of.name.clone(), kind));
        true
    }

    /// Removes the jobs that are no longer needed, and cancels the backups and tests that would delay a drain or cannot succeed.
    pub(super) fn retire_backup_jobs(&mut self, events: &mut Vec<Event>) {
        for (job, (service, kind)) in &self.data_backups.jobs.clone() {
            let is_retired = self.services.get(job).is_none_or(|job| job.removing);
            if !is_retired && !self.needs_backup_job(service, *kind) {
                let _exists = self.remove_service(job, &mut Vec::new());
            } else if let Some(why) = self.reason_to_cancel_job(job, service, *kind) {
                self.cancel_runs(job, None, why, events);
            }
        }
    }

    fn needs_backup_job(&self, service: &ServiceName, kind: JobKind) -> bool {
        match kind {
            JobKind::Backup | JobKind::Test => self.data_backups.open_lineage(service).is_some(),
            JobKind::Restore => {
                let Some(restore) = self.data_backups.restores.get(service) else { return false };
                // The log of a failed restore has the details.
                restore.stage.is_running() || restore.stage == RestoreStage::Failed
            }
        }
    }

    /// Why a placed job must not continue on its node.
    fn reason_to_cancel_job(
        &self,
        job: &ServiceName,
        service: &ServiceName,
        kind: JobKind,
    ) -> Option<&'static str> {
        let node = self.slots_of(job).find_map(|(_, slot)| self.nodes.get(&slot.current()?.node))?;

        // B8: a drain does not cancel a restore, which has only one attempt.
        if kind != JobKind::Restore && node.drain.is_some() {
            return Some("its node is being drained");
        }

        let is_database_backup = kind == JobKind::Backup && self.replica_sets.contains_key(service);
        if is_database_backup && self.primary_node(service) != Some(node.id) {
            return Some("the primary has changed");
        }
        None
    }

    /// Records the gap and the recovery point in the report of a service's primary.
    pub(in crate::state::apply) fn note_archive(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some(report) = self.archive_report(name).cloned() else { return };
        let Some(archive) = self.archive_id(name).cloned() else { return };

        self.note_gap(name, archive, &report, events);
        if self.open_gap(name).is_some_and(|open| has_backup_after(&report, &open.gap)) {
            self.close_gap(name);
        }

        // Commits after an open gap cannot be restored, although they are archived.
        if self.open_gap(name).is_none() {
            self.note_recovery_point(name, report);
        }
    }

    /// Records the gap in a report, unless that gap or a later one is known (A3).
    fn note_gap(
        &mut self,
        name: &ServiceName,
        archive: String,
        report: &ArchiveReport,
        events: &mut Vec<Event>,
    ) {
        let Some(gap) = &report.gap else { return };
        let known = self.data_backups.gaps.get(name).filter(|known| known.archive == archive);
        if known.is_some_and(|known| !known.gap.precedes(&gap.segment)) {
            return;
        }

        // A gap that follows an open one extends it: it keeps that time, and causes no further event.
        let open_since = known.filter(|known| !known.is_closed).map(|known| known.noticed);
        let has_later_backup = has_backup_after(report, gap);
        if open_since.is_none() && !has_later_backup {
            let message = format!("the WAL archive of service {name} lacks segment {}", gap.segment);
            let event = self.service_event(EventKind::ArchiveGapFound, name, message);
            events.push(event.with("segment", &gap.segment));
        }

        if let Some(lineage) = self.data_backups.open_lineage_mut(name)
            && let Some((from, until)) = &mut lineage.window
        {
            // Without a time from the primary, only a backup that precedes the gap is known to be complete.
            let intact_until = match (gap.intact_until, &lineage.backup) {
                (Some(reported), _) => reported,
                (None, Some(backup)) if !has_later_backup => backup.time,
                (None, _) => *from,
            };
            *until = intact_until.min(*until).max(*from);
            lineage.wal_end.get_or_insert_default().missing = Some(gap.segment.clone());
        }

        let noticed = open_since.unwrap_or(self.now);
        let recorded = ArchiveGap { archive, gap: gap.clone(), noticed, is_closed: false };
        self.data_backups.gaps.insert(name.clone(), recorded);
    }

    /// Extends the window of the open lineage to the time up to which every commit is archived.
    fn note_recovery_point(&mut self, name: &ServiceName, report: ArchiveReport) {
        let Some(reported) = report.until else { return };
        let Some(lineage) = self.data_backups.open_lineage_mut(name) else { return };
        let Some((_, until)) = &mut lineage.window else { return };

        // The primary's clock may be ahead of the cluster's.
        let archived_until = reported.min(self.now);
        *until = archived_until.max(*until);
        if let Some(segment) = report.until_segment {
            lineage.wal_end = Some(WalEnd { segment, until: archived_until, missing: None });
        }
    }

    /// Closes the open gap, and records the period from the end of the window until now as not restorable.
    fn close_gap(&mut self, name: &ServiceName) {
        if let Some(gap) = self.data_backups.gaps.get_mut(name) {
            gap.is_closed = true;
        }

        let Some(lineage) = self.data_backups.open_lineage_mut(name) else { return };
        let Some((_, until)) = lineage.window else { return };
        let gaps = &mut lineage.gaps;

        // The new period absorbs the recorded ones that it touches.
        let first_touched = gaps.iter().find(|(_, end)| *end >= until);
        let start = first_touched.map_or(until, |(start, _)| until.min(*start));
        gaps.retain(|(_, end)| *end < start);
        gaps.push((start, self.now));

        if gaps.len() > MAX_GAPS {
            let (_, second_end) = gaps.remove(1);
            let (_, first_end) = &mut gaps[0];
            *first_end = second_end;
        }
    }

    pub(super) fn dismiss_gap(&mut self, name: &ServiceName) -> Applied {
        let has_own_archive = self.existing_service(name)?.spec.has_own_archive();
        if self.open_gap(name).is_none() {
            return Ok(Effect::NONE);
        }
        if !has_own_archive {
            return Err(Refusal::Backup(format!(
                "the next backup of service {name} closes its gap; see 'musterctl backup status'"
            )));
        }

        self.close_gap(name);
        Ok(Effect::CHANGED)
    }
}
