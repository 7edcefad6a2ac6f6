//! A fake agent with canned responses, to test the requests that the command sends and its handling of the responses.

mod backups;
mod calls;
mod cluster;
mod examples;
mod nodes;
mod services;
mod streams;
mod trust;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};

use muster_proto::v1 as pb;
use muster_proto::v1::cluster_server::ClusterServer;
use tokio_stream::Stream;
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tonic::metadata::MetadataMap;
use tonic::{Code, Response, Status};

pub use self::examples::{service, status};
use crate::run::{Ended, ctl};

type Reply<T> = Result<Response<T>, Status>;
type Step = Box<dyn FnMut(&mut pb::ClusterStatus) + Send>;
type Items<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The state of the fake agent, and the requests that it has received.
#[derive(Default)]
pub struct Scene {
    pub status: pb::ClusterStatus,
    pub specs: Vec<pb::ServiceSpec>,
    /// The previous specs of every service.
    pub kept: Vec<pb::KeptDeclaration>,
    /// The operations requested on services.
    pub acts: Vec<(String, pb::act_on_service_request::Act)>,
    pub processes: Vec<pb::Process>,
    /// The requests to tasks, and their results.
    pub signals: Vec<pb::SignalRequest>,
    pub reloads: Vec<pb::ReloadRequest>,
    pub orders: Vec<pb::ExecOrder>,
    pub called: Vec<pb::CalledTask>,
    /// Hosts that do not respond when their processes are listed.
    pub unheard: Vec<String>,
    pub events: Vec<pb::Event>,
    /// Events that happen while the stream is broken.
    pub later: Vec<pb::Event>,
    pub lines: Vec<pb::LogLine>,
    /// Lines that are written while the stream is broken.
    pub lines_later: Vec<pb::LogLine>,
    /// The lines that follow those of the next stream, sent by the test itself.
    pub lines_by_hand: Option<tokio::sync::mpsc::Receiver<Result<pb::LogLine, Status>>>,
    pub followed: Vec<pb::LogsRequest>,
    /// The number of log streams that have not been read to the end, and its peak.
    pub unread: usize,
    pub unread_most: usize,
    pub backups: backups::Backups,
    pub plan: pb::PlanReply,
    /// Errors returned to the next calls, before any other response.
    pub refusals: VecDeque<Status>,
    /// The requests with an id, in order.
    pub writes: Vec<(String, pb::RequestId)>,
    /// Changes the status between two requests.
    pub step: Option<Step>,
    /// The number of status requests.
    pub looks: u32,
    pub watched: Vec<pb::WatchRequest>,
    /// The audit trail, and the requests for it.
    pub audit: Vec<pb::AuditRecord>,
    pub audited: Vec<pb::ReadAuditRequest>,
    /// The condition of the last apply request.
    pub if_revision: Option<u64>,
    pub drained: Option<pb::DrainRequest>,
    /// The rollout decisions received.
    pub decisions: Vec<pb::RolloutDecision>,
    pub timing: Option<pb::Timing>,
    /// The responses to `ListRoutes`, in order; the last one repeats.
    pub routes: VecDeque<pb::ListRoutesReply>,
    pub ingress_settings: Vec<pb::IngressSetting>,
    /// Secrets with the values received.
    pub secrets: std::collections::BTreeMap<String, Vec<u8>>,
    /// The instances that wait for a fence.
    pub holds: Vec<pb::FenceHoldView>,
    /// The holders of certificates from the old CA.
    pub old_certificates: Vec<String>,
    /// The agent's feature level, if it is not the newest.
    pub feature_level: Option<u32>,
}

/// A running agent.
pub struct Fake {
    scene: Arc<Mutex<Scene>>,
    pub address: SocketAddr,
    _runtime: tokio::runtime::Runtime,
}

#[derive(Clone)]
struct Service(Arc<Mutex<Scene>>);

/// An error as agents send it.
pub fn refusal(code: Code, message: &str, stable: &str, exit: &str) -> Status {
    let mut extra = MetadataMap::new();
    extra.insert("muster-code", stable.parse().unwrap());
    extra.insert("muster-hint", "a hint".parse().unwrap());
    extra.insert("muster-exit", exit.parse().unwrap());
    Status::with_metadata(code, message, extra)
}

impl Fake {
    /// An agent of a healthy cluster of three nodes with two services.
    pub fn start() -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let scene = Arc::new(Mutex::new(Scene { status: crate::fake::status(), ..Scene::default() }));
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let server =
            tonic::transport::Server::builder().add_service(ClusterServer::new(Service(Arc::clone(&scene))));
        let secured = {
            let _entered = runtime.enter();
            crate::trust::secured(listener)
        };
        runtime.spawn(server.serve_with_incoming(ReceiverStream::new(secured)));
        Self { scene, address, _runtime: runtime }
    }

    /// Listens on a Unix socket too.
    pub fn listen_on(&self, path: &Path) {
        let _entered = self._runtime.enter();
        let listener = tokio::net::UnixListener::bind(path).unwrap();
        let server = tonic::transport::Server::builder()
            .add_service(ClusterServer::new(Service(Arc::clone(&self.scene))));
        self._runtime.spawn(server.serve_with_incoming(UnixListenerStream::new(listener)));
    }

    /// The scene, to inspect or modify.
    pub fn scene(&self) -> MutexGuard<'_, Scene> {
        self.scene.lock().unwrap()
    }

    /// Runs the command against this agent.
    pub fn ctl(&self, arguments: &[&str]) -> Ended {
        let endpoint = self.address.to_string();
        let mut all = vec!["--endpoint", &endpoint];
        all.extend(arguments);
        ctl(&all)
    }
}

impl Service {
    fn scene(&self) -> Result<MutexGuard<'_, Scene>, Status> {
        let mut scene = self.0.lock().unwrap();
        match scene.refusals.pop_front() {
            Some(refusal) => Err(refusal),
            None => Ok(scene),
        }
    }

    /// Records a write, even one that is refused.
    fn write(
        &self,
        operation: &str,
        request: Option<pb::RequestId>,
    ) -> Result<MutexGuard<'_, Scene>, Status> {
        self.0.lock().unwrap().writes.push((operation.to_owned(), request.unwrap_or_default()));
        self.scene()
    }
}

fn changed(revision: u64) -> Reply<pb::ActReply> {
    Ok(Response::new(pb::ActReply { revision, changed: true, ..Default::default() }))
}
