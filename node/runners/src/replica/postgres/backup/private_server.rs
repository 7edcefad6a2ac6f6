//! The server that replays the WAL onto restored files. It has its own configuration, without a network, an archiver or background
//! workers, so it cannot act in place of the original.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use futures::StreamExt;
use muster_base::subprocess::{Process, pid_of};
use muster_core::calendar::UtcTime;
use nix::sys::signal::{Signal, kill};
use tokio::process::{ChildStderr, Command};
use tokio_util::codec::{AnyDelimiterCodec, FramedRead};

use super::Job;
use super::plan::{Plan, Target};
use crate::backup::pgbackrest::{PROGRAM, STANZA, THROTTLED, THROTTLING_PAUSES};
use crate::replica::backend::Error;
use crate::replica::postgres::copy::COPY_SILENCE;
use crate::replica::postgres::tools::{self, ControlData, MAX_LINE_BYTES};
use crate::replica::postgres::{Layout, config, lock_file, replace_file, server};
use crate::replica::{process, process_tree};
use crate::task_clock::timeout;

/// The time limit of the shutdown.
const STOP_TIME: Duration = Duration::from_secs(600);
/// The job makes the result durable after the server has stopped.
const SETTINGS: [&str; 14] = [
    "listen_addresses=",
    "archive_mode=off",
    "hot_standby=off",
    "autovacuum=off",
    "max_worker_processes=0",
    "max_logical_replication_workers=0",
    "restart_after_crash=off",
    "fsync=off",
    "wal_log_hints=on",
    "wal_recycle=off",
    "huge_pages=off",
    "lc_messages=C",
    "timezone=UTC",
    "log_line_prefix=",
];
/// The parameters that the replay needs, with their labels in `pg_controldata`.
const INHERITED: [(&str, &str); 4] = [
    ("max_connections", "max_connections setting"),
    ("max_locks_per_transaction", "max_locks_per_xact setting"),
    ("max_prepared_transactions", "max_prepared_xacts setting"),
    ("track_commit_timestamp", "track_commit_timestamp setting"),
];

/// The facts in the server's log.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub is_consistent: bool,
    /// Whether the replay has ended, and the server accepts connections.
    pub is_ready: bool,
    /// Whether the WAL has ended before the target.
    pub lacks_target: bool,
    /// The last segment that was fetched.
    pub segment: String,
    /// The time of the last transaction that was replayed, as PostgreSQL prints it.
    pub last_commit: Option<String>,
    /// The transaction before which the replay has stopped.
    pub next_transaction: Option<u32>,
    creates_tablespace: bool,
    /// The first error of the server or of pgBackRest.
    error: Option<String>,
}

impl Log {
    fn take(&mut self, line: &str) {
        let Some((level, text)) = line.split_once(": ") else { return };
        let text = text.trim();

        if text.starts_with("consistent recovery state reached") {
            self.is_consistent = true;
        }
        if text == "database system is ready to accept connections" {
            self.is_ready = true;
        }
        if text == "recovery ended before configured recovery target was reached" {
            self.lacks_target = true;
        }
        if level == "CONTEXT" && text.contains("Tablespace/CREATE") {
            self.creates_tablespace = true;
        }

        if let Some(name) = text.strip_prefix("restored log file \"").and_then(|rest| rest.split('"').next())
        {
            self.segment = name.max(&self.segment).to_owned();
        } else if let Some(time) = text.strip_prefix("last completed transaction was at log time ") {
            self.last_commit = Some(time.to_owned());
        } else if let Some(rest) = text.strip_prefix("recovery stopping before ") {
            self.next_transaction = rest.split([' ', ',']).find_map(|word| word.parse().ok());
        } else if ["ERROR", "FATAL", "PANIC"].iter().any(|name| level.ends_with(name)) {
            self.error.get_or_insert_with(|| text.to_owned());
        }
    }

    /// Explains why the server has exited.
    pub fn failure(&self) -> Error {
        Error::Failed(if self.creates_tablespace {
            "the WAL after the backup has a CREATE TABLESPACE, which would write to the directory of the running database; \
             choose a time before it, or after the next backup"
                .to_owned()
        } else {
            let cause = self.error.as_deref().unwrap_or("PostgreSQL has exited");
            format!("the replay of the WAL has failed: {cause}; check the store, and try again")
        })
    }
}

/// It is killed when it is dropped.
pub(super) struct PrivateServer {
    process: Process,
    lines: FramedRead<ChildStderr, AnyDelimiterCodec>,
    pub log: Log,
}

impl Drop for PrivateServer {
    /// Each child of the postmaster has a process group of its own.
    fn drop(&mut self) {
        if let Some(pid) = pid_of(&self.process.0) {
            process_tree::kill_below(pid, None);
        }
    }
}

/// The service's values override those of the backup, unless they are lower.
async fn inherited_settings(layout: &Layout) -> Result<Vec<String>, Error> {
    let control = ControlData::read(layout).await?;
    let declared = |wanted: &str| {
        let mut all = layout.spec.settings.parameters.iter();
        all.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.as_str())
    };

    let mut settings = Vec::new();
    for (name, label) in INHERITED {
        // A Boolean is `None` on both sides, so its declared value applies.
        let value = match declared(name) {
            Some(value) if value.parse().ok() >= control.number(label).ok() => value,
            Some(_) | None => control.text(label),
        };
        settings.push(format!("{name}={value}"));
    }

    // An extension can have its own kinds of WAL records.
    if let Some(libraries) = declared("shared_preload_libraries") {
        settings.push(format!("shared_preload_libraries={libraries}"));
    }
    Ok(settings)
}

/// Fetches a segment of the plan, and repeats a throttled request.
fn restore_command() -> String {
    let fetch =
        format!("{PROGRAM} --no-config --stanza={STANZA} archive-get %f \"$PWD/%p\" --pg1-path=\"$PWD\"");
    let pauses = THROTTLING_PAUSES.map(|seconds| seconds.to_string()).join(" ");
    // PostgreSQL takes an ordinary failure for the end of the WAL. Status 255 is fatal.
    format!(
        "grep -qxF %f \"$MUSTER_SEGMENTS\" || exit 1; \
         for pause in {pauses} 0; do \
         error=$({fetch} 2>&1) && exit; \
         case $error in *'{THROTTLED}'*) sleep $pause;; *) break;; esac; \
         done; \
         echo \"$error\" >&2; exit 255"
    )
}

fn recovery_settings(plan: &Plan, target: &Target) -> Vec<String> {
    let stops_before = matches!(target, Target::Before(_));
    let action = if stops_before { "shutdown" } else { "promote" };
    let timeline = if plan.changes_timeline { plan.timeline.to_string() } else { "current".to_owned() };
    let mut settings = vec![
        format!("restore_command={}", restore_command()),
        format!("recovery_target_timeline={timeline}"),
        format!("recovery_target_action={action}"),
        format!("recovery_target_inclusive={}", !stops_before),
    ];

    match target {
        Target::End => {}
        Target::Consistent => settings.push("recovery_target=immediate".to_owned()),
        Target::Marker(name) => settings.push(format!("recovery_target_name={name}")),
        Target::Time(time) => {
            // The whole millisecond is included, so that the reported time of a commit restores that commit.
            let last_microsecond = UtcTime(time.0).to_string().replace('Z', "999+00");
            settings.push(format!("recovery_target_time={last_microsecond}"));
        }
        Target::Before(time) => settings.push(format!("recovery_target_time={time}")),
        Target::Transaction(id) => settings.push(format!("recovery_target_xid={id}")),
    }
    settings
}

/// Writes the files that the server needs, and returns the command that starts it. All settings are arguments.
async fn prepare_command(layout: &Layout, plan: &Plan, target: &Target) -> Result<Command, Error> {
    let empty_file = layout.state.join("postgresql.conf");
    let segments_file = layout.state.join("segments");
    replace_file(&empty_file, "")?;
    replace_file(&segments_file, &plan.segments.join("\n"))?;
    replace_file(&config::hba_path(layout), &format!("local all \"{}\" peer\n", layout.user))?;
    replace_file(&layout.data.join("recovery.signal"), "")?;

    server::create_socket_dir(layout)?;
    lock_file::release_socket(&layout.socket_in(&layout.socket_dir)).await;

    let mut settings = vec![
        format!("hba_file={}", config::hba_path(layout).display()),
        format!("ident_file={}", empty_file.display()),
        format!("unix_socket_directories=\"{}\"", layout.socket_dir.display()),
        format!("port={}", layout.spec.port),
    ];
    settings.extend(SETTINGS.map(str::to_owned));
    settings.extend(recovery_settings(plan, target));
    settings.extend(inherited_settings(layout).await?);
    if plan.version.is_some_and(|version| version >= 17) {
        settings.push("event_triggers=off".to_owned());
    }

    let mut command = tools::postgres(layout, &empty_file);
    command.args(settings.iter().map(|setting| format!("--{setting}")));
    command.env("MUSTER_SEGMENTS", segments_file);
    Ok(command)
}

impl PrivateServer {
    /// Starts the server, and waits until it accepts connections or has exited.
    pub async fn replay(job: &Job<'_>, layout: &Layout, plan: &Plan, target: &Target) -> Result<Self, Error> {
        let mut command = prepare_command(layout, plan, target).await?;
        job.repository.0.configure(&mut command);

        // The record of a CREATE TABLESPACE names the directory of the running database. The server must fail to link to it.
        let links = layout.data.join("pg_tblspc");
        let set_mode =
            |mode| fs::set_permissions(&links, mode).map_err(Error::io("change the mode of", &links));
        let original_mode = fs::metadata(&links).map_err(Error::io("read", &links))?.permissions();
        set_mode(fs::Permissions::from_mode(0o500))?;

        let mut process = process::spawn(&mut command)?;
        let output =
            process.0.stderr.take().ok_or_else(|| Error::Failed("postgres has no output".to_owned()))?;
        let codec = AnyDelimiterCodec::new_with_max_length(b"\n".to_vec(), Vec::new(), 64 * MAX_LINE_BYTES);
        let mut this = Self { process, lines: FramedRead::new(output, codec), log: Log::default() };

        while !this.log.is_ready && this.read_line().await? {
            let fetched = plan.segments.partition_point(|name| *name <= this.log.segment);
            job.report(format!("replaying the WAL: segment {} of {}", fetched.max(1), plan.segments.len()));
        }

        set_mode(original_mode)?;
        Ok(this)
    }

    /// Returns false once all processes of the server have exited.
    async fn read_line(&mut self) -> Result<bool, Error> {
        let Ok(next) = timeout(COPY_SILENCE, self.lines.next()).await else {
            let seconds = COPY_SILENCE.as_secs();
            return Err(Error::Failed(format!(
                "the replay has made no progress for {seconds} s; check the store"
            )));
        };

        match next {
            Some(Ok(line)) => {
                self.log.take(&String::from_utf8_lossy(&line));
                Ok(true)
            }
            Some(Err(error)) => Err(Error::Failed(format!("cannot read the log of the replay: {error}"))),
            None => Ok(false),
        }
    }

    /// Shuts the server down cleanly.
    pub async fn stop(mut self) -> Result<(), Error> {
        if let Some(pid) = pid_of(&self.process.0) {
            let _already_gone = kill(pid, Signal::SIGINT);
        }

        let exit = async {
            while self.read_line().await.unwrap_or(false) {}
            self.process.0.wait().await
        };
        match timeout(STOP_TIME, exit).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            _ => {
                Err(Error::Failed("the restored server has not shut down cleanly; check the disk".to_owned()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn unrelated_log_lines_do_not_affect_parsing(noise in "(LOG:  |recovery stopping before |\\PC){0,30}", id: u32) {
            let mut log = Log::default();
            log.take("P00  ERROR: [049]: unable to connect");
            log.take(&noise);
            log.take(&format!("LOG:  recovery stopping before commit of transaction {id}, time 2026-01-01 00:00:00+00"));
            log.take("FATAL:  could not restore file");
            prop_assert_eq!((log.next_transaction, log.is_ready), (Some(id), false));
            prop_assert_eq!(log.error.as_deref(), Some("[049]: unable to connect"));
        }
    }
}
