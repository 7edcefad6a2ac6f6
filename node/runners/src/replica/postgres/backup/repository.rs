//! The pgBackRest commands of a job.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_base::subprocess::{Keep, Leftovers};
use muster_core::promotion::Position;
use muster_core::repository::Access;
use muster_core::time::Timestamp;
use tokio::process::Command;

use super::catalog::{Backup, Catalog, Kind};
use crate::backup::pgbackrest::{self, PROGRAM, PgBackRest, STANZA, retry_throttled};
use crate::replica::backend::Error;
use crate::replica::log_line;
use crate::replica::postgres::listing::Listing;
use crate::replica::postgres::pgbackrest::share;
use crate::replica::postgres::tools::{self, MAX_LINE_BYTES};
use crate::replica::postgres::{Layout, copy, history};
use crate::replica::process::{self, Output};
use crate::task_clock::sleep;

/// The time limit of a request for a list or a small file.
const REQUEST_TIME: Duration = Duration::from_secs(120);
/// pgBackRest repeats such a request for this long. With its default, an unreachable store is reported only after minutes.
const REQUEST_RETRY: &str = "--io-timeout=15";
/// The longest response: a list of some thousands of backups.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// A backup waits this long for its own WAL, which may follow a backlog.
const ARCHIVE_WAIT: &str = "--archive-timeout=600";
/// The most parallel processes. A backup uses half of them, to leave the rest to the database.
const MAX_PROCESSES: usize = 8;

pub(super) struct Repository(pub PgBackRest);

fn processes() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).min(MAX_PROCESSES)
}

fn path_option(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}

async fn request(command: &mut Command) -> Result<String, Error> {
    let job = process::spawn(command.arg(REQUEST_RETRY))?;
    let ended = job.finish(&[], Keep::Last(MAX_RESPONSE_BYTES), Leftovers::Await, sleep(REQUEST_TIME)).await;
    let ended = ended.map_err(|error| Error::Failed(format!("cannot wait for {PROGRAM}: {error}")))?;
    let status = ended.status.ok_or_else(|| {
        Error::Failed(format!(
            "the store did not respond within {} s; check it and the network",
            REQUEST_TIME.as_secs()
        ))
    })?;

    let stdout = String::from_utf8_lossy(&ended.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
    pgbackrest::success(Output { status, stdout, stderr })
}

/// Runs a command that may take hours. `report` receives its percentage.
async fn transfer(command: &mut Command, report: impl Fn(u8)) -> Result<(), Error> {
    command.args(["--log-level-console=detail", "--log-level-stderr=off"]);
    let mut job = process::spawn(command)?;

    let mut errors = String::new();
    report(0);
    copy::read_lines(job.0.stdout.take(), PROGRAM, |line| {
        if errors.len() < MAX_LINE_BYTES
            && let Some((_, error)) = line.split_once("ERROR: ")
        {
            errors += &format!("{error}\n");
        } else if let Some(share) = share(line) {
            report(share);
        }
    })
    .await?;
    copy::finish(job, PROGRAM, errors).await
}

impl Repository {
    pub fn new(access: &Access) -> Result<Self, Error> {
        PgBackRest::new(access).map(Self)
    }

    /// All backups, or one with its tablespaces.
    pub async fn catalog(&self, label: Option<&str>) -> Result<Catalog, Error> {
        retry_throttled(|| async {
            let mut command = self.0.command("info");
            command.arg("--output=json");
            if let Some(label) = label {
                command.arg(format!("--set={label}"));
            }

            let json = request(&mut command).await?;
            Catalog::parse(&json)
        })
        .await
    }

    /// The names of the archived files.
    pub async fn listing(&self, segment_bytes: u64) -> Result<Listing, Error> {
        retry_throttled(|| async { Listing::read(&mut self.0.command("repo-ls"), segment_bytes).await }).await
    }

    async fn request(&self, verb: &str, arguments: &[&str]) -> Result<String, Error> {
        retry_throttled(|| async { request(self.0.command(verb).args(arguments)).await }).await
    }

    /// Fetches the history file of a timeline to a directory, and returns the ends of its ancestors.
    pub async fn history(
        &self,
        catalog: &Catalog,
        timeline: u64,
        directory: &Path,
    ) -> Result<Vec<Position>, Error> {
        let name = history::file_name(timeline);
        let source = format!("archive/{STANZA}/{}/{name}", catalog.archive_id());
        let content = self.request("repo-get", &[&source]).await?;

        let path = directory.join(name);
        fs::write(&path, content).map_err(Error::io("write", &path))?;
        history::ancestors(directory, timeline)
    }

    pub async fn back_up(&self, primary: &Layout, kind: Kind, report: impl Fn(u8)) -> Result<(), Error> {
        let mut command = self.0.command("backup");
        command.args([kind.option(), "--start-fast", "--no-expire-auto", ARCHIVE_WAIT]).args([
            path_option("pg1-path", &primary.data),
            path_option("pg1-socket-path", &primary.socket_dir),
            path_option("lock-path", &primary.state),
            format!("--pg1-port={}", primary.spec.port),
            format!("--pg1-user={}", primary.user),
            format!("--process-max={}", processes().div_ceil(2)),
        ]);

        let version = tools::program_version(primary).await?;
        transfer(command.env("PGOPTIONS", tools::without_timeouts(version)), report).await
    }

    /// Deletes the backups and the WAL that precede `kept`.
    pub async fn expire(&self, primary: &Layout, kept: &[Backup]) -> Result<(), Error> {
        let count = kept.iter().filter(|backup| backup.kind == Kind::Full).count();
        log_line(format_args!("deleting all but the last {} backups", kept.len()));
        let mut command = self.0.command("expire");
        command.args([path_option("lock-path", &primary.state), format!("--repo1-retention-full={count}")]);
        transfer(&mut command, drop).await
    }

    /// Restores the files of a backup. Links other than those of `tablespaces` become directories, also `pg_wal`.
    pub async fn restore(
        &self,
        label: &str,
        target: &Layout,
        tablespaces: &BTreeMap<u32, PathBuf>,
        report: impl Fn(u8),
    ) -> Result<(), Error> {
        let mut command = self.0.command("restore");
        command.arg("--type=none").args([
            format!("--set={label}"),
            path_option("pg1-path", &target.data),
            path_option("lock-path", &target.state),
            path_option("spool-path", &target.state),
            format!("--process-max={}", processes()),
        ]);
        for (oid, path) in tablespaces {
            command.arg(path_option(&format!("tablespace-map={oid}"), path));
        }
        transfer(&mut command, report).await
    }

    /// The time at which the store received a segment, rounded up.
    pub async fn archived_at(&self, catalog: &Catalog, segment: &str) -> Result<Timestamp, Error> {
        let directory = format!("archive/{STANZA}/{}/{segment:.16}", catalog.archive_id());
        let json =
            self.request("repo-ls", &["--output=json", &format!("--filter=^{segment}-"), &directory]).await?;

        let files: BTreeMap<String, serde_json::Value> = serde_json::from_str(&json).unwrap_or_default();
        let Some(seconds) = files.values().find_map(|file| file["time"].as_u64()) else {
            return Err(Error::Failed(format!("the archive no longer lists {segment}; try again")));
        };
        Ok(Timestamp(seconds.saturating_add(1).saturating_mul(1000)))
    }
}
