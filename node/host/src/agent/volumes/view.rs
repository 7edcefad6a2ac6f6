//! Combines the replicated state with an observation of this host's DRBD resources.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use muster_base::{blocking, clock};
use muster_core::id::{NodeId, Revision, ServiceName};
use muster_core::spec::volume::VolumeId;
use muster_core::state::State;
use muster_core::state::slot::Phase;
use muster_core::volume::Endpoint;
use muster_core::volume::report::{Observation, Usage};
use muster_runners::volume::Mounted;
use muster_runners::volume::kernel::{self, Kernel};
use muster_runners::volume::protocol::{CopyName, PendingVolume, Resource, Volume};
use muster_runners::volume::record::{self, Record};
use muster_runners::volume::write_probe::WriteProbe;
use tokio::time::Instant;

use super::Settings;

/// One observation.
pub(super) struct View {
    /// V4: the state as it was before the observation.
    pub state: Arc<State>,
    /// When the observation began.
    pub time: Instant,
    pub kernel: Kernel,
    pub mounted: Mounted,
    /// The copies that the state has on this host.
    pub wanted: BTreeMap<ServiceName, Resource>,
    /// The resources in the kernel.
    pub found: BTreeMap<ServiceName, Found>,
}

/// A resource in the kernel.
pub(super) struct Found {
    pub record: Record,
    pub seen: Observation,
    /// The size of each device, and the use of its file system.
    pub devices: BTreeMap<u32, (u64, Option<Usage>)>,
    /// The probes of the mounted volumes, by minor.
    pub writes: BTreeMap<u32, WriteProbe>,
}

impl Found {
    /// Observes a resource. `wanted` is the copy that the state has for its service on this host.
    fn observe(record: Record, wanted: Option<&Resource>, kernel: &Kernel) -> io::Result<Self> {
        let seen = match wanted {
            Some(resource) => record.observe_for(resource, kernel)?,
            None => record.observe(kernel)?,
        };
        let has_holder = seen.holder.is_some();

        let mut devices = BTreeMap::new();
        for &minor in &record.minors {
            let bytes = kernel::device_bytes(minor);
            let usage = if has_holder { record::usage(minor) } else { None };
            devices.insert(minor, (bytes, usage));
        }

        let mut writes = BTreeMap::new();
        if seen.is_primary && has_holder {
            for &minor in &record.minors {
                if let Some(probe) = record::write_probe(minor) {
                    writes.insert(minor, probe);
                }
            }
        }

        Ok(Self { record, seen, devices, writes })
    }
}

impl View {
    pub async fn take(
        state: Arc<State>,
        settings: &Settings,
        run_dir: PathBuf,
        endpoint: Endpoint,
    ) -> io::Result<Self> {
        let time = clock::monotonic();
        let wanted = resources(&state, settings, endpoint);

        let observe = move || {
            let records = Record::all()?;
            let kernel = Kernel::read()?;

            let mut found = BTreeMap::new();
            for record in records.into_iter().filter(|record| !record.is_of_other_agent(&run_dir)) {
                let service = record.name.service.clone();
                let observed = Found::observe(record, wanted.get(&service), &kernel)?;
                found.insert(service, observed);
            }

            Ok(Self { state, time, kernel, mounted: Mounted::read(), wanted, found })
        };
        blocking::run(observe).await?
    }

    /// The services that need attention, some of them twice. Resources of other clusters are left alone.
    pub fn services(&self) -> impl Iterator<Item = &ServiceName> {
        let cluster = self.state.short_cluster_id();
        let own = self.found.iter().filter(move |(_, found)| found.record.name.cluster == cluster);
        self.wanted.keys().chain(own.map(|(service, _)| service))
    }

    /// The kernel's resource for the wanted copy of a service.
    pub fn attached(&self, service: &ServiceName) -> Option<&Found> {
        let wanted = self.wanted.get(service)?;
        self.found.get(service).filter(|found| found.record.matches(wanted))
    }
}

pub(super) fn copy_name(state: &State, service: &ServiceName, number: Revision) -> CopyName {
    CopyName { cluster: state.short_cluster_id(), service: service.clone(), number }
}

/// The copies that the state has on this host.
pub(super) fn resources(
    state: &State,
    settings: &Settings,
    endpoint: Endpoint,
) -> BTreeMap<ServiceName, Resource> {
    let services = state.volumes.sets.keys();
    services
        .filter_map(|service| Some((service.clone(), resource(state, service, settings, endpoint)?)))
        .collect()
}

pub(super) fn resource(
    state: &State,
    service: &ServiceName,
    settings: &Settings,
    endpoint: Endpoint,
) -> Option<Resource> {
    let node = settings.node;
    let set = state.volumes.sets.get(service)?;
    let copy = set.copy_on(node)?;
    let placement = state.volume_placement(service).filter(|placement| placement.node == node);

    // The primary disconnects from a host without a session, instead of waiting for DRBD's timeouts when it goes down.
    let waits = state.services.get(service).is_some_and(|declared| declared.spec.waits_for_both_copies());
    let is_wanted = |peer: NodeId| placement.is_none() || waits || state.session_of(peer).is_some();
    let peer = set.peer_of(node).map(|peer| peer.id.node).filter(|peer| is_wanted(*peer));
    let peer_endpoint = peer.and_then(|peer| state.volumes.pools.get(&peer)?.endpoint);

    let active = placement.filter(|placement| placement.phase == Phase::Active);
    let directive = set.directive(node, active.map(|placement| placement.generation), peer_endpoint)?;

    let mut volumes = Vec::new();
    let mut pending = Vec::new();
    for (minor, volume) in set.minors() {
        let described = describe_volume(state, service, node, minor, volume);
        match volume.pending_since {
            Some(since) => pending.push(PendingVolume { volume: described, since }),
            None => volumes.push(described),
        }
    }

    Some(Resource {
        pool: settings.pool.clone(),
        name: copy_name(state, service, copy.id.number),
        volumes,
        pending,
        port: set.port(),
        kept: set.kept_of(copy).map(|kept| kept.request),
        mark: copy.mark,
        is_local: set.is_local,
        is_measured: state.is_conversion_due(service, set),
        endpoint,
        directive,
    })
}

/// Describes a volume for the programs on `node`. Imports and snapshots on other hosts are left out.
fn describe_volume(
    state: &State,
    service: &ServiceName,
    node: NodeId,
    minor: u32,
    volume: &muster_core::volume::Volume,
) -> Volume {
    let id = VolumeId { service: service.clone(), volume: volume.name.clone() };
    let own_import = state.volumes.imports.get(&id).filter(|import| import.node == node);
    let own_snapshot = volume.snapshot.filter(|snapshot| snapshot.node == node);

    Volume {
        name: volume.name.clone(),
        minor,
        file_system: volume.file_system,
        wanted_bytes: volume.wanted_bytes,
        agreed_bytes: volume.agreed_bytes,
        is_formatted: volume.is_formatted,
        is_restoring: volume.snapshot.is_some_and(|snapshot| snapshot.restore.is_some()),
        import: own_import.map(|import| import.source.clone()),
        snapshot: own_snapshot.map(|snapshot| snapshot.request),
    }
}
