//! Snapshots of this host's copy, taken below DRBD. A snapshot has the content that a loss of power would leave: the file system
//! is not frozen, and replays its journal when the snapshot is mounted.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use muster_core::id::{Revision, ServiceName};
use muster_core::spec::volume::FileSystem;
use muster_core::volume::SIZE_STEP;
use muster_core::volume::report::SnapshotReport;

use super::pool::message;
use super::pool::name::{Kind, Part, job_id};
use super::pool::store::{self, Store};
use super::protocol::{CopyName, Resource, Volume};
use super::{VolumeError, record, tool};

/// The least space for the differences between a snapshot and its volume.
const MIN_BYTES: u64 = 32 << 20;
/// The table of differences takes at most this fraction of their size.
const TABLE_DIVISOR: u64 = 1024;
/// A busy pool delays the end of a job by this time at most. `provision` then deletes the snapshot.
const CLEAN_UP_WAIT: Duration = Duration::from_secs(5);
const AGAIN: &str = "take another with 'musterctl volume snapshot'";

/// A snapshot for one run of a job.
#[derive(Debug)]
pub(super) struct Taken {
    /// Its block device.
    pub device: PathBuf,
    /// The options with which to mount it. The device is writable, so that the journal is replayed.
    pub options: String,
    /// Only snapshots that are neither open nor mounted are deleted. Keep this value until the device is mounted.
    _in_use: File,
}

/// The snapshots that are mounted on this host, in any mount namespace.
#[derive(Debug, Default)]
pub struct Mounted(Vec<Part>);

impl Mounted {
    /// Reads them from sysfs, which needs no privileges.
    #[must_use]
    pub fn read() -> Self {
        let mut snapshots = Vec::new();
        for kind in ["ext4", "xfs"] {
            // The directory has an entry for each device that is mounted with this type.
            let Ok(mounts) = std::fs::read_dir(format!("/sys/fs/{kind}")) else { continue };
            let devices = mounts.flatten().filter_map(|entry| entry.file_name().into_string().ok());
            snapshots.extend(devices.filter_map(|device| snapshot_on(&device)));
        }
        Self(snapshots)
    }

    /// Whether one of them belongs to this copy.
    #[must_use]
    pub fn has_one_of(&self, copy: &CopyName) -> bool {
        self.0.iter().any(|part| part.is_of(copy))
    }
}

/// The snapshot on the block device with this kernel name, if it has one.
fn snapshot_on(device: &str) -> Option<Part> {
    if !device.starts_with("dm-") {
        return None;
    }
    let name = std::fs::read_to_string(format!("/sys/block/{device}/dm/name")).ok()?;
    Part::of_device(name.trim_end()).filter(Part::is_snapshot)
}

/// Takes a new snapshot for a run of a job.
pub(super) fn take_for_job(
    resource: &Resource,
    volume: &Volume,
    job: &ServiceName,
) -> Result<Taken, VolumeError> {
    let run =
        getrandom::u32().map_err(|error| VolumeError(format!("cannot get a random number: {error}")))?;
    let part = Part::new(&resource.name, volume.minor, Kind::Job { job: job_id(job), run });
    prepare(volume.minor)?;

    // The device is opened under the lock, because a snapshot that is not in use may be deleted.
    let _lock = store::lock()?;
    let device = take(&*store::at(&resource.pool), resource, &part)?;
    let in_use = File::open(&device).map_err(VolumeError::io(device.display()))?;

    let options = match volume.file_system {
        FileSystem::Ext4 => "ro",
        FileSystem::Xfs => "ro,nouuid",
    };
    Ok(Taken { device, options: options.to_owned(), _in_use: in_use })
}

/// Returns the device of the operator's snapshot, for a restore.
pub(super) fn source(resource: &Resource, volume: &Volume) -> Result<PathBuf, VolumeError> {
    let Some(request) = volume.snapshot else {
        return Err(VolumeError("the volume has to be restored on the host of its snapshot".to_owned()));
    };
    let snapshot = Part::new(&resource.name, volume.minor, Kind::Snapshot(request));

    let _lock = store::lock()?;
    store::at(&resource.pool).snapshot_state(&snapshot)?.device.ok_or_else(|| {
        let id = format!("{}/{}", resource.name.service, volume.name);
        VolumeError(format!(
            "the snapshot is lost; cancel the restore with 'musterctl volume snapshot {id} --remove'"
        ))
    })
}

/// Deletes the snapshots of a job, except those of runs that are still in progress.
pub(super) fn remove_for_job(pool: &str, job: &ServiceName) -> Result<(), VolumeError> {
    let _lock = store::lock_within(CLEAN_UP_WAIT)?;
    let store = store::at(pool);
    let entries = store.list()?;

    for part in store::parts(&entries) {
        if matches!(part.kind, Kind::Job { job: id, .. } if id == job_id(job)) {
            delete_unused(&*store, &part)?;
        }
    }
    Ok(())
}

/// A snapshot that is kept until the state no longer requests it.
struct Lasting {
    part: Part,
    request: Revision,
    /// Whether it keeps the differences that a comparison has found (V13). Otherwise it is the operator's.
    keeps_differences: bool,
}

impl Lasting {
    /// The part whose note has the reason for a failure.
    fn noted(&self) -> Part {
        self.part.sibling(if self.keeps_differences { Kind::Data } else { Kind::Meta })
    }

    fn failure(&self, cause: &str) -> VolumeError {
        VolumeError(if self.keeps_differences { cause.to_owned() } else { format!("{cause}; {AGAIN}") })
    }
}

/// Deletes the snapshots of a volume that are no longer needed, and takes the requested ones. Returns the reports on the
/// operator's snapshot and on that of V13.
pub(super) fn maintain(
    store: &dyn Store,
    resource: &Resource,
    volume: &Volume,
) -> [Option<SnapshotReport>; 2] {
    let data = Part::new(&resource.name, volume.minor, Kind::Data);
    let part_for = |request| data.sibling(Kind::Snapshot(request));
    let wanted = [
        volume.snapshot.map(|request| Lasting { part: part_for(request), request, keeps_differences: false }),
        resource.kept.map(|request| Lasting { part: part_for(request), request, keeps_differences: true }),
    ];

    let entries = store.list().unwrap_or_default();
    for part in store::parts(&entries) {
        let is_of_volume = part.is_snapshot() && part.sibling(Kind::Data) == data;
        let is_wanted = wanted.iter().flatten().any(|snapshot| snapshot.part == part);
        if is_of_volume && !is_wanted {
            // The next run tries again.
            let _failed = store::lock().and_then(|_lock| delete_unused(store, &part));
        }
    }

    wanted.map(|snapshot| {
        let snapshot = snapshot?;
        let exists = entries.contains_key(&snapshot.part.to_string());
        let taken = if exists { Ok(()) } else { take_once(store, resource, &snapshot) };
        let device = taken.and_then(|()| device_of(store, &snapshot));
        let result = device.map(|path| path.display().to_string()).map_err(message);
        Some(SnapshotReport { request: snapshot.request, result })
    })
}

fn delete_unused(store: &dyn Store, snapshot: &Part) -> Result<(), VolumeError> {
    if store.snapshot_state(snapshot).is_ok_and(|state| state.is_open) {
        Ok(())
    } else {
        store.delete(snapshot)
    }
}

/// Returns the device of a snapshot. One that has missed a write is deleted, so that no reboot activates it again.
fn device_of(store: &dyn Store, snapshot: &Lasting) -> Result<PathBuf, VolumeError> {
    let _lock = store::lock()?;
    if let Some(device) = store.snapshot_state(&snapshot.part)?.device {
        return Ok(device);
    }

    let lost = snapshot.failure("the snapshot has run out of space or was deactivated");
    record_failure(store, snapshot, &lost)?;
    delete_unused(store, &snapshot.part)?;
    Err(lost)
}

/// Takes a snapshot. A later attempt would have other content than requested, so a failure is final.
fn take_once(store: &dyn Store, resource: &Resource, snapshot: &Lasting) -> Result<(), VolumeError> {
    let note = store.note(&snapshot.noted())?;
    let prefix = format!("{} ", snapshot.request);
    if let Some(why) = note.as_deref().and_then(|note| note.strip_prefix(&prefix)) {
        return Err(VolumeError(why.to_owned()));
    }

    let minors: Vec<u32> = resource.volumes.iter().map(|volume| volume.minor).collect();
    let prepared = if snapshot.keeps_differences && record::kernel()?.out_of_sync_bytes(&minors) == 0 {
        Err(snapshot.failure("the copies were resynchronised before the snapshot could be taken"))
    } else {
        prepare(snapshot.part.minor)
    };

    // The note precedes the snapshot, so that an attempt that is interrupted is final too.
    let _lock = store::lock()?;
    record_failure(store, snapshot, &snapshot.failure("the snapshot was interrupted or deleted"))?;

    let Err(error) = prepared.and_then(|()| take(store, resource, &snapshot.part)) else { return Ok(()) };
    record_failure(store, snapshot, &error)?;
    Err(error)
}

/// Stores the reason that is reported whenever the snapshot of this request does not exist.
fn record_failure(store: &dyn Store, snapshot: &Lasting, why: &VolumeError) -> Result<(), VolumeError> {
    store.set_note(&snapshot.noted(), &format!("{} {}", snapshot.request, message(why.clone())))
}

/// Checks that the copy is complete, and writes out the cache of its file system if it is mounted on this host.
fn prepare(minor: u32) -> Result<(), VolumeError> {
    let status = std::fs::read_to_string("/proc/drbd").unwrap_or_default();
    let start = format!("{minor}:");
    let line = status.lines().find(|line| line.trim_start().starts_with(&start)).unwrap_or_default();
    if !line.contains(" ds:UpToDate/") {
        let why = "the copy on this host is not attached or not up to date; try again when 'musterctl volume list' \
                   shows it as current";
        return Err(VolumeError(why.to_owned()));
    }

    // The last field starts with 's' while I/O is suspended, when a flush would block.
    let is_running = line.split_whitespace().last().is_some_and(|flags| flags.starts_with('r'));
    if line.contains(" ro:Primary/") && is_running {
        // Data that was synced is in the snapshot even if this fails.
        let _failed = tool::run("blockdev", ["--flushbufs", &format!("/dev/drbd{minor}")]);
    }
    Ok(())
}

/// Takes a snapshot with enough space to overwrite the whole volume, or else with half of the pool's free space.
fn take(store: &dyn Store, resource: &Resource, snapshot: &Part) -> Result<PathBuf, VolumeError> {
    let origin = snapshot.sibling(Kind::Data).to_string();
    let size = store.list()?.get(&origin).map_or(0, |extent| extent.reserved);
    let free = store.free_bytes()?;
    let for_whole_volume = size + size / TABLE_DIVISOR + SIZE_STEP;
    let bytes = for_whole_volume.min(free / 2) / SIZE_STEP * SIZE_STEP;

    if bytes < MIN_BYTES {
        return Err(VolumeError(format!(
            "the pool {} has {} MiB available, and a snapshot needs {} MiB; add space",
            resource.pool,
            free >> 20,
            (2 * MIN_BYTES) >> 20
        )));
    }
    store.take_snapshot(snapshot, bytes)
}
