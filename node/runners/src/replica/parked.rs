//! The data of replica sets that are not in use: the result of a restore, or the data that it has replaced (B14, B15).
//!
//! ```text
//!   DATA.set-ID/data              the database
//!   DATA.set-ID/instance.json     its record, if an instance has used it
//!   DATA.set-ID/restored.json     the receipt of a restore job, which is written last
//!   DATA.set-ID/work/             the files of a running job
//!   DIR/pgsql_tmp.muster/set-ID/  its WAL and its tablespaces
//! ```
//!
//! Data is only renamed, so it keeps its anchor and its copy number (P7).

mod staging;
#[cfg(test)]
mod tests;
mod transfer;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_base::clock;
use muster_core::promotion::{Activity, Data, Directive, Report};
use muster_core::repository::DirectoryOrder;
use muster_core::time::Timestamp;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub(crate) use self::staging::Staging;
use self::transfer::Transfer;
use super::backend::{Backend, Error};
use super::data_dir::{self, Anchor, DataDir, RECORD, read_anchor, remove, state_dir};
use super::external::{self, External};
use super::log_line;
use super::postgres::lock_file;
use crate::task_clock::sleep;

/// Takes the place of a set's ID in a restore test.
pub(crate) const TEST: &str = "test";
/// Takes the place of a set's ID for a dump that waits for its upload.
pub(crate) const DUMP: &str = "dump";
const RECEIPT: &str = "restored.json";
/// The pause between two searches for data to delete.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3);

/// The proof that a directory holds the complete result of a restore job.
#[derive(Serialize, Deserialize)]
struct Receipt {
    set: String,
    /// That of the directory itself.
    anchor: Option<Anchor>,
    point: Timestamp,
}

impl Receipt {
    /// The receipt in `directory`, if it describes `data` and no instance has used that since.
    fn read(directory: &Path, data: &Path) -> Option<Self> {
        let json = fs::read(directory.join(RECEIPT)).ok()?;
        let receipt: Self = serde_json::from_slice(&json).ok()?;

        let describes_data = receipt.anchor == Some(read_anchor(data)?);
        if !describes_data || directory.join(RECORD).exists() {
            return None;
        }
        Some(receipt)
    }
}

/// The time of the data, if the restore for this set is complete.
fn restored_point(data: &Path, set: &str) -> Option<Timestamp> {
    let parked = Parked::of(data, set);
    Receipt::read(&parked.0, &parked.data()).map(|receipt| receipt.point)
}

/// Whether the data directory holds the result of a restore job that awaits its adoption.
pub(crate) fn is_restored(data: &Path) -> bool {
    Receipt::read(&state_dir(data), data).is_some()
}

fn exists(path: &Path) -> Result<bool, Error> {
    path.try_exists().map_err(Error::io("read", path))
}

/// The directory of one set.
#[derive(Debug, Serialize, Deserialize)]
struct Parked(PathBuf);

impl Parked {
    fn of(data: &Path, set: &str) -> Self {
        // The extension also names its entries in the other directories.
        Self(data_dir::sibling(data, &format!("set-{}", set.replace(['.', '/'], "_"))))
    }

    fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    fn was_used(&self) -> Result<bool, Error> {
        exists(&self.0.join(RECORD))
    }

    /// [`Error::Pending`] while a job or a deletion has the lock.
    fn lock(&self) -> Result<File, Error> {
        let file = File::open(&self.0).map_err(Error::io("open", &self.0))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(file),
            Err(error) => Err(Error::Pending(format!(
                "cannot lock {}: {error}; wait for the job that uses it",
                self.0.display()
            ))),
        }
    }

    /// The directory itself is removed last, so that an interrupted deletion is found again.
    async fn remove(&self, external: &External) -> Result<(), Error> {
        transfer::remove_records(&self.0)?;

        // A replay that was killed leaves this directory read-only.
        let _is_absent =
            fs::set_permissions(self.data().join("pg_tblspc"), fs::Permissions::from_mode(0o700));
        external.remove_aside(&self.0).await?;
        remove(&self.0).await
    }

    async fn delete(&self, external: &External) -> Result<(), Error> {
        if !exists(&self.0)? {
            return Ok(());
        }

        let _lock = self.lock()?;
        self.remove(external).await?;
        log_line(format_args!("removed {}", self.0.display()));
        Ok(())
    }
}

/// Puts the data of the directive's set into the data directory. It precedes [`DataDir::open`], and can be repeated.
pub(super) async fn exchange<B: Backend>(
    backend: &mut B,
    data: &Path,
    directive: &Directive,
) -> Result<(), Error> {
    let external = backend.external();
    let exchange = Exchange { data, anchor: B::ANCHOR, external: &external, directive };
    loop {
        // A step may have put another database into the data directory.
        let identity = backend.identity().await;
        if !exchange.advance(identity.as_deref()).await? {
            return Ok(());
        }
    }
}

struct Exchange<'a> {
    data: &'a Path,
    anchor: &'a str,
    external: &'a External,
    directive: &'a Directive,
}

impl Exchange<'_> {
    /// Takes one step, which depends only on the disk. Returns false if none remains. `identity` is that of the present data.
    async fn advance(&self, identity: Option<&str>) -> Result<bool, Error> {
        let Self { data, external, directive, .. } = *self;
        let set = &directive.set;

        // A transfer that has begun is completed, whatever the directive says.
        if let Some(transfer) = Transfer::read(data)? {
            let _locks = external.lock(&state_dir(data))?;
            lock_file::release(data).await?;
            transfer.advance(data, external)?;
            return Ok(true);
        }

        let Some(order) = &directive.directories else { return Ok(false) };
        let (mut present, owner) = self.examine(identity).await?;
        if owner.as_ref() == Some(set) {
            return Ok(false);
        }

        let wanted = Parked::of(data, set);
        let is_parked = wanted.was_used()? && exists(&wanted.data())?;
        let is_ready = is_parked || (order.adopts_restored && restored_point(data, set).is_some());
        if order.adopts_restored && !is_ready {
            return Err(Error::Failed(format!(
                "the restored data in {} is missing; mount its file system, or run 'musterctl service restore' with --rollback",
                wanted.0.display()
            )));
        }

        // The present data is parked if the order names its set, unless used data of that set is parked already.
        if let Some(owner) = owner
            && (order.kept.as_ref() == Some(&owner) || order.discarded.contains(&owner))
        {
            let parked = Parked::of(data, &owner);
            if !parked.was_used()? {
                lock_file::release(data).await?;
                parked.delete(external).await.map_err(|error| Error::Failed(error.to_string()))?;
                Transfer::Park(parked).begin(data)?;
                return Ok(true);
            }
        }

        if !is_ready {
            return Ok(false);
        }

        // `Transfer::Unpark` needs an empty data directory without records.
        lock_file::release(data).await?;
        present.set_aside_as_foreign().await?;
        if let Some(version) = external::major_version(&wanted.data()) {
            external.set_aside_foreign(version, clock::wall_now().0)?;
        }
        transfer::remove_records(&state_dir(data))?;
        Transfer::Unpark(wanted).begin(data)?;
        Ok(true)
    }

    /// Opens the present data, which also ends an interrupted copy. Returns it with the set that is proven to own it.
    async fn examine(&self, identity: Option<&str>) -> Result<(DataDir, Option<String>), Error> {
        // `DataDir::open` reports a record that cannot be read.
        let recorded = data_dir::owner(self.data).ok().flatten().map(|owner| owner.set);
        let set = recorded.unwrap_or_else(|| self.directive.set.clone());
        let mut present = DataDir::open(self.data, self.anchor, &set, identity, None)?;

        let (_, data) = present.state();
        let owner = match data {
            Data::Present | Data::Partial => Some(set),
            Data::Foreign => Receipt::read(&state_dir(self.data), self.data).map(|receipt| receipt.set),
            Data::Empty | Data::Unknown => None,
        };

        present.attach(self.external.clone(), None).await?;
        Ok((present, owner))
    }
}

/// Deletes discarded data, and the files of jobs that were killed, until the runner exits.
pub(super) async fn sweep(
    data: PathBuf,
    external: External,
    directives: watch::Receiver<Option<Directive>>,
    reports: watch::Receiver<Report>,
) {
    let mut reported = Vec::new();
    loop {
        sleep(SWEEP_INTERVAL).await;
        let sets = directives.borrow().as_ref().map(|directive| disposable(directive, &reports.borrow()));

        let data = data.clone();
        let external = external.clone();
        let runtime = tokio::runtime::Handle::current();
        // The worker thread must serve the agent while the disk hangs.
        let work = move || runtime.block_on(delete_all(&data, &external, &sets.unwrap_or_default()));
        let failures = tokio::task::spawn_blocking(work).await.unwrap_or_default();

        for failure in &failures {
            if !reported.contains(failure) {
                log_line(failure);
            }
        }
        reported = failures;
    }
}

/// The sets whose directories may be deleted now. Discarded data stays until the instance has a complete copy of its own set.
fn disposable(directive: &Directive, own: &Report) -> Vec<String> {
    let is_replicated =
        own.data == Data::Present && matches!(own.activity, Activity::Primary | Activity::Streaming);
    let mut sets = vec![TEST.to_owned(), DUMP.to_owned()];

    if let Some(DirectoryOrder { kept, discarded, .. }) = &directive.directories
        && is_replicated
    {
        let is_unused = |set: &&String| kept.as_ref() != Some(*set) && **set != directive.set;
        sets.extend(discarded.iter().filter(is_unused).cloned());
    }
    sets
}

/// Returns the failures.
async fn delete_all(data: &Path, external: &External, sets: &[String]) -> Vec<String> {
    let mut failures = Vec::new();
    for set in sets {
        if let Err(Error::Failed(failure)) = Parked::of(data, set).delete(external).await {
            failures.push(failure);
        }
    }
    failures
}
