//! The backups of a recovered cluster, and the restore of all its data on new hosts (B3, B17).

use std::sync::Arc;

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
            restore.kept.iter_mut().for_each(|kept| Arc::make_mut(kept).distrust(self.now));
            if restore.stage.is_running() {
                // Its data is not discarded, because the service may have switched to it after the backup.
                let is_rollback = restore.stage == RestoreStage::Reverting;
                restore.stage = if is_rollback { RestoreStage::Restored } else { RestoreStage::Failed };
                restore.message = "the cluster was recovered from a backup".to_owned();
            }
            tables.restores.insert(name, Arc::new(restore));
        }
        if is_copy {
            (tables.repository, tables.lineages, tables.gaps) = Default::default();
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
        let events = &mut Vec::new();
        let unfinished = &source.restores;
        for (name, service) in
            self.services.clone().iter().filter(|(_, it)| it.spec.has_data() && !it.removing)
        {
            let _is_not_being_removed = self.set_wanted(name, false, events);
            let is_covered = service.spec.backup_method().is_some() && !service.spec.backup.is_disabled;
            let lineage = source.lineage_at(name, None).ok().filter(|_| is_covered);
            let Some((lineage, repository)) = lineage.zip(source.repository.as_ref()) else { continue };
            if let Some(old) = self.replica_sets.get(name) {
                let set = ReplicaSet {
                    next_member: old.next_member,
                    ..ReplicaSet::new(format!("{name}-{}", self.revision), self.now)
                };
                self.replica_sets.insert(name.clone(), Arc::new(set));
            } else {
                self.forget_volume_data(name);
            }
            let was_wanted = service.wanted
                || unfinished.get(name).is_some_and(|it| it.holds_service() && it.starts_service);
            let source = RestoreSource {
                location: repository.location.clone(),
                path: lineage.path.clone(),
                is_foreign: false,
                wal_end: lineage.wal_end.clone(),
            };
            let restore = DataRestore {
                is_copy,
                lacks_data: true,
                starts_service: was_wanted && !is_copy && !service.spec.has_data_on_hosts(),
                message: "waiting for a host".to_owned(),
                ..self.new_restore(name, source)
            };
            self.data_backups.restores.insert(name.clone(), Arc::new(restore));
        }
    }
}
