//! Restores a pgBackRest backup as a new standby.
//!
//! The result equals that of `pg_basebackup`: it has the WAL that makes it consistent, and the primary's history and configuration
//! files. The standby reads all later WAL from the archive or the primary.

mod catalog;
pub(super) mod info;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use muster_core::promotion::{Directive, Position};
use muster_core::spec::driver::postgres::PgBackRest;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use super::copy::{self, COPY_SILENCE};
use super::sql::parse_lsn;
use super::tools::MAX_LINE_BYTES;
use super::{Layout, history, remove_file, upstream};
use crate::replica::backend::{Error, Progress};
use crate::replica::data_dir::{remove, write_durably};
use crate::replica::process;
use crate::replica::{external, log_line};
use crate::task_clock;
use catalog::Backup;
pub(super) use catalog::{Choice, Primary, share};

const NAME: &str = "pgbackrest";
/// The time limit of a request to the repository, other than the restore.
const REQUEST_TIME: Duration = Duration::from_secs(300);
/// The same for the list of backups. If the repository does not respond, the primary is copied after this time.
const CATALOG_TIME: Duration = Duration::from_secs(30);
/// The longest list of backups: some thousands.
const MAX_CATALOG_BYTES: u64 = 16 << 20;
/// These options override those of the configuration file, which could write to the present data or omit a database.
const RESTORE_OPTIONS: [&str; 7] = [
    "--type=standby",
    "--no-delta",
    "--no-link-all",
    "--reset-link-map",
    "--reset-tablespace-map-all",
    "--reset-db-include",
    "--reset-db-exclude",
];
/// The files that are not replicated, and may have changed since the backup.
const CONFIGURATION_FILES: [&str; 3] = ["postgresql.conf", "postgresql.auto.conf", "pg_ident.conf"];

/// Holds the label of the restored backup until the standby streams.
fn marker(layout: &Layout) -> PathBuf {
    layout.state.join("restored-backup")
}

/// Records that the standby streams, so that its backup may be used again.
pub(super) fn note_streaming(layout: &Layout) -> Result<(), Error> {
    remove_file(&marker(layout))
}

struct Restore<'a> {
    layout: &'a Layout,
    repository: &'a PgBackRest,
    host: &'a str,
    target: &'a Path,
    /// A directory for files that are only examined.
    scratch: PathBuf,
}

/// Restores the latest usable backup to `target`. [`Error::Failed`] says why the primary must be copied instead.
pub(super) async fn restore(
    layout: &Layout,
    repository: &PgBackRest,
    directive: &Directive,
    target: &Path,
    progress: &Progress,
) -> Result<(), Error> {
    let report = |text: String| drop(progress.send_replace(Some(text)));
    report("restoring: reading the list of backups".to_owned());

    let this =
        Restore { layout, repository, host: upstream(directive)?, target, scratch: layout.state.join(NAME) };
    remove(&this.scratch).await?;
    external::create(&this.scratch)?;

    let primary = this.inspect_primary(directive.timeline).await?;
    let list = info(command(repository, "info", "off"), &[], CATALOG_TIME).await?;
    let choice = catalog::choose(&list, &primary).map_err(Error::Failed)?;
    drop(list);
    let label = &choice.backup.label;
    if fs::read_to_string(marker(layout)).is_ok_and(|previous| previous == *label) {
        return Err(Error::Failed(format!(
            "the standby has not caught up from backup {label}; check the WAL archive"
        )));
    }

    log_line(format_args!("restoring the pgBackRest backup {label}"));
    let report_step = |step: &str| report(format!("restoring backup {label}: {step}"));
    this.restore_files(&choice.backup, report_step).await?;
    this.compare_history(&choice, &primary).await?;
    this.fetch_wal(&choice, primary.segment_bytes, report_step).await?;

    let history = format!("pg_wal/{}", history::file_name(directive.timeline));
    for name in CONFIGURATION_FILES.into_iter().chain([history.as_str()]) {
        write_durably(&target.join(name), &this.read_from_primary(name).await?)?;
    }

    process::run(process::command("sync").arg("--file-system").arg(target), COPY_SILENCE)
        .await?
        .success("sync")?;
    remove(&this.scratch).await?;
    write_durably(&marker(layout), label.as_bytes())
}

/// Reads the manifest of the latest usable backup, and returns the start of that backup (A4).
pub(super) async fn test_latest(repository: PgBackRest, primary: Primary) -> Result<Position, Error> {
    let list = info(command(&repository, "info", "off"), &[], CATALOG_TIME).await?;
    let Choice { backup, start, .. } = catalog::choose(&list, &primary).map_err(Error::Failed)?;

    let details = info(command(&repository, "info", "off"), &backup.selection(), REQUEST_TIME).await?;
    let unreadable = |_| Error::Failed(format!("the manifest of backup {} cannot be read", backup.label));
    catalog::choose(&details, &primary).map(|_| start).map_err(unreadable)
}

/// The backups on the primary's history, oldest first. `command` has the verb `info`.
pub(super) async fn list(command: Command, primary: &Primary) -> Result<Vec<Choice>, Error> {
    catalog::list(&info(command, &[], REQUEST_TIME).await?, primary).map_err(Error::Failed)
}

fn command(repository: &PgBackRest, verb: &str, console: &str) -> Command {
    let mut command = process::command(NAME);
    command.current_dir("/").arg(format!("--stanza={}", repository.stanza));
    if let Some(path) = &repository.config {
        command.arg(format!("--config={path}"));
    }

    command.args(["--log-level-file=off", "--no-log-timestamp", &format!("--log-level-console={console}")]);
    // With a console log, errors are read from it.
    let stderr_level = if console == "off" { "--log-level-stderr=error" } else { "--log-level-stderr=off" };
    command.args([stderr_level, verb]);
    command
}

/// Runs a command with the verb `info`.
async fn info(mut command: Command, options: &[String], limit: Duration) -> Result<String, Error> {
    let mut job = process::spawn(command.arg("--output=json").args(options))?;
    let stdout = job.0.stdout.take();
    let stderr = job.0.stderr.take();

    let read = async {
        let mut json = String::new();
        let mut errors = String::new();
        let (stdout, stderr) = stdout.zip(stderr).ok_or(std::io::ErrorKind::BrokenPipe)?;
        let mut stdout = stdout.take(MAX_CATALOG_BYTES);
        let mut stderr = stderr.take(MAX_CATALOG_BYTES);
        tokio::try_join!(stdout.read_to_string(&mut json), stderr.read_to_string(&mut errors))?;
        std::io::Result::Ok((json, errors))
    };

    let result = task_clock::timeout(limit, read).await.unwrap_or_else(|late| Err(late.into()));
    let (json, errors) = result.map_err(|error| Error::Failed(format!("{NAME} info failed: {error}")))?;
    copy::finish(job, NAME, errors).await.map(|()| json)
}

/// Parses the primary's system identifier, its segment size and its position. `ends` has those of its earlier timelines.
fn parse_primary(row: &str, timeline: u64, mut ends: Vec<Position>) -> Option<Primary> {
    let mut fields = row.trim().split('|');
    // The column is signed.
    let identity = fields.next()?.parse::<i64>().ok()?.cast_unsigned();
    let segment_bytes = fields.next()?.parse().ok().filter(|bytes| *bytes > 0)?;
    let offset = parse_lsn(fields.next()?)?;

    ends.push(Position { timeline, offset });
    Some(Primary { identity, segment_bytes, ends })
}

impl Restore<'_> {
    /// A file of the primary's data directory; empty if it is missing.
    async fn read_from_primary(&self, name: &str) -> Result<Vec<u8>, Error> {
        let path = self.scratch.join("encoded");
        let query =
            format!("SELECT encode(pg_read_binary_file('{name}', 0, {MAX_CATALOG_BYTES}, true), 'base64')");
        copy::query_primary(self.layout, self.host, &["-o", &path.to_string_lossy(), "-c", &query]).await?;

        let text = fs::read_to_string(&path).map_err(Error::io("read", &path))?.replace('\n', "");
        let decoded = base64::engine::general_purpose::STANDARD.decode(text);
        decoded.map_err(|error| Error::Failed(format!("cannot read {name} from the primary: {error}")))
    }

    async fn inspect_primary(&self, timeline: u64) -> Result<Primary, Error> {
        const QUERY: &str = "SELECT system_identifier, pg_size_bytes(current_setting('wal_segment_size')), \
            pg_current_wal_lsn() FROM pg_control_system()";

        let name = history::file_name(timeline);
        let path = self.scratch.join(&name);
        let text = self.read_from_primary(&format!("pg_wal/{name}")).await?;
        fs::write(&path, text).map_err(Error::io("write", &path))?;
        let ancestors = history::ancestors(&self.scratch, timeline)?;
        remove_file(&path)?;

        let row = copy::query_primary(self.layout, self.host, &["-c", QUERY]).await?;
        parse_primary(&row, timeline, ancestors).ok_or_else(|| Error::Failed(format!("psql printed {row:?}")))
    }

    async fn restore_files(&self, backup: &Backup, report: impl Fn(&str)) -> Result<(), Error> {
        let selection = backup.selection();
        let mut command = command(self.repository, "restore", "detail");
        command.args(&selection).args(RESTORE_OPTIONS).arg(format!("--pg1-path={}", self.target.display()));

        let details = info(self::command(self.repository, "info", "off"), &selection, REQUEST_TIME).await?;
        for tablespace in catalog::tablespaces(&details).map_err(Error::Failed)? {
            if !self.layout.external.tablespaces.contains(&tablespace.destination) {
                return Err(Error::Failed(format!(
                    "backup {} has a tablespace in {}, which the service file does not list",
                    backup.label,
                    tablespace.destination.display()
                )));
            }
            let place = external::incoming(&tablespace.destination);
            command.arg(format!("--tablespace-map={}={}", tablespace.oid, place.display()));
        }

        let mut job = process::spawn(&mut command)?;
        let mut errors = String::new();
        report("0%");
        copy::read_lines(job.0.stdout.take(), NAME, |line| {
            if let Some(share) = share(line) {
                report(&format!("{share}%"));
            } else if errors.len() < MAX_LINE_BYTES
                && let Some((_, error)) = line.split_once("ERROR: ")
            {
                errors += &format!("{error}\n");
            }
        })
        .await?;
        copy::finish(job, NAME, errors).await
    }

    /// Fetches the segments that make the backup consistent, and marks them as archived.
    async fn fetch_wal(
        &self,
        choice: &Choice,
        segment_bytes: u64,
        report: impl Fn(&str),
    ) -> Result<(), Error> {
        let Choice { backup, start, end } = choice;
        let wal = self.target.join("pg_wal");
        let count = (end.offset - start.offset) / segment_bytes;

        for index in 0..count {
            report(&format!("WAL segment {} of {count}", index + 1));
            let position = Position { offset: start.offset + index * segment_bytes, ..*start };
            let name = history::segment_name(position, segment_bytes);
            if !self.fetch_archived(&name, &wal).await? {
                let label = &backup.label;
                return Err(Error::Failed(format!("the archive lacks {name}, which backup {label} needs")));
            }

            let status = wal.join(format!("archive_status/{name}.done"));
            fs::write(&status, "").map_err(Error::io("create", &status))?;
        }
        Ok(())
    }

    /// Copies a file from the archive to a directory. Returns false if the archive lacks it.
    async fn fetch_archived(&self, name: &str, directory: &Path) -> Result<bool, Error> {
        let mut command = command(self.repository, "archive-get", "off");
        command.arg("--no-archive-async").arg(format!("--pg1-path={}", self.target.display()));
        let output = process::run(command.arg(name).arg(directory.join(name)), REQUEST_TIME).await?;
        if output.status.code() == Some(1) { Ok(false) } else { output.success(NAME).map(|_| true) }
    }

    /// After a restore to a point in time, two histories can use the same timeline number.
    async fn compare_history(&self, choice: &Choice, primary: &Primary) -> Result<(), Error> {
        let timeline = choice.start.timeline;
        let expected = primary.ends.iter().filter(|end| end.timeline < timeline);
        if self.fetch_archived(&history::file_name(timeline), &self.scratch).await?
            && !history::ancestors(&self.scratch, timeline)?.iter().eq(expected)
        {
            return Err(Error::Failed(format!(
                "timeline {timeline} of backup {} has another history than the primary's",
                choice.backup.label
            )));
        }
        Ok(())
    }
}
