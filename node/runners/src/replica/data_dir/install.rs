//! Replaces the data, and keeps the previous data.
//!
//! With a WAL directory or tablespaces, that takes renames on several file systems. A journal names the operation in progress, so
//! that the next run can finish or undo it. The rename of the data directory itself decides which.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_base::clock;
use muster_core::promotion::Data;
use serde::{Deserialize, Serialize};

use super::{
    Anchor, DataDir, INCOMING, OLD, is_empty, read_anchor, remove, rename_durably, state_dir, sync_directory,
    write_durably,
};
use crate::replica::backend::Error;
use crate::replica::external::{self, External};
use crate::replica::{log_line, process};

const JOURNAL: &str = "journal.json";
/// Free space that must remain after a copy of the old data was made, for the WAL that follows.
const SPARE_BYTES: u64 = 64 << 20;
/// The longest time for a local copy of the data.
const COPY_TIME: Duration = Duration::from_secs(24 * 3600);

/// An operation that may be unfinished.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Journal {
    /// The data directory is renamed to this path, and its entries follow.
    SettingAside(PathBuf),
    /// Copies of the entries are put in place, and then a copy of the data directory gets this path.
    Keeping(PathBuf),
    /// New entries are put in place, and then the data directory with this anchor is, and is claimed.
    Installing { anchor: Option<Anchor>, entries: Vec<PathBuf> },
}

impl DataDir {
    /// Takes the directories outside the data directory. `version` is the major version of the programs.
    pub async fn attach(&mut self, external: External, version: Option<u32>) -> Result<(), Error> {
        self.locks = external.lock(&state_dir(&self.path))?;
        self.external = external;
        self.recover().await?;

        // The file system of the data directory may be missing.
        if self.data == Data::Empty
            && let Some(version) = version
            && self.external.is_used_by(version)?
        {
            self.data = Data::Foreign;
        }
        Ok(())
    }

    fn journal_path(&self) -> PathBuf {
        state_dir(&self.path).join(JOURNAL)
    }

    fn read_journal(&self) -> Result<Option<Journal>, Error> {
        match fs::read(self.journal_path()) {
            Ok(json) => Ok(serde_json::from_slice(&json).ok()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::io("read", &self.journal_path())(error)),
        }
    }

    fn write_journal(&self, journal: &Journal) -> Result<(), Error> {
        let json = serde_json::to_vec(journal).map_err(|error| Error::Failed(error.to_string()))?;
        write_durably(&self.journal_path(), &json)
    }

    pub(super) fn clear_journal(&self) -> Result<(), Error> {
        let removed =
            fs::remove_file(self.journal_path()).and_then(|()| sync_directory(&state_dir(&self.path)));
        match removed {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Error::io("remove", &self.journal_path())(error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Whether the data was installed, but not claimed. No server has run on it.
    pub(super) fn is_unclaimed(&self) -> Result<bool, Error> {
        match self.read_journal()? {
            Some(Journal::Installing { anchor: Some(anchor), .. }) => Ok(self.read_anchor() == Some(anchor)),
            _ => Ok(false),
        }
    }

    /// Finishes or undoes an interrupted operation.
    async fn recover(&self) -> Result<(), Error> {
        let exists = |path: &Path| path.try_exists().map_err(Error::io("read", path));
        let Some(journal) = self.read_journal()? else { return Ok(()) };

        match journal {
            Journal::SettingAside(old) => {
                // The data directory was renamed, so its entries must follow.
                if exists(&old)? {
                    self.external.set_aside(&old)?;
                }
            }
            Journal::Keeping(old) => {
                // The copies of the entries are useless without that of the data directory.
                if !exists(&old)? {
                    self.external.remove_aside(&old).await?;
                }
            }
            Journal::Installing { entries, .. } => {
                // The new data directory was not put in place, so nothing refers to its entries.
                if is_empty(&self.path).map_err(Error::io("read", &self.path))? {
                    for entry in entries {
                        remove(&entry).await?;
                    }
                }
            }
        }
        self.clear_journal()
    }

    /// Returns an empty directory for new data. Its WAL and tablespaces belong in [`external::incoming`].
    pub async fn incoming(&self) -> Result<PathBuf, Error> {
        self.locks.verify()?;
        self.recover().await?;

        let incoming = state_dir(&self.path).join(INCOMING);
        remove(&incoming).await?;
        self.external.prepare_incoming().await?;
        fs::DirBuilder::new().mode(0o700).create(&incoming).map_err(Error::io("create", &incoming))?;
        Ok(incoming)
    }

    /// Frees the space of a copy that has failed.
    pub async fn discard_incoming(&self) {
        remove(&state_dir(&self.path).join(INCOMING)).await.unwrap_or_else(log_line);
        self.external.discard_incoming().await.unwrap_or_else(log_line);
    }

    /// Sets the present data aside, and moves the new data into its place. It must be claimed next.
    pub async fn install(&mut self) -> Result<(), Error> {
        self.locks.verify()?;
        self.vacate().await?;
        let incoming = state_dir(&self.path).join(INCOMING);
        if let Some(version) = external::major_version(&incoming) {
            self.external.set_aside_foreign(version, clock::wall_now().0)?;
        }

        // The journal precedes the first move, so that the next run can undo the moves, or claim the data.
        let links = self.external.links(&incoming, external::incoming)?;
        let mut entries = Vec::new();
        for link in &links {
            entries.extend(link.entries.iter().map(|name| link.directory.join(name)));
        }
        let anchor_name = self.anchor.strip_prefix(&self.path).ok();
        let anchor = anchor_name.and_then(|name| read_anchor(&incoming.join(name)));
        self.write_journal(&Journal::Installing { anchor, entries })?;

        for link in links {
            let from = external::incoming(&link.directory);
            for name in &link.entries {
                external::move_entry(name, &from, &link.directory)?;
            }
            link.point_to(&link.directory)?;
        }
        self.external.discard_incoming().await?;

        rename_durably(&incoming, &self.path).map_err(Error::io("create", &self.path))
    }

    /// Removes the oldest directory if [`Self::install`] will add one beyond the limit. Disposable data adds none, and the
    /// directory from before a failed rewind may have the only copy of the diverged writes.
    pub async fn make_room(&self) -> Result<(), Error> {
        let is_own =
            matches!(self.data, Data::Present | Data::Partial) && self.record.anchor == self.read_anchor();
        let adds_directory = is_own && !self.is_disposable && self.aside_kind == OLD;
        self.prune(usize::from(adds_directory)).await
    }

    /// Empties the data directory for another set. Its contents are never deleted.
    pub async fn set_aside_as_foreign(&mut self) -> Result<(), Error> {
        self.data = Data::Foreign;
        self.is_disposable = false;
        self.vacate().await
    }

    /// Deletes the present data if it is disposable, and otherwise sets it aside.
    async fn vacate(&mut self) -> Result<(), Error> {
        let is_known = self.record.anchor == self.read_anchor();
        if self.is_disposable && is_known {
            for link in self.external.links(&self.path, Path::to_owned)? {
                for name in &link.entries {
                    remove(&link.directory.join(name)).await?;
                }
            }

            // A directory that is half deleted would look like foreign data.
            let discarded = state_dir(&self.path).join("discarded");
            remove(&discarded).await?;
            rename_durably(&self.path, &discarded).map_err(Error::io("remove", &self.path))?;
            self.data = Data::Empty;
            self.is_disposable = false;
        } else if !is_empty(&self.path).map_err(Error::io("read", &self.path))? {
            // Files that have appeared since the directory was found empty are not this service's.
            let is_own = matches!(self.data, Data::Present | Data::Partial) && is_known;
            let old = self.old_name(if is_own { self.aside_kind } else { "foreign" })?;

            self.write_journal(&Journal::SettingAside(old.clone()))?;
            rename_durably(&self.path, &old).map_err(Error::io("rename", &self.path))?;
            self.data = Data::Empty;
            self.is_disposable = false;
            log_line(format_args!("the previous data is kept in {}", old.display()));

            // This moves the entries in the other directories, as it would after a crash.
            self.recover().await?;
        }

        self.data = Data::Empty;
        self.is_disposable = false;
        remove(&state_dir(&self.path).join("discarded")).await
    }

    /// Keeps a copy of the data before it is rewound in place.
    pub async fn keep_copy(&self) -> Result<(), Error> {
        if self.keep == Some(0) {
            return Ok(());
        }

        self.prune(usize::from(self.aside_kind == OLD)).await?;
        let incoming = self.incoming().await?;
        if let Err(error) = self.copy_all(&incoming).await {
            self.discard_incoming().await;
            return Err(Error::Failed(format!(
                "cannot keep a copy of the diverged data ({error}); correct that cause, or set keep_old_data = 0; if the disk is full, remove {}.old-*",
                self.path.display()
            )));
        }

        let old = self.old_name(self.aside_kind)?;
        self.write_journal(&Journal::Keeping(old.clone()))?;
        // The links of the copy still point to the originals.
        for link in self.external.links(&incoming, Path::to_owned)? {
            let kept = external::aside(&link.directory, &old);
            rename_durably(&external::incoming(&link.directory), &kept)
                .map_err(Error::io("create", &kept))?;
            link.point_to(&kept)?;
        }

        rename_durably(&incoming, &old).map_err(Error::io("create", &old))?;
        log_line(format_args!("the diverged data is kept in {}", old.display()));
        self.clear_journal()
    }

    async fn copy_all(&self, incoming: &Path) -> Result<(), Error> {
        for link in self.external.links(&self.path, Path::to_owned)? {
            for name in &link.entries {
                let target = external::incoming(&link.directory).join(name);
                external::create(&target)?;
                copy_directory(&link.directory.join(name), &target).await?;
            }
        }
        copy_directory(&self.path, incoming).await
    }
}

/// Clones a directory if the file system can, and otherwise copies it only if it fits: an attempt would fill the disk.
async fn copy_directory(source: &Path, target: &Path) -> Result<(), Error> {
    let run = async |name: &str, options: &[&str], paths: &[&Path]| {
        process::run(process::command(name).args(options).args(paths), COPY_TIME).await?.success(name)
    };
    let require_space = |bytes: u64| {
        let Ok(disk) = nix::sys::statvfs::statvfs(target) else { return Ok(()) };
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        if free < bytes.saturating_add(SPARE_BYTES) {
            return Err(Error::Failed(format!("the disk of {} has too little free space", source.display())));
        }
        Ok(())
    };

    let is_cloned = run("cp", &["-a", "--reflink=always", "-T"], &[source, target]).await.is_ok();
    if !is_cloned {
        let usage = run("du", &["-sk"], &[source]).await?;
        let kib = usage.split_whitespace().next().and_then(|number| number.parse::<u64>().ok());
        require_space(kib.unwrap_or(0).saturating_mul(1024))?;
        run("cp", &["-a", "--reflink=auto", "-T"], &[source, target]).await?;
    }

    // A clone too must leave room for the WAL that follows.
    require_space(0)?;
    run("sync", &["--file-system"], &[target]).await.map(drop)
}
