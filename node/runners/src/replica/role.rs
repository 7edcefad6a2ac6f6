//! PLACEHOLDER
#![allow(missing_docs, unused, reason = "placeholder")]
use super::backend::{Backend, Error, Observation, Progress};
use super::process::Server;
use muster_core::promotion::{Activity, Directive, Position};
use std::path::Path;
pub struct RoleCommands(Server);
impl RoleCommands {
    pub fn new(
        config: &super::Config,
        role: &muster_core::spec::RoleSpec,
        command: &[String],
        stop_signal: i32,
    ) -> Result<Self, Error> {
        Ok(Self(Server::default()))
    }
}
impl Backend for RoleCommands {
    const ANCHOR: &'static str = "x";
    const CAN_REWIND: bool = false;
    fn server(&mut self) -> &mut Server {
        &mut self.0
    }
    async fn identity(&mut self) -> Option<String> {
        None
    }
    async fn create(&mut self, directive: &Directive, target: &Path) -> Result<(), Error> {
        todo!()
    }
    async fn adopt(&mut self, directive: &Directive) -> Result<(), Error> {
        todo!()
    }
    async fn copy(&mut self, directive: &Directive, target: &Path, progress: &Progress) -> Result<(), Error> {
        todo!()
    }
    async fn prepare_resync(&mut self, directive: &Directive) -> Result<(), Error> {
        todo!()
    }
    async fn rewind(&mut self, directive: &Directive) -> Result<(), Error> {
        todo!()
    }
    async fn start(&mut self, directive: &Directive) -> Result<(), Error> {
        todo!()
    }
    async fn detach(&mut self, directive: &Directive) -> Result<Position, Error> {
        todo!()
    }
    async fn follow(&mut self, directive: &Directive) -> Result<(), Error> {
        todo!()
    }
    async fn promote(&mut self, directive: &Directive) -> Result<(), Error> {
        todo!()
    }
    async fn barrier(&mut self, directive: &Directive) -> Result<Position, Error> {
        todo!()
    }
    async fn observe(&mut self, directive: &Directive, activity: Activity) -> Result<Observation, Error> {
        todo!()
    }
    async fn stop(&mut self) {}
}
