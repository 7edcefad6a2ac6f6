//! Applies the commands of operators about volumes.

use super::refusal;
use crate::event::{Event, EventKind};
use crate::id::{NodeId, ServiceName, VolumeName};
use crate::problem::MAX_MESSAGE_BYTES;
use crate::refusal::Refusal;
use crate::spec::volume::{VolumeId, is_plain_name};
use crate::state::State;
use crate::state::apply::{Applied, Effect};
use crate::state::rules::Rules;
use crate::volume::choice::Choice;
use crate::volume::host::is_complete;
use crate::volume::report::Link;
use crate::volume::rules::Sound;
use crate::volume::{Denied, Import, MAX_SETS, Move, OperatorCommand, VolumeCopy, VolumeSet};

/// V13: withdraws the request to keep both versions. The result of the comparison remains while the copies still differ.
fn forget_differences(set: &mut VolumeSet) -> Effect {
    let was_kept = set.kept.is_some();
    set.kept = None;

    let is_result_obsolete =
        !set.has_differences() && set.verified.is_some_and(|verified| verified.differing_bytes > 0);
    if is_result_obsolete {
        set.verified = None;
    }

    if was_kept || is_result_obsolete { Effect::TOPOLOGY } else { Effect::NONE }
}

impl State {
    pub(super) fn operate_volumes(
        &mut self,
        service: &ServiceName,
        command: &OperatorCommand,
        events: &mut Vec<Event>,
    ) -> Applied {
        let id = |volume: &VolumeName| VolumeId { service: service.clone(), volume: volume.clone() };
        match command {
            OperatorCommand::Import(volume, import) => self.import_volume(id(volume), import, events),
            OperatorCommand::Remove => self.remove_volumes(service, events),
            OperatorCommand::Move { from, to } => self.edit_volumes(service, events, |state, set, events| {
                state.move_copy(service, set, *from, *to, events)
            }),
            OperatorCommand::AcceptLoss(node) => self.edit_volumes(service, events, |state, set, events| {
                state.accept_loss(service, set, *node, events)
            }),
            OperatorCommand::Snapshot(volume) => {
                self.edit_volumes(service, events, |state, set, _| state.request_snapshot(&id(volume), set))
            }
            OperatorCommand::RemoveSnapshot(volume) => {
                self.edit_volumes(service, events, |state, set, _| state.remove_snapshot(&id(volume), set))
            }
            OperatorCommand::Restore(volume, request) => {
                self.edit_volumes(service, events, |state, set, events| {
                    state.request_restore(&id(volume), *request, set, events)
                })
            }
            OperatorCommand::ForgetDifferences => {
                self.edit_volumes(service, events, |_, set, _| Ok(forget_differences(set)))
            }
            OperatorCommand::Verify => {
                self.edit_volumes(service, events, |state, set, _| state.request_comparison(service, set))
            }
        }
    }

    fn request_comparison(&self, service: &ServiceName, set: &mut VolumeSet) -> Applied {
        let is_in_sync = |copy| self.fresh_report(copy).is_some_and(|report| report.seen.is_in_sync());
        if set.current_count() < 2 || !set.copies.iter().all(is_in_sync) {
            let why = "the copies can be compared only while they are connected and in sync";
            return Err(refusal(service, why));
        }
        if set.verifying.is_some() {
            return Ok(Effect::NONE);
        }

        // V13: a set keeps one pair of snapshots, so new differences would get none.
        if set.kept.is_some() && !set.has_differences() {
            let why = format!(
                "the snapshots from an earlier comparison are still kept; check them, and delete them with 'musterctl \
                 volume verify {service} --forget'"
            );
            return Err(refusal(service, why));
        }

        set.verifying = Some(self.revision);
        Ok(Effect::CHANGED)
    }

    fn move_copy(
        &mut self,
        service: &ServiceName,
        set: &mut VolumeSet,
        from: NodeId,
        to: Option<NodeId>,
        events: &mut Vec<Event>,
    ) -> Applied {
        let old = self.name_of(from);
        let refuse = |why: String| Err(refusal(service, why));

        if set.is_local {
            return refuse(format!("there is only one copy; {}", self.replication_remedy(service)));
        }
        if set.single_copy().is_some() {
            return refuse(
                "there is only one copy; it gets a second one when another host can store it".to_owned(),
            );
        }
        let has_no_copy = || refuse(format!("{old} has no copy; see 'musterctl volume show {service}'"));
        let Some(copy) = set.copy_on(from) else { return has_no_copy() };
        let Some(partner) = set.peer_of(from).map(|peer| peer.id.node) else { return has_no_copy() };

        let primary = self.volume_placement(service).map(|placement| placement.node);
        if primary == Some(from) {
            return refuse(format!("the copy on {old} is the primary; first run 'musterctl move {service}'"));
        }
        if set.restoring_node() == Some(from) {
            return refuse(format!(
                "the copy on {old} has the snapshot from which a volume is being restored"
            ));
        }
        self.check_unmounted(service, copy)?;

        let to = self.target_of_volume_move(service, set, from, partner, to)?;
        let moving = Move { from, to };

        // After a resynchronisation, the chosen version may exist only in a snapshot.
        let has_differences = set.has_differences();
        if let Some(kept) = &mut set.kept {
            kept.is_decided = has_differences;
        }

        match set.may_replace::<Sound>(from) {
            Ok(()) if !self.has_source(set, from) => refuse(format!(
                "the copy on {} is not responding or may lack writes, so the new copy would have no source",
                self.name_of(partner)
            )),
            Ok(()) => self.replace_on_request(service, set, moving, events),
            // V9: the primary has to exclude the copy first. `advance_volumes` then replaces it.
            Err(Denied::Current) if primary.is_some() && set.current_count() == 2 => {
                let is_repeated = set.moving == Some(moving);
                set.moving = Some(moving);
                Ok(if is_repeated { Effect::NONE } else { Effect::CHANGED })
            }
            Err(Denied::Current) if set.current_count() == 2 => refuse(format!(
                "the copy on {old} is current, and only a running primary can give it up; start the service first"
            )),
            Err(Denied::Current) => refuse(format!("the copy on {old} is the only current one")),
            Err(why) => refuse(why.to_string()),
        }
    }

    /// The host that replaces `from` beside the copy on `partner`: the requested one, or else the best one.
    fn target_of_volume_move(
        &self,
        service: &ServiceName,
        set: &VolumeSet,
        from: NodeId,
        partner: NodeId,
        requested: Option<NodeId>,
    ) -> Result<NodeId, Refusal> {
        let choice = Choice::new(self, service, set);
        let Some(to) = requested.or_else(|| choice.best(partner, Some(from))) else {
            let why = "no other host can store a copy; name one with --to to see the reason";
            return Err(refusal(service, why));
        };

        let target = self.existing_node(to)?;
        let objection = if to == partner {
            Some("already has a copy".to_owned())
        } else {
            choice.objection(target).or_else(|| choice.mismatch(to, partner))
        };

        match objection {
            Some(why) => Err(refusal(service, format!("{} {why}", target.name))),
            None => Ok(to),
        }
    }

    fn accept_loss(
        &mut self,
        service: &ServiceName,
        set: &mut VolumeSet,
        node: NodeId,
        events: &mut Vec<Event>,
    ) -> Applied {
        let name = self.name_of(node);
        let refuse = |why: String| Err(refusal(service, why));

        let Some(copy) = set.copy_on(node) else {
            return refuse(format!("{name} has no copy; see 'musterctl volume show {service}'"));
        };
        if set.forced == Some(node) {
            return Ok(Effect::NONE);
        }

        let Some(seen) = self.fresh_report(copy).map(|report| report.seen) else {
            return refuse(format!("{name} is not responding, or has not reported its copy yet"));
        };
        if !set.is_initialized || !(seen.disk.has_data() || copy.is_rolled_back) {
            return refuse(format!(
                "the copy on {name} has failed or is incomplete, and holds no usable file system"
            ));
        }
        if seen.is_rolled_back && !copy.is_rolled_back {
            return refuse(format!("{name} has not reported the present state of its copy yet; try again"));
        }
        if let Some(placement) = self.volume_placement(service) {
            return refuse(format!(
                "the service is placed on {}; stop it first",
                self.name_of(placement.node)
            ));
        }

        // A single copy that could serve needs no decision either.
        let alternative = set.peer_of(node).unwrap_or(copy);
        let can_serve = alternative.is_current()
            && self.fresh_report(alternative).is_some_and(|report| is_complete::<Sound>(false, &report.seen));
        if seen.link == Link::Connected || can_serve {
            let other = self.name_of(alternative.id.node);
            return refuse(format!("the copy on {other} is available, so no write has to be lost"));
        }

        set.accept_loss::<Sound>(node, self.now);
        let message = format!(
            "an operator made the copy of the volumes of {service} on {name} current, accepting a loss of writes"
        );
        events.push(self.volume_event(EventKind::VolumeLossAccepted, service, node, message));
        self.forget_failures(service);
        Ok(Effect::TOPOLOGY)
    }

    fn import_volume(&mut self, id: VolumeId, import: &Import, events: &mut Vec<Event>) -> Applied {
        let name = self.existing_node(import.node)?.name.clone();
        let service = &id.service;
        let source = &import.source;
        let refuse = |why: String| Err(refusal(service, why));

        if source.len() > MAX_MESSAGE_BYTES
            || source.contains(char::is_control)
            || !(source.starts_with('/') || is_plain_name(source))
        {
            return refuse(
                "the source must be an absolute path or the name of a container engine's volume".to_owned(),
            );
        }
        if self.volumes.imports.get(&id) == Some(import) {
            return Ok(Effect::NONE);
        }

        // An import may precede the service, which then has no set yet.
        let set = self.volumes.sets.get(service);
        if let Some(set) = set {
            let Some(volume) = set.volume(&id.volume) else {
                return Err(Refusal::NoSuchVolume(id.to_string()));
            };
            if volume.is_formatted || set.is_converting() {
                return refuse(format!(
                    "{id} is already in use, and an import never overwrites data; to start again, remove the service and its volumes"
                ));
            }
        }
        if self.volume_placement(service).is_some() {
            return refuse(format!("the service is starting; first run 'musterctl service stop {service}'"));
        }
        if set.is_some_and(|set| !set.copies.is_empty() && set.copy_on(import.node).is_none()) {
            return refuse(format!("{name} has no copy; see 'musterctl volume move --help'"));
        }

        let mut others =
            self.volumes.imports.iter().filter(|(other, _)| other.service == *service && **other != id);
        if let Some((other, _)) = others.find(|(_, other)| other.node != import.node) {
            return refuse(format!(
                "{other} is imported from another node, but all volumes of a service start on the same one"
            ));
        }
        if self.volumes.imports.len() >= MAX_SETS {
            return Err(Refusal::Limit { resource: "pending imports of volumes", limit: MAX_SETS });
        }

        let message =
            format!("volume {id} will be filled from {source} on {name} when its service first starts");
        events.push(self.volume_event(EventKind::VolumeChanged, service, import.node, message));
        self.volumes.imports.insert(id, import.clone());
        Ok(Effect::TOPOLOGY)
    }

    pub(super) fn cancel_imports(&mut self, service: &ServiceName) {
        let imports = std::mem::take(&mut self.volumes.imports);
        self.volumes.imports = imports.into_iter().filter(|(id, _)| id.service != *service).collect();
    }

    /// Refuses to delete a copy while one of its snapshots is in use.
    fn check_unmounted(&self, service: &ServiceName, copy: &VolumeCopy) -> Result<(), Refusal> {
        if !self.fresh_report(copy).is_some_and(|report| report.has_mounted_snapshot) {
            return Ok(());
        }
        let why = format!(
            "a snapshot is mounted on {}, and would be deleted with that copy; unmount it first",
            self.name_of(copy.id.node)
        );
        Err(refusal(service, why))
    }

    /// A job that has started with a snapshot of a service's volumes.
    pub(crate) fn running_reader(&self, service: &ServiceName) -> Option<&ServiceName> {
        if !self.has_rules(Rules::V0_4) {
            return None;
        }

        let readers =
            self.services.values().filter(|job| job.spec.snapshots().any(|id| id.service == *service));
        let is_placed = |job: &&ServiceName| self.slots_of(job).any(|(_, slot)| !slot.placements.is_empty());
        readers.map(|job| &job.spec.name).find(is_placed)
    }

    pub(in crate::state::apply) fn remove_volumes(
        &mut self,
        service: &ServiceName,
        events: &mut Vec<Event>,
    ) -> Applied {
        let is_declared =
            self.services.get(service).is_some_and(|declared| !declared.spec.volumes.is_empty());
        if is_declared || self.volume_placement(service).is_some() {
            let why = format!("the service still uses them; first run 'musterctl service remove {service}'");
            return Err(refusal(service, why));
        }

        if let Some(set) = self.volumes.sets.get(service) {
            for copy in &set.copies {
                self.check_unmounted(service, copy)?;
            }
        }
        if let Some(job) = self.running_reader(service) {
            let why = format!("the job {job} is reading a snapshot; wait for its run, or cancel it");
            return Err(refusal(service, why));
        }

        let set = self.volumes.sets.remove(service);
        let has_imports = self.import_node(service).is_some();
        if set.is_none() && !has_imports {
            return Err(Refusal::NoSuchVolume(service.to_string()));
        }
        self.cancel_imports(service);

        let parked = self.volumes.parked.remove(service);
        for removed in [set, parked].into_iter().flatten() {
            for copy in removed.all_copies() {
                self.discard(service, *copy);
            }
        }

        let message = format!("the volumes of {service} were removed");
        events.push(self.service_event(EventKind::VolumeRemoved, service, message));
        Ok(Effect::TOPOLOGY)
    }
}
