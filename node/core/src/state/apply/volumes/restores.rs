//! V15: switches a service to volumes that are filled from a backup, and back. The copies that are not in use are parked.

use std::sync::Arc;

use super::specs::new_volume;
use crate::event::{Event, EventKind};
use crate::id::{NodeId, ServiceName};
use crate::spec::ServiceSpec;
use crate::spec::volume::VolumeId;
use crate::state::State;
use crate::volume::choice::Choice;
use crate::volume::{Import, VolumeSet, staging};

/// The most hosts whose objections a refusal lists.
const MAX_OBJECTIONS: usize = 3;

impl VolumeSet {
    /// Whether each volume that the spec declares has a file system.
    pub(crate) fn has_data_of(&self, spec: &ServiceSpec) -> bool {
        spec.volumes
            .iter()
            .all(|declared| self.volume(&declared.name).is_some_and(|volume| volume.is_formatted))
    }
}

impl State {
    /// The spec and the set of a service that declares volumes.
    fn declared_set(&self, service: &ServiceName) -> Result<(&ServiceSpec, &VolumeSet), String> {
        match (self.services.get(service), self.volumes.sets.get(service)) {
            (Some(declared), Some(set)) if !declared.spec.volumes.is_empty() => Ok((&declared.spec, set)),
            _ => Err("it declares no volumes; apply the service file that has them".to_owned()),
        }
    }

    /// Identifies the history of a service's volumes, once they are formatted. A failover or a new copy continues it.
    pub(crate) fn volume_data_id(&self, service: &ServiceName) -> Option<String> {
        let (spec, set) = self.declared_set(service).ok()?;
        // The previous version keeps writing while an added volume is pending.
        let is_in_use = set.has_data_of(spec) || set.pending_volume_of(spec).is_some() || set.is_converting();
        if !is_in_use {
            return None;
        }

        let begin = set.history.map_or(0, |revision| revision.0);
        Some(format!("volumes-{begin}"))
    }

    /// The host on which snapshots of a service's volumes can be taken now.
    #[must_use]
    pub fn volume_snapshot_host(&self, service: &ServiceName) -> Option<NodeId> {
        let (spec, set) = self.declared_set(service).ok()?;
        let can_take_all = |node: NodeId| {
            spec.volumes.iter().all(|declared| {
                let id = VolumeId { service: service.clone(), volume: declared.name.clone() };
                self.snapshot_objection(&id, node).is_none()
            })
        };

        set.copies.iter().map(|copy| copy.id.node).find(|node| can_take_all(*node))
    }

    /// The set that a restore creates, without its copies. It has the port and the minors of the present one.
    pub(crate) fn set_for_restore(&self, spec: &ServiceSpec) -> VolumeSet {
        let present = self.volumes.sets.get(&spec.name);

        let mut volumes: Vec<_> = spec.volumes.iter().map(new_volume).collect();
        for volume in &mut volumes {
            // The spec of a rollback can have a smaller size than the volume.
            let Some(old) = present.and_then(|set| set.volume(&volume.name)) else { continue };
            volume.source = volume.source.take().or_else(|| old.source.clone());
            volume.wanted_bytes = volume.wanted_bytes.max(old.agreed_bytes);
            volume.agreed_bytes = volume.wanted_bytes;
        }

        VolumeSet::new(present.map_or(0, |set| set.index), volumes)
    }

    /// Why the job that restores a service's volumes cannot run on a node, which would get one of the new copies.
    pub(crate) fn volume_restore_objection(&self, spec: &ServiceSpec, node: NodeId) -> Option<&'static str> {
        let set = self.set_for_restore(spec);
        let choice = Choice::new(self, &spec.name, &set);
        let fits = |id: &NodeId| self.nodes.get(id).is_some_and(|node| choice.objection(node).is_none());
        if !fits(&node) {
            return Some("cannot store a new copy of the volumes; see 'musterctl volume list'");
        }

        // The volumes stay on their hosts if one of those has the space.
        let hosts = self.volume_hosts(&spec.name);
        if !hosts.contains(&node) && hosts.iter().any(fits) {
            return Some("has no copy of the volumes");
        }
        None
    }

    /// V18: the hosts onto which the backup of local volumes could be restored.
    pub(crate) fn hosts_for_local_restore(&self, service: &ServiceName) -> Vec<NodeId> {
        let Ok((spec, _)) = self.declared_set(service) else { return Vec::new() };
        Choice::new(self, service, &self.set_for_restore(spec)).ranked(None)
    }

    /// Checks that enough hosts can store the restored volumes of a service, which need not exist yet.
    pub(crate) fn check_volume_restore(&self, spec: &ServiceSpec) -> Result<(), String> {
        let service = &spec.name;
        if !self.services.contains_key(service) && self.volumes.sets.contains_key(service) {
            return Err(format!(
                "the volumes of a removed service have this name; choose another one, or see 'musterctl volume show {service}'"
            ));
        }
        if self.volumes.parked.contains_key(service) {
            return Err(format!(
                "the volumes from an earlier restore are still kept; delete them with 'musterctl service restore {service} \
                 --finish'"
            ));
        }

        let set = self.set_for_restore(spec);
        let choice = Choice::new(self, service, &set);
        let is_single = choice.allows_single_copy();
        let needed = if is_single { 1 } else { 2 };
        if choice.awaits_reports() || choice.ranked(None).len() >= needed {
            return Ok(());
        }

        let objections: String = self
            .nodes
            .values()
            .filter_map(|node| choice.objection(node).map(|why| format!("; {} {why}", node.name)))
            .take(MAX_OBJECTIONS)
            .collect();
        let hosts = if is_single { "a host" } else { "two hosts" };
        Err(format!("a restore needs {hosts} that can store a new copy of the volumes{objections}"))
    }

    /// Parks the copies of a stopped service, and creates new ones that import the files staged on `node`. Returns false if
    /// that has to wait. An error changes nothing.
    pub(crate) fn switch_to_restored_volumes(
        &mut self,
        service: &ServiceName,
        node: NodeId,
        data: &str,
        events: &mut Vec<Event>,
    ) -> Result<bool, String> {
        let (spec, present) = self.declared_set(service)?;
        self.check_volume_restore(spec)?;

        // V9: the new copies must not have the number of a copy that this entry has assigned.
        let is_number_taken = present.copies.iter().any(|copy| copy.id.number == self.revision);
        if is_number_taken || self.is_held() || self.volume_placement(service).is_some() {
            return Ok(false);
        }

        let set = self.set_for_restore(spec);
        let choice = Choice::new(self, service, &set);
        let hosts = match self.hosts_for_restore(&choice, present, node) {
            Ok(hosts) => hosts,
            // A host that has yet to report may still be able to store a copy.
            Err(_) if choice.awaits_reports() => return Ok(false),
            Err(why) => return Err(why),
        };
        let set = self.with_first_copies(set, &hosts);

        let pool = self.volume_data(spec, node).pool;
        let staged = format!("{}/{}", staging::root(&pool), staging::entry(service.as_str(), data));
        self.cancel_imports(service);
        for volume in &set.volumes {
            let id = VolumeId { service: service.clone(), volume: volume.name.clone() };
            self.volumes.imports.insert(id, Import { node, source: format!("{staged}/{}", volume.name) });
        }

        self.exchange_sets(service, set);
        let message =
            format!("the restored volumes of {service} are being created on {}", self.hosts_text(&hosts));
        events.push(self.service_event(EventKind::VolumeChanged, service, message));
        Ok(true)
    }

    /// The hosts of the new copies. The volumes stay on their hosts if those have the space.
    fn hosts_for_restore(
        &self,
        choice: &Choice<'_>,
        present: &VolumeSet,
        node: NodeId,
    ) -> Result<Vec<NodeId>, String> {
        let name = self.name_of(node);
        let objection = match self.nodes.get(&node) {
            Some(host) => choice.objection(host),
            None => Some("was removed".to_owned()),
        };
        if let Some(why) = objection {
            return Err(format!("the restored files are on {name}, which {why}"));
        }

        if choice.allows_single_copy() {
            return Ok(vec![node]);
        }

        if present.copy_on(node).is_some()
            && let Some(peer) = present.peer_of(node).map(|copy| copy.id.node)
            && choice.ranked(None).contains(&peer)
            && choice.mismatch(peer, node).is_none()
        {
            return Ok(vec![node, peer]);
        }

        let partner = choice.best(node, None).ok_or_else(|| {
            format!("no host can store a new copy of the volumes beside {name}; see 'musterctl volume list'")
        })?;
        Ok(vec![node, partner])
    }

    /// Checks that the service could start on its parked copies.
    pub(crate) fn check_volume_rollback(&self, service: &ServiceName) -> Result<(), String> {
        let (spec, _) = self.declared_set(service)?;
        let parked = self.volumes.parked.get(service).filter(|set| set.has_data_of(spec));
        let parked = parked
            .ok_or("its volumes had no data before the restore; keep the restored data with --finish")?;

        // V5, V10: after they are attached again, the copies that may have the latest writes must meet.
        let needed = parked.copies.iter().filter(|copy| copy.is_current() || parked.current_count() == 0);
        let hosts: Vec<_> = needed.filter_map(|copy| self.nodes.get(&copy.id.node)).collect();
        if hosts.is_empty() {
            return Err(
                "the hosts of its previous volumes were removed; keep the restored data with --finish"
                    .to_owned(),
            );
        }

        if let Some(host) = hosts.iter().find(|host| self.session_of(host.id).is_none()) {
            return Err(format!(
                "{} has a copy of its previous volumes, and is not responding; start that host, or remove it if it is lost",
                host.name
            ));
        }
        Ok(())
    }

    /// Returns a stopped service to its parked copies, and parks the restored ones. Returns false if that has to wait. An error
    /// changes nothing.
    pub(crate) fn switch_to_kept_volumes(
        &mut self,
        service: &ServiceName,
        events: &mut Vec<Event>,
    ) -> Result<bool, String> {
        self.check_volume_rollback(service)?;
        let (spec, _) = self.declared_set(service)?;
        let spec = spec.clone();

        if self.is_held() || self.volume_placement(service).is_some() {
            return Ok(false);
        }
        let Some(parked) = self.volumes.parked.get(service) else { return Ok(false) };
        let mut set = VolumeSet::clone(parked);

        // V9: the copy of a host that has left meanwhile must become stale, so that it can be replaced.
        let remaining: Vec<NodeId> =
            set.copies.iter().map(|copy| copy.id.node).filter(|node| self.nodes.contains_key(node)).collect();
        if set.current_count() == 2
            && let &[last] = remaining.as_slice()
        {
            set.keep_only(last, self.now);
        }

        self.cancel_imports(service);
        self.exchange_sets(service, set);
        // The volumes may have grown since the restore.
        self.declare_volumes(&spec);

        let message = format!("{service} uses the volumes from before its restore again");
        events.push(self.service_event(EventKind::VolumeChanged, service, message));
        Ok(true)
    }

    /// Makes `set` the one in use, and parks the present one. For its copies, that is like a reboot of both hosts.
    fn exchange_sets(&mut self, service: &ServiceName, set: VolumeSet) {
        let present = self.volumes.sets.insert(service.clone(), Arc::new(set));

        if let Some(present) = present
            && !present.copies.is_empty()
        {
            let mut parked = Arc::unwrap_or_clone(present);
            for copy in &mut parked.copies {
                copy.report = None;
            }
            parked.moving = None;
            parked.verifying = None;
            parked.epoch = parked.epoch.saturating_add(1);
            self.volumes.parked.insert(service.clone(), Arc::new(parked));
        }

        self.forget_failures(service);
    }

    /// Deletes the parked copies of a service, once the volumes in use have their data and can be promoted.
    pub(crate) fn discard_kept_volumes(
        &mut self,
        service: &ServiceName,
        accepts_loss: bool,
        events: &mut Vec<Event>,
    ) -> Result<(), String> {
        let Some(parked) = self.volumes.parked.get(service).cloned() else { return Ok(()) };
        if self.import_node(service).is_some() {
            return Err(format!(
                "its volumes are not filled yet, which happens when it starts; see 'musterctl service explain {service}'"
            ));
        }
        if self.volume_snapshot_host(service).is_none() && !accepts_loss {
            return Err(format!(
                "no responding host has a current copy of the volumes in use; if you will restore them again, delete the \
                 kept ones with 'musterctl service restore {service} --finish --accept-loss'"
            ));
        }

        self.volumes.parked.remove(service);
        for copy in parked.all_copies() {
            self.discard(service, *copy);
        }

        let message = format!("the volumes that the restore of {service} had kept are being deleted");
        events.push(self.service_event(EventKind::VolumeChanged, service, message));
        Ok(())
    }

    /// Forgets the copies of a service, because their hosts are gone. No host deletes anything.
    pub(crate) fn forget_volume_data(&mut self, service: &ServiceName) {
        let Ok((spec, _)) = self.declared_set(service) else { return };
        let empty = self.set_for_restore(spec);

        self.volumes.sets.insert(service.clone(), Arc::new(empty));
        self.volumes.parked.remove(service);
        self.cancel_imports(service);
    }
}
