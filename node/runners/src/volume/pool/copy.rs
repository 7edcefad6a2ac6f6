//! Creates, grows and deletes the parts of one copy.

use muster_core::volume::report::VolumeReport;
use tokio::time::Instant;

use super::metadata;
use super::name::{Kind, Part};
use super::store::{self, Entries, Extent, Store};
use crate::volume::protocol::{CopyName, PendingVolume, Resource, Volume};
use crate::volume::{VolumeError, snapshot};

/// Brings a copy in line with its request, unless the pool is not `usable`. Returns the volumes that exist, and the first error.
pub(super) fn provide(
    store: &dyn Store,
    resource: &Resource,
    usable: &Result<(), VolumeError>,
    deadline: Instant,
) -> (Vec<VolumeReport>, Option<VolumeError>) {
    // The snapshots go first, because an old one may take the space that is needed, and LVM cannot grow its volume.
    let snapshots: Vec<_> =
        resource.volumes.iter().map(|volume| snapshot::maintain(store, resource, volume)).collect();
    let allocated = usable.clone().and_then(|()| allocate(store, resource, deadline));
    // A secondary must have the new size before the primary learns of it and resizes both.
    let refresh = |volume: &Volume| store.refresh(&Part::new(&resource.name, volume.minor, Kind::Data));
    let (entries, refreshed) = match store.list() {
        Ok(entries) => (entries, resource.volumes.iter().try_for_each(refresh)),
        Err(error) => return (Vec::new(), allocated.err().or(Some(error))),
    };
    let report = |(volume, [snapshot, kept]): (&Volume, [_; 2])| {
        let [meta, data] = wanted(resource, volume).map(|(part, _)| entries.get(&part.to_string()));
        let usable = meta.and(data)?.usable;
        let allocated_bytes = if refreshed.is_ok() { usable } else { usable.min(volume.agreed_bytes) };
        Some(VolumeReport {
            name: volume.name.clone(),
            allocated_bytes,
            device_bytes: 0,
            usage: None,
            snapshot,
            kept,
            content_bytes: None,
        })
    };
    let mut volumes: Vec<_> = resource.volumes.iter().zip(snapshots).filter_map(report).collect();
    let mut error = allocated.and(refreshed.clone()).err();

    for pending in &resource.pending {
        let Some(found) = report((&pending.volume, [None, None])) else { continue };
        match check_unused(store, resource, pending) {
            Ok(()) => volumes.push(found),
            Err(refusal) => error = error.or(Some(refusal)),
        }
    }
    (volumes, error)
}

/// V17: DRBD's generation identifier of an added volume. The lowest bit stands for the role, and 4 for new metadata.
fn first_generation(pending: &PendingVolume) -> u64 {
    pending.since.0.saturating_add(1) << 8
}

/// V10: checks that the existing files of a pending volume were created for this addition, and not before a recovery.
fn check_unused(store: &dyn Store, resource: &Resource, pending: &PendingVolume) -> Result<(), VolumeError> {
    let [(meta, _), (data, _)] = wanted(resource, &pending.volume);
    let history = metadata::history(&store.activate(&meta)?, String::new());
    if history.is_some_and(|history| history.current == first_generation(pending)) {
        return Ok(());
    }
    Err(VolumeError(format!(
        "{} may hold data from before a recovery; copy the files that you need, then delete it and {meta}",
        store.path(&data).display()
    )))
}

/// Deletes all parts of a copy.
pub(super) fn delete(store: &dyn Store, copy: &CopyName) -> Result<(), VolumeError> {
    let own = || -> Result<Vec<Part>, VolumeError> {
        Ok(store::parts(&store.list()?).filter(|part| part.is_of(copy)).collect())
    };
    let deleted = own().and_then(|parts| {
        if parts.is_empty() {
            return Ok(());
        }
        let _lock = store::lock()?;
        let mut parts = own()?;
        parts.sort_by_key(|part| !part.is_snapshot());
        parts.iter().try_for_each(|part| store.delete(part))
    });
    deleted.map_err(|error| {
        VolumeError(format!("cannot delete the discarded copy of {}: {error}", copy.service))
    })
}

/// The parts of a volume with their sizes. The metadata comes first, so that it always covers the data.
fn wanted(resource: &Resource, volume: &Volume) -> [(Part, u64); 2] {
    [(Kind::Meta, metadata::bytes_for(volume.wanted_bytes)), (Kind::Data, volume.wanted_bytes)]
        .map(|(kind, bytes)| (Part::new(&resource.name, volume.minor, kind), bytes))
}

/// The pending volume to which a part belongs.
fn pending_of<'a>(resource: &'a Resource, part: &Part) -> Option<&'a PendingVolume> {
    let has_part =
        |pending: &&PendingVolume| wanted(resource, &pending.volume).iter().any(|(own, _)| own == part);
    resource.pending.iter().find(has_part)
}

fn allocate(store: &dyn Store, resource: &Resource, deadline: Instant) -> Result<(), VolumeError> {
    let mut parts: Vec<(Part, u64)> =
        resource.allocated_volumes().flat_map(|volume| wanted(resource, volume)).collect();
    let entries = store.list()?;
    parts.retain(|(part, bytes)| entries.get(&part.to_string()).is_none_or(|extent| extent.usable < *bytes));
    if parts.is_empty() {
        return Ok(());
    }
    let _lock = store::lock()?;
    let entries = store.list()?;
    check(store, resource, &entries, &parts)?;
    for (part, bytes) in parts {
        let is_new = !entries.contains_key(&part.to_string());
        let target = if is_new { part.temporary() } else { part.clone() };
        if !store.allocate(&target, bytes, deadline)? {
            break;
        }
        if is_new && part.kind == Kind::Meta {
            let path = store.path(&target);
            metadata::create(&path)?;
            if let Some(pending) = pending_of(resource, &part) {
                let bytes = pending.volume.agreed_bytes;
                metadata::mark_in_sync(
                    &path,
                    first_generation(pending),
                    bytes,
                    resource.directive.is_single,
                )?;
            }
        }
        if is_new {
            store.publish(&part)?;
        }
    }
    Ok(())
}

/// Checks that all of these parts may be created or grown, and that they fit.
fn check(
    store: &dyn Store,
    resource: &Resource,
    entries: &Entries,
    parts: &[(Part, u64)],
) -> Result<(), VolumeError> {
    let find = |part: &Part| entries.get(&part.to_string()).copied();
    let service = &resource.name.service;
    let pool = &resource.pool;
    if resource.directive.is_allocated
        && let Some((lost, _)) =
            parts.iter().find(|(part, _)| find(part).is_none() && pending_of(resource, part).is_none())
    {
        return Err(VolumeError(format!(
            "{} does not exist; make it available again, or replace this copy with 'musterctl volume move {service} \
             --from NODE'",
            store.path(lost).display()
        )));
    }
    let present =
        |part: &Part| find(part).or_else(|| find(&part.temporary())).unwrap_or(Extent::default()).reserved;
    let needed: u64 = parts.iter().map(|(part, bytes)| bytes.saturating_sub(present(part))).sum();
    let free = store.free_bytes()?;
    if needed > free {
        return Err(VolumeError(format!(
            "the pool {pool} has {} MiB available, and the copy of {service} needs {} MiB more; add space, or use a \
             smaller size",
            free >> 20,
            needed >> 20
        )));
    }
    Ok(())
}
