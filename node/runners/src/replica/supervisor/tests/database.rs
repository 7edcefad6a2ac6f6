//! A scripted database, and the runs of the real supervisor on it.

use std::fs;
use std::path::{Path, PathBuf};

use muster_core::promotion::instance::Sample;
use muster_core::promotion::{Activity, Directive, Position, Report};
use tempfile::TempDir;
use tokio::sync::watch;

use crate::replica::backend::{Backend, Error, Observation, Progress, Response};
use crate::replica::data_dir::DataDir;
use crate::replica::disk;
use crate::replica::process::Server;
use crate::replica::supervisor::Supervisor;

/// The end of every log.
pub const POSITION: Position = Position { timeline: 2, offset: 100 };
/// This file exists from a start as a standby until a promotion, like PostgreSQL's `standby.signal`.
const STANDBY: &str = "standby";
/// No directive needs more steps.
const MAX_STEPS: usize = 10;

#[derive(Default)]
pub struct Database {
    data: PathBuf,
    server: Server,
    /// The operations under the latest directive.
    pub operations: Vec<&'static str>,
    /// The run ends after this operation has had its effect.
    pub crashes_in: Option<&'static str>,
    /// The position of its responses, if that is not [`POSITION`].
    pub position: Option<Position>,
    pub doubt: Option<&'static str>,
    pub is_streaming: bool,
}

impl Database {
    fn record(&mut self, operation: &'static str) -> Result<(), Error> {
        self.operations.push(operation);
        if self.crashes_in == Some(operation) { Err(Error::Fatal("crashed".to_owned())) } else { Ok(()) }
    }
}

impl Backend for Database {
    const ANCHOR: &'static str = "control";
    const CAN_REWIND: bool = true;
    const COPIES_ALL_DATA: bool = true;

    fn server(&mut self) -> &mut Server {
        &mut self.server
    }

    async fn identity(&mut self) -> Option<String> {
        fs::read_to_string(self.data.join(Self::ANCHOR)).ok()
    }

    fn has_left_recovery(&self) -> bool {
        !self.data.join(STANDBY).exists()
    }

    async fn create(&mut self, _: &Directive, target: &Path) -> Result<(), Error> {
        fs::write(target.join(Self::ANCHOR), "identity").unwrap();
        self.record("create")
    }

    async fn adopt(&mut self, _: &Directive) -> Result<(), Error> {
        self.record("adopt")
    }

    async fn copy(&mut self, _: &Directive, target: &Path, _: &Progress) -> Result<(), Error> {
        fs::write(target.join(Self::ANCHOR), "identity").unwrap();
        self.record("copy")
    }

    async fn prepare_resync(&mut self, _: &Directive) -> Result<(), Error> {
        Ok(())
    }

    async fn rewind(&mut self, _: &Directive) -> Result<(), Error> {
        self.record("rewind")
    }

    async fn start(&mut self, _: &Directive) -> Result<(), Error> {
        fs::write(self.data.join(STANDBY), "").unwrap();
        self.record("start")
    }

    async fn detach(&mut self, _: &Directive) -> Result<Response, Error> {
        let position = self.position.unwrap_or(POSITION);
        self.record("detach").map(|()| Response { position, doubt: self.doubt.map(str::to_owned) })
    }

    async fn follow(&mut self, _: &Directive) -> Result<(), Error> {
        fs::write(self.data.join(STANDBY), "").unwrap();
        self.record("follow")
    }

    async fn promote(&mut self, _: &Directive) -> Result<(), Error> {
        fs::remove_file(self.data.join(STANDBY)).unwrap();
        self.record("promote")
    }

    async fn barrier(&mut self, _: &Directive) -> Result<Position, Error> {
        self.record("barrier").map(|()| POSITION)
    }

    async fn observe(&mut self, _: &Directive, _: Activity) -> Result<Observation, Error> {
        let sample = Sample { is_streaming: self.is_streaming, ..Sample::default() };
        Ok(Observation { sample, doubt: self.doubt.map(str::to_owned), ..Observation::default() })
    }

    async fn stop(&mut self) {}
}

/// The files that outlive a run.
pub struct Host(TempDir);

impl Host {
    pub fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub fn data(&self) -> PathBuf {
        self.0.path().join("db")
    }

    /// Starts a run, which knows only the stored files.
    pub async fn run(&self) -> Run {
        let mut database = Database { data: self.data(), ..Database::default() };
        let identity = database.identity().await;
        let dir = DataDir::open(&self.data(), Database::ANCHOR, "set", identity.as_deref(), Some(0)).unwrap();
        let counter = watch::channel(disk::read_counter(&self.data()).unwrap()).1;
        let mut supervisor =
            Supervisor::new(database, dir, counter, watch::Sender::default(), Progress::new(None));
        supervisor.publish();
        Run(supervisor)
    }

    pub fn promote_by_hand(&self) {
        fs::remove_file(self.data().join(STANDBY)).unwrap();
    }

    /// Gives the anchor another inode, as a restore or a move to another disk does.
    pub fn move_data(&self) {
        let (anchor, copy) = (self.data().join(Database::ANCHOR), self.0.path().join("moved"));
        fs::copy(&anchor, &copy).unwrap();
        fs::rename(copy, anchor).unwrap();
    }
}

pub struct Run(Supervisor<Database>);

impl Run {
    pub fn database(&mut self) -> &mut Database {
        &mut self.0.backend
    }

    /// The report that the agent would receive.
    pub fn report(&self) -> Report {
        self.0.reports.borrow().clone()
    }

    /// Performs all steps towards a directive, and returns the operations on the database.
    pub async fn obey(&mut self, directive: Directive) -> Result<Vec<&'static str>, Error> {
        let (sender, mut directives) = watch::channel(None);
        sender.send_replace(Some(directive));
        self.0.take_directive(&mut directives);
        self.0.check_rollback()?;
        self.database().operations.clear();
        for _ in 0..MAX_STEPS {
            let Some(step) = self.0.instance.next() else { return Ok(self.database().operations.clone()) };
            self.0.attempt(step, &directives).await?;
        }
        panic!("the steps do not end: {:?}", self.report());
    }

    pub async fn measure(&mut self) -> Result<(), Error> {
        self.0.measure().await.map(|()| self.0.publish())
    }
}
