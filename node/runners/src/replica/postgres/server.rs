//! Starts and stops the postmaster.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::time::Duration;

use muster_core::promotion::Directive;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::config::{self, Role};
use super::tools::{self, ControlData};
use super::{
    Layout, Postgres, REPLICATION_ROLE, adopt, archiver, history, lock_file, passwords, tablespaces,
    unlogged, wal_directory,
};
use crate::replica::backend::Error;
use crate::replica::data_dir::write_durably;
use crate::replica::{log_line, process_tree};
use crate::task_clock;

/// The time limit of an immediate shutdown.
const ABORT_TIME: Duration = Duration::from_secs(10);
/// How long a shutdown waits for replication clients other than the standbys. PostgreSQL would wait until a logical one has
/// confirmed the end of the WAL.
const CLIENT_TIME: Duration = Duration::from_millis(500);
/// The pause between two examinations of the archiver during a shutdown.
const SHUTDOWN_INTERVAL: Duration = Duration::from_millis(100);
/// The parameters that must not be lower on a standby than on its primary, with their labels in `pg_controldata`.
const CAPACITIES: [(&str, &str); 5] = [
    ("max_connections", "max_connections setting"),
    ("max_locks_per_transaction", "max_locks_per_xact setting"),
    ("max_prepared_transactions", "max_prepared_xacts setting"),
    ("max_wal_senders", "max_wal_senders setting"),
    ("max_worker_processes", "max_worker_processes setting"),
];

/// The facts about the current postmaster.
#[derive(Default)]
pub(super) struct Running {
    /// The major version.
    pub version: u32,
    /// The size of a WAL segment.
    pub segment_bytes: u64,
    /// The capacity parameters that were raised above their configured values, to match the primary.
    pub raised: Vec<&'static str>,
    /// The values of [`CAPACITIES`] in effect.
    capacities: [u64; 5],
    pub is_ready: bool,
    /// Whether it was ever configured to follow a primary.
    pub has_followed: bool,
    /// The configured `synchronous_standby_names`.
    standby_names: String,
    /// Whether every WAL sender is known to use that value.
    pub senders_are_current: bool,
    /// Whether commits are known to wait for standbys. The checkpointer publishes this to the other processes.
    pub commits_wait: bool,
    /// The PIDs of the WAL senders of read-only standbys and of copies. A shutdown would wait for their confirmations.
    pub dispensable_senders: Vec<i32>,
    /// The members that are read-only standbys.
    pub read_only: Vec<u64>,
    pub shutdown: archiver::Shutdown,
}

impl Running {
    /// Records the value of `synchronous_standby_names` that is about to be loaded.
    pub fn note_standby_names(&mut self, names: String) {
        if names != self.standby_names {
            self.senders_are_current = false;
        }
        if names.is_empty() {
            self.commits_wait = false;
        }
        self.standby_names = names;
    }
}

impl Postgres {
    /// Starts the postmaster in the current role, unless it is running.
    pub(super) async fn launch(&mut self, directive: &Directive) -> Result<(), Error> {
        if self.server.is_started() {
            return Ok(());
        }

        self.forget_replay();
        self.follow_lineage(directive);
        // The short retry interval cannot be ended on a server that accepts no connections.
        self.urgent_until = task_clock::now();

        let layout = self.layout.clone();
        adopt::check_autostart(&layout.data)?;
        let was_killed = layout.data.join("postmaster.pid").exists();
        lock_file::release(&layout.data).await?;

        let (version, control) = tokio::join!(tools::check_version(&layout), ControlData::read(&layout));
        let version = version?;
        let control = control?;
        tablespaces::check_present(&layout, version)?;
        wal_directory::place(&layout, version).await?;
        // A standby whose replay has failed exits without a shutdown, but removes its lock file.
        if !was_killed && control.state() == "in archive recovery" {
            tablespaces::check_pending(&layout, &control).await?;
        }

        // All processes of a new postmaster begin with this quorum, so none has to reload it.
        let standby_names = config::standby_names(&directive.quorum, &self.role);
        self.running = Running {
            version,
            segment_bytes: control.segment_bytes()?,
            has_followed: matches!(self.role, Role::Following(_)),
            senders_are_current: true,
            commits_wait: !standby_names.is_empty(),
            standby_names,
            ..Running::default()
        };

        create_socket_dir(&layout)?;
        passwords::write_file(&layout, &layout.password)?;
        self.close_gate()?;
        history::repair(&layout.wal())?;

        // Unlogged tables must be emptied once the adopted data may change, or may have changed.
        let may_have_changed = || !control.state().contains("shut down") && !layout.standby_signal().exists();
        if self.running.has_followed || may_have_changed() {
            unlogged::reveal(&layout)?;
        }

        self.prepare_for_restores().unwrap_or_else(log_line);
        self.configure_offline(directive).await?;
        for directory in config::socket_dirs(&layout, self.settings.parameters()) {
            lock_file::release_socket(&layout.socket_in(&directory)).await;
        }

        let mut command = tools::postgres(&layout, &self.config_path());
        command.args(self.choose_capacities(&control).await?);

        // P1: only a promotion makes a primary.
        let signal = layout.standby_signal();
        if self.role != Role::Primary && !signal.exists() {
            write_durably(&signal, b"")?;
        }

        self.health.check_now();
        self.server.spawn(&mut command).map(drop)
    }

    /// Returns the options that raise a standby's capacity parameters to those of the WAL that it replays.
    async fn choose_capacities(&mut self, control: &ControlData) -> Result<Vec<String>, Error> {
        let path = self.config_path();
        let reads = CAPACITIES.map(|(name, _)| tools::read_parameter(&self.layout, &path, name));
        let values = futures::future::try_join_all(reads).await?;

        let mut options = Vec::new();
        for (index, value) in values.into_iter().enumerate() {
            let (name, label) = CAPACITIES[index];
            let value = value.map_err(|reason| {
                let data = self.layout.data.display();
                Error::Failed(format!("the configuration is invalid: {reason}; correct the file in {data}"))
            })?;
            let configured: u64 = value.parse().unwrap_or_default();

            let used =
                if self.role == Role::Primary { configured } else { configured.max(control.number(label)?) };
            self.running.capacities[index] = used;
            if used > configured {
                log_line(format_args!(
                    "starting with {name} = {used} instead of {configured}, to match the primary"
                ));
                self.running.raised.push(name);
                options.push(format!("--{name}={used}"));
            }
        }
        Ok(options)
    }

    /// The capacity parameter that is too low for the WAL being replayed. The server pauses its replay in that case.
    pub(super) async fn insufficient_capacity(&self) -> Result<Option<&'static str>, Error> {
        let control = ControlData::read(&self.layout).await?;
        for ((name, label), used) in CAPACITIES.into_iter().zip(self.running.capacities) {
            if control.number(label).is_ok_and(|needed| needed > used) {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Starts the server if necessary, and returns `Pending` until it accepts connections.
    pub(super) async fn require_ready(&mut self, directive: &Directive) -> Result<(), Error> {
        self.launch(directive).await?;
        self.server.check()?;
        self.running.is_ready = self.running.is_ready || lock_file::is_ready(&self.layout.data);
        if self.running.is_ready {
            return Ok(());
        }
        Err(Error::Pending("PostgreSQL is starting, and replays its WAL".to_owned()))
    }

    /// The processes of the postmaster whose title has this word, such as `startup`.
    pub(super) fn processes(&self, kind: &str) -> Vec<(Pid, String)> {
        let children = self.server.pid().map(process_tree::children).unwrap_or_default();
        let titled = children.into_iter().map(|pid| (pid, process_tree::title(pid)));
        titled.filter(|(_, title)| title.contains(&format!(": {kind} "))).collect()
    }

    /// Performs a fast shutdown, or an immediate one if that exceeds `stop_timeout`.
    pub(super) async fn shut_down(&mut self) {
        if self.role == Role::Primary && self.running.is_ready && self.server.is_started() {
            self.refresh_dispensable_senders().await;
        }
        self.close_gate().unwrap_or_else(log_line);
        self.session.close();
        self.running.is_ready = false;

        for (sender, _) in self.processes("walsender") {
            if self.running.dispensable_senders.contains(&sender.as_raw()) {
                let _already_gone = kill(sender, Signal::SIGTERM);
            }
        }

        let patience = CLIENT_TIME.min(self.stop_timeout);
        if self.server.stop(Signal::SIGINT, patience).await {
            return;
        }

        // From here on, only the senders of the standbys may delay the shutdown.
        let standby_title = format!(": walsender {REPLICATION_ROLE} ");
        for (sender, title) in self.processes("walsender") {
            if !title.contains(&standby_title) {
                let _already_gone = kill(sender, Signal::SIGTERM);
            }
        }

        let deadline = task_clock::now() + (self.stop_timeout - patience);
        while task_clock::now() < deadline {
            self.limit_archiver().await;
            if self.server.stop(Signal::SIGINT, SHUTDOWN_INTERVAL).await {
                return;
            }
        }

        log_line("the fast shutdown has exceeded stop_timeout; shutting down immediately");
        if !self.server.stop(Signal::SIGQUIT, ABORT_TIME).await {
            self.server.stop(Signal::SIGKILL, ABORT_TIME).await;
        }
    }
}

/// The directory may be in `/tmp`, where another user could have created it.
pub(super) fn create_socket_dir(layout: &Layout) -> Result<(), Error> {
    let path = &layout.socket_dir;
    if *path == layout.state {
        return Ok(());
    }

    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(Error::io("create", path))?;
    let metadata = fs::symlink_metadata(path).map_err(Error::io("read", path))?;
    let is_own = metadata.uid() == nix::unistd::geteuid().as_raw();
    let is_private = metadata.mode() & 0o077 == 0;
    if metadata.is_dir() && is_own && is_private {
        return Ok(());
    }
    Err(Error::Failed(format!("{} is not a private directory of {}; remove it", path.display(), layout.user)))
}
