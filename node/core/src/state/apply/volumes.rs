//! Applies the commands about volumes, and keeps their records in line with the service specs and the nodes.

mod conversion;
mod growth;
mod operator;
mod restores;
mod snapshots;
mod specs;

use std::sync::Arc;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{Generation, NodeId, ServiceName, VolumeName};
use crate::problem::MAX_MESSAGE_BYTES;
use crate::refusal::Refusal;
use crate::spec::volume::{MAX_VOLUME_BYTES, VolumeId};
use crate::state::State;
use crate::state::rules::Rules;
use crate::volume::choice::Choice;
use crate::volume::report::{CopyReport, Pool};
use crate::volume::rules::Sound;
use crate::volume::{
    CopyId, Denied, HostCommand, Kept, MAX_RETIRED, Move, Verified, VolumeCommand, VolumeCopy, VolumeSet,
    Volumes,
};

const REPORT_LIMIT: Refusal =
    Refusal::Limit { resource: "bytes in a text of a report about volumes", limit: MAX_MESSAGE_BYTES };

fn refusal(service: &ServiceName, why: impl ToString) -> Refusal {
    Refusal::Volume { service: service.clone(), why: why.to_string() }
}

/// Raises the agreed size of each volume to one that both hosts have allocated. `report` is the one that was just recorded.
fn agree_on_sizes(set: &mut VolumeSet, report: &CopyReport) {
    for volume in &mut set.volumes {
        // V10: the device may have grown since the backup.
        let device_bytes = report
            .volume(&volume.name)
            .map_or(0, |reported| reported.device_bytes.min(reported.allocated_bytes));
        volume.agreed_bytes = volume.agreed_bytes.max(device_bytes.min(MAX_VOLUME_BYTES));
        volume.wanted_bytes = volume.wanted_bytes.max(volume.agreed_bytes);

        let has_allocated = |copy: &VolumeCopy| {
            let reported = copy.report.as_ref().and_then(|report| report.volume(&volume.name));
            reported.is_some_and(|reported| reported.allocated_bytes >= volume.wanted_bytes)
        };
        if set.copies.iter().all(has_allocated) {
            volume.agreed_bytes = volume.wanted_bytes;
        }
    }
}

/// Whether two reports of a copy differ in a fact on which placement depends. Progress and usage change often, and must not
/// invalidate plans.
fn affects_placement(old: &CopyReport, new: &CopyReport) -> bool {
    old.session != new.session
        || old.seen.disk != new.seen.disk
        || old.seen.was_abandoned != new.seen.was_abandoned
        || old.seen.is_rolled_back != new.seen.is_rolled_back
        || old.error != new.error
        || new.volumes.iter().any(|volume| volume.content_bytes.is_some())
}

impl State {
    pub(super) fn change_volumes(&mut self, command: &VolumeCommand, events: &mut Vec<Event>) -> Applied {
        match command {
            VolumeCommand::ReportPool { node, pool } => self.report_pool(*node, pool),
            VolumeCommand::Host { copy, service, command: HostCommand::Deleted } => {
                let was_pending = self.volumes.discarded.remove(&(service.clone(), *copy)).is_some();
                Ok(if was_pending { Effect::TOPOLOGY } else { Effect::NONE })
            }
            VolumeCommand::Host { copy, service, command } => {
                self.edit_volumes(service, events, |state, set, events| {
                    // V9: the host of a replaced copy may not know of the replacement yet.
                    if !set.copies.iter().any(|known| known.id == *copy) {
                        return Err(refusal(service, Denied::NoCopy));
                    }
                    state.run_host_command(service, set, copy.node, command, events)
                })
            }
            VolumeCommand::Operator { service, command } => self.operate_volumes(service, command, events),
        }
    }

    /// Changes a set on a copy, which is stored only if `edit` succeeds, and reports the changes of the current copies.
    fn edit_volumes(
        &mut self,
        service: &ServiceName,
        events: &mut Vec<Event>,
        edit: impl FnOnce(&mut Self, &mut VolumeSet, &mut Vec<Event>) -> Applied,
    ) -> Applied {
        let Some(before) = self.volumes.sets.get(service).cloned() else {
            return Err(Refusal::NoSuchVolume(service.to_string()));
        };
        let mut set = VolumeSet::clone(&before);
        let effect = edit(self, &mut set, events)?;

        let mut has_changed = false;
        for (old, new) in before.copies.iter().zip(&set.copies) {
            if old.id == new.id && old.is_current() != new.is_current() {
                has_changed = true;
                let (kind, state) = if new.is_current() {
                    (EventKind::VolumeCopyCurrent, "current")
                } else {
                    (EventKind::VolumeCopyStale, "stale")
                };
                let message = format!(
                    "the copy of the volumes of {service} on {} is {state}",
                    self.name_of(new.id.node)
                );
                events.push(self.volume_event(kind, service, new.id.node, message));
            }
        }

        self.volumes.sets.insert(service.clone(), Arc::new(set));
        // V1: the current copies decide where the service may be placed.
        Ok(if has_changed { Effect::TOPOLOGY } else { effect })
    }

    fn volume_event(&self, kind: EventKind, service: &ServiceName, node: NodeId, message: String) -> Event {
        Event { service: Some(service.clone()), ..self.node_event(kind, node, message) }
    }

    fn report_pool(&mut self, node: NodeId, pool: &Arc<Pool>) -> Applied {
        self.existing_node(node)?;
        if !pool.is_within_limits() {
            return Err(REPORT_LIMIT);
        }

        let mut pool = Pool::clone(pool);
        if !self.has_rules(Rules::V0_7) {
            pool = pool.at_level_19();
        }
        let known = self.volumes.pools.get(&node);
        // A host that cannot inspect its pool for a moment must not make its peers disconnect.
        pool.endpoint = pool.endpoint.or(known.and_then(|known| known.endpoint));

        if !self.volumes.is_used() || known.is_some_and(|known| **known == pool) {
            return Ok(Effect::NONE);
        }
        self.volumes.pools.insert(node, Arc::new(pool));
        Ok(Effect::TOPOLOGY)
    }

    fn is_placed(&self, service: &ServiceName, node: NodeId, generation: Option<Generation>) -> bool {
        self.volume_placement(service).is_some_and(|placement| {
            placement.node == node && placement.session.is_some() && Some(placement.generation) == generation
        })
    }

    fn run_host_command(
        &mut self,
        service: &ServiceName,
        set: &mut VolumeSet,
        node: NodeId,
        command: &HostCommand,
        events: &mut Vec<Event>,
    ) -> Applied {
        let denied = |why: Denied| refusal(service, why);

        match command {
            HostCommand::Report(report) => self.report_copy(service, set, node, report, events),
            HostCommand::Exclude(generation) => {
                let is_placed = self.is_placed(service, node, Some(*generation));
                let waits =
                    self.services.get(service).is_some_and(|declared| declared.spec.waits_for_both_copies());
                set.exclude_peer::<Sound>(node, is_placed, waits, self.now).map_err(denied)?;
                Ok(Effect::CHANGED)
            }
            HostCommand::BeginFormat(generation, name) => {
                let is_placed = self.is_placed(service, node, Some(*generation));
                set.may_format::<Sound>(node, is_placed, name).map_err(denied)?;
                Ok(Effect::NONE)
            }
            HostCommand::FinishFormat(generation, name) => {
                let is_placed = self.is_placed(service, node, Some(*generation));
                match set.may_format::<Sound>(node, is_placed, name) {
                    Ok(()) => {
                        self.finish_format(service, set, node, name, events);
                        Ok(Effect::TOPOLOGY)
                    }
                    // The request is repeated if its response was lost.
                    Err(Denied::Formatted) => Ok(Effect::NONE),
                    Err(why) => Err(denied(why)),
                }
            }
            HostCommand::BeginRestore(generation, name) | HostCommand::FinishRestore(generation, name) => {
                let id = VolumeId { service: service.clone(), volume: name.clone() };
                let is_finished = matches!(command, HostCommand::FinishRestore(..));
                self.advance_restore(&id, set, node, *generation, is_finished, events)
            }
            HostCommand::ReplacePeer => {
                let Some(due) = self.due_replacement(service, self.now) else { return Ok(Effect::NONE) };
                self.replace_copy(service, set, due, events)
            }
            HostCommand::Deleted => Ok(Effect::NONE),
        }
    }

    fn finish_format(
        &mut self,
        service: &ServiceName,
        set: &mut VolumeSet,
        node: NodeId,
        name: &VolumeName,
        events: &mut Vec<Event>,
    ) {
        for volume in &mut set.volumes {
            if volume.name == *name {
                volume.is_formatted = true;
            }
        }

        let id = VolumeId { service: service.clone(), volume: name.clone() };
        let message = match self.volumes.imports.remove(&id) {
            Some(import) => format!("volume {id} was formatted and filled from {}", import.source),
            None => format!("volume {id} was formatted"),
        };
        events.push(self.volume_event(EventKind::VolumeChanged, service, node, message));
    }

    fn report_copy(
        &mut self,
        service: &ServiceName,
        set: &mut VolumeSet,
        node: NodeId,
        report: &CopyReport,
        events: &mut Vec<Event>,
    ) -> Applied {
        if !report.is_within_limits() {
            return Err(REPORT_LIMIT);
        }
        if self.session_of(node).is_none_or(|session| session.id != report.session) {
            return Err(refusal(service, "the report is from a session that has ended"));
        }

        let before = set.clone();
        let is_placed = self.is_placed(service, node, report.seen.holder);
        set.observe::<Sound>(node, report, is_placed, self.now);

        for copy in set.copies.iter_mut().filter(|copy| copy.id.node == node) {
            if !before.has_lost_files(report) {
                copy.is_allocated = true;
            }
            // V11: a disk that was rolled back must not lower the recorded mark.
            copy.mark = copy.mark.max(report.mark);
            copy.report = Some(report.clone());
        }

        let is_rolled_back = |set: &VolumeSet| set.copy_on(node).is_some_and(|copy| copy.is_rolled_back);
        if is_rolled_back(set) && !is_rolled_back(&before) {
            let message = format!(
                "the copy of the volumes of {service} on {} lacks writes, because its disk was restored from an older image",
                self.name_of(node)
            );
            events.push(self.volume_event(EventKind::VolumeChanged, service, node, message));
        }

        agree_on_sizes(set, report);
        self.note_comparison(service, set, node, report, events);

        let has_changed = before != *set;
        let previous = before.copy_on(node).and_then(|copy| copy.report.as_ref());
        // V17: a pending volume waits for the reports of its allocation, and joins only at a change of the topology.
        let awaits_allocation = has_changed && set.pending_volumes().next().is_some();
        if awaits_allocation || previous.is_none_or(|previous| affects_placement(previous, report)) {
            Ok(Effect::TOPOLOGY)
        } else if has_changed {
            Ok(Effect::CHANGED)
        } else {
            Ok(Effect::NONE)
        }
    }

    /// Records what a report says about the comparison in progress.
    fn note_comparison(
        &self,
        service: &ServiceName,
        set: &mut VolumeSet,
        node: NodeId,
        report: &CopyReport,
        events: &mut Vec<Event>,
    ) {
        let Some(running) = set.verifying else { return };

        // V13: the next resynchronisation overwrites one version, so both hosts take a snapshot at the first difference.
        if report.has_differences && set.kept.is_none() {
            set.kept = Some(Kept { request: self.revision, time: self.now, is_decided: false });
        }

        if let Some((finished, differing_bytes)) = report.verified
            && finished == running
        {
            set.verifying = None;
            set.verified = Some(Verified { time: self.now, differing_bytes });

            let message = format!(
                "the copies of the volumes of {service} were compared: {differing_bytes} bytes differ"
            );
            events.push(self.volume_event(EventKind::VolumeChanged, service, node, message));
        }
    }

    /// V13: an operator's replacement ends the keeping of both versions, and an automatic one does not.
    fn replace_on_request(
        &mut self,
        service: &ServiceName,
        set: &mut VolumeSet,
        moving: Move,
        events: &mut Vec<Event>,
    ) -> Applied {
        if set.kept.is_some_and(|kept| kept.is_decided) {
            set.kept = None;
        }
        self.replace_copy(service, set, moving, events)
    }

    fn replace_copy(
        &mut self,
        service: &ServiceName,
        set: &mut VolumeSet,
        Move { from, to }: Move,
        events: &mut Vec<Event>,
    ) -> Applied {
        let replacement = CopyId { node: to, number: self.revision };
        set.replace::<Sound>(from, replacement, self.now).map_err(|why| refusal(service, why))?;

        if set.retired.len() > MAX_RETIRED {
            // The first one was a complete copy once; the later ones never were.
            let surplus = set.retired.remove(1);
            self.discard(service, surplus);
        }

        let old = self.name_of(from);
        let new = self.name_of(to);
        let message =
            format!("the copy of the volumes of {service} on {old} is being replaced by one on {new}");
        events.push(self.volume_event(EventKind::VolumeChanged, service, to, message));
        Ok(Effect::TOPOLOGY)
    }

    fn discard(&mut self, service: &ServiceName, copy: CopyId) {
        if self.nodes.contains_key(&copy.node) {
            self.volumes.discarded.insert((service.clone(), copy));
        }
    }

    /// Takes the steps that need no command. It runs after every change of the topology.
    pub(super) fn advance_volumes(&mut self, events: &mut Vec<Event>) {
        for (service, set) in self.volumes.sets.clone() {
            self.advance_volume_set(service, &set, events);
        }
        self.grow_volume_sets(events);
        self.convert_volume_sets(events);

        // Hosts report their pools only while volumes are used, so these reports would become outdated.
        if !self.volumes.is_used() && !self.volumes.pools.is_empty() {
            self.volumes.pools.clear();
        }
    }

    /// Takes at most one step for a set.
    fn advance_volume_set(&mut self, service: ServiceName, set: &VolumeSet, events: &mut Vec<Event>) {
        if set.copies.is_empty() {
            self.assign_copies(&service, set, events);
            return;
        }

        if let Some(moving) = set.moving
            && set.may_replace::<Sound>(moving.from).is_ok()
        {
            self.finish_volume_move(&service, moving, events);
            return;
        }

        // V9, V13, V18: replaced copies are deleted once both copies are current, unless differences are kept or they are imported.
        let is_imported = self.import_node(&service).is_some() && set.is_converting();
        if set.current_count() == 2 && !set.retired.is_empty() && set.kept.is_none() && !is_imported {
            for copy in &set.retired {
                self.discard(&service, *copy);
            }
            self.volumes.sets.insert(service, Arc::new(VolumeSet { retired: Vec::new(), ..set.clone() }));
            return;
        }

        if let Some(moving) = set.moving
            && self.volume_placement(&service).is_none_or(|placement| placement.node == moving.from)
        {
            // The primary that was to exclude the copy is gone.
            self.volumes.sets.insert(service, Arc::new(VolumeSet { moving: None, ..set.clone() }));
        }
    }

    /// Ends a pending move whose copy has become replaceable.
    fn finish_volume_move(&mut self, service: &ServiceName, moving: Move, events: &mut Vec<Event>) {
        let is_void = !self.nodes.contains_key(&moving.to)
            || self.volume_placement(service).is_some_and(|placement| placement.node == moving.from);

        // The only possible refusal is that of `may_replace`, which the caller has checked.
        let _checked = self.edit_volumes(service, events, |state, set, events| {
            set.moving = None;
            if is_void {
                return Ok(Effect::NONE);
            }
            state.replace_on_request(service, set, moving, events)
        });
    }

    fn assign_copies(&mut self, service: &ServiceName, set: &VolumeSet, events: &mut Vec<Event>) {
        let Some(declared) = self.services.get(service).filter(|declared| !declared.spec.volumes.is_empty())
        else {
            // It never had data.
            self.volumes.sets.remove(service);
            return;
        };

        let awaits_restore =
            self.data_backups.restores.get(service).is_some_and(|restore| restore.lacks_data);
        if !declared.wanted || self.is_held() || awaits_restore {
            return;
        }

        let Some(nodes) = Choice::new(self, service, set).first_hosts() else { return };
        self.volumes.sets.insert(service.clone(), Arc::new(self.with_first_copies(set.clone(), &nodes)));

        let message = format!("the volumes of {service} are being created on {}", self.hosts_text(&nodes));
        events.push(self.service_event(EventKind::VolumeChanged, service, message));
    }

    /// Gives a set its first copies, which begin a new history.
    fn with_first_copies(&self, set: VolumeSet, nodes: &[NodeId]) -> VolumeSet {
        VolumeSet {
            copies: self.new_copies(nodes),
            is_local: nodes.iter().any(|node| self.lacks_drbd(*node)),
            history: self.has_rules(Rules::V0_5).then_some(self.revision),
            ..set
        }
    }

    fn new_copies(&self, nodes: &[NodeId]) -> Vec<VolumeCopy> {
        nodes.iter().map(|&node| VolumeCopy::new(CopyId { node, number: self.revision }, self.now)).collect()
    }

    fn hosts_text(&self, nodes: &[NodeId]) -> String {
        nodes.iter().map(|node| self.name_of(*node)).collect::<Vec<_>>().join(" and ")
    }

    /// Refuses to remove a node that has the only current copy of a volume, unless an administrator has given up its host.
    ///
    /// # Errors
    /// [`Refusal::Volume`] for the first such volume.
    pub fn check_keeps_volumes(&self, node: NodeId) -> Result<(), Refusal> {
        let is_last = |set: &VolumeSet| set.current_count() == 1 && set.allows_placement::<Sound>(node);
        let Some((service, set)) = self.volumes.sets.iter().find(|(_, set)| is_last(set)) else {
            return Ok(());
        };

        let name = self.name_of(node);
        let why = if set.is_local {
            format!("{name} has the only copy; {}", self.replication_remedy(service))
        } else if set.single_copy().is_some() {
            format!("{name} has the only copy; add a host that can store a second one")
        } else {
            format!(
                "{name} has the only current copy; start that host until the other copy is current, or see 'musterctl volume \
                 promote --help'"
            )
        };
        Err(refusal(service, why))
    }

    /// Removes the references to a node that leaves. Its copies stay in their sets until they are replaced, which
    /// requires that they are stale.
    pub(super) fn forget_volumes_of(&mut self, node: NodeId, events: &mut Vec<Event>) {
        for (service, set) in self.volumes.sets.clone() {
            if set.current_count() == 2
                && set.copy_on(node).is_some()
                && let Some(peer) = set.peer_of(node)
            {
                let _exists = self.edit_volumes(&service, events, |state, set, _| {
                    set.keep_only(peer.id.node, state.now);
                    Ok(Effect::TOPOLOGY)
                });
            }
        }

        let volumes = &mut self.volumes;
        volumes.pools.remove(&node);
        volumes.discarded = volumes.discarded.iter().filter(|(_, copy)| copy.node != node).cloned().collect();
    }

    /// V10. A rehearsal copy has none of the hosts, so its volumes start empty.
    pub(super) fn distrust_volumes(&mut self, is_copy: bool) {
        let Volumes { sets, parked, imports, .. } = std::mem::take(&mut self.volumes);
        if is_copy {
            for service in self.services.clone().values() {
                self.declare_volumes(&service.spec);
            }
            return;
        }

        // Restored volumes that have no copies yet would be created empty without their imports.
        let is_awaited = |service: &ServiceName| {
            self.data_backups.restores.contains_key(service)
                && sets.get(service).is_some_and(|set| set.copies.is_empty())
        };
        self.volumes.imports = imports.into_iter().filter(|(id, _)| is_awaited(&id.service)).collect();

        let distrusted = |(service, mut set): (ServiceName, Arc<VolumeSet>)| {
            Arc::make_mut(&mut set).distrust::<Sound>(self.now);
            (service, set)
        };
        self.volumes.sets = sets.into_iter().map(distrusted).collect();
        self.volumes.parked = parked.into_iter().map(distrusted).collect();
    }
}
