//! The restore of one service's data (B14 to B16).
//!
//! ```text
//!   Preparing ◀▶ Stopping ─▶ Restored ──────────────────────▶ Finished
//!       │           │           └─▶ Reverting ─▶ RolledBack ──▶┘
//!       └─▶ Failed ◀┘
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{DataBackups, Lineage, Location, WalEnd};
use crate::calendar::UtcTime;
use crate::control_plane::zone_of;
use crate::id::{NodeId, Revision, ServiceName, SlotId};
use crate::promotion::{MemberId, ReplicaSet};
use crate::spec::ServiceSpec;
use crate::state::State;
use crate::time::Timestamp;

/// A request of `service restore`. A repeated one changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreRequest {
    /// Restores the service that the command names.
    Start {
        source: RestoreSource,
        /// `None`: the latest data.
        to: Option<Timestamp>,
        /// Whether the restore may end at a gap before `to`.
        accept_loss: bool,
        /// With `--as`: the spec of the service, which must be new.
        copy: Option<Arc<ServiceSpec>>,
    },
    /// Cancels a restore, or returns to the previous data.
    RollBack,
    /// Deletes the data that is not in use.
    Finish,
    /// The same, even if the data in use is not known to work.
    FinishAcceptingLoss,
}

/// The lineage that a restore reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreSource {
    pub location: Location,
    /// [`Lineage::path`].
    pub path: String,
    /// Whether its keys are in `SecretName::foreign_repository`, because it belongs to another cluster.
    pub is_foreign: bool,
    /// [`Lineage::wal_end`] at the time of the request.
    pub wal_end: Option<WalEnd>,
}

impl RestoreSource {
    /// A lineage in this cluster's repository.
    #[must_use]
    pub fn of(lineage: &Lineage, location: Location) -> Self {
        Self { location, path: lineage.path.clone(), is_foreign: false, wal_end: lineage.wal_end.clone() }
    }
}

/// The latest restore of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataRestore {
    /// The revision of the request.
    pub request: Revision,
    /// When it was requested.
    pub since: Timestamp,
    pub stage: RestoreStage,
    pub source: RestoreSource,
    /// The requested time.
    pub to: Option<Timestamp>,
    /// Whether it may end at a gap before that.
    pub accept_loss: bool,
    /// Whether the result must not act in place of the original.
    pub is_copy: bool,
    /// Whether the service has no data of its own, and so must not start before the restore has succeeded.
    pub lacks_data: bool,
    /// Whether the service is started after the switch.
    pub starts_service: bool,
    /// Identifies the restored data. For a database, it is the ID of the new replica set.
    pub data: String,
    /// The node that has prepared the data, and the time of the data.
    pub prepared: Option<(NodeId, Timestamp)>,
    /// Since when it has waited for an obstacle to end, or for the service to stop (B18).
    pub waiting_since: Option<Timestamp>,
    /// The current step, or the cause of the failure.
    pub message: String,
    /// The replica set whose directories are kept: the previous one, or after a rollback the restored one.
    pub kept: Option<Arc<ReplicaSet>>,
    /// The IDs of the data that hosts are to delete, also from earlier restores.
    pub discarded: Vec<String>,
}

/// The stage of a [`DataRestore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreStage {
    /// A job restores the data beside the running service. The prepared data waits here while a host prevents the switch.
    Preparing,
    /// The data is ready, and the service is being stopped.
    Stopping,
    /// The service uses the restored data, and the previous data is kept.
    Restored,
    /// The service is being stopped for a rollback.
    Reverting,
    /// The service uses the previous data again, and the restored data is kept.
    RolledBack,
    /// Only the data in use remains. A service that had no data gets here directly.
    Finished,
    /// The service's data is unchanged.
    Failed,
}

impl RestoreStage {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Preparing => "preparing",
            Self::Stopping => "stopping",
            Self::Restored => "restored",
            Self::Reverting => "reverting",
            Self::RolledBack => "rolled_back",
            Self::Finished => "finished",
            Self::Failed => "failed",
        }
    }

    /// Whether unused data remains until an operator deletes it.
    #[must_use]
    pub fn keeps_data(self) -> bool {
        matches!(self, Self::Restored | Self::RolledBack)
    }

    /// Whether it ends without an operator.
    #[must_use]
    pub fn is_running(self) -> bool {
        matches!(self, Self::Preparing | Self::Stopping | Self::Reverting)
    }
}

/// The part of a directive that concerns restores. The data of each replica set that is not in use has a directory of its own,
/// which the runner exchanges with the data directory before it examines that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DirectoryOrder {
    /// The set whose data is kept.
    pub kept: Option<String>,
    /// The sets whose data is deleted.
    pub discarded: Vec<String>,
    /// Whether this member must begin the directive's set with the result of a restore job. No other data may be adopted.
    pub adopts_restored: bool,
}

impl DataRestore {
    /// Whether the service must stay stopped.
    #[must_use]
    pub fn holds_service(&self) -> bool {
        self.lacks_data || matches!(self.stage, RestoreStage::Stopping | RestoreStage::Reverting)
    }
}

impl DataBackups {
    /// The lineage from which a service is restored to a time, or to its latest data.
    ///
    /// # Errors
    /// The cause and the remedy, if no backup covers that time.
    pub fn lineage_at(&self, service: &ServiceName, to: Option<Timestamp>) -> Result<&Lineage, String> {
        // The lineages with a backup, each with the earliest time that it can restore.
        let mut backed_up = Vec::new();
        for lineage in self.lineages_of(service) {
            if let Some((from, _)) = lineage.window {
                backed_up.push((lineage.as_ref(), from));
            }
        }
        let (_, oldest) = backed_up.first().ok_or("it has no backup; see 'musterctl backup status'")?;

        // After a rollback, the latest lineage with a backup can be that of the abandoned data.
        if to.is_none()
            && let Some(present) = self.lineages_of(service).next_back()
            && let Some(&(lineage, _)) = backed_up.iter().rfind(|(lineage, _)| lineage.data == present.data)
        {
            return Ok(lineage);
        }

        let time = to.unwrap_or(Timestamp(u64::MAX));
        let Some(&(lineage, _)) = backed_up.iter().rfind(|(_, from)| *from <= time) else {
            let first_second = UtcTime(oldest.0.next_multiple_of(1000));
            return Err(format!("its backups begin at {first_second}; choose a later time"));
        };

        // Between two lineages, the service had data that no backup holds.
        if let Some(to) = to
            && let Some(closed) = lineage.closed
            && closed < to
        {
            let covered_until = lineage.window.map_or(closed, |(_, until)| until);
            return Err(format!(
                "no backup covers {}; choose a time up to {}, or see 'musterctl backup status'",
                UtcTime(to.0),
                UtcTime(covered_until.0)
            ));
        }

        Ok(lineage)
    }
}

impl State {
    /// Whether a restore keeps the service stopped.
    #[must_use]
    pub fn is_held_for_restore(&self, service: &ServiceName) -> bool {
        self.data_backups.restores.get(service).is_some_and(|restore| restore.holds_service())
    }

    /// The node that has prepared the data with which this set begins, if a restore has created the set.
    pub(crate) fn restored_node(&self, service: &ServiceName, set: &ReplicaSet) -> Option<NodeId> {
        let restore = self.data_backups.restores.get(service).filter(|restore| restore.data == set.id)?;
        restore.prepared.map(|(node, _)| node)
    }

    /// The node whose existing data is the first copy of a set.
    pub(crate) fn adopting_node(&self, spec: &ServiceSpec, set: &ReplicaSet) -> Option<NodeId> {
        if set.is_initialized() {
            return None;
        }

        let node = match self.restored_node(&spec.name, set) {
            Some(node) => node,
            None => self.node_named(spec.adopted_node()?.as_str())?.id,
        };
        self.nodes.contains_key(&node).then_some(node)
    }

    /// B15: restored data opens once enough standbys have copied it. Until then, further copies would only compete with theirs for
    /// the primary's disk and link. Those in its zone come first, because other links may be slow.
    pub(crate) fn preceding_copies(
        &self,
        slot: &SlotId,
        set: &ReplicaSet,
    ) -> Option<BTreeMap<MemberId, Option<String>>> {
        let primary = set.primary()?;
        if primary.is_open || primary.member == slot.index || set.forks.len() != 1 {
            return None;
        }
        let primary_zone = zone_of(self.nodes.get(&self.restored_node(&slot.service, set)?)?);
        let (_, context) = self.replica_set(&slot.service, self.now)?;
        let quorum = set.active_quorum();

        // The standbys that can copy, with their messages. The key puts those in the primary's zone first.
        let mut ranked = BTreeMap::new();
        for &id in &quorum.members {
            let Some(member) = set.members.get(&id) else { continue };
            if id == primary.member || !context.is_live(id) || member.report.problem.is_some() {
                continue;
            }
            let Some(node) = member.node.and_then(|node| self.nodes.get(&node)) else { continue };

            let is_distant = zone_of(node) != primary_zone;
            ranked.insert((is_distant, id), member.report.message.clone());
        }

        let needed = quorum.confirmed_by as usize;
        let first: BTreeMap<_, _> =
            ranked.into_iter().take(needed).map(|((_, id), message)| (id, message)).collect();
        if first.len() < needed || first.contains_key(&slot.index) {
            return None;
        }
        Some(first)
    }

    pub(crate) fn directory_order(
        &self,
        service: &ServiceName,
        set: &ReplicaSet,
        member: u64,
    ) -> Option<DirectoryOrder> {
        let restore = self.data_backups.restores.get(service)?;
        let restored_member = self.restored_node(service, set).and_then(|node| set.member_on(node));

        Some(DirectoryOrder {
            kept: restore.kept.as_ref().map(|kept| kept.id.clone()),
            discarded: restore.discarded.clone(),
            adopts_restored: !set.is_initialized() && restored_member == Some(member),
        })
    }
}
