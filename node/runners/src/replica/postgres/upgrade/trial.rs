//! A data directory of the new version, with a server that no client can reach.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::promotion::Directive;
use nix::sys::signal::Signal;

use super::check::Source;
use crate::replica::backend::Error;
use crate::replica::data_dir::write_durably;
use crate::replica::postgres::config::{self, Role};
use crate::replica::postgres::{Layout, Postgres, adopt, lock_file, replace_file, tools};
use crate::replica::process::{self, Server};
use crate::task_clock::{sleep, timeout};

/// The port of the private servers, which only names their sockets. It is also `pg_upgrade`'s default.
const PORT: u16 = 50432;
/// The time limit of `initdb`, and of the start and the stop of the server.
const STEP_TIME: Duration = Duration::from_secs(600);
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The server neither archives nor keeps WAL nor waits for standbys, and leaves the memory to a server that is running.
const OVERRIDES: [&str; 8] = [
    "archive_mode=off",
    "wal_keep_size=0",
    "synchronous_standby_names=",
    "max_slot_wal_keep_size=-1",
    "shared_buffers=128MB",
    "huge_pages=off",
    "logging_collector=off",
    "log_destination=stderr",
];
/// Files in a data directory that describe one server or one backup.
const NOT_CARRIED: [&str; 4] = ["postmaster.", "current_logfiles", "backup_", "tablespace_map"];

/// The new directory, with the service's settings.
pub(super) struct Trial {
    /// Its state directory holds the generated files and the output of programs.
    pub layout: Layout,
    pub version: u32,
    server: Server,
}

impl Trial {
    /// `target` has the programs of the new version. The sockets are in the directory of the old one.
    pub fn new(old: &Layout, target: &Layout, data: PathBuf, work: PathBuf, version: u32) -> Self {
        let mut layout = Layout { data, state: work, socket_dir: old.socket_dir.clone(), ..target.clone() };
        layout.spec.port = PORT + u16::from(old.spec.port == PORT);
        Self { layout, version, server: Server::default() }
    }

    fn config_path(&self) -> PathBuf {
        self.layout.state.join("postgresql.conf")
    }

    /// The options of its server.
    pub fn options(&self) -> Vec<String> {
        let file = format!("config_file={}", self.config_path().display());
        OVERRIDES.into_iter().chain([file.as_str()]).map(|setting| format!("--{setting}")).collect()
    }

    /// Runs `initdb` with the properties of the old data, and gives the result its configuration.
    pub async fn create(&self, old: &Layout, source: &Source, directive: &Directive) -> Result<(), Error> {
        let mut command = tools::tool(&self.layout, "initdb");
        command
            .args(["--no-sync", "--locale=C", "--auth-local=peer", "--auth-host=reject"])
            .args(&source.initdb_options);
        match (source.has_checksums, self.version >= 18) {
            (true, _) => command.arg("--data-checksums"),
            (false, true) => command.arg("--no-data-checksums"),
            (false, false) => &mut command,
        };
        if fs::metadata(&old.data).is_ok_and(|found| found.permissions().mode() & 0o040 != 0) {
            command.arg("--allow-group-access");
        }
        command.args(["--username", &self.layout.user, "--pgdata"]).arg(&self.layout.data);
        process::run(&mut command, STEP_TIME).await?.success("initdb")?;
        carry_files(&old.data, &self.layout.data)?;
        let mut generator = Postgres::with_layout(self.layout.clone(), STEP_TIME);
        generator.role = Role::Primary;
        generator.running.version = self.version;
        replace_file(&self.config_path(), &generator.server_file(directive, &directive.settings.parameters))?;
        let hba = config::hba_file(&self.layout, &BTreeSet::new(), &directive.settings.hba);
        replace_file(&config::hba_path(&self.layout), &hba)?;
        tools::read_parameter(&self.layout, &self.config_path(), "port").await?.map(drop).map_err(|reason| {
            Error::Failed(format!(
                "PostgreSQL {} refuses the configuration: {}; correct parameters in the service file, ALTER SYSTEM, or postgresql.conf in {}",
                self.version,
                self.without_paths(&reason),
                old.data.display()
            ))
        })
    }

    /// Shortens the names of files that no longer exist when the message is read.
    fn without_paths(&self, text: &str) -> String {
        let text = text.replace(&self.config_path().display().to_string(), "parameters");
        text.replace(&format!("{}/", self.layout.data.display()), "")
    }

    /// Starts the server in binary upgrade mode, which runs neither autovacuum nor background workers.
    pub async fn start(&mut self) -> Result<(), Error> {
        let path = self.layout.state.join("server.log");
        let log = fs::File::create(&path).map_err(Error::io("create", &path))?;
        let mut command = tools::tool(&self.layout, "postgres");
        command.arg("-b").arg("-D").arg(&self.layout.data).args(self.options()).arg("--listen_addresses=");
        command.arg(format!("--unix_socket_directories={}", self.layout.socket_dir.display()));
        self.server
            .spawn(command.stderr(log).kill_on_drop(true))
            .map_err(|error| Error::Failed(error.to_string()))?;
        let ready = async {
            while !lock_file::is_ready(&self.layout.data) && self.server.check().is_ok() {
                sleep(START_POLL_INTERVAL).await;
            }
        };
        if timeout(STEP_TIME, ready).await.is_ok() && self.server.check().is_ok() {
            return Ok(());
        }
        let cause = self.without_paths(&last_lines(&path));
        Err(Error::Failed(format!(
            "PostgreSQL {} does not start with the service's settings: {cause}",
            self.version
        )))
    }

    pub async fn stop(&mut self) -> Result<(), Error> {
        if self.server.stop(Signal::SIGINT, STEP_TIME).await {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "PostgreSQL {} did not stop within {} s",
            self.version,
            STEP_TIME.as_secs()
        )))
    }

    /// Removes the socket of a private server that was killed.
    pub async fn release_socket(&self) {
        lock_file::release_socket(&self.layout.socket_in(&self.layout.socket_dir)).await;
    }
}

/// The last errors in a log, or else its end, on one line.
pub(super) fn last_lines(path: &Path) -> String {
    const COUNT: usize = 5;
    let bytes = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let mut lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    // pg_restore follows its error with the whole statement.
    let is_error =
        |line: &&str| line.starts_with("pg_restore: error:") || line.starts_with("pg_restore: from TOC");
    if lines.iter().any(is_error) {
        lines.retain(is_error);
    }
    lines[lines.len().saturating_sub(COUNT)..].join("; ")
}

/// Copies the configuration files, and files such as certificates that the configuration may name.
fn carry_files(old: &Path, new: &Path) -> Result<(), Error> {
    for entry in fs::read_dir(old).map_err(Error::io("read", old))?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let from = entry.path();
        let is_own = name == "PG_VERSION"
            || name.ends_with(".signal")
            || NOT_CARRIED.iter().any(|start| name.starts_with(start));
        if from.is_file() && !is_own {
            let to = new.join(entry.file_name());
            fs::copy(&from, &to)
                .and_then(|_| fs::File::open(&to)?.sync_all())
                .map_err(Error::io("copy", &from))?;
        }
    }
    write_durably(&new.join("postgresql.conf"), &adopt::flatten(&old.join("postgresql.conf"), 0)?)
}
