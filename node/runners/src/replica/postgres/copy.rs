//! Gives a standby its data: from a backup, from the primary, or by a rewind.

use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use muster_base::subprocess::Process;
use muster_core::promotion::Directive;
use tokio::io::AsyncRead;
use tokio_util::codec::{AnyDelimiterCodec, FramedRead};

use super::tools::{self, ControlData, MAX_LINE_BYTES, QUICK_TIME};
use super::wal_hold::Hold;
use super::{Layout, Postgres, config, pgbackrest, tablespaces, upstream};
use crate::replica::backend::{Error, Progress};
use crate::replica::data_dir::remove;
use crate::replica::external::{self, Link};
use crate::replica::log_line;
use crate::replica::process::{self, Output};
use crate::task_clock::timeout;

/// The time limit of `pg_rewind`.
const REWIND_TIME: Duration = Duration::from_secs(24 * 3600);
/// The longest silence of a copy. `pg_basebackup` prints nothing during the primary's checkpoint and its own final flush.
pub(super) const COPY_SILENCE: Duration = Duration::from_secs(3600);
/// The errors of a primary without a free WAL sender or slot name these parameters in every language.
const EXHAUSTED: [&str; 2] = ["max_wal_senders", "max_replication_slots"];

impl Postgres {
    pub(super) async fn copy_data(
        &mut self,
        directive: &Directive,
        target: &Path,
        progress: &Progress,
    ) -> Result<(), Error> {
        let layout = &self.layout;
        let host = upstream(directive)?;

        let mut note = String::new();
        if let Some(repository) = &directive.settings.copy.pgbackrest {
            match pgbackrest::restore(layout, repository, directive, target, progress).await {
                Err(Error::Failed(reason)) => note = format!("; pgBackRest was not used: {reason}"),
                result => return result,
            }
            log_line(format_args!("copying from the primary{note}"));
            clear(layout, target).await?;
        }

        let mut hold = Hold::begin(layout, host, directive.member).await.map_err(log_line).ok();
        let report = |text: &str| drop(progress.send_replace(Some(format!("copying: {text}{note}"))));
        match base_backup(layout, directive, hold.as_ref(), target, &report).await {
            // The primary may have room for `pg_basebackup` alone.
            Err(Error::Failed(cause))
                if hold.is_some() && EXHAUSTED.iter().any(|text| cause.contains(text)) =>
            {
                log_line(format_args!("{cause}; copying without a reservation of WAL"));
                hold = None;
                clear(layout, target).await?;
                base_backup(layout, directive, None, target, &report).await?;
            }
            result => result?,
        }

        check_copied_tablespaces(layout, target)?;
        self.hold = hold;
        Ok(())
    }

    pub(super) async fn rewind_data(&mut self, directive: &Directive) -> Result<(), Error> {
        let layout = &self.layout;
        let host = upstream(directive)?;
        check_rewindable(layout).await?;
        let hold = Hold::begin(layout, host, directive.member).await.map_err(log_line).ok();

        // pg_rewind deletes every file in a tablespace's directory that the primary lacks, so it is shown a private one.
        layout.external.prepare_incoming().await?;
        let links = layout.external.links(&layout.data, Path::to_owned)?;
        for link in links.into_iter().filter(Link::is_tablespace) {
            let private = external::incoming(&link.directory);
            for name in &link.entries {
                external::move_entry(name, &link.directory, &private)?;
            }
            link.point_to(&private)?;
        }

        let mut command = tools::client(layout, "pg_rewind", "--source-server", host);
        command.args(["--no-ensure-shutdown", "--target-pgdata"]).arg(&layout.data);
        let output = process::run(&mut command, REWIND_TIME).await?;
        output.stderr.lines().for_each(log_line);
        output.success("pg_rewind")?;
        if !layout.data.join("backup_label").exists() {
            return Err(Error::Failed(
                "pg_rewind has found no divergence, so the data is copied again".to_owned(),
            ));
        }

        for link in layout.external.links(&layout.data, external::incoming)? {
            let private = external::incoming(&link.directory);
            link.point_to(&link.directory)?;
            for name in &link.entries {
                external::move_entry(name, &private, &link.directory)?;
            }
        }
        layout.external.discard_incoming().await?;
        self.hold = hold;
        Ok(())
    }
}

/// Checks that a finished copy has all its tablespaces, in declared directories.
fn check_copied_tablespaces(layout: &Layout, target: &Path) -> Result<(), Error> {
    // A tablespace can be created after `check_tablespaces`.
    for (_, location) in external::tablespace_links(target)? {
        let is_planned =
            layout.external.directories().any(|directory| external::incoming(directory) == location);
        if !is_planned {
            return Err(Error::Failed(tablespaces::undeclared(&location)));
        }
    }

    // The primary lists the tablespaces at the start of a copy, and sends their links at its end.
    let links = layout.external.links(target, external::incoming)?;
    if let Some(link) = links.iter().find(|link| link.is_tablespace() && link.entries.is_empty()) {
        return Err(Error::Failed(format!(
            "the copy lacks the tablespace in {}, which may have been created meanwhile; copying again",
            link.directory.display()
        )));
    }
    Ok(())
}

/// Removes the files of a failed attempt.
async fn clear(layout: &Layout, target: &Path) -> Result<(), Error> {
    remove(target).await?;
    external::create(target)?;
    layout.external.prepare_incoming().await
}

/// Runs a query on the primary, and returns its rows.
pub(super) async fn query_primary(layout: &Layout, host: &str, arguments: &[&str]) -> Result<String, Error> {
    let mut command = tools::client(layout, "psql", "--dbname", host);
    process::run(command.arg("-XAtqw").args(arguments), QUICK_TIME).await?.success("psql")
}

/// Checks that a copy or a rewind would write only to declared directories.
pub(super) async fn check_tablespaces(layout: &Layout, host: &str) -> Result<(), Error> {
    let rows =
        query_primary(layout, host, &["-c", "SELECT pg_tablespace_location(oid) FROM pg_tablespace"]).await?;

    for location in rows.lines().map(Path::new) {
        let is_declared = layout.external.tablespaces.iter().any(|declared| declared == location);
        if location.is_absolute() && !is_declared {
            return Err(Error::Failed(tablespaces::undeclared(location)));
        }
    }
    Ok(())
}

async fn check_rewindable(layout: &Layout) -> Result<(), Error> {
    let refuse = |reason: &str| Err(Error::Failed(format!("the data {reason}, so it is copied again")));
    let control = ControlData::read(layout).await?;
    let links = layout.external.links(&layout.data, Path::to_owned)?;

    // Before version 16, pg_rewind takes the timeline from the last checkpoint, and would overlook changes on a later one.
    let last_timeline = control.number("Min recovery ending loc's timeline")?;
    let checkpoint_timeline = control.number("Latest checkpoint's TimeLineID")?;
    if last_timeline > checkpoint_timeline && tools::check_version(layout).await? < 16 {
        return refuse("has no checkpoint on its last timeline");
    }

    // The kept copy of the diverged data shares such a directory.
    let has_undeclared_wal = || layout.wal().is_symlink() && links.iter().all(Link::is_tablespace);
    if tablespaces::find_undeclared(layout).is_some() || has_undeclared_wal() {
        return refuse("links to a directory that the service file does not list");
    }
    Ok(())
}

/// Passes each line of a program's output to `take`. Fails if the program is silent for too long.
pub(super) async fn read_lines(
    stream: Option<impl AsyncRead + Unpin>,
    name: &str,
    mut take: impl FnMut(&str),
) -> Result<(), Error> {
    let stream = stream.ok_or_else(|| Error::Failed(format!("{name} has no output")))?;
    let codec = AnyDelimiterCodec::new_with_max_length(b"\r\n".to_vec(), Vec::new(), MAX_LINE_BYTES);
    let mut lines = FramedRead::new(stream, codec);
    while let Some(Ok(line)) = timeout(COPY_SILENCE, lines.next()).await.map_err(|_| silent(name))? {
        take(&String::from_utf8_lossy(&line));
    }
    Ok(())
}

/// Waits for a program whose output has ended. `stderr` explains a failure.
pub(super) async fn finish(mut job: Process, name: &str, stderr: String) -> Result<(), Error> {
    let status = timeout(COPY_SILENCE, job.0.wait()).await.map_err(|_| silent(name))?;
    let status = status.map_err(|error| Error::Failed(format!("{name} failed: {error}")))?;
    Output { status, stdout: String::new(), stderr }.success(name).map(drop)
}

fn silent(name: &str) -> Error {
    Error::Failed(format!("{name} failed: no progress for {} s", COPY_SILENCE.as_secs()))
}

async fn base_backup(
    layout: &Layout,
    directive: &Directive,
    hold: Option<&Hold>,
    target: &Path,
    report: impl Fn(&str),
) -> Result<(), Error> {
    const NAME: &str = "pg_basebackup";
    let host = upstream(directive)?;
    let mut command = tools::client(layout, NAME, "--dbname", host);
    if let Some(hold) = hold {
        // The last connection string applies.
        command.arg("--dbname").arg(config::connection_string(layout, host, &hold.application));
    }
    command.args([
        "--wal-method=stream",
        "--checkpoint=fast",
        "--progress",
        "--no-manifest",
        "--no-password",
    ]);
    if let Some(rate) = directive.settings.copy.rate {
        command.arg(format!("--max-rate={}k", rate >> 10));
    }
    if let Some(directory) = &layout.external.wal {
        let entry = external::wal_entry(tools::program_version(layout).await?);
        command.arg("--waldir").arg(external::incoming(directory).join(entry));
    }
    for directory in &layout.external.tablespaces {
        command.arg(format!(
            "--tablespace-mapping={}={}",
            directory.display(),
            external::incoming(directory).display()
        ));
    }

    let mut job = process::spawn(command.arg("--pgdata").arg(target))?;
    let mut stderr = String::new();
    report("waiting for the primary's checkpoint");
    read_lines(job.0.stderr.take(), NAME, |line| {
        if let Some((amount, _)) = line.split_once("%), ") {
            report(&format!("{}%)", amount.trim()));
        } else if stderr.len() < MAX_LINE_BYTES
            && !line.starts_with("waiting for checkpoint")
            && !line.starts_with("pg_basebackup: removing")
        {
            stderr += &format!("{line}\n");
        }
    })
    .await?;
    finish(job, NAME, stderr).await
}
