//! The data directory, and the record beside it that says whose data it is (P7).
//!
//! ```text
//!   DATA                  the database
//!   DATA.muster/          the record, unfinished copies, and the backend's own files
//!   DATA.old-TIME         data of this service that was replaced or rewound; deleted only by keep_old_data
//!   DATA.lost-TIME        the same, if it may have writes whose loss an operator has accepted; never deleted automatically
//!   DATA.foreign-TIME     other data that an operator had replaced; never deleted
//!   DATA.set-ID/          the result of a restore, or the data that it has replaced; see `parked`
//! ```
//!
//! [`super::external`] has the parts of each of these that lie outside the data directory.

mod deletion;
mod install;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use muster_base::clock;
use muster_core::promotion::notes::Notes;
use muster_core::promotion::{Data, Directive, FormerRole};
use muster_guard::atomic_file::{self, Durability, Readers};
use serde::{Deserialize, Serialize};

pub(crate) use self::deletion::delete_all;
use super::backend::Error;
use super::external::{External, Locks};
use super::log_line;

pub(super) const RECORD: &str = "instance.json";
pub(super) const INCOMING: &str = "incoming";
/// The kinds of this service's data that is set aside.
const OLD: &str = "old";
const LOST: &str = "lost";
/// The fewest digits of the time, in milliseconds, in the name of a directory with old data.
const TIME_DIGITS: usize = 13;

/// The inode and creation time of a file.
pub(super) type Anchor = (u64, Option<Duration>);

/// The directory for Muster's own files that belongs to a data directory.
#[must_use]
pub fn state_dir(data: &Path) -> PathBuf {
    sibling(data, "muster")
}

pub(super) fn sibling(data: &Path, suffix: &str) -> PathBuf {
    PathBuf::from(format!("{}.{suffix}", data.display()))
}

/// Replaces a file atomically and durably.
///
/// # Errors
/// If it cannot be written.
pub fn write_durably(path: &Path, content: &[u8]) -> Result<(), Error> {
    atomic_file::replace(path, &sibling(path, "tmp"), content, Readers::Umask, Durability::Full)
        .map_err(|error| Error::io("write", path)(error.source))
}

pub(super) fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    atomic_file::rename(from, to).map_err(|error| error.source)
}

pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    atomic_file::sync_directory(path).map_err(|error| error.source)
}

pub(super) fn read_anchor(path: &Path) -> Option<Anchor> {
    let metadata = fs::metadata(path).ok()?;
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Some((metadata.ino(), created))
}

/// A random number other than 0.
pub(super) fn random() -> Result<u64, Error> {
    getrandom::u64()
        .map(|number| number.max(1))
        .map_err(|error| Error::Fatal(format!("no random numbers: {error}")))
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    set: String,
    copy: u64,
    is_partial: bool,
    /// The inode and creation time of the backend's anchor file.
    anchor: Option<Anchor>,
    /// The backend's identity of the database.
    identity: Option<String>,
    #[serde(default)]
    notes: Notes,
}

/// The record of a data directory that this instance does not use.
pub(super) struct Owner {
    /// The ID of its set.
    pub set: String,
    pub is_partial: bool,
    /// Whether a runner has started a server on it.
    pub was_started: bool,
}

/// Reads the record of a data directory, and changes nothing.
pub(super) fn owner(data: &Path) -> Result<Option<Owner>, Error> {
    let path = state_dir(data).join(RECORD);
    let json = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result.map_err(Error::io("read", &path))?,
    };

    let Record { set, is_partial, notes, .. } =
        serde_json::from_slice(&json).map_err(io::Error::from).map_err(Error::io("read", &path))?;
    Ok(Some(Owner { set, is_partial, was_started: notes.is_standby || notes.led.is_some() }))
}

/// The data directory of one instance.
pub(super) struct DataDir {
    path: PathBuf,
    anchor: PathBuf,
    keep: Option<u32>,
    record: Record,
    data: Data,
    /// The data is an unfinished copy or rewind. The data that preceded it has already been kept.
    is_disposable: bool,
    /// The kind in the name of the next directory into which this service's data is set aside.
    aside_kind: &'static str,
    /// The last role of data that another set has left.
    former_role: Option<FormerRole>,
    external: External,
    locks: Locks,
}

impl DataDir {
    /// Examines the directory. `identity` is that of the database in it.
    pub fn open(
        path: &Path,
        anchor: &str,
        set: &str,
        identity: Option<&str>,
        keep: Option<u32>,
    ) -> Result<Self, Error> {
        let state = state_dir(path);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&state).map_err(|error| {
            let remedy = "the task's user must own the parent of the data directory";
            Error::Failed(format!("cannot create {}: {error}; {remedy}", state.display()))
        })?;
        let stored = match fs::read(state.join(RECORD)) {
            Ok(bytes) => serde_json::from_slice::<Record>(&bytes).ok(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(Error::io("read", &state.join(RECORD))(error)),
        };

        let record = Record { set: set.to_owned(), copy: random()?, ..Record::default() };
        let mut this = Self {
            path: path.to_owned(),
            anchor: path.join(anchor),
            keep,
            record,
            data: Data::Empty,
            is_disposable: false,
            aside_kind: OLD,
            former_role: None,
            external: External::default(),
            locks: Locks::default(),
        };

        this.check_movable()?;
        if !is_empty(path).map_err(Error::io("read", path))? {
            this.identify(stored, set, identity)?;
        }
        Ok(this)
    }

    /// Decides whose data a directory with contents has. It is foreign unless the stored record or the journal proves otherwise.
    fn identify(&mut self, stored: Option<Record>, set: &str, identity: Option<&str>) -> Result<(), Error> {
        self.data = Data::Foreign;

        let of_database =
            stored.filter(|stored| identity.is_some() && stored.identity.as_deref() == identity);
        self.former_role = of_database.as_ref().and_then(|stored| stored.notes.former_role());
        let of_set = of_database.filter(|stored| stored.set == set);
        if let Some(stored) = &of_set {
            self.record.notes = stored.notes.for_new_data();
        }

        // The previous run has ended between `install` and `claim`.
        if self.is_unclaimed()? {
            return self.claim(identity.map(str::to_owned), true);
        }

        let Some(stored) = of_set else { return Ok(()) };
        let is_untouched = stored.anchor.is_some() && stored.anchor == self.read_anchor();
        if is_untouched {
            self.data = if stored.is_partial { Data::Partial } else { Data::Present };
            self.is_disposable = stored.is_partial;
            self.record = stored;
            return Ok(());
        }

        // P7: the data may be older than its record, so it gets a new copy number.
        log_line(format_args!(
            "{} was restored or moved; it does not count in elections until it has caught up",
            self.path.display()
        ));
        self.claim_with(stored.notes.for_restored_data(), stored.identity, false)
    }

    /// Old data is set aside by renaming the directory.
    fn check_movable(&self) -> Result<(), Error> {
        let Ok(own) = fs::symlink_metadata(&self.path) else { return Ok(()) };
        let Ok(state) = fs::metadata(state_dir(&self.path)) else { return Ok(()) };

        let problem = if !own.is_dir() {
            "is a file or a symbolic link; use the path of the directory itself"
        } else if own.dev() != state.dev() {
            "is a mount point; use a subdirectory of it"
        } else {
            return Ok(());
        };
        Err(Error::Failed(format!("the data directory {} {problem}", self.path.display())))
    }

    /// The copy number, and the kind of data.
    pub fn state(&self) -> (u64, Data) {
        (self.record.copy, self.data)
    }

    /// The last role of the data, while it is foreign.
    pub fn former_role(&self) -> Option<FormerRole> {
        if self.data == Data::Foreign { self.former_role } else { None }
    }

    fn read_anchor(&self) -> Option<Anchor> {
        read_anchor(&self.anchor)
    }

    /// Checks that no restore has replaced the set since the directory was examined. Only the next run can exchange the data.
    pub fn check_set(&self, directive: &Directive) -> Result<(), Error> {
        if directive.directories.is_some() && directive.set != self.record.set {
            return Err(Error::Fatal("a restore has replaced the data of this service".to_owned()));
        }
        Ok(())
    }

    /// Checks that the data has not been removed or replaced under the running server.
    pub fn verify(&self) -> Result<(), Error> {
        if self.data == Data::Present && self.record.anchor != self.read_anchor() {
            return Err(Error::Fatal(format!("{} was removed or replaced", self.anchor.display())));
        }
        self.locks.verify()
    }

    fn store(&mut self, record: Record) -> Result<(), Error> {
        let json = serde_json::to_vec(&record).map_err(|error| Error::Fatal(error.to_string()))?;
        write_durably(&state_dir(&self.path).join(RECORD), &json)?;

        self.data = if record.is_partial { Data::Partial } else { Data::Present };
        self.record = record;
        Ok(())
    }

    /// Records the present contents as a new copy of this service's data.
    pub fn claim(&mut self, identity: Option<String>, is_partial: bool) -> Result<(), Error> {
        self.claim_with(self.record.notes.for_new_data(), identity, is_partial)
    }

    fn claim_with(&mut self, notes: Notes, identity: Option<String>, is_partial: bool) -> Result<(), Error> {
        let set = self.record.set.clone();
        let anchor = self.read_anchor();
        self.store(Record { set, copy: random()?, is_partial, anchor, identity, notes })?;
        self.is_disposable = is_partial;
        self.clear_journal()
    }

    /// Gives the data a new copy number, because its disk has returned to an earlier time.
    pub fn renumber(&mut self) -> Result<(), Error> {
        // An operator would prefer a former primary, but this one lacks its latest writes.
        let notes = Notes { led: None, ..self.record.notes.clone() };
        self.store(Record { copy: random()?, notes, ..self.record.clone() })
    }

    pub fn notes(&self) -> &Notes {
        &self.record.notes
    }

    /// Changes the notes durably. Without data of this service, they are stored with the next copy.
    pub fn note(&mut self, edit: impl FnOnce(&mut Notes)) -> Result<(), Error> {
        let mut record = self.record.clone();
        edit(&mut record.notes);

        if record != self.record && matches!(self.data, Data::Present | Data::Partial) {
            return self.store(record);
        }
        self.record = record;
        Ok(())
    }

    /// Records that a partial copy is consistent.
    pub fn complete(&mut self) -> Result<(), Error> {
        self.is_disposable = false;
        self.store(Record { is_partial: false, anchor: self.read_anchor(), ..self.record.clone() })
    }

    /// Chooses a name for data that is set aside, and records that this set has created it.
    fn old_name(&self, kind: &str) -> Result<PathBuf, Error> {
        let path = sibling(&self.path, &format!("{kind}-{}", clock::wall_now().0));
        write_durably(&self.marker(&path), self.record.set.as_bytes())?;
        Ok(path)
    }

    /// Says whether the present data may have writes whose loss an operator has accepted, before it is replaced or rewound.
    pub fn consider_accepted_loss(&mut self, directive: &Directive) {
        self.aside_kind = if self.record.notes.may_have_lost_writes(directive) { LOST } else { OLD };
    }

    /// The file that names the set which created a directory with old data.
    fn marker(&self, old: &Path) -> PathBuf {
        state_dir(&self.path).join(old.extension().unwrap_or_default())
    }

    /// The directories with old data of this service, oldest first.
    pub fn old_directories(&self) -> Vec<PathBuf> {
        let Some(parent) = self.path.parent() else { return Vec::new() };
        let Ok(entries) = fs::read_dir(parent) else { return Vec::new() };

        let mut by_time = BTreeMap::new();
        for entry in entries.flatten() {
            let path = entry.path();
            let Some(time) = self.time_in_old_name(&path) else { continue };
            // An operator's directory may have such a name too.
            let is_own = fs::read_to_string(self.marker(&path)).is_ok_and(|set| set == self.record.set);
            if is_own {
                by_time.insert(time, path);
            }
        }
        by_time.into_values().collect()
    }

    /// The time in a path of the form `DATA.old-TIME`.
    fn time_in_old_name(&self, path: &Path) -> Option<u64> {
        let prefix = format!("{}.{OLD}-", self.path.display());
        let digits = path.to_str()?.strip_prefix(&prefix)?;
        if digits.len() < TIME_DIGITS {
            return None;
        }
        digits.parse().ok()
    }

    /// Deletes the oldest directories beyond `keep_old_data`, leaving room for `coming` more.
    pub async fn prune(&self, coming: usize) -> Result<(), Error> {
        let Some(keep) = self.keep else { return Ok(()) };
        let old = self.old_directories();
        let excess = (old.len() + coming).saturating_sub(keep as usize);

        for path in old.iter().take(excess) {
            log_line(format_args!("removing {} (keep_old_data = {keep})", path.display()));
            self.external.remove_aside(path).await?;
            remove(path).await?;
            fs::remove_file(self.marker(path)).map_err(Error::io("remove", &self.marker(path)))?;
        }
        Ok(())
    }
}

pub(super) fn is_empty(path: &Path) -> io::Result<bool> {
    match fs::read_dir(path) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

pub(crate) async fn remove(path: &Path) -> Result<(), Error> {
    match tokio::fs::remove_dir_all(path).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io("remove", path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANCHOR: &str = "control";

    fn open(path: &Path, set: &str, keep: Option<u32>) -> DataDir {
        let identity = fs::read_to_string(path.join(ANCHOR)).ok();
        DataDir::open(path, ANCHOR, set, identity.as_deref(), keep).unwrap()
    }

    async fn fill(dir: &mut DataDir, identity: &str) {
        fs::write(dir.incoming().await.unwrap().join(ANCHOR), identity).unwrap();
        dir.install().await.unwrap();
        dir.claim(Some(identity.to_owned()), false).unwrap();
    }

    #[tokio::test]
    async fn only_untouched_data_keeps_its_copy_number() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("db");
        let mut dir = open(&path, "a", None);
        assert_eq!(dir.state().1, Data::Empty);
        fill(&mut dir, "one").await;
        assert_eq!(open(&path, "a", None).state(), dir.state());
        assert_eq!(open(&path, "b", None).state().1, Data::Foreign);

        fs::write(root.path().join("restored"), "one").unwrap();
        fs::rename(root.path().join("restored"), path.join(ANCHOR)).unwrap();
        assert!(matches!(dir.verify(), Err(Error::Fatal(_))));
        let (copy, data) = open(&path, "a", None).state();
        assert!(data == Data::Present && copy != dir.state().0);

        fs::write(path.join(ANCHOR), "another database").unwrap();
        assert_eq!(open(&path, "a", None).state().1, Data::Foreign);
    }

    #[tokio::test]
    async fn notes_outlive_a_run_and_only_the_member_count_outlives_the_data() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("db");
        let mut dir = open(&path, "a", None);
        dir.note(|notes| notes.next_member = 4).unwrap();
        assert_eq!(dir.state().1, Data::Empty);
        fill(&mut dir, "one").await;
        dir.note(|notes| notes.doubt = Some("promoted by hand".to_owned())).unwrap();
        let mut dir = open(&path, "a", None);
        assert_eq!((dir.notes().next_member, dir.notes().doubt.is_some()), (4, true));
        fill(&mut dir, "one").await;
        assert_eq!(*open(&path, "a", None).notes(), Notes { next_member: 4, ..Notes::default() });
    }

    #[tokio::test]
    async fn a_copy_after_a_failed_rewind_keeps_the_diverged_data() {
        let root = tempfile::tempdir().unwrap();
        let mut dir = open(&root.path().join("db"), "a", Some(1));
        fill(&mut dir, "one").await;
        dir.keep_copy().await.unwrap();
        dir.claim(Some("one".to_owned()), true).unwrap();
        let diverged = dir.old_directories();
        dir.make_room().await.unwrap();
        fill(&mut dir, "one").await;
        assert_eq!((diverged.len(), dir.old_directories()), (1, diverged));
        dir.make_room().await.unwrap();
        assert!(dir.old_directories().is_empty(), "complete data takes its place");
    }

    #[tokio::test]
    async fn retention_never_deletes_foreign_data() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("db");
        fs::create_dir(&path).unwrap();
        fs::write(path.join("precious"), "x").unwrap();
        let mut dir = open(&path, "a", Some(0));
        fill(&mut dir, "one").await;
        fill(&mut dir, "one").await;
        let operators = root.path().join("db.old-20261226120000");
        fs::create_dir(&operators).unwrap();
        assert_eq!(dir.old_directories().len(), 1);
        dir.prune(0).await.unwrap();
        assert!(operators.exists());
        assert_eq!(dir.old_directories().len(), 0);
        let kept = fs::read_dir(root.path())
            .unwrap()
            .flatten()
            .filter(|entry| entry.path().join("precious").exists());
        assert_eq!(kept.count(), 1);
    }
}
