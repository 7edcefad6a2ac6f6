//! The directories of a PostgreSQL instance outside its data directory: the one for the WAL, and those of tablespaces.
//!
//! ```text
//!   DIR/                    never created, renamed or removed by Muster, so it can be a mount point
//!   DIR/PG_15_wal           the target of DATA/pg_wal
//!   DIR/PG_15_202209061     a tablespace; DATA/pg_tblspc/OID points to DIR
//!   DIR/pgsql_tmp.muster/   the lock, unfinished copies, and the parts of DATA.old-TIME and DATA.foreign-TIME
//! ```
//!
//! An entry belongs to the data directory that links to it. Each major version has its own entries.

mod links;
mod mounts;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use muster_core::spec::driver::postgres::Directories;
use rustix::fs::{FlockOperation, flock};

pub(super) use links::{Link, entries, major_version, tablespace_links, wal_entry};

use super::backend::Error;
use super::data_dir::{INCOMING, is_empty, remove, rename_durably, sync_directory};
use super::log_line;

/// `pg_rewind` copies everything in a tablespace's directory, except names with PostgreSQL's prefix for temporary files.
const WORK: &str = "pgsql_tmp.muster";
const LOCK: &str = "lock";

/// The declared directories. Other databases have none.
#[derive(Clone, Debug, Default)]
pub struct External {
    /// The directory for the WAL.
    pub(super) wal: Option<PathBuf>,
    /// The locations that tablespaces may have.
    pub(super) tablespaces: Vec<PathBuf>,
}

/// Excludes other instances from the directories, and keeps their file systems busy.
#[derive(Default)]
pub(super) struct Locks(Vec<(PathBuf, File, (u64, u64))>);

impl Drop for Locks {
    /// A child that another thread is starting shares the files until it executes its program, and would keep the locks.
    fn drop(&mut self) {
        for (_, file, _) in &self.0 {
            let _closed_next = flock(file, FlockOperation::Unlock);
        }
    }
}

impl Locks {
    /// Checks that no directory was unmounted or replaced.
    pub fn verify(&self) -> Result<(), Error> {
        for (directory, _, id) in &self.0 {
            if !fs::metadata(work(directory).join(LOCK)).is_ok_and(|now| (now.dev(), now.ino()) == *id) {
                return Err(Error::Fatal(format!(
                    "{} was unmounted, emptied or replaced",
                    directory.display()
                )));
            }
        }
        Ok(())
    }
}

/// Muster's own subdirectory.
pub(super) fn work(directory: &Path) -> PathBuf {
    directory.join(WORK)
}

/// The place for the entries of new data.
pub(super) fn incoming(directory: &Path) -> PathBuf {
    work(directory).join(INCOMING)
}

/// The place for the entries of `DATA.old-TIME` or `DATA.foreign-TIME`.
pub(super) fn aside(directory: &Path, old: &Path) -> PathBuf {
    work(directory).join(old.extension().unwrap_or_default())
}

/// Creates a private directory durably, unless it exists.
pub(super) fn create(path: &Path) -> Result<(), Error> {
    let created = match fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        Ok(()) | Err(_) => path.parent().map_or(Ok(()), sync_directory),
    };
    created.map_err(Error::io("create", path))
}

/// Moves an entry to another directory of its file system.
pub(super) fn move_entry(name: &OsStr, from: &Path, to: &Path) -> Result<(), Error> {
    let source = from.join(name);
    let moved = rename_durably(&source, &to.join(name)).and_then(|()| sync_directory(from));
    moved.map_err(Error::io("move", &source))
}

impl External {
    pub(super) fn new(directories: &Directories) -> Self {
        Self {
            wal: directories.wal.as_ref().map(PathBuf::from),
            tablespaces: directories.tablespaces.iter().map(PathBuf::from).collect(),
        }
    }

    pub(super) fn directories(&self) -> impl Iterator<Item = &Path> {
        self.wal.iter().chain(&self.tablespaces).map(PathBuf::as_path)
    }

    /// Checks that every directory is mounted and belongs to the user, and creates [`work`] in it. `state` is the state directory.
    pub(super) fn prepare(&self, state: &Path) -> Result<(), Error> {
        if self.directories().next().is_some() {
            mounts::check(self, state)?;
        }
        self.directories().try_for_each(|directory| create(&work(directory)))
    }

    /// Prepares every directory, and locks it.
    pub(super) fn lock(&self, state: &Path) -> Result<Locks, Error> {
        let mut locks = Locks::default();
        self.prepare(state)?;
        for directory in self.directories() {
            let path = work(directory).join(LOCK);
            let file =
                File::options().append(true).create(true).open(&path).map_err(Error::io("create", &path))?;
            flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|error| {
                Error::Failed(format!(
                    "cannot lock {} ({error}), so another instance uses it; give each instance its own directories",
                    directory.display()
                ))
            })?;
            let metadata = file.metadata().map_err(Error::io("read", &path))?;
            locks.0.push((directory.to_owned(), file, (metadata.dev(), metadata.ino())));
        }
        self.tablespaces.iter().for_each(|directory| take_lost_and_found(directory));
        Ok(locks)
    }

    /// The entries of a major version, each with its directory.
    fn entries_of(&self, version: u32) -> Result<Vec<(&Path, std::ffi::OsString)>, Error> {
        let mut all = Vec::new();
        for directory in self.directories() {
            all.extend(entries(directory, version)?.into_iter().map(|name| (directory, name)));
        }
        Ok(all)
    }

    /// Whether a directory has files of this major version.
    pub(super) fn is_used_by(&self, version: u32) -> Result<bool, Error> {
        let has_files = |(directory, name): &(&Path, _)| !is_empty(&directory.join(name)).unwrap_or(false);
        Ok(self.entries_of(version)?.iter().any(has_files))
    }

    /// Deletes the WAL and the tablespaces of a major version.
    ///
    /// # Errors
    /// If they cannot be removed.
    pub async fn remove_version(&self, version: u32) -> Result<(), Error> {
        for (directory, name) in self.entries_of(version)? {
            remove(&directory.join(name)).await?;
        }
        Ok(())
    }

    /// Sets aside the entries of a major version to which no data directory of this instance links. They are never deleted.
    pub(super) fn set_aside_foreign(&self, version: u32, time: u64) -> Result<(), Error> {
        for (directory, name) in self.entries_of(version)? {
            if fs::remove_dir(directory.join(&name)).is_err() {
                let kept = work(directory).join(format!("foreign-{time}"));
                create(&kept)?;
                move_entry(&name, directory, &kept)?;
                log_line(format_args!("the previous {} is kept in {}", name.display(), kept.display()));
            }
        }
        Ok(())
    }

    /// Makes the entries of a data directory that was renamed to `old` follow it. It can be repeated after a crash.
    pub(super) fn set_aside(&self, old: &Path) -> Result<(), Error> {
        for link in self.links(old, Path::to_owned)? {
            let kept = aside(&link.directory, old);
            create(&kept)?;
            link.entries.iter().try_for_each(|name| move_entry(name, &link.directory, &kept))?;
            link.point_to(&kept)?;
        }
        Ok(())
    }

    /// Deletes the entries that belong to `DATA.old-TIME`.
    pub(super) async fn remove_aside(&self, old: &Path) -> Result<(), Error> {
        for directory in self.directories() {
            remove(&aside(directory, old)).await?;
        }
        Ok(())
    }

    /// Deletes the entries of unfinished data.
    pub(super) async fn discard_incoming(&self) -> Result<(), Error> {
        for directory in self.directories() {
            remove(&incoming(directory)).await?;
        }
        Ok(())
    }

    /// Provides an empty place for new entries in every directory.
    pub(super) async fn prepare_incoming(&self) -> Result<(), Error> {
        self.discard_incoming().await?;
        self.directories().try_for_each(|directory| create(&incoming(directory)))
    }
}

/// `pg_rewind` fails if the primary cannot list every subdirectory of a tablespace. An empty `lost+found` that belongs to root is
/// therefore replaced with one that belongs to the user.
fn take_lost_and_found(directory: &Path) {
    let path = directory.join("lost+found");
    if fs::read_dir(&path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
        && let Err(error) =
            fs::remove_dir(&path).map_err(Error::io("replace", &path)).and_then(|()| create(&path))
    {
        log_line(format_args!(
            "{error}; standbys are copied instead of rewound while this instance is the primary"
        ));
    }
}
