//! The decisions of the leader: when the state is saved (B5), and which lineages are deleted (B11).

use std::time::Duration;

use super::Lineage;
use crate::id::Revision;
use crate::state::State;
use crate::time::Timestamp;

/// The longest time between two backups of the cluster's state.
pub const STATE_INTERVAL: Duration = Duration::from_secs(3600);

impl State {
    /// The last revision that changed a lineage, a secret or a service file, and the number of services and secrets, which
    /// shows a removal.
    #[must_use]
    pub fn backup_inputs(&self) -> (Revision, usize) {
        // Autoscaling changes `declared`, which a restore does not need.
        let services = self
            .services
            .values()
            .map(|service| if service.spec.scale.is_some() { service.made() } else { service.declared });
        let lineages = self
            .data_backups
            .lineages
            .values()
            .map(|lineage| lineage.first_backup.unwrap_or(lineage.created));
        let secrets = self.secrets.values().map(|secret| secret.revision);

        let latest = services.chain(lineages).chain(secrets).max().unwrap_or_default();
        (latest, self.services.len() + self.secrets.len())
    }

    /// The closed lineages that no restore can need any more.
    pub fn expired_lineages(&self, now: Timestamp) -> impl Iterator<Item = &Lineage> {
        let lineages = self.data_backups.lineages.values().map(AsRef::as_ref);
        lineages.filter(move |lineage| self.has_lineage_expired(lineage, now))
    }

    fn has_lineage_expired(&self, lineage: &Lineage, now: Timestamp) -> bool {
        let tables = &self.data_backups;
        let Some(closed) = lineage.closed else { return false };
        let Some(repository) = tables.enabled() else { return false };
        let Some((saved_revision, _)) = repository.state_saved else { return false };
        if self.is_held() {
            return false;
        }

        // While the service is still backed up, its present `keep` applies.
        let name = &lineage.spec.name;
        let present_spec =
            self.services.get(name).map(|service| &service.spec).filter(|spec| !spec.backup.is_disabled);
        let keep = present_spec.unwrap_or(&lineage.spec).backup.keep_or_default();
        if now < closed.plus(keep) {
            return false;
        }

        // B11: its backups stay until a successor has passed a test, and a saved state knows that successor (B5).
        if present_spec.is_some() && lineage.backup.is_some() {
            let mut successors = tables.lineages_of(name).filter(|other| other.created > lineage.created);
            if !successors.any(|successor| successor.test.is_some() && successor.is_in_state(saved_revision))
            {
                return false;
            }
        }

        // A service without data needs the lineage even after its restore has failed.
        let is_being_restored = tables.restores.values().any(|restore| {
            restore.source.path == lineage.path && (restore.stage.is_running() || restore.lacks_data)
        });
        !is_being_restored
    }
}
