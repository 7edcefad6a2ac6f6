//! Runs restic, version 0.14 or later, on one path of the repository.

mod snapshots;
mod transfer;

use std::path::Path;
use std::time::Duration;

use muster_core::repository::{Access, JobOutcome, Store, TakenBackup};
use muster_core::time::Timestamp;
use serde::Deserialize;
use tempfile::TempDir;
use tokio::process::Command;

pub(super) use self::snapshots::{Snapshot, tags};
pub use self::transfer::{Meter, success, supervise, transfer};
use self::transfer::{REQUEST_TIME, request};
use super::memory_file::MemoryFile;
use super::pgbackrest::{self, PgBackRest};
use super::{fallback, versions};
use crate::replica::backend::{Error, Progress};
use crate::replica::process;

/// The name of the program.
pub const PROGRAM: &str = "restic";
/// The host name of all snapshots of data. restic finds the previous snapshot by it.
const HOST: &str = "muster";
/// The exit status for a missing repository, since version 0.17.
const NO_REPOSITORY: i32 = 10;
/// The messages of older versions in that case, for S3 and for a directory.
const NO_CONFIG: [&str; 2] = ["The specified key does not exist", "config: no such file or directory"];
/// Unlike `/tmp`, it is usually on a disk.
const CACHE_PARENT: &str = "/var/tmp";
/// The most snapshots that expire at once, which bounds the command line.
const MAX_EXPIRED: usize = 1000;

/// Builds and runs commands. It must outlive them, because it holds the CA file.
pub struct Restic {
    access: Access,
    variables: Vec<(&'static str, String)>,
    ca: Option<MemoryFile>,
    cache: Option<TempDir>,
}

/// A snapshot that does not count as a backup before [`Restic::complete`].
#[derive(Debug, Deserialize)]
pub struct Uploaded {
    snapshot_id: String,
    /// The size of its files.
    #[serde(rename = "total_bytes_processed")]
    pub bytes: u64,
    /// The numbers of files that the previous snapshot lacks, and that have changed since.
    #[serde(default)]
    pub(super) files_new: u64,
    #[serde(default)]
    pub(super) files_changed: u64,
}

impl Restic {
    /// # Errors
    /// If the location or a key is invalid.
    pub fn new(access: &Access) -> Result<Self, Error> {
        let mut variables = vec![("RESTIC_PASSWORD", access.password.0.clone())];
        let url = format!("{}/{}", access.location.url.trim_end_matches('/'), access.path);
        match super::checked_store(access)? {
            Store::Directory(_) => variables.push(("RESTIC_REPOSITORY", url)),
            Store::S3 { .. } => variables.extend([
                ("RESTIC_REPOSITORY", format!("s3:{url}")),
                ("AWS_ACCESS_KEY_ID", access.access_key.0.clone()),
                ("AWS_SECRET_ACCESS_KEY", access.secret_key.0.clone()),
                ("AWS_DEFAULT_REGION", access.location.region.clone()),
            ]),
        }

        let ca = access.location.ca.as_ref().map(|pem| MemoryFile::new(pem.as_bytes())).transpose()?;
        Ok(Self { access: access.clone(), variables, ca, cache: None })
    }

    /// Uses a temporary cache, without which each directory of a backup needs a request. It begins empty, so that a test reads the
    /// store.
    #[must_use]
    pub fn with_cache(self) -> Self {
        Self {
            cache: tempfile::Builder::new().prefix("muster-restic-").tempdir_in(CACHE_PARENT).ok(),
            ..self
        }
    }

    pub(super) fn command(&self, verb: &str) -> Command {
        let mut command = process::command(PROGRAM);
        // pgBackRest uses no proxy, and both programs must reach the same store.
        process::remove_variables(&mut command, &["RESTIC_", "AWS_", "HTTPS_PROXY", "https_proxy"]);
        command.current_dir("/").envs(self.variables.iter().cloned()).args([verb, "--quiet"]);

        match &self.cache {
            Some(cache) => command.arg("--cache-dir").arg(cache.path()),
            None => command.arg("--no-cache"),
        };
        if let Some(ca) = &self.ca {
            command.arg("--cacert").arg(ca.path());
        }
        command
    }

    /// A command that only reads, such as `dump`. It takes no lock, so a read-only key is enough.
    #[must_use]
    pub fn reader(&self, verb: &str) -> Command {
        let mut command = self.command(verb);
        command.arg("--no-lock");
        command
    }

    /// All snapshots; `None` if the store has responded that the repository does not exist.
    pub(super) async fn snapshots(&self) -> Result<Option<Vec<Snapshot>>, Error> {
        let output = request(self.reader("snapshots").arg("--json"), REQUEST_TIME).await?;
        let lacks_config =
            !output.status.success() && NO_CONFIG.iter().any(|message| output.stderr.contains(message));
        if lacks_config || output.status.code() == Some(NO_REPOSITORY) {
            return Ok(None);
        }
        snapshots::parse(&success(output)?).map(Some)
    }

    /// All snapshots for a restore. `snapshots` omits one that it cannot read, and exits with 0; `list` has its ID. Its time is
    /// unknown, so it may be the latest.
    pub(super) async fn restorable_snapshots(&self, accept_loss: bool) -> Result<Vec<Snapshot>, Error> {
        let Some(first) = self.snapshots().await? else { return Ok(Vec::new()) };
        let ids = self.snapshot_ids().await?;
        let is_read = |id: &str, all: &[Snapshot]| all.iter().any(|snapshot| snapshot.id == id);
        if ids.lines().all(|id| is_read(id, &first)) {
            return Ok(first);
        }

        // A backup or an expiry between two requests looks like damage.
        let second = self.snapshots().await?.unwrap_or_default();
        let later_ids = self.snapshot_ids().await?;
        let is_unreadable =
            |id: &&str| !is_read(id, &first) && !is_read(id, &second) && later_ids.contains(id);
        match ids.lines().find(is_unreadable) {
            Some(id) if !accept_loss => Err(Error::Failed(format!(
                "the backup {}/snapshots/{id} is unreadable, and may be the latest; {}",
                self.access.path,
                fallback::REMEDY
            ))),
            Some(_) | None => Ok(second),
        }
    }

    /// The IDs of all snapshots, also of unreadable ones, one on each line.
    async fn snapshot_ids(&self) -> Result<String, Error> {
        success(request(self.reader("list").arg("snapshots"), REQUEST_TIME).await?)
    }

    /// Creates the repository if it is missing, and returns its snapshots.
    pub(super) async fn open(&self) -> Result<Vec<Snapshot>, Error> {
        // After any other failure, version 0.14 could overwrite an existing repository.
        match self.snapshots().await? {
            Some(snapshots) => Ok(snapshots),
            None => self.create().await.map(|()| Vec::new()),
        }
    }

    /// An interrupted `init` leaves a key that makes the next repository unreadable. Only pgBackRest can delete it.
    async fn create(&self) -> Result<(), Error> {
        let files = PgBackRest::new(&self.access)?;

        // Existing snapshots would be lost with the keys.
        let mut list = files.command_without_stanza("repo-ls");
        let snapshots = pgbackrest::success(process::run(list.arg("snapshots"), REQUEST_TIME).await?)?;
        if !snapshots.trim().is_empty() {
            return Err(Error::Failed(format!(
                "{}/config is missing from the store; restore that object, or enable backups with another URL",
                self.access.path
            )));
        }

        let mut remove = files.command_without_stanza("repo-rm");
        pgbackrest::success(process::run(remove.args(["--recurse", "keys"]), REQUEST_TIME).await?)?;
        self.run("init", &[]).await
    }

    pub(super) async fn run(&self, verb: &str, arguments: &[&str]) -> Result<(), Error> {
        self.run_within(REQUEST_TIME, verb, arguments).await
    }

    pub(super) async fn run_within(
        &self,
        limit: Duration,
        verb: &str,
        arguments: &[&str],
    ) -> Result<(), Error> {
        success(request(self.command(verb).args(arguments), limit).await?).map(drop)
    }

    /// Creates the repository if it is missing, and removes all locks. Only a backup job may call it, whose lease excludes
    /// other writers. After `is_independent`, the next snapshot refers to no object that the store has lost.
    ///
    /// # Errors
    /// If restic fails.
    pub async fn prepare(&self, is_independent: bool) -> Result<(), Error> {
        self.open().await?;
        self.run("unlock", &["--remove-all"]).await?;
        if !is_independent {
            return Ok(());
        }

        let version = versions::read(process::command(PROGRAM).arg("version")).await?;
        let command = if version >= [0, 16, 0] {
            let mut repair = self.command("repair");
            repair.arg("index");
            repair
        } else {
            self.command("rebuild-index")
        };
        transfer(command, Meter::None).await.map(drop)
    }

    /// Creates a snapshot. `source` adds the paths, or `--stdin` and the input, to the command.
    ///
    /// # Errors
    /// If restic fails, or cannot read a file.
    pub async fn upload(
        &self,
        source: impl FnOnce(&mut Command),
        progress: &Progress,
    ) -> Result<Uploaded, Error> {
        let mut command = self.command("backup");
        source(command.args(["--json", "--host", HOST]));
        let output = transfer(command, Meter::Read("backing up", progress)).await?;

        let summary = output.lines().rev().find_map(|line| serde_json::from_str(line).ok());
        summary.ok_or_else(|| {
            Error::Failed("restic has not reported a snapshot; use version 0.14 or later".to_owned())
        })
    }

    /// Marks a snapshot as a complete backup of the data at `time`, and then expires old and incomplete ones.
    ///
    /// # Errors
    /// If it cannot be marked.
    pub async fn complete(
        &self,
        uploaded: Uploaded,
        time: Timestamp,
        keep: Duration,
        tested: Option<&str>,
    ) -> Result<JobOutcome, Error> {
        self.run("tag", &["--add", &tags(time, uploaded.bytes), &uploaded.snapshot_id]).await?;

        // A tag changes the snapshot's ID.
        let all = self.snapshots().await?.unwrap_or_default();
        let backup = all.iter().filter_map(Snapshot::backup).find(|backup| backup.time == time);
        let backup = backup.ok_or_else(|| {
            Error::Failed("the store does not list the new backup; check the store".to_owned())
        })?;

        let cutoff = time.minus(keep);
        // B21: the backup is stored, so a failed expiry does not fail the job.
        let expiry = self.forget(&snapshots::expired(&all, cutoff, tested)).await;
        Ok(JobOutcome::BackedUp {
            backup,
            oldest: snapshots::window_start(&all, cutoff).unwrap_or(time),
            problem: expiry.as_ref().err().map(super::expiry_problem),
        })
    }

    pub(super) async fn forget(&self, ids: &[&str]) -> Result<(), Error> {
        if ids.is_empty() {
            return Ok(());
        }
        let mut command = self.command("forget");
        command.arg("--prune").args(ids.iter().take(MAX_EXPIRED));
        transfer(command, Meter::None).await.map(drop)
    }

    /// The complete backups up to a time, latest first.
    ///
    /// # Errors
    /// If restic fails, if there is none, or without `accept_loss` if one is unreadable.
    pub async fn select(&self, to: Option<Timestamp>, accept_loss: bool) -> Result<Vec<TakenBackup>, Error> {
        snapshots::select(&self.restorable_snapshots(accept_loss).await?, to).map_err(Error::Failed)
    }

    /// Restores the files of a backup below `target`, and verifies them. `options` are those of `restic restore`.
    ///
    /// # Errors
    /// If restic fails.
    pub async fn restore(
        &self,
        backup: &TakenBackup,
        target: &Path,
        options: &[&str],
        progress: &Progress,
    ) -> Result<(), Error> {
        let mut command = self.reader("restore");
        command.args([&backup.label, "--verify", "--target"]).arg(target).args(options);
        transfer(command, Meter::Written("restoring", backup.bytes, progress)).await.map(drop)
    }
}
