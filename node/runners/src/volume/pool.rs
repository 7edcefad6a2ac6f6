//! The storage of this host's copies: a directory of preallocated files, or an LVM volume group (decision 42).

mod copy;
mod directory;
mod loop_device;
mod lvm;
mod mapper;
pub(super) mod mark;
mod metadata;
pub(super) mod name;
mod requirements;
pub(super) mod store;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use muster_base::clock;
use muster_core::problem::MAX_MESSAGE_BYTES;
use muster_core::spec::volume::MAX_VOLUMES;
use muster_core::volume::SIZE_STEP;
use muster_core::volume::report::{MAX_UNKNOWN, Pool};

use self::name::{Kind, Part};
use self::store::Store;
use super::protocol::{Allocation, CopyName, Provision, Provisioned, Resource};
use super::{VolumeError, local, staging, tool};

/// The time after which [`provision`] stops zeroing logical volumes. Its next run continues.
const ZEROING_PER_RUN: Duration = Duration::from_secs(15);
/// Free space is reported with this precision, so that the report does not change with every write on the host.
const FREE_SPACE_BITS: u32 = 6;

/// The block devices of one volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Disks {
    /// The data. It may be larger than the agreed size, and the rest may not be zeroed yet.
    pub data: PathBuf,
    /// DRBD's external metadata.
    pub meta: PathBuf,
}

impl Disks {
    /// Returns the `--size` for `drbdsetup attach`.
    ///
    /// DRBD notices that its metadata has grown only once it is attached, so `resize` may have to add the rest. A size below the
    /// previous one would truncate the device; the agreed size can be that low after `muster recover`.
    pub(super) fn attach_size(&self, agreed_bytes: u64) -> Result<u64, VolumeError> {
        let recorded = metadata::read(&self.meta)?;
        Ok(agreed_bytes.min(recorded.capacity).max(recorded.device_bytes))
    }
}

/// Creates, grows and deletes copies, takes the snapshots of operators, and reports on the pool. It can be killed at any point.
pub(super) fn provision(request: &Provision) -> Provisioned {
    let host = requirements::check(&request.pool);
    let lacks_drbd = host.is_err() && nix::unistd::geteuid().is_root();
    let mut result = reconcile(request, &*store::at(&request.pool), host);
    if lacks_drbd {
        result.pool.lacks_drbd = true;
        result.pool.free_bytes = free_for_data(local::free_bytes(&request.pool));
    }
    result
}

/// Deletes a copy of either kind. Returns false if that is unfinished.
fn delete(store: &dyn Store, pool: &str, name: &CopyName, has_drbd: bool) -> Result<bool, VolumeError> {
    // A host without DRBD may lack the programs of its pool too, and then has no replicated copy.
    if has_drbd || store.list().is_ok() {
        copy::delete(store, name)?;
    }
    local::delete(pool, name)
}

/// Sets up the block devices of an existing volume, with their present sizes. It creates no storage.
pub(super) fn open(pool: &str, name: &CopyName, minor: u32) -> Result<Disks, VolumeError> {
    store::at(pool).open(&Part::new(name, minor, Kind::Data))
}

/// Releases the block devices of a volume that DRBD no longer uses. Its snapshots remain usable.
pub(super) fn close(pool: &str, name: &CopyName, minor: u32) -> Result<(), VolumeError> {
    store::at(pool).close(&Part::new(name, minor, Kind::Data))
}

/// `host` is the result of checking the host's modules and programs. Nothing is created if it is an error.
fn reconcile(request: &Provision, store: &dyn Store, host: Result<(), VolumeError>) -> Provisioned {
    let obstacle = host.clone().err().map(message);
    let usable = host.and_then(|()| store.check());
    // Deletions come first, because they free space.
    let unstaged = staging::discard(&request.pool, &request.discarded_staging);
    let deadline = clock::monotonic() + ZEROING_PER_RUN;
    let deletions: Vec<_> = request
        .discarded
        .iter()
        .map(|name| (name, delete(store, &request.pool, name, obstacle.is_none())))
        .collect();
    let allocate = |resource: &Resource| {
        if resource.is_local {
            return local::provide(resource);
        }
        let (volumes, error) = copy::provide(store, resource, &usable, deadline);
        Allocation {
            name: resource.name.clone(),
            volumes,
            error: error.map(message),
            obstacle: obstacle.clone(),
        }
    };
    let copies = request.copies.iter().map(allocate).collect();
    let free = usable.and_then(|()| store.free_bytes());
    let undeleted = deletions.iter().find_map(|(_, result)| result.clone().err()).or(unstaged.err());
    let unknown = unknown(request, store);
    let history = |name: &String| {
        let data = Part::parse(name).filter(|part| part.kind == Kind::Data && !part.is_temporary)?;
        metadata::history(&store.activate(&data.sibling(Kind::Meta)).ok()?, name.clone())
    };
    let pool = Pool {
        location: request.pool.clone(),
        endpoint: None,
        free_bytes: free.as_ref().map_or(0, |free| free_for_data(*free)),
        has_xfs: tool::find("mkfs.xfs").is_some(),
        sector_bytes: free.as_ref().ok().and_then(|_| store.sector_bytes()).unwrap_or(0),
        error: free.err().map(message),
        undeleted: undeleted.map(message),
        lacks_drbd: false,
        histories: unknown.iter().filter_map(history).collect(),
        unknown,
    };
    let deleted =
        deletions.into_iter().filter(|(_, result)| *result == Ok(true)).map(|(name, _)| name.clone());
    Provisioned { pool, copies, deleted: deleted.collect(), staged: staging::list(&request.pool) }
}

/// Returns the first entries with Muster's prefix that belong to no copy of the request.
fn unknown(request: &Provision, store: &dyn Store) -> Vec<String> {
    let copies = request.copies.iter().map(|resource| &resource.name);
    let known: Vec<&CopyName> = copies.chain(&request.retired).chain(&request.discarded).collect();
    let is_known =
        |name: &str| Part::parse(name).is_some_and(|part| known.iter().any(|copy| part.is_of(copy)));
    let mut names: Vec<String> = store.list().unwrap_or_default().into_keys().collect();
    names.retain(|name| !is_known(name));
    // Data comes first, because the cluster creates no empty volume beside it.
    names.sort_by_key(|name| Part::parse(name).is_none_or(|part| part.kind != Kind::Data));
    names.splice(..0, local::unknown(&request.pool, &known));
    names.truncate(MAX_UNKNOWN);
    names
}

/// Returns the total size of the volumes that fit into `free` bytes together with their metadata.
pub(super) fn free_for_data(free: u64) -> u64 {
    let rounding = SIZE_STEP * u64::try_from(MAX_VOLUMES).unwrap_or(0);
    let data = free.saturating_sub(metadata::bytes_for(free) + rounding);
    let dropped = (u64::BITS - data.leading_zeros()).saturating_sub(FREE_SPACE_BITS);
    data >> dropped << dropped
}

/// Returns the text of an error, shortened to fit into a report.
pub(super) fn message(VolumeError(mut text): VolumeError) -> String {
    while text.len() > MAX_MESSAGE_BYTES {
        text.pop();
    }
    text
}
