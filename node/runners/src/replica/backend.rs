//! The operations that the runner needs from a database. The order of the operations is decided by
//! [`muster_core::promotion::instance`], and the data directory is managed by [`super::data_dir`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_core::promotion::instance::Sample;
use muster_core::promotion::upgrade::UpgradeReport;
use muster_core::promotion::{Activity, Directive, MemberId, Position, Report};
use muster_core::repository::ArchiveReport;
use muster_core::time::Timestamp;
use tokio::sync::watch;

use super::external::External;
use super::probes::Outcomes;
use super::process::Server;

/// Why an operation has not succeeded. The text is shown to operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It is making normal progress, and is called again at once.
    #[error("{0}")]
    Pending(String),
    /// It is reported as a problem, and tried again after a pause.
    #[error("{0}")]
    Failed(String),
    /// The server is running, but refuses further connections. It is reported as a problem, and the server is left running.
    #[error("{0}")]
    Full(String),
    /// The task exits.
    #[error("{0}")]
    Fatal(String),
}

impl Error {
    /// Converts the error of a file operation, such as "create", into [`Self::Failed`].
    pub fn io(verb: &str, path: &Path) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let action = format!("cannot {verb} {}", path.display());
        move |error| Self::Failed(format!("{action}: {error}"))
    }
}

/// The result of [`Backend::detach`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The end of the log.
    pub position: Position,
    /// Why that position must not count in an election (P12).
    pub doubt: Option<String>,
}

/// The result of [`Backend::observe`].
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The measurement.
    pub sample: Sample,
    /// Advice for the operator.
    pub message: Option<String>,
    /// A fault that needs an operator, such as an invalid parameter.
    pub problem: Option<String>,
    /// See [`Response::doubt`].
    pub doubt: Option<String>,
}

/// Receives the progress of a long operation.
pub type Progress = watch::Sender<Option<String>>;

/// A kind of database. Any operation may be cancelled by dropping it, and must then kill the programs that it runs, except the
/// server. Every operation can be repeated, and all but `create`, `copy`, `rewind` and `follow` return within seconds.
#[expect(async_fn_in_trait, reason = "the supervisor stays on its thread, so the futures need not be Send")]
pub trait Backend {
    /// A file in the data directory that keeps its inode while the server runs, and is replaced when a backup is restored.
    const ANCHOR: &'static str;
    /// Whether [`Self::rewind`] is implemented. Otherwise diverged data is copied again.
    const CAN_REWIND: bool;
    /// Whether [`Self::copy`] transfers all data, so that another run can start the server on it.
    const COPIES_ALL_DATA: bool = false;

    /// The server process.
    fn server(&mut self) -> &mut Server;

    /// Forwards the SIGHUP of `service reload` to the server.
    fn reload(&mut self) {
        self.server().signal(nix::sys::signal::Signal::SIGHUP);
    }

    /// Starts the probes that are specific to this kind of database. They continue until the runner exits.
    fn start_probes(&mut self, _directives: &watch::Receiver<Option<Directive>>, _outcomes: &Outcomes) {}

    /// The directories outside the data directory.
    fn external(&self) -> External {
        External::default()
    }

    /// The major version that names its entries in those directories, if there are any.
    async fn external_version(&mut self) -> Result<Option<u32>, Error> {
        Ok(None)
    }

    /// A value that all copies and backups of one database share, read from the data directory without a server.
    async fn identity(&mut self) -> Option<String>;

    /// Whether data that was last started as a standby shows that the server has since been made writable (P12).
    fn has_left_recovery(&self) -> bool;

    /// Creates a new database in `target`, an empty directory that then becomes the data directory.
    async fn create(&mut self, directive: &Directive, target: &Path) -> Result<(), Error>;

    /// Checks that the existing data directory can be taken over, and prepares it.
    async fn adopt(&mut self, directive: &Directive) -> Result<(), Error>;

    /// Copies the primary's data to `target`, an empty directory that then becomes the data directory.
    async fn copy(&mut self, directive: &Directive, target: &Path, progress: &Progress) -> Result<(), Error>;

    /// Checks that the primary can be copied or rewound from, and that no other server uses the data directory. It is called
    /// after [`Self::stop`], before any data is changed.
    async fn prepare_resync(&mut self, directive: &Directive) -> Result<(), Error>;

    /// Discards the records that the primary lacks. After an error, the data is copied again.
    async fn rewind(&mut self, directive: &Directive) -> Result<(), Error>;

    /// Starts the server as a read-only standby without an upstream (P1). It need not be ready on return.
    async fn start(&mut self, directive: &Directive) -> Result<(), Error>;

    /// Stops receiving, waits until the whole log is replayed, and returns its end (P4).
    async fn detach(&mut self, directive: &Directive) -> Result<Response, Error>;

    /// After a `Pending` from [`Self::detach`]: a position that the log does not exceed, if the server receives nothing more (P17).
    fn log_bound(&self) -> Option<Position> {
        None
    }

    /// Makes the server replicate from the primary, which may still be a standby for a moment. Starts the server if it is not
    /// running, which is the case after a copy or a rewind.
    async fn follow(&mut self, directive: &Directive) -> Result<(), Error>;

    /// Applies the directive's quorum, and then accepts writes on its timeline. Any error but `Pending` ends the task.
    async fn promote(&mut self, directive: &Directive) -> Result<(), Error>;

    /// Applies the directive's quorum, and returns a position that covers every write acknowledged under an earlier one (P10).
    async fn barrier(&mut self, directive: &Directive) -> Result<Position, Error>;

    /// Measures the server, and applies changed settings. It is called every few milliseconds during a failover.
    async fn observe(&mut self, directive: &Directive, activity: Activity) -> Result<Observation, Error>;

    /// [`Report::declared_roles`] at the latest measurement.
    fn declared_roles(&self) -> Option<BTreeSet<String>> {
        None
    }

    /// [`Report::time_lags`] at the latest measurement.
    fn time_lags(&self) -> BTreeMap<MemberId, u64> {
        BTreeMap::new()
    }

    /// [`Report::archive`] at the latest measurement.
    fn archive(&self) -> Option<ArchiveReport> {
        None
    }

    /// The commit time of the last transaction that a standby had replayed at its response or at the latest measurement.
    fn last_commit(&self) -> Option<Timestamp> {
        None
    }

    /// Continues the work of the directive's upgrade order that leaves the server running. `own` is this instance's report.
    async fn serve_upgrade(&mut self, _directive: &Directive, _own: &Report) -> Option<UpgradeReport> {
        None
    }

    /// Stops the primary's server, and does the work of the directive's upgrade order (P15). It may take hours.
    async fn stop_for_upgrade(
        &mut self,
        _directive: &Directive,
        _progress: &Progress,
    ) -> Result<UpgradeReport, Error> {
        Err(Error::Failed("this database has no major upgrades".to_owned()))
    }

    /// Stops the server gracefully, if it is running. A primary first sends its whole log to its standbys.
    async fn stop(&mut self);
}
