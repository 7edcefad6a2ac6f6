//! V18: volumes that are plain directories on a host without DRBD, and the conditions for their conversion into replicated ones.

use super::choice::Choice;
use super::{Conversion, CopyId, VolumeSet, staging};
use crate::id::{NodeId, Revision, ServiceName};
use crate::spec::file::Size;
use crate::state::State;
use crate::state::slot::Phase;

/// The files of a volume may take this share of its size, in percent, for a conversion. The file system needs the rest.
const MAX_FILL_PERCENT: u64 = 80;

/// The directory with all local copies of a host.
#[must_use]
pub fn root(pool: &str) -> String {
    format!("{}/muster-local", staging::parent(pool))
}

/// The entry of [`root`] for one copy. It has a directory for each volume. `cluster` is the start of the cluster's ID.
#[must_use]
pub fn entry(service: &ServiceName, cluster: &str, number: Revision) -> String {
    format!("{service}+{cluster}-{number}")
}

impl VolumeSet {
    /// Whether the service is stopped, or its data is being copied, for a conversion.
    #[must_use]
    pub fn is_converting(&self) -> bool {
        matches!(self.conversion, Some(Conversion::Stopping | Conversion::Importing))
    }
}

impl State {
    /// The first eight digits of the cluster's ID, which the names of all copies contain.
    #[must_use]
    pub fn short_cluster_id(&self) -> String {
        self.cluster.as_ref().map(|cluster| format!("{:.8}", cluster.id.to_string())).unwrap_or_default()
    }

    /// Whether the host of a node has reported that it can store directories only.
    #[must_use]
    pub fn lacks_drbd(&self, node: NodeId) -> bool {
        self.volumes.pools.get(&node).is_some_and(|pool| pool.lacks_drbd)
    }

    /// The directory of a local copy.
    #[must_use]
    pub fn local_copy_directory(&self, service: &ServiceName, copy: CopyId) -> String {
        let pool = self.volumes.pools.get(&copy.node).map_or("", |pool| pool.location.as_str());
        format!("{}/{}", root(pool), entry(service, &self.short_cluster_id(), copy.number))
    }

    /// The host to which the local volumes of a service bind it.
    #[must_use]
    pub fn local_volume_host(&self, service: &ServiceName) -> Option<NodeId> {
        let set = self.volumes.sets.get(service).filter(|set| set.is_local)?;
        let is_declared = self.services.get(service).is_some_and(|it| !it.spec.volumes.is_empty());
        set.single_copy().filter(|_| is_declared).map(|copy| copy.id.node)
    }

    /// Why a service with local volumes runs on one node only, with the remedy.
    #[must_use]
    pub fn describe_local_volumes(&self, service: &ServiceName) -> Option<String> {
        let node = self.local_volume_host(service)?;
        let set = self.volumes.sets.get(service)?;
        if set.is_converting() {
            return None;
        }
        if !self.nodes.contains_key(&node) {
            return Some(format!(
                "its volumes were on a host that has left the cluster; {}",
                restore_remedy(service)
            ));
        }
        let name = self.name_of(node);
        if !self.is_live(node) {
            return Some(format!(
                "it waits for {name}, which has its volumes; start that host, or {}",
                restore_remedy(service)
            ));
        }
        Some(format!(
            "it is bound to {name} by volumes that are not replicated; {}",
            self.replication_remedy(service)
        ))
    }

    /// Says what the local volumes of a service need to become replicated.
    #[must_use]
    pub fn replication_remedy(&self, service: &ServiceName) -> String {
        let Some(set) = self.volumes.sets.get(service) else { return String::new() };
        if let Some(Conversion::Failed(why)) = &set.conversion {
            return format!(
                "their replication has failed, because {why}; correct that, and run 'musterctl service restart {service}'"
            );
        }
        match self.conversion_partner(service, set) {
            Ok(_) => "they are replicated as soon as the service runs undisturbed".to_owned(),
            Err(why) => format!("they are replicated once two hosts can do that, but {why}"),
        }
    }

    /// The host of the second copy of a conversion.
    ///
    /// # Errors
    /// The reason why the volumes cannot be replicated.
    pub(crate) fn conversion_partner(
        &self,
        service: &ServiceName,
        set: &VolumeSet,
    ) -> Result<NodeId, String> {
        let own = set.single_copy().and_then(|copy| self.nodes.get(&copy.id.node));
        let own = own.ok_or("their host has left the cluster")?;
        let choice = Choice::new(self, service, set);
        if let Some(why) = choice.objection(own) {
            return Err(format!("{} {why}", own.name));
        }

        if let Some(partner) = choice.best(own.id, None) {
            return Ok(partner);
        }
        let other =
            choice.admitted().find(|node| node.id != own.id).ok_or("no other host suits the service")?;
        let why = choice.objection(other).or_else(|| choice.mismatch(other.id, own.id)).unwrap_or_default();
        Err(format!("{} {why}", other.name))
    }

    /// Whether the local volumes of a service are converted as soon as their host has measured them. This stops the service.
    #[must_use]
    pub fn is_conversion_due(&self, service: &ServiceName, set: &VolumeSet) -> bool {
        if !set.is_local || set.conversion.is_some() || !self.may_convert(service, set) {
            return false;
        }
        let Some((declared, placement)) = self.services.get(service).zip(self.volume_placement(service))
        else {
            return false;
        };
        let is_settled = placement.phase == Phase::Active
            && placement.is_running()
            && !placement.on_trial
            && declared.fallback().is_none()
            && !declared.is_outdated(placement);
        is_settled && self.running_reader(service).is_none() && self.conversion_partner(service, set).is_ok()
    }

    /// Whether no other operation concerns the volumes, and all that the service declares have their data.
    pub(crate) fn may_convert(&self, service: &ServiceName, set: &VolumeSet) -> bool {
        let Some(declared) = self.services.get(service).filter(|it| !it.spec.volumes.is_empty()) else {
            return false;
        };
        self.pause.is_none()
            && !self.is_held()
            && declared.wanted
            && !self.data_backups.restores.contains_key(service)
            && !self.volumes.parked.contains_key(service)
            && set.current_count() == 1
            && set.has_data_of(&declared.spec)
            && self.import_node(service).is_none()
    }

    /// Checks that the files fit into volumes of the declared sizes; `None` until their host has measured them.
    pub(crate) fn check_converted_sizes(&self, set: &VolumeSet) -> Option<Result<(), String>> {
        let report = self.fresh_report(set.single_copy()?)?;
        for volume in &set.volumes {
            let bytes = report.volume(&volume.name)?.content_bytes?;
            let needed = (bytes.saturating_mul(100) / MAX_FILL_PERCENT).next_multiple_of(1 << 20);
            if needed > volume.wanted_bytes {
                return Some(Err(format!(
                    "volume {} needs a size of at least {}",
                    volume.name,
                    Size(needed)
                )));
            }
        }
        Some(Ok(()))
    }
}

/// The remedy for local volumes whose host is lost.
pub(crate) fn restore_remedy(service: &ServiceName) -> String {
    format!("restore a backup onto another host with 'musterctl service restore {service}'")
}
