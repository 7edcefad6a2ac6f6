//! The backups of a recovered cluster, and the restore of all its data on new hosts (B3, B17).

use std::sync::Arc;

use crate::id::ServiceName;
use crate::promotion::ReplicaSet;
use crate::repository::{DataBackups, DataRestore, RestoreSource, RestoreStage};
use crate::state::State;

impl State {
    /// The old cluster may still write to its lineages, and may have continued its restores.
    pub(in crate::state::apply) fn distrust_data_backups(&mut self, is_copy: bool) {
        for (name, _) in self.data_backups.lineages.clone().keys() {
            self.close_lineage(name, &mut Vec::new());
        }

        let tables = &mut self.data_backups;
        for (name, restore) in tables.restores.clone() {
            let mut restore = Arc::unwrap_or_clone(restore);
            if let Some(kept) = &mut restore.kept {
                Arc::make_mut(kept).distrust(self.now);
            }
            if restore.stage.is_running() {
                // Its data is not discarded, because the service may have switched to it after the backup.
                let is_rollback = restore.stage == RestoreStage::Reverting;
                restore.stage = if is_rollback { RestoreStage::Restored } else { RestoreStage::Failed };
                restore.message = "the cluster was recovered from a backup".to_owned();
            }
            tables.restores.insert(name, Arc::new(restore));
        }

        if is_copy {
            // A copy must not touch the repository of production.
            tables.repository = None;
            tables.lineages.clear();
            tables.gaps.clear();
        } else if let Some(repository) = tables.repository.as_mut().map(Arc::make_mut) {
            repository.since = self.now;
            repository.state_saved = None;
            repository.failure = None;
        }
    }

    /// For a recovered state on hosts without data: stops every service with data, and begins the restore of each that has a
    /// backup in `source`, the tables before the recovery.
    pub fn restore_all_data(&mut self, source: &DataBackups) {
        let is_copy = self.restore.as_ref().is_some_and(|restore| restore.is_copy);

        for (name, service) in &self.services.clone() {
            let spec = &service.spec;
            let has_local_data = !self.homes_of(name).is_empty();
            if !(spec.has_data() || has_local_data) || service.removing {
                continue;
            }
            let _is_not_being_removed = self.set_wanted(name, false, &mut Vec::new());

            if spec.backup_method().is_none() || spec.backup.is_disabled {
                continue;
            }
            let Ok(lineage) = source.lineage_at(name, None) else { continue };
            let Some(repository) = &source.repository else { continue };
            self.forget_lost_data(name);

            // An unfinished restore may have stopped the service only for its switch.
            let earlier_restore = source.restores.get(name);
            let was_wanted = service.wanted
                || earlier_restore.is_some_and(|restore| restore.holds_service() && restore.starts_service);

            let restore_source = RestoreSource::of(lineage, repository.location.clone());
            let restore = DataRestore {
                is_copy,
                lacks_data: true,
                // No backup has the data on the hosts, so such a service would start with only a part of its data.
                starts_service: was_wanted && !is_copy && !spec.has_data_on_hosts() && !has_local_data,
                message: "waiting for a host".to_owned(),
                ..self.new_restore(name, restore_source)
            };
            self.data_backups.restores.insert(name.clone(), Arc::new(restore));
        }
        self.forget_all_homes();
    }

    /// Forgets the copies of a service's data that the old hosts had.
    fn forget_lost_data(&mut self, name: &ServiceName) {
        let Some(old) = self.replica_sets.get(name) else {
            self.forget_volume_data(name);
            return;
        };

        // The numbers of members are not used twice (P11).
        let empty = ReplicaSet {
            next_member: old.next_member,
            ..ReplicaSet::new(format!("{name}-{}", self.revision), self.now)
        };
        self.replica_sets.insert(name.clone(), Arc::new(empty));
    }
}
