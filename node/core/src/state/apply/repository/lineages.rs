//! Keeps one open lineage and its jobs for each covered service (B3, B7, B8), and records the gaps of archives (A3).

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::event::{Event, EventKind};
use crate::id::ServiceName;
use crate::refusal::Refusal;
use crate::repository::{ArchiveGap, JobKind, Lineage, MAX_LINEAGES, RestoreStage, WalEnd};
use crate::spec::ServiceSpec;
use crate::state::State;
use crate::state::apply::{Applied, Effect, MAX_SERVICES};

/// The most gaps of one lineage. Beyond that, the two oldest are shown as one.
const MAX_GAPS: usize = 32;

impl State {
    /// The ID of a service's data, if that is to be backed up.
    pub(crate) fn covered_data(&self, name: &ServiceName) -> Option<String> {
        self.data_backups.enabled().filter(|_| !self.is_held())?;
        self.services.get(name).filter(|it| !it.spec.backup.is_disabled)?.spec.backup_method()?;
        if self.data_backups.restores.get(name).is_some_and(|restore| restore.lacks_data) {
            return None;
        }
        self.replica_sets.get(name).map(|set| set.id.clone()).or_else(|| self.volume_data_id(name))
    }

    pub(super) fn advance_lineages(&mut self, events: &mut Vec<Event>) {
        let open = self
            .data_backups
            .lineages
            .iter()
            .filter(|(_, it)| it.closed.is_none())
            .map(|((name, _), _)| name);
        let names: BTreeSet<_> =
            open.chain(self.replica_sets.keys()).chain(self.volumes.sets.keys()).cloned().collect();
        for name in &names {
            let data = self.covered_data(name);
            let known = self.data_backups.open_lineage(name).map(|it| it.data.clone());
            if known.is_some() && known != data {
                self.close_lineage(name, events);
            }
            let Some((data, spec)) = data.zip(self.services.get(name).map(|it| Arc::clone(&it.spec))) else {
                continue;
            };
            let is_new = known.as_ref() != Some(&data);
            if is_new && !self.begin_lineage(&spec, data) {
                continue;
            }
            // PostgreSQL reads `archive_mode` only at its start. A restart would resume an update that has failed.
            let runs =
                || self.slots_of(name).flat_map(|(_, slot)| &slot.placements).any(|it| it.session.is_some());
            let is_paused = self.services.get(name).is_some_and(|service| service.is_paused());
            if known.is_none() && spec.postgres().is_some() && runs() && !is_paused {
                let _is_no_job = self.restart_service(name, events);
            }
            let has_changed = self.data_backups.open_lineage(name).is_some_and(|it| it.spec != spec);
            if has_changed && let Some(lineage) = self.data_backups.open_lineage_mut(name) {
                lineage.spec = Arc::clone(&spec);
            }
            for kind in [JobKind::Backup, JobKind::Test] {
                if is_new || has_changed || !self.data_backups.jobs.contains_key(&kind.job_name(name)) {
                    self.generate_job(&spec, kind);
                }
            }
        }
    }

    /// Returns false at the limit. The time in the path separates two clusters that were recovered from one backup.
    fn begin_lineage(&mut self, spec: &Arc<ServiceSpec>, data: String) -> bool {
        let Some(cluster) = self.cluster.as_ref().filter(|_| self.data_backups.lineages.len() < MAX_LINEAGES)
        else {
            return false;
        };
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
        self.cancel_backup_jobs(
            name,
            &[JobKind::Backup, JobKind::Test],
            "the data is no longer backed up",
            events,
        );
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
            let is_needed = match kind {
                JobKind::Backup | JobKind::Test => self.data_backups.open_lineage(service).is_some(),
                // The log of a failed restore has the details.
                JobKind::Restore => self
                    .data_backups
                    .restores
                    .get(service)
                    .is_some_and(|it| it.stage.is_running() || it.stage == RestoreStage::Failed),
            };
            let node = self.slots_of(job).find_map(|(_, slot)| self.nodes.get(&slot.current()?.node));
            if !is_needed && self.services.get(job).is_some_and(|it| !it.removing) {
                let _exists = self.remove_service(job, &mut Vec::new());
            } else if *kind != JobKind::Restore && node.is_some_and(|node| node.drain.is_some()) {
                self.cancel_runs(job, None, "its node is being drained", events);
            } else if *kind == JobKind::Backup
                && self.replica_sets.contains_key(service)
                && node.is_some_and(|node| self.primary_node(service) != Some(node.id))
            {
                self.cancel_runs(job, None, "the primary has changed", events);
            }
        }
    }

    /// Records the gap and the recovery point in the report of a service's primary.
    pub(in crate::state::apply) fn note_archive(&mut self, name: &ServiceName, events: &mut Vec<Event>) {
        let Some((report, archive)) = self.archive_report(name).cloned().zip(self.archive_id(name).cloned())
        else {
            return;
        };
        let is_followed = |gap: &crate::repository::Gap| {
            report.backup_start.as_ref().is_some_and(|start| gap.precedes(start))
        };
        let known = self.data_backups.gaps.get(name).filter(|known| known.archive == archive);
        if let Some(gap) =
            report.gap.clone().filter(|gap| known.is_none_or(|known| known.gap.precedes(&gap.segment)))
        {
            let open = known.filter(|known| !known.is_closed).map(|known| known.noticed);
            let intact = gap.intact_until;
            if open.is_none() && !is_followed(&gap) {
                let message = format!("the WAL archive of service {name} lacks segment {}", gap.segment);
                events.push(
                    self.service_event(EventKind::ArchiveGapFound, name, message)
                        .with("segment", &gap.segment),
                );
            }
            if let Some(Lineage { window: Some((from, until)), backup, wal_end, .. }) =
                self.data_backups.open_lineage_mut(name)
            {
                // Without a time from the primary, only a backup that precedes the gap is known to be complete.
                let before = backup.as_ref().filter(|_| !is_followed(&gap)).map(|backup| backup.time);
                *until = intact.or(before).unwrap_or(*from).min(*until).max(*from);
                wal_end.get_or_insert_default().missing = Some(gap.segment.clone());
            }
            let noticed = open.unwrap_or(self.now);
            self.data_backups
                .gaps
                .insert(name.clone(), ArchiveGap { archive, gap, noticed, is_closed: false });
        }
        if self.open_gap(name).is_some_and(|open| is_followed(&open.gap)) {
            self.close_gap(name);
        }
        if self.open_gap(name).is_none()
            && let Some(reported) = report.until
            && let Some(Lineage { window: Some((_, until)), wal_end, .. }) =
                self.data_backups.open_lineage_mut(name)
        {
            *until = reported.min(self.now).max(*until);
            if let Some(segment) = report.until_segment {
                *wal_end = Some(WalEnd { segment, until: reported.min(self.now), missing: None });
            }
        }
    }

    fn close_gap(&mut self, name: &ServiceName) {
        if let Some(gap) = self.data_backups.gaps.get_mut(name) {
            gap.is_closed = true;
        }
        if let Some(Lineage { window: Some((_, until)), gaps, .. }) = self.data_backups.open_lineage_mut(name)
        {
            let start =
                gaps.iter().find(|(_, end)| *end >= *until).map_or(*until, |(start, _)| (*start).min(*until));
            gaps.retain(|(_, end)| *end < start);
            gaps.push((start, self.now));
            if gaps.len() > MAX_GAPS {
                gaps[0].1 = gaps.remove(1).1;
            }
        }
    }

    pub(super) fn dismiss_gap(&mut self, name: &ServiceName) -> Applied {
        let has_own_archive = self.existing_service(name)?.spec.has_own_archive();
        if self.open_gap(name).is_none() {
            return Ok(Effect::NONE);
        } else if !has_own_archive {
            return Err(Refusal::Backup(format!(
                "the next backup of service {name} closes its gap; see 'musterctl backup status'"
            )));
        }
        self.close_gap(name);
        Ok(Effect::CHANGED)
    }
}
