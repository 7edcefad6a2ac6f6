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
        let services =
            self.services.values().map(|it| if it.spec.scale.is_some() { it.made() } else { it.declared });
        let lineages = self.data_backups.lineages.values().map(|it| it.first_backup.unwrap_or(it.created));
        let latest =
            services.chain(lineages).chain(self.secrets.values().map(|secret| secret.revision)).max();
        (latest.unwrap_or_default(), self.services.len() + self.secrets.len())
    }

    /// The closed lineages that no restore can need any more.
    pub fn expired_lineages(&self, now: Timestamp) -> impl Iterator<Item = &Lineage> {
        let tables = &self.data_backups;
        let saved = tables.enabled().filter(|_| !self.is_held()).and_then(|it| it.state_saved);
        tables.lineages.values().map(AsRef::as_ref).filter(move |lineage| {
            let Some((closed, (saved, _))) = lineage.closed.zip(saved) else { return false };
            let name = &lineage.spec.name;
            let current = self.services.get(name).map(|it| &it.spec).filter(|it| !it.backup.is_disabled);
            let is_replaced = || {
                let mut later = tables.lineages_of(name).filter(|it| it.created > lineage.created);
                later.any(|it| it.test.is_some() && it.is_in_state(saved))
            };
            let mut restores = tables.restores.values();
            now >= closed.plus(current.unwrap_or(&lineage.spec).backup.keep_or_default())
                && (current.is_none() || lineage.backup.is_none() || is_replaced())
                && !restores
                    .any(|it| it.source.path == lineage.path && (it.stage.is_running() || it.lacks_data))
        })
    }
}
