//! The conditions that volumes put on the placement of a service, with the reasons that `explain` shows.

use super::choice::Choice;
use super::host::{is_complete, why_incomplete};
use super::report::{CopyReport, Disk, Link};
use super::rules::Sound;
use super::{Conversion, Restore, VolumeCopy, VolumeSet};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::spec::volume::VolumeId;
use crate::spec::{ServiceSpec, WhenAlone};
use crate::state::State;
use crate::state::node::Node;
use crate::state::service::Service;
use crate::state::slot::Placement;

/// The reason why volumes keep a service off a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Objection {
    /// A predicate whose subject is the node.
    pub why: String,
    /// Whether it ends soon without an operator.
    pub is_pending: bool,
}

fn lasting(why: impl Into<String>) -> Option<Objection> {
    Some(Objection { why: why.into(), is_pending: false })
}

fn pending(why: impl Into<String>) -> Option<Objection> {
    Some(Objection { why: why.into(), is_pending: true })
}

impl ServiceSpec {
    /// Whether its volumes have `when_alone = "wait"`.
    #[must_use]
    pub fn waits_for_both_copies(&self) -> bool {
        self.volumes.iter().any(|volume| volume.when_alone == WhenAlone::Wait)
    }
}

impl State {
    /// The placement of the service that owns a set.
    #[must_use]
    pub fn volume_placement(&self, service: &ServiceName) -> Option<&Placement> {
        let placement = self.slots.get(&SlotId { service: service.clone(), index: 0 })?.current()?;
        let version = self.services.get(service)?.version_of(placement);
        (!version.spec.volumes.is_empty()).then_some(placement)
    }

    /// The report of a copy, if its host would have replaced it after any change.
    #[must_use]
    pub fn fresh_report<'a>(&self, copy: &'a VolumeCopy) -> Option<&'a CopyReport> {
        let session = self.session_of(copy.id.node).filter(|session| session.is_responsive())?;
        copy.report.as_ref().filter(|report| report.session == session.id)
    }

    /// V9: whether the copy that is not on `node` can fill a replacement, as far as its host has reported.
    pub(crate) fn has_source(&self, set: &VolumeSet, node: NodeId) -> bool {
        let is_source = |copy: &VolumeCopy| {
            let is_forced = set.forced == Some(copy.id.node);
            self.fresh_report(copy).is_some_and(|report| is_complete::<Sound>(is_forced, &report.seen))
        };
        !set.is_initialized || set.peer_of(node).is_some_and(is_source)
    }

    /// V1, as `apply` checks it. A rolling update may fall back to the previous version, so that one counts too.
    pub(crate) fn has_current_copy(&self, service: &Service, node: NodeId) -> bool {
        let has_volumes = !service.spec.volumes.is_empty()
            || service.fallback().is_some_and(|old| !old.spec.volumes.is_empty());
        if !has_volumes {
            return true;
        }

        self.volumes.sets.get(&service.spec.name).is_some_and(|set| set.allows_placement::<Sound>(node))
    }

    /// The reason why a service cannot start on a node now, because of its volumes or snapshots.
    #[must_use]
    pub fn volume_objection(&self, spec: &ServiceSpec, node: &Node) -> Option<Objection> {
        if spec.volumes.is_empty() {
            return spec.snapshots().find_map(|id| self.snapshot_objection(id, node.id));
        }

        let Some(set) = self.volumes.sets.get(&spec.name) else {
            return lasting(
                "has no copy of the volumes, because the cluster has reached its limit of volumes",
            );
        };
        if set.copies.is_empty() {
            return self.creation_objection(&spec.name, set, node);
        }

        let Some(copy) = set.copy_on(node.id) else { return lasting("has no copy of the volumes") };
        if set.conversion == Some(Conversion::Stopping) {
            return pending("is about to copy the volumes into replicated ones");
        }
        if !set.is_initialized {
            return self.initialization_objection(set, copy);
        }
        if let Some(source) = self.import_node(&spec.name).filter(|source| *source != node.id) {
            return lasting(format!("waits for the import of the volumes on {}", self.name_of(source)));
        }

        self.restore_objection(spec, set, node.id)
            .or_else(|| self.addition_objection(spec, set))
            .or_else(|| self.copy_objection(spec, set, copy))
    }

    /// V17.
    fn addition_objection(&self, spec: &ServiceSpec, set: &VolumeSet) -> Option<Objection> {
        let name = &set.pending_volume_of(spec)?.name;
        let cause = self.addition_obstacle(spec, set)?;

        let is_working =
            |copy: &VolumeCopy| self.fresh_report(copy).is_some_and(|report| report.error.is_none());
        if set.copies.iter().all(is_working) {
            return pending(format!("waits for the new volume {name}: {cause}"));
        }
        lasting(format!(
            "waits for the new volume {name}: {cause}; to run without it, see 'musterctl service rollback {}'",
            spec.name
        ))
    }

    /// V12.
    fn restore_objection(&self, spec: &ServiceSpec, set: &VolumeSet, node: NodeId) -> Option<Objection> {
        let service = &spec.name;

        for declared in &spec.volumes {
            let volume = &declared.name;
            let Some(snapshot) = set.volume(volume).and_then(|volume| volume.snapshot) else { continue };

            match snapshot.restore {
                Some(Restore::Unknown) => {
                    return lasting(format!(
                        "has a volume whose restore may be unfinished after the recovery of the cluster; repeat it with 'musterctl \
                         volume restore {service}/{volume}', or keep the present data with 'musterctl volume snapshot \
                         {service}/{volume} --remove'"
                    ));
                }
                Some(Restore::Requested | Restore::Begun) if snapshot.node != node => {
                    let host = self.name_of(snapshot.node);
                    return lasting(format!("waits until a volume is restored from its snapshot on {host}"));
                }
                Some(Restore::Requested | Restore::Begun) | None => {}
            }
        }
        None
    }

    fn creation_objection(&self, service: &ServiceName, set: &VolumeSet, node: &Node) -> Option<Objection> {
        let choice = Choice::new(self, service, set);
        if choice.awaits_reports() {
            return pending("waits until all hosts have reported their volume pools");
        }

        // V10: without an import, no empty volume is created while a pool may hold the data.
        let import_node = self.import_node(service);
        if import_node.is_none()
            && let Some(why) = self.unrecorded_data(service)
        {
            return lasting(why);
        }

        if let Some(why) = choice.objection(node) {
            return lasting(why);
        }
        if let Some(why) = self.volumes.pools.keys().find_map(|partner| choice.mismatch(node.id, *partner)) {
            return lasting(why);
        }

        // This node could store a copy, so the cause is another host.
        match import_node {
            Some(source) if source != node.id => {
                lasting(format!("needs {}, which has the data to import", self.name_of(source)))
            }
            Some(_) | None => lasting("needs a second host that can store a copy of the volumes"),
        }
    }

    fn initialization_objection(&self, set: &VolumeSet, own: &VolumeCopy) -> Option<Objection> {
        for copy in &set.copies {
            if let Some(error) = self.fresh_report(copy).and_then(|report| report.error.as_ref()) {
                return lasting(format!("waits for the new copy on {}: {error}", self.name_of(copy.id.node)));
            }
        }

        let Some(peer) = set.peer_of(own.id.node).map(|peer| peer.id.node) else {
            return pending("is creating the volumes");
        };
        let other = self.name_of(peer);
        let port = set.port();

        if self.session_of(peer).is_none() {
            lasting(format!("waits for {other}, which is lost, to create its copy of the volumes"))
        } else if self.fresh_report(own).is_some_and(|report| report.seen.link == Link::Connecting) {
            pending(format!(
                "is creating the volumes, and waits for a connection to {other} on TCP port {port}"
            ))
        } else {
            pending("is creating the volumes")
        }
    }

    /// V16.
    fn single_copy_objection(
        &self,
        service: &ServiceName,
        set: &VolumeSet,
        copy: &VolumeCopy,
    ) -> Option<Objection> {
        let node = copy.id.node;
        if !copy.is_current() {
            let cause = if copy.is_rolled_back {
                "its disk was restored from an older image"
            } else {
                "the volumes may have had a second copy since the cluster's backup"
            };
            return lasting(format!(
                "has a copy of the volumes that may lack writes, because {cause}; see 'musterctl volume promote {service} \
                 --node {}'",
                self.name_of(node)
            ));
        }

        let Some(report) = self.fresh_report(copy) else { return self.missing_report_objection(node) };
        if is_complete::<Sound>(set.forced == Some(node), &report.seen) {
            return None;
        }

        let why = format!("cannot promote the volumes: {}", why_incomplete(&report.seen));
        match (&report.error, report.seen.disk) {
            (Some(error), _) => lasting(format!("{why}: {error}")),
            (None, Disk::Consistent | Disk::Outdated) => lasting(format!(
                "{why}; see 'musterctl volume promote {service} --node {}'",
                self.name_of(node)
            )),
            (None, _) => pending(why),
        }
    }

    /// The objection to a current copy without a fresh report. There is none if its node has no session.
    fn missing_report_objection(&self, node: NodeId) -> Option<Objection> {
        if self.session_of(node).is_some() {
            pending("has not reported its copy of the volumes yet")
        } else {
            None
        }
    }

    /// V1, V5: the reason why a copy cannot be promoted.
    fn copy_objection(&self, spec: &ServiceSpec, set: &VolumeSet, copy: &VolumeCopy) -> Option<Objection> {
        let node = copy.id.node;
        let service = &spec.name;
        let Some(peer) = set.peer_of(node) else { return self.single_copy_objection(service, set, copy) };

        let name = self.name_of(node);
        let other = self.name_of(peer.id.node);
        let peer_is_lost = self.session_of(peer.id.node).is_none();
        let remedy =
            format!("if {other} is lost for good, see 'musterctl volume promote {service} --node {name}'");

        let report = self.fresh_report(copy);
        if report.is_some_and(|report| report.seen.disk == Disk::Inconsistent) {
            return lasting(format!("has an incomplete copy of the volumes, which needs the one on {other}"));
        }

        // V11: the copies never connect again, so only an operator can help if neither can be promoted.
        let can_serve = |copy: &VolumeCopy| {
            let is_forced = set.forced == Some(copy.id.node);
            copy.is_current()
                && self.fresh_report(copy).is_none_or(|report| is_complete::<Sound>(is_forced, &report.seen))
        };
        if set.has_rollback() && !set.copies.iter().any(can_serve) {
            return lasting(format!(
                "has a copy of the volumes that may lack writes, because the disk of one host was restored from an older image; \
                 see 'musterctl volume promote {service} --node {name}'"
            ));
        }

        if !copy.is_current() {
            let why = if peer.is_current() {
                format!("has a stale copy of the volumes: only the one on {other} is current")
            } else {
                format!(
                    "has a copy of the volumes that must be compared with the one on {other} after the recovery"
                )
            };
            if peer_is_lost {
                return lasting(format!("{why}; {remedy}"));
            }
            if let Some(error) = report.and_then(|report| report.error.as_ref()) {
                return lasting(format!("{why}: {error}"));
            }

            // V10: the comparison needs no operator, as long as DRBD tries to connect.
            let is_stand_alone = report.is_some_and(|report| report.seen.link == Link::StandAlone);
            return if peer.is_current() || is_stand_alone { lasting(why) } else { pending(why) };
        }

        let Some(report) = report else { return self.missing_report_objection(node) };
        if is_complete::<Sound>(set.forced == Some(node), &report.seen) {
            // V3: the exclusion that a promotion without the peer needs would be refused.
            if spec.waits_for_both_copies() && set.waits_for_peer(node) && peer_is_lost {
                return lasting(format!(
                    "waits for the copy on {other}, because of when_alone = \"wait\"; {remedy}"
                ));
            }
            return None;
        }

        let why = format!("cannot promote the volumes: {}", why_incomplete(&report.seen));
        match (&report.error, report.seen.disk) {
            (_, Disk::Consistent | Disk::Outdated) if set.is_empty_replacement(peer) => lasting(format!(
                "cannot promote the volumes: this copy may lack writes, and the other one is an empty replacement; see \
                 'musterctl volume promote {service} --node {name}'"
            )),
            (Some(error), _) => lasting(format!("{why}: {error}")),
            (None, Disk::Consistent | Disk::Outdated) if peer_is_lost => lasting(format!("{why}; {remedy}")),
            (None, _) => pending(why),
        }
    }

    /// A snapshot is taken from the primary, whose cache can be flushed first, or else from any current copy.
    #[must_use]
    pub fn snapshot_objection(&self, id: &VolumeId, node: NodeId) -> Option<Objection> {
        let set = self.volumes.sets.get(&id.service);
        let Some(set) = set.filter(|set| set.volume(&id.volume).is_some_and(|volume| volume.is_formatted))
        else {
            return lasting(format!(
                "has no copy of the volume {id}, which does not exist or is not formatted yet"
            ));
        };
        if set.volume(&id.volume).and_then(|volume| volume.snapshot?.restore).is_some() {
            return pending(format!("waits until the volume {id} is restored"));
        }

        if set.is_converting() {
            return pending(format!("waits until the volume {id} is replicated"));
        }
        let current_copy = set.copy_on(node).filter(|copy| copy.is_current());
        let report = current_copy.and_then(|copy| self.fresh_report(copy));
        if report.is_none_or(|report| report.seen.disk != Disk::UpToDate) {
            return lasting(format!("has no current copy of the volume {id}"));
        }

        let primary = self.volume_placement(&id.service)?;
        if primary.node == node {
            return None;
        }
        lasting(format!(
            "has the secondary copy of the volume {id}, whose snapshots are taken on {}",
            self.name_of(primary.node)
        ))
    }
}
