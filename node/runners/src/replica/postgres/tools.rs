//! PostgreSQL's programs. The password reaches them through the environment.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;

use super::sql::parse_lsn;
use super::{Layout, config, history};
use crate::replica::backend::Error;
use crate::replica::process::{self, Output};
use crate::task_clock::timeout;
use muster_core::promotion::Position;
use muster_core::spec::driver::postgres::OLDEST_VERSION;

/// The time limit of a program that only reads a few values.
pub(super) const QUICK_TIME: Duration = Duration::from_secs(15);
/// The time limit of `initdb`.
const INITDB_TIME: Duration = Duration::from_secs(600);
/// The time limit of `pg_waldump`, which reads the WAL since the last checkpoint.
pub(super) const WALDUMP_TIME: Duration = Duration::from_secs(3600);
pub(super) const MAX_LINE_BYTES: usize = 16 * 1024;
/// The `application_name` of the programs. It differs from those of standbys, or a base backup would confirm commits.
pub(super) const APPLICATION: &str = "muster-copy";

/// The timeouts that are meant for applications, each with the first major version that has it.
const TIMEOUTS: [(&str, u32); 5] = [
    ("statement_timeout", OLDEST_VERSION),
    ("lock_timeout", OLDEST_VERSION),
    ("idle_in_transaction_session_timeout", OLDEST_VERSION),
    ("idle_session_timeout", 14),
    ("transaction_timeout", 17),
];

/// The value of `PGOPTIONS` that exempts a long session from those timeouts.
pub(super) fn without_timeouts(version: u32) -> String {
    let known = TIMEOUTS.iter().filter(|(_, since)| version >= *since);
    known.map(|(name, _)| format!("-c {name}=0")).collect::<Vec<_>>().join(" ")
}

fn program(layout: &Layout, name: &str) -> Command {
    let mut command = process::command(Path::new(layout.spec.programs.directory()).join(name));
    // The task has these for `service exec`. In the server, they would redirect a subscription or a foreign table without a port.
    command.current_dir("/").env_remove("PGHOST").env_remove("PGPORT");
    command
}

/// A program whose output is parsed, and so must not be translated.
pub(super) fn tool(layout: &Layout, name: &str) -> Command {
    let mut command = program(layout, name);
    command.env("LC_ALL", "C");
    command
}

/// A program that connects to the primary. `option` introduces the connection string.
pub(super) fn client(layout: &Layout, name: &str, option: &str, host: &str) -> Command {
    let mut command = tool(layout, name);
    // A replication connection can run simple queries too, and does not count towards `max_connections`, which waiting commits
    // may have used up.
    let kind = if name == "psql" { " replication=database" } else { "" };
    command.arg(option).arg(config::connection_string(layout, host, APPLICATION) + kind);
    command.env("PGPASSWORD", &layout.password).env(
        "PGOPTIONS",
        "-c wal_sender_timeout=60s -c statement_timeout=0 -c search_path=pg_catalog,pg_temp",
    );
    command
}

/// The server's command.
pub(super) fn postgres(layout: &Layout, config_file: &Path) -> Command {
    let mut command = program(layout, "postgres");
    command.arg("-D").arg(&layout.data).arg(format!("--config-file={}", config_file.display()));
    command
}

/// Reads a parameter from a configuration. The inner error is the reason why the configuration is invalid.
pub(super) async fn read_parameter(
    layout: &Layout,
    file: &Path,
    name: &str,
) -> Result<Result<String, String>, Error> {
    let output = process::run(postgres(layout, file).args(["-C", name]), QUICK_TIME).await?;
    if output.status.success() {
        return Ok(Ok(output.stdout.trim().to_owned()));
    }
    // Each line is "PREFIX SEVERITY:  TEXT". The last one only says that the file contains errors.
    let lines: Vec<&str> =
        output.stderr.lines().map(|line| line.split_once(":  ").map_or(line, |(_, text)| text)).collect();
    let count = lines.len().saturating_sub(1).max(1);
    Ok(Err(lines.into_iter().take(count).collect::<Vec<_>>().join("; ")))
}

/// Returns the major version of the programs, if it is supported.
pub(super) async fn program_version(layout: &Layout) -> Result<u32, Error> {
    let output =
        process::run(tool(layout, "postgres").arg("--version"), QUICK_TIME).await?.success("postgres")?;
    let digits = output.split(|c: char| !c.is_ascii_digit()).find(|word| !word.is_empty());
    let bin = layout.spec.programs.directory();
    let Some(version) =
        digits.and_then(|word| word.parse::<u32>().ok()).filter(|version| *version >= OLDEST_VERSION)
    else {
        return Err(Error::Failed(format!(
            "{bin} has {}; use version {OLDEST_VERSION} or later",
            output.trim()
        )));
    };
    Ok(version)
}

/// The same, if it is also that of the data.
pub(super) async fn check_version(layout: &Layout) -> Result<u32, Error> {
    let version = program_version(layout).await?;
    let bin = layout.spec.programs.directory();
    let data = layout.data.display();
    let path = layout.data.join("PG_VERSION");
    let stored = std::fs::read_to_string(&path).map_err(Error::io("read", &path))?;
    if stored.trim() != version.to_string() {
        return Err(Error::Failed(format!(
            "{data} belongs to PostgreSQL {}, but {bin} has version {version}; correct version or bin, or run pg_upgrade",
            stored.trim()
        )));
    }
    Ok(version)
}

/// The output of `pg_controldata`.
pub(super) struct ControlData(BTreeMap<String, String>);

impl ControlData {
    pub async fn read(layout: &Layout) -> Result<Self, Error> {
        let output = process::run(tool(layout, "pg_controldata").arg(&layout.data), QUICK_TIME).await?;
        let text = output.success("pg_controldata")?;
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Ok(Self(fields.map(|(label, value)| (label.to_owned(), value.trim().to_owned())).collect()))
    }

    pub fn text(&self, label: &str) -> &str {
        self.0.get(label).map_or("", String::as_str)
    }

    pub fn number(&self, label: &str) -> Result<u64, Error> {
        self.text(label)
            .parse()
            .map_err(|_| Error::Failed(format!("pg_controldata does not print {label:?}")))
    }

    /// The size of a WAL segment. It is never zero.
    pub fn segment_bytes(&self) -> Result<u64, Error> {
        Ok(self.number("Bytes per WAL segment")?.max(1))
    }

    /// The position that two fields give.
    pub fn position(&self, timeline: &str, location: &str) -> Result<Position, Error> {
        let offset = parse_lsn(self.text(location));
        let offset =
            offset.ok_or_else(|| Error::Failed(format!("pg_controldata does not print {location:?}")))?;
        Ok(Position { timeline: self.number(timeline)?, offset })
    }

    pub fn state(&self) -> &str {
        self.text("Database cluster state")
    }
}

/// `pg_waldump` for the records of a timeline from `start` on; `None` if the segment of `start` has not been written.
pub(super) fn waldump(
    layout: &Layout,
    control: &ControlData,
    start: Position,
    options: &[&str],
) -> Result<Option<Command>, Error> {
    let Some(segments) = history::segment_range(&layout.wal(), start, control.segment_bytes()?)? else {
        return Ok(None);
    };
    let mut command = tool(layout, "pg_waldump");
    command.arg("--path").arg(layout.wal()).arg(format!("--timeline={}", start.timeline));
    command.arg(format!("--start={:X}/{:X}", start.offset >> 32, start.offset & 0xffff_ffff));
    // Without these names, it reads the segment size from any segment, and fails if that one is preallocated with zeros.
    command.args(options).args(segments);
    Ok(Some(command))
}

/// The line of `pg_waldump` for the last valid record of a timeline, if one begins at or after `start`.
pub(super) async fn last_wal_record(
    layout: &Layout,
    control: &ControlData,
    start: Position,
) -> Result<Option<String>, Error> {
    let Some(mut command) = waldump(layout, control, start, &[])? else { return Ok(None) };
    let mut job = process::spawn(&mut command)?;
    let read = async {
        let mut last = None;
        let mut stderr = String::new();
        // The line of one commit can be longer than the output that `process::run` keeps.
        let mut lines =
            BufReader::new(job.0.stdout.take().ok_or(std::io::ErrorKind::BrokenPipe)?).split(b'\n');
        while let Some(line) = lines.next_segment().await? {
            last = Some(line).filter(|line| line.starts_with(b"rmgr: ")).or(last);
        }
        job.0.stderr.take().ok_or(std::io::ErrorKind::BrokenPipe)?.read_to_string(&mut stderr).await?;
        std::io::Result::Ok((last, Output { status: job.0.wait().await?, stdout: String::new(), stderr }))
    };
    let result = timeout(WALDUMP_TIME, read).await.unwrap_or_else(|late| Err(late.into()));
    let (last, output) = result.map_err(|error| Error::Failed(format!("pg_waldump failed: {error}")))?;
    let last =
        last.map(|line| String::from_utf8_lossy(line.get(..MAX_LINE_BYTES).unwrap_or(&line)).into_owned());
    waldump_records(output).map(|_| last)
}

/// The output of `pg_waldump`. It exits with an error if the WAL ends within a segment; any other error could hide records.
pub(super) fn waldump_records(output: Output) -> Result<String, Error> {
    let is_end = ["error in WAL record", "could not find"].iter().any(|text| output.stderr.contains(text));
    if is_end && output.status.code().is_some() { Ok(output.stdout) } else { output.success("pg_waldump") }
}

/// Tells a standby to end its recovery, without a connection.
pub(super) async fn promote(layout: &Layout) -> Result<(), Error> {
    let mut command = tool(layout, "pg_ctl");
    command.args(["promote", "--no-wait", "--pgdata"]).arg(&layout.data);
    process::run(&mut command, QUICK_TIME).await?.success("pg_ctl").map(drop)
}

pub(super) async fn initdb(layout: &Layout, target: &Path) -> Result<(), Error> {
    let mut command = program(layout, "initdb");
    command.args([
        "--data-checksums",
        "--encoding=UTF8",
        "--locale=C.UTF-8",
        "--auth-local=peer",
        "--auth-host=reject",
    ]);
    command.args(["--username", &layout.user, "--pgdata"]).arg(target);
    process::run(&mut command, INITDB_TIME).await?.success("initdb").map(drop)
}

/// The primary, as a standby sees it.
pub(super) struct Source {
    /// Its system identifier.
    pub identity: String,
    /// `None` while it is in recovery.
    pub timeline: Option<u64>,
    /// The name of its oldest WAL segment, without the timeline.
    pub oldest_segment: String,
    /// The segments that were asked about, and that the primary lacks.
    pub missing: Vec<String>,
}

/// `segments` are the names of WAL files to look for.
pub(super) async fn inspect_primary(
    layout: &Layout,
    host: &str,
    segments: &[String],
) -> Result<Source, Error> {
    let names = segments.join(",");
    let query = format!(
        "SELECT system_identifier, \
        CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END, \
        (SELECT min(substr(name, 9) COLLATE \"C\") FROM pg_ls_dir('pg_wal', true, false) name WHERE name ~ '^[0-9A-F]{{24}}$'), \
        ARRAY(SELECT name FROM unnest('{{{names}}}'::text[]) name WHERE pg_stat_file('pg_wal/' || name, true) IS NULL) \
        FROM pg_control_system()"
    );
    let mut command = client(layout, "psql", "--dbname", host);
    let output = process::run(command.args(["-XAtqw", "-c", &query]), QUICK_TIME).await?;
    let text = output.success("psql").map_err(|error| {
        Error::Failed(format!(
            "cannot query the primary at {host}: {error}; check the network, hba and the agent of the primary"
        ))
    })?;
    let mut fields = text.trim().split('|');
    let mut next = || fields.next().unwrap_or_default();
    // The column is signed.
    let identity = next().parse::<i64>().map_err(|_| Error::Failed(format!("psql printed {text:?}")))?;
    Ok(Source {
        identity: u64::from_ne_bytes(identity.to_ne_bytes()).to_string(),
        timeline: u64::from_str_radix(next(), 16).ok(),
        oldest_segment: next().to_owned(),
        missing: next()
            .split(['{', ',', '}'])
            .map(str::to_owned)
            .filter(|name| segments.contains(name))
            .collect(),
    })
}
