//! Builds the status of replicated volumes and of the pools.

use std::collections::BTreeSet;

use muster_core::id::{NodeId, ServiceName};
use muster_core::spec::volume::VolumeId;
use muster_core::volume::host::{ROLLED_BACK, why_incomplete};
use muster_core::volume::report::{CopyReport, Disk, Link, Progress};
use muster_core::volume::{CopyId, Kept, Snapshot, Volume, VolumeCopy, VolumeSet};
use muster_proto::v1;
use muster_view::state::{CopyRole, CopyState, HasState, SnapshotState, VolumeRedundancy, VolumeSetState};

use super::View;

impl View<'_> {
    /// The volumes of all services, including those that only have a pending import.
    pub(super) fn volume_sets(&self) -> Vec<v1::VolumeSetStatus> {
        let volumes = &self.state.volumes;
        let services: BTreeSet<&ServiceName> =
            volumes.sets.keys().chain(volumes.imports.keys().map(|id| &id.service)).collect();
        services.into_iter().filter_map(|service| self.volume_set(service)).collect()
    }

    pub(super) fn volume_pools(&self) -> Vec<v1::VolumePoolStatus> {
        let pools = self.state.volumes.pools.iter().map(|(node, pool)| v1::VolumePoolStatus {
            node: self.state.name_of(*node),
            location: pool.location.clone(),
            address: pool.endpoint.map(|endpoint| endpoint.address.to_string()).unwrap_or_default(),
            free_bytes: pool.free_bytes,
            error: pool.error.clone().unwrap_or_default(),
            unknown: pool.unknown.clone(),
            stale: !self.is_reporting(*node),
        });
        let mut pools: Vec<_> = pools.collect();
        pools.sort_by(|a, b| a.node.cmp(&b.node));
        pools
    }

    /// The volumes of one service; `None` if it has neither volumes nor pending imports.
    pub(super) fn volume_set(&self, service: &ServiceName) -> Option<v1::VolumeSetStatus> {
        let Some(set) = self.state.volumes.sets.get(service) else { return self.imports_only(service) };
        let copies: Vec<_> = set.copies.iter().map(|copy| self.volume_copy(service, set, copy)).collect();
        let has_failed = |copy: &VolumeCopy| self.state.failed_copy_probe(service, copy.id.node).is_some();
        let (state, redundancy) = match set_state(set, &copies) {
            VolumeSetState::Redundant if set.copies.iter().any(has_failed) => {
                (VolumeSetState::Degraded, VolumeRedundancy::Missing)
            }
            VolumeSetState::Redundant if self.state.has_passed_copy_probes(service, set) => {
                (VolumeSetState::Redundant, VolumeRedundancy::Confirmed)
            }
            state @ (VolumeSetState::Redundant | VolumeSetState::Undetermined) => {
                (state, VolumeRedundancy::Undetermined)
            }
            state => (state, VolumeRedundancy::Missing),
        };
        Some(v1::VolumeSetStatus {
            service: service.to_string(),
            state: state.to_string(),
            redundancy: redundancy.to_string(),
            in_use: self.state.services.get(service).is_some_and(|it| !it.spec.volumes.is_empty()),
            volumes: set.volumes.iter().map(|volume| self.volume(service, set, volume)).collect(),
            copies,
            port: set.port().into(),
            directory: set
                .single_copy()
                .filter(|_| set.is_local)
                .map(|copy| self.state.local_copy_directory(service, copy.id))
                .unwrap_or_default(),
            moving: set.moving.map(|moving| v1::VolumeMoveStatus {
                from: self.state.name_of(moving.from),
                to: self.state.name_of(moving.to),
            }),
            verifying: set.verifying.is_some(),
            verify_progress: set.verifying.and_then(|_| self.volume_progress(set, true)),
            verified: set.verified.map(|verified| v1::VolumeVerificationStatus {
                time_ms: verified.time.0,
                differing_bytes: verified.differing_bytes,
            }),
            retired: set.retired.iter().map(|copy| self.retired_copy(*copy)).collect(),
        })
    }

    fn retired_copy(&self, CopyId { node, number }: CopyId) -> v1::VolumeRetiredStatus {
        let pool = self.state.volumes.pools.get(&node).map(|pool| pool.location.clone()).unwrap_or_default();
        v1::VolumeRetiredStatus { node: self.state.name_of(node), pool, number: number.0 }
    }

    fn imports_only(&self, service: &ServiceName) -> Option<v1::VolumeSetStatus> {
        let ids = self.state.volumes.imports.keys().filter(|id| id.service == *service);
        let volume = |id: &VolumeId| v1::VolumeStatus {
            name: id.volume.to_string(),
            pending_import: self.pending_import(id),
            ..Default::default()
        };
        let volumes: Vec<_> = ids.map(volume).collect();
        (!volumes.is_empty()).then(|| v1::VolumeSetStatus {
            service: service.to_string(),
            state: VolumeSetState::Pending.to_string(),
            redundancy: VolumeRedundancy::Missing.to_string(),
            volumes,
            ..Default::default()
        })
    }

    fn pending_import(&self, id: &VolumeId) -> Option<v1::VolumeImportStatus> {
        let import = self.state.volumes.imports.get(id)?;
        Some(v1::VolumeImportStatus { node: self.state.name_of(import.node), source: import.source.clone() })
    }

    /// Whether a node's reports would reach the state. The state itself notices a silent node later, and never without a quorum.
    pub(super) fn is_reporting(&self, node: NodeId) -> bool {
        self.state.session_of(node).is_some_and(|session| session.is_responsive())
            && !(self.lacks_quorum || self.is_agent_down(node) || self.outlasts_lease(node))
    }

    fn copy_report<'c>(&self, copy: &'c VolumeCopy) -> Option<&'c CopyReport> {
        let report = self.state.fresh_report(copy)?;
        if self.is_reporting(copy.id.node) { Some(report) } else { None }
    }

    fn volume_progress(&self, set: &VolumeSet, is_verification: bool) -> Option<v1::VolumeProgressStatus> {
        let all = set.copies.iter().filter_map(|copy| self.copy_report(copy)?.progress);
        let Progress { percent, seconds_left, .. } =
            all.filter(|it| it.is_verification == is_verification).max_by_key(|it| it.percent)?;
        Some(v1::VolumeProgressStatus { percent, seconds_left })
    }

    fn volume(&self, service: &ServiceName, set: &VolumeSet, volume: &Volume) -> v1::VolumeStatus {
        let usage = set.copies.iter().find_map(|copy| self.copy_report(copy)?.volume(&volume.name)?.usage);
        let id = VolumeId { service: service.clone(), volume: volume.name.clone() };
        let kept = |copy: &VolumeCopy| {
            let Kept { request, time, .. } = set.kept_of(copy)?;
            Some(self.volume_snapshot(
                set,
                volume,
                Snapshot { request, node: copy.id.node, time, restore: None },
            ))
        };
        v1::VolumeStatus {
            name: volume.name.to_string(),
            file_system: volume.file_system.as_str().to_owned(),
            size_bytes: volume.agreed_bytes,
            wanted_bytes: volume.wanted_bytes,
            formatted: volume.is_formatted,
            usage: usage
                .map(|it| v1::VolumeUsageStatus { used_bytes: it.used_bytes, free_bytes: it.free_bytes }),
            snapshot: volume.snapshot.map(|snapshot| self.volume_snapshot(set, volume, snapshot)),
            kept: set.copies.iter().filter_map(kept).collect(),
            pending_import: self.pending_import(&id),
        }
    }

    fn volume_snapshot(
        &self,
        set: &VolumeSet,
        volume: &Volume,
        wanted: Snapshot,
    ) -> v1::VolumeSnapshotStatus {
        let report = set.copy_on(wanted.node).and_then(|copy| self.copy_report(copy));
        let mut taken = report
            .and_then(|report| report.volume(&volume.name))
            .into_iter()
            .flat_map(|it| it.snapshot.iter().chain(&it.kept));
        let (state, path, error) = match taken.find(|it| it.request == wanted.request).map(|it| &it.result) {
            Some(Ok(path)) => (SnapshotState::Ready, path.as_str(), ""),
            Some(Err(error)) => (SnapshotState::Failed, "", error.as_str()),
            None if report.is_some() => (SnapshotState::Pending, "", ""),
            None => (SnapshotState::Undetermined, "", ""),
        };
        v1::VolumeSnapshotStatus {
            request: wanted.request.0,
            restoring: wanted.restore.is_some(),
            node: self.state.name_of(wanted.node),
            time_ms: wanted.time.0,
            state: state.to_string(),
            path: path.to_owned(),
            error: error.to_owned(),
        }
    }

    fn volume_copy(&self, service: &ServiceName, set: &VolumeSet, copy: &VolumeCopy) -> v1::VolumeCopyStatus {
        let node = copy.id.node;
        let report = self.copy_report(copy);
        let state = copy_state(set, copy, report, self.is_reporting(node));
        let role = match report {
            Some(report) if report.seen.is_primary => CopyRole::Primary,
            Some(_) => CopyRole::Secondary,
            None => CopyRole::Undetermined,
        };

        let is_unexplained = matches!(state, CopyState::Failed | CopyState::Undetermined);
        let error = report.and_then(|report| {
            report.error.as_deref().or(is_unexplained.then(|| why_incomplete(&report.seen)))
        });
        let error = error.or(copy.is_rolled_back.then_some(ROLLED_BACK)).map(str::to_owned).or_else(|| {
            let (kind, cause) = self.state.failed_copy_probe(service, node)?;
            Some(format!("the {kind} probe has failed: {cause}"))
        });

        v1::VolumeCopyStatus {
            node: self.state.name_of(node),
            role: role.to_string(),
            connected: report.is_some_and(|report| report.seen.link == Link::Connected),
            stale_since_ms: copy.stale_since.map(|since| since.0),
            progress: if state == CopyState::Copying { self.volume_progress(set, false) } else { None },
            error: error.unwrap_or_default(),
            suspended: report.is_some_and(|report| report.seen.is_suspended),
            forced: set.forced == Some(node),
            rolled_back: copy.is_rolled_back,
            state: state.to_string(),
        }
    }
}

fn copy_state(
    set: &VolumeSet,
    copy: &VolumeCopy,
    report: Option<&CopyReport>,
    is_reporting: bool,
) -> CopyState {
    let is_new = !set.is_initialized || !copy.is_allocated;
    let Some(CopyReport { seen, error, .. }) = report else {
        return if is_new && is_reporting {
            CopyState::Creating
        } else if set.is_initialized && !copy.is_current() {
            CopyState::Stale
        } else {
            CopyState::Undetermined
        };
    };
    match seen.disk {
        Disk::Diskless => CopyState::Failed,
        Disk::Unknown if error.is_some() => CopyState::Failed,
        _ if is_new => CopyState::Creating,
        Disk::Inconsistent if seen.link == Link::Connected && seen.peer_disk == Disk::UpToDate => {
            CopyState::Copying
        }
        _ if !copy.is_current() || seen.is_rolled_back => CopyState::Stale,
        Disk::UpToDate => CopyState::Current,
        Disk::Inconsistent | Disk::Outdated | Disk::Unknown | Disk::Consistent => CopyState::Undetermined,
    }
}

fn set_state(set: &VolumeSet, copies: &[v1::VolumeCopyStatus]) -> VolumeSetState {
    let count = |state: CopyState| copies.iter().filter(|copy| copy.state() == state).count();
    if copies.is_empty() {
        return VolumeSetState::Pending;
    }
    match (count(CopyState::Current), count(CopyState::Undetermined)) {
        _ if !set.is_initialized => VolumeSetState::Creating,
        (2, _) if copies.iter().all(|copy| copy.connected) => VolumeSetState::Redundant,
        (0, 0) => VolumeSetState::Unavailable,
        (0, _) => VolumeSetState::Undetermined,
        // The agent of the other copy is silent, but DRBD may still replicate to it.
        (1, 1) if copies.iter().any(|copy| copy.connected) => VolumeSetState::Undetermined,
        _ => VolumeSetState::Degraded,
    }
}
