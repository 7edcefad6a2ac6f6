//! Applies the commands that take, remove and restore the snapshot of a volume.

use super::refusal;
use crate::event::{Event, EventKind};
use crate::id::{Generation, NodeId, Revision, SlotId};
use crate::plan::Target;
use crate::refusal::Refusal;
use crate::scheduler;
use crate::spec::volume::VolumeId;
use crate::state::State;
use crate::state::apply::{Applied, Effect};
use crate::volume::{Denied, Restore, Snapshot, VolumeSet};

fn snapshot_of<'a>(set: &'a mut VolumeSet, id: &VolumeId) -> Result<&'a mut Option<Snapshot>, Refusal> {
    match set.volumes.iter_mut().find(|volume| volume.name == id.volume) {
        Some(volume) => Ok(&mut volume.snapshot),
        None => Err(Refusal::NoSuchVolume(id.to_string())),
    }
}

fn restoring(id: &VolumeId) -> Refusal {
    refusal(
        &id.service,
        format!("{id} is being restored from its snapshot; start the service to finish that"),
    )
}

impl State {
    /// Removes the snapshot, and cancels a restore unless it has begun and can still be finished.
    pub(super) fn remove_snapshot(&self, id: &VolumeId, set: &mut VolumeSet) -> Applied {
        let Some(snapshot) = snapshot_of(set, id)?.take() else { return Ok(Effect::NONE) };

        let report = set.copy_on(snapshot.node).and_then(|copy| self.fresh_report(copy));
        let taken = report.and_then(|report| report.volume(&id.volume)?.snapshot.as_ref());
        let is_lost = taken.is_some_and(|taken| taken.request == snapshot.request && taken.result.is_err());

        match snapshot.restore {
            None => Ok(Effect::CHANGED),
            // V12: the volume may be partly overwritten. The refusal discards the change of `set`.
            Some(Restore::Begun) if !is_lost => Err(restoring(id)),
            Some(_) => Ok(Effect::TOPOLOGY),
        }
    }

    pub(super) fn request_snapshot(&self, id: &VolumeId, set: &mut VolumeSet) -> Applied {
        if set.is_local {
            let why = "volumes without DRBD have no snapshots; see 'musterctl backup enable --help'";
            return Err(refusal(&id.service, why));
        }
        let mut nodes = set.copies.iter().map(|copy| copy.id.node);
        let node = nodes.find(|node| self.snapshot_objection(id, *node).is_none());

        let snapshot = snapshot_of(set, id)?;
        if snapshot.is_some_and(|snapshot| snapshot.restore.is_some()) {
            return Err(restoring(id));
        }
        let Some(node) = node else {
            let why = "a snapshot needs a formatted volume with a current copy on a responding host";
            return Err(refusal(&id.service, why));
        };

        *snapshot = Some(Snapshot { request: self.revision, node, time: self.now, restore: None });
        Ok(Effect::CHANGED)
    }

    /// V12: records the request, and restarts the service on the host of the snapshot.
    pub(super) fn request_restore(
        &mut self,
        id: &VolumeId,
        request: Revision,
        set: &mut VolumeSet,
        events: &mut Vec<Event>,
    ) -> Applied {
        let service = &id.service;
        let Some(snapshot) = snapshot_of(set, id)?.filter(|snapshot| snapshot.request == request) else {
            return Err(refusal(service, format!("{id} has no snapshot, or it was replaced meanwhile")));
        };
        if matches!(snapshot.restore, Some(Restore::Requested | Restore::Begun)) {
            return Ok(Effect::NONE);
        }
        if let Some(why) = self.restore_obstacle(id, set, snapshot) {
            return Err(refusal(service, format!("{id} cannot be restored, because {why}")));
        }

        if let Some(generation) = self.volume_placement(service).map(|placement| placement.generation) {
            let session = self.session_of(snapshot.node).map(|session| session.id);
            let target = Target { node: snapshot.node, session };
            let slot = SlotId { service: service.clone(), index: 0 };
            self.revoke(&slot, generation, Some(target), "a volume is restored from its snapshot", events)
                .map_err(|why| refusal(service, why))?;
        }

        *snapshot_of(set, id)? = Some(Snapshot { restore: Some(Restore::Requested), ..snapshot });
        self.forget_failures(service);

        let message = format!("volume {id} will be restored from its snapshot when the service starts");
        events.push(self.volume_event(EventKind::VolumeChanged, service, snapshot.node, message));
        Ok(Effect::TOPOLOGY)
    }

    fn restore_obstacle(&self, id: &VolumeId, set: &VolumeSet, snapshot: Snapshot) -> Option<String> {
        let node = snapshot.node;
        let name = self.name_of(node);

        let current_copy = set.copy_on(node).filter(|copy| copy.is_current());
        let Some(report) = current_copy.and_then(|copy| self.fresh_report(copy)) else {
            return Some(format!(
                "its snapshot is on {name}, which is not responding or has no current copy"
            ));
        };

        let taken = report.volume(&id.volume).and_then(|volume| volume.snapshot.as_ref());
        let Some(taken) = taken.filter(|taken| taken.request == snapshot.request) else {
            return Some("its snapshot is not complete yet".to_owned());
        };
        if let Err(why) = &taken.result {
            return Some(format!("its snapshot has failed: {why}"));
        }

        if self.pause.is_some() || self.is_held() {
            return Some("the cluster is paused or being recovered".to_owned());
        }
        let declared = self.services.get(&id.service).map(|service| &service.spec.volumes);
        if declared.is_some_and(|volumes| volumes.iter().all(|volume| volume.name != id.volume)) {
            return Some("the service does not declare it".to_owned());
        }
        if set.moving.is_some() {
            return Some("a copy is being replaced".to_owned());
        }
        if set.restoring_node().is_some_and(|other| other != node) {
            return Some("another volume of the service is being restored on the other host".to_owned());
        }

        // V12: the service can start only on the host of the snapshot, so that host must accept it.
        let is_placed_there =
            self.volume_placement(&id.service).is_some_and(|placement| placement.node == node);
        if is_placed_there {
            return None;
        }
        let why = scheduler::host_objection(self, &id.service, self.nodes.get(&node)?)?;
        Some(format!("its snapshot is on {name}, which {why}"))
    }

    /// V12: grants a restore to the current placement on the host of the snapshot, or records its end.
    pub(super) fn advance_restore(
        &self,
        id: &VolumeId,
        set: &mut VolumeSet,
        node: NodeId,
        generation: Generation,
        is_finished: bool,
        events: &mut Vec<Event>,
    ) -> Applied {
        let service = &id.service;
        if !self.is_placed(service, node, Some(generation)) {
            return Err(refusal(service, Denied::NotPlaced));
        }
        if !set.copy_on(node).is_some_and(|copy| copy.is_current()) {
            return Err(refusal(service, Denied::NotCurrent));
        }

        let snapshot = snapshot_of(set, id)?.as_mut();
        let Some(snapshot) = snapshot.filter(|snapshot| snapshot.node == node && snapshot.restore.is_some())
        else {
            // The last request is repeated if its response was lost.
            return if is_finished {
                Ok(Effect::NONE)
            } else {
                Err(refusal(service, "no restore is pending on this node"))
            };
        };

        if is_finished {
            snapshot.restore = None;
            let message = format!("volume {id} was restored from its snapshot");
            events.push(self.volume_event(EventKind::VolumeChanged, service, node, message));
        } else {
            snapshot.restore = Some(Restore::Begun);
        }
        Ok(Effect::TOPOLOGY)
    }
}
