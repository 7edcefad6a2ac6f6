//! The `postgres` driver: PostgreSQL 13 and later.
//!
//! The runner generates the server's configuration, and controls the server through one SQL session on a private Unix socket.
//! PostgreSQL's own programs do everything that needs a connection to another host.

mod adopt;
mod archive;
mod archiver;
pub(crate) mod backup;
pub mod certificates;
mod collations;
mod config;
mod copy;
mod databases;
mod delay;
mod extensions;
mod health;
mod history;
mod lag;
mod listing;
pub(super) mod lock_file;
mod passwords;
mod pgbackrest;
mod primary;
mod probes;
mod replay;
mod restore_gate;
mod retention;
mod server;
mod session_probe;
mod settings;
mod slots;
mod sql;
mod standby;
mod tablespaces;
#[cfg(test)]
mod tests;
mod tools;
mod unlogged;
mod upgrade;
mod wal_directory;
mod wal_end;
mod wal_hold;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::promotion::upgrade::UpgradeReport;
use muster_core::promotion::{Activity, Directive, MemberId, Password, Position, Report};
use muster_core::repository::ArchiveReport;
use muster_core::spec::PostgresSpec;
use muster_core::time::Timestamp;
use muster_guard::atomic_file::{self, Durability, Readers};
use nix::unistd::{User, geteuid};
use tokio::sync::watch;

use super::backend::{Backend, Error, Observation, Progress, Response};
use super::external::External;
use super::probes::{Outcomes, Test};
use super::process::Server;
use super::{
    Config, PASSWORD_VARIABLE, SUPERUSER_PASSWORD_VARIABLE, TLS_AUTHORITY_VARIABLE, data_dir, log_line,
};
use crate::task_clock;
use config::Role;

/// The role with which standbys connect to the primary.
const REPLICATION_ROLE: &str = "muster_replication";
/// The pause between two queries while a change of role is awaited.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The facts about an instance that are fixed for one run.
#[derive(Clone)]
struct Layout {
    /// With a lineage, its `archive` has the commands for the repository. With a CA, its `tls` has the issued files.
    spec: PostgresSpec,
    data: PathBuf,
    external: External,
    /// The directory of the generated files.
    state: PathBuf,
    /// The directory of the runner's Unix socket.
    socket_dir: PathBuf,
    /// The operating system user, who is also the superuser.
    user: String,
    password: String,
    superuser_password: Option<String>,
}

/// The directory of the socket that only the server with this data directory has.
#[must_use]
pub fn socket_dir_of(data: &Path) -> PathBuf {
    config::socket_dir(&data_dir::state_dir(data))
}

impl Layout {
    fn without_passwords(spec: &PostgresSpec, data: &Path) -> Result<Self, Error> {
        let user = User::from_uid(geteuid()).ok().flatten().ok_or_else(|| {
            Error::Fatal(format!("user {} has no name; PostgreSQL needs an account on this host", geteuid()))
        })?;
        let state = data_dir::state_dir(data);
        Ok(Self {
            spec: spec.clone(),
            data: data.to_owned(),
            external: External::new(&spec.directories),
            socket_dir: config::socket_dir(&state),
            state,
            user: user.name,
            password: String::new(),
            superuser_password: None,
        })
    }

    fn wal(&self) -> PathBuf {
        self.data.join("pg_wal")
    }

    /// PostgreSQL removes this file when it is promoted.
    fn standby_signal(&self) -> PathBuf {
        self.data.join("standby.signal")
    }

    /// The file from which the WAL receiver reads the password.
    fn password_file(&self) -> PathBuf {
        self.state.join("pgpass")
    }

    fn socket_in(&self, directory: &Path) -> PathBuf {
        directory.join(format!(".s.PGSQL.{}", self.spec.port))
    }

    /// A new session. It connects when it is first used.
    fn session(&self) -> sql::Session {
        sql::Session::new(self.socket_in(&self.socket_dir), self.user.clone())
    }
}

/// One PostgreSQL server.
pub struct Postgres {
    layout: Layout,
    stop_timeout: Duration,
    server: Server,
    session: sql::Session,
    role: Role,
    /// The short retry interval of a failover applies until then.
    urgent_until: task_clock::Instant,
    /// That interval. It grows while the startup process is too slow to be seen waiting.
    urgent_retry: Duration,
    running: server::Running,
    settings: settings::State,
    standby: standby::State,
    replay: replay::State,
    session_probe: session_probe::State,
    primary: primary::State,
    archive: archive::status::State,
    archiver: archiver::State,
    lineage: archive::lineage::State,
    health: health::State,
    retention: retention::State,
    outcomes: Outcomes,
    slots: slots::State,
    passwords: passwords::State,
    upgrade: upgrade::State,
    extensions: extensions::State,
    authority: Option<certificates::Authority>,
    /// Keeps WAL on the primary for data that was copied or rewound.
    hold: Option<wal_hold::Hold>,
}

impl Postgres {
    /// Reads the passwords from the environment. It changes no files.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the replication password is not one line of text, the CA has no valid key, or the user has no name.
    pub fn new(
        config: &Config,
        spec: &PostgresSpec,
        signer: &'static dyn certificates::Signer,
    ) -> Result<Self, Error> {
        let secret = |name| Password::parse(&std::env::var(name).ok()?).map(str::to_owned);
        let password = secret(PASSWORD_VARIABLE).ok_or_else(|| {
            Error::Fatal(format!(
                "the secret {} is not a password; store one line of text in it",
                spec.password
            ))
        })?;
        let superuser_password = secret(SUPERUSER_PASSWORD_VARIABLE);

        let mut layout =
            Layout { password, superuser_password, ..Layout::without_passwords(spec, &config.data)? };
        let Some(name) = &spec.tls_authority else {
            return Ok(Self::with_layout(layout, config.stop_timeout));
        };

        let key = std::env::var(TLS_AUTHORITY_VARIABLE).unwrap_or_default();
        let authority = certificates::Authority::new(signer, key, &layout.state).ok_or_else(|| {
            Error::Fatal(format!(
                "the secret {name} is not a key for TLS; store the output of 'openssl genpkey -algorithm EC -pkeyopt \
                 ec_paramgen_curve:P-256' in it"
            ))
        })?;
        layout.spec.tls = Some(authority.files());
        Ok(Self { authority: Some(authority), ..Self::with_layout(layout, config.stop_timeout) })
    }

    fn with_layout(layout: Layout, stop_timeout: Duration) -> Self {
        Self {
            session: layout.session(),
            layout,
            stop_timeout,
            server: Server::default(),
            role: Role::Detached,
            urgent_until: task_clock::now(),
            urgent_retry: config::URGENT_RETRY,
            running: server::Running::default(),
            settings: settings::State::default(),
            standby: standby::State::default(),
            replay: replay::State::default(),
            session_probe: session_probe::State::default(),
            primary: primary::State::default(),
            archive: archive::status::State::default(),
            archiver: archiver::State::default(),
            lineage: archive::lineage::State::default(),
            health: health::State::default(),
            retention: retention::State::default(),
            outcomes: Outcomes::default(),
            slots: slots::State::default(),
            passwords: passwords::State::default(),
            upgrade: upgrade::State::default(),
            extensions: extensions::State::default(),
            authority: None,
            hold: None,
        }
    }
}

impl Backend for Postgres {
    const ANCHOR: &'static str = "global/pg_control";
    const CAN_REWIND: bool = true;
    const COPIES_ALL_DATA: bool = true;

    fn server(&mut self) -> &mut Server {
        &mut self.server
    }

    fn reload(&mut self) {
        self.send_reload_signal();
    }

    fn start_probes(&mut self, directives: &watch::Receiver<Option<Directive>>, outcomes: &Outcomes) {
        self.outcomes = outcomes.clone();
        self.archiver.directives = Some(directives.clone());
        let layout = self.layout.clone();
        let connect = move |host: String| probes::connect(layout.clone(), host);
        tokio::spawn(outcomes.clone().test_connections(directives.clone(), connect));
        tokio::spawn(probes::test_programs(self.layout.clone(), outcomes.clone()));
        tokio::spawn(probes::test_archive_program(self.layout.clone(), outcomes.clone()));
    }

    fn external(&self) -> External {
        self.layout.external.clone()
    }

    async fn external_version(&mut self) -> Result<Option<u32>, Error> {
        if self.layout.external.directories().next().is_none() {
            return Ok(None);
        }
        tools::program_version(&self.layout).await.map(Some)
    }

    /// The system identifier, which is the first field of the control file in every version.
    async fn identity(&mut self) -> Option<String> {
        let mut bytes = [0; 8];
        let mut control_file = std::fs::File::open(self.layout.data.join(Self::ANCHOR)).ok()?;
        control_file.read_exact(&mut bytes).ok()?;
        Some(u64::from_ne_bytes(bytes).to_string())
    }

    fn has_left_recovery(&self) -> bool {
        let lacks_signal = self.layout.standby_signal().try_exists().is_ok_and(|exists| !exists);
        lacks_signal && self.layout.data.join(Self::ANCHOR).exists()
    }

    async fn create(&mut self, _: &Directive, target: &Path) -> Result<(), Error> {
        tools::initdb(&self.layout, target).await
    }

    async fn adopt(&mut self, directive: &Directive) -> Result<(), Error> {
        adopt::prepare(&self.layout, &directive.settings).await
    }

    async fn copy(&mut self, directive: &Directive, target: &Path, progress: &Progress) -> Result<(), Error> {
        self.provide_certificate(directive)?;
        self.copy_data(directive, target, progress).await
    }

    async fn prepare_resync(&mut self, directive: &Directive) -> Result<(), Error> {
        self.take_passwords(directive)?;
        self.provide_certificate(directive)?;
        adopt::check_autostart(&self.layout.data)?;
        lock_file::release(&self.layout.data).await?;

        let host = upstream(directive)?;
        let source = tools::inspect_primary(&self.layout, host, &[]).await?;
        if source.timeline != Some(directive.timeline) {
            return Err(Error::Failed(format!(
                "the primary is not on timeline {} yet; the data is left unchanged until it is",
                directive.timeline
            )));
        }
        copy::check_tablespaces(&self.layout, host).await
    }

    async fn rewind(&mut self, directive: &Directive) -> Result<(), Error> {
        self.rewind_data(directive).await
    }

    async fn start(&mut self, directive: &Directive) -> Result<(), Error> {
        self.role = Role::Detached;
        self.launch(directive).await
    }

    async fn detach(&mut self, directive: &Directive) -> Result<Response, Error> {
        self.probe_archive(directive, false);
        let position = self.stop_receiving(directive).await?;
        Ok(Response { position, doubt: None })
    }

    fn log_bound(&self) -> Option<Position> {
        self.replay.bound
    }

    async fn follow(&mut self, directive: &Directive) -> Result<(), Error> {
        self.take_passwords(directive).unwrap_or_else(log_line);
        self.start_receiving(directive).await
    }

    async fn promote(&mut self, directive: &Directive) -> Result<(), Error> {
        self.follow_lineage(directive);
        self.end_recovery(directive).await
    }

    async fn barrier(&mut self, directive: &Directive) -> Result<Position, Error> {
        self.read_barrier(directive).await
    }

    async fn observe(&mut self, directive: &Directive, _: Activity) -> Result<Observation, Error> {
        // It comes first, so that an earlier failure is replaced even while the other queries fail.
        self.probe_session().await;
        self.follow_lineage(directive);
        let passwords = self.take_passwords(directive);

        let mut observation = match self.role {
            Role::Primary => self.observe_primary(directive).await?,
            Role::Detached | Role::Following(_) => self.observe_standby(directive).await?,
        };
        if let Err(error) = passwords {
            observation.problem = Some(error.to_string());
        }

        self.probe_archive(directive, self.role == Role::Primary || observation.sample.position.is_some());
        if !self.running.is_ready {
            return Ok(observation);
        }

        self.add_slots(directive, &mut observation).await?;
        self.add_health(directive, &mut observation).await?;
        Ok(observation)
    }

    fn declared_roles(&self) -> Option<BTreeSet<String>> {
        (!self.layout.spec.databases.is_empty()).then(|| self.primary.databases.settled_roles())
    }

    fn time_lags(&self) -> BTreeMap<MemberId, u64> {
        self.primary.time_lags.clone()
    }

    fn archive(&self) -> Option<ArchiveReport> {
        self.archive.report.clone()
    }

    fn last_commit(&self) -> Option<Timestamp> {
        self.standby.last_commit
    }

    async fn serve_upgrade(&mut self, directive: &Directive, own: &Report) -> Option<UpgradeReport> {
        self.continue_upgrade(directive, own).await
    }

    async fn stop_for_upgrade(
        &mut self,
        directive: &Directive,
        progress: &Progress,
    ) -> Result<UpgradeReport, Error> {
        self.stop_and_upgrade(directive, progress).await
    }

    async fn stop(&mut self) {
        self.hold = None;
        self.archiver.probe = None;
        self.outcomes.forget(Test::ArchiveRead);
        self.outcomes.set_findings(Vec::new());

        if self.role == Role::Primary {
            self.checkpoint_before_shutdown().await;
        }
        self.shut_down().await;
        self.hand_over_backlog();
    }
}

/// The address of the primary.
fn upstream(directive: &Directive) -> Result<&str, Error> {
    let address = directive.upstream().map(|(_, address)| address);
    address.ok_or_else(|| Error::Failed("the primary's node has no advertised address".to_owned()))
}

/// Removes a file, if it exists.
fn remove_file(path: &Path) -> Result<(), Error> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::io("remove", path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Replaces a file atomically, without waiting for the disk. For files that are generated again at each start.
fn replace_file(path: &Path, content: &str) -> Result<(), Error> {
    let temporary = path.with_extension("new");
    atomic_file::replace(path, &temporary, content.as_bytes(), Readers::Umask, Durability::None)
        .map_err(|error| Error::io("write", path)(error.source))
}

/// Work that continues between two operations. It is cancelled when it is dropped.
struct Background<T>(tokio_util::task::AbortOnDropHandle<Result<T, Error>>);

impl<T: Send + 'static> Background<T> {
    fn spawn(work: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self {
        Self(tokio_util::task::AbortOnDropHandle::new(tokio::spawn(work)))
    }

    /// Takes the result out of `slot`, if the work has finished.
    async fn take(slot: &mut Option<Self>) -> Option<Result<T, Error>> {
        let finished = slot.take_if(|work| work.0.is_finished())?;
        Some(finished.0.await.unwrap_or_else(|error| Err(Error::Fatal(error.to_string()))))
    }
}
