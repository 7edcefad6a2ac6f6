//! The agent's gRPC server: the operator's API, the agents' link and Raft, on TCP and on a Unix socket.
//!
//! Handlers are thin: they find out who answers ([`route`]), turn messages into commands and states into
//! messages, and leave every decision to the core.
//!
//! ```text
//!   Cluster ─┬─ reads ──▶ leader (route) ──▶ view ──▶ message
//!            ├─ what would happen ──▶ own copy of the state (thinking) ──▶ planner ──▶ message
//!            └─ writes ─▶ command ──▶ Proposer ──▶ reply or refusal (status)
//!   NodeLink ── forward, follow, renew, ages, promises        Joining ── join, without a certificate
//! ```
//! **Architecture invariant:** nothing here knows the controller or the agent, only their handles.

#![forbid(unsafe_code)]

mod audit;
mod call_summary;
mod calls;
mod certificates;
mod cluster;
mod context;
mod convert;
mod dry_run;
mod follow;
mod forward;
pub mod handles;
mod heartbeat_load;
pub mod http;
pub mod joining;
mod link;
mod logs;
mod nodes;
pub(crate) mod planner;
mod plans;
mod reach;
mod reads;
mod removal;
mod route;
mod secrets;
mod services;
mod threads;
mod tokens;
mod view;
mod watch;
mod writes;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::future::OptionFuture;
use muster_core::state::State;
use muster_proto::v1;
use muster_proto::v1::cluster_server::ClusterServer;
use muster_proto::v1::joining_server::JoiningServer;
use muster_proto::v1::node_link_server::NodeLinkServer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tower::layer::layer_fn;

use self::dry_run::DryRunQueue;
use crate::handles::Handles;
use muster_auth::api_error::ApiError;
use muster_auth::principal::Caller;
use muster_base::raft_thread::offload;
use muster_cluster::peers::{MAX_ANSWER_BYTES, MAX_MESSAGE_BYTES};
use muster_cluster::raft::RaftService;

/// The largest message of an operator, in bytes: a few thousand services.
const MAX_OPERATOR_MESSAGE_BYTES: usize = 4 << 20;
/// The largest message of a host that asks to join, in bytes: it has no certificate yet.
const MAX_JOIN_MESSAGE_BYTES: usize = 64 << 10;
/// The largest list of headers, in bytes.
const MAX_HEADER_BYTES: u32 = 16 << 10;
/// How many calls one connection may have under way: a follower passes all of its clients' writes on over one.
const CALLS_PER_CONNECTION: u32 = 1024;
/// How many streams (watch, logs) this agent serves at once; each holds a task and a small queue.
const MAX_STREAMS: usize = 1024;
/// How many nodes outside Raft may follow this agent at once. Places of their own: else whoever may watch could keep
/// every worker from the state by watching often enough.
const MAX_FOLLOWERS: usize = 1024;
/// How long a client may be silent before it is asked whether it is still there.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// How long it may take to say so.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long calls under way may take to end when the agent stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A stream of answers.
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Where they come from.
type ResponseSender<T> = mpsc::Sender<Result<T, Status>>;

/// What the handlers share.
struct Operations {
    handles: Handles,
    /// Ends all streams.
    stop: CancellationToken,
    streams: Arc<Semaphore>,
    followers: Arc<Semaphore>,
    dry_runs: DryRunQueue,
    /// Held exclusively to create a secrets key, and shared to write a value that is encrypted with the current key.
    secret_key_turn: tokio::sync::RwLock<()>,
    /// Which voters answered last.
    voter_probe: tokio::sync::Mutex<Option<reach::VoterProbe>>,
}

impl Operations {
    fn new(handles: Handles, stop: CancellationToken) -> Self {
        let streams = Arc::new(Semaphore::new(MAX_STREAMS));
        let followers = Arc::new(Semaphore::new(MAX_FOLLOWERS));
        let (dry_runs, secret_key_turn, voter_probe) = Default::default();
        Self { handles, stop, streams, followers, dry_runs, secret_key_turn, voter_probe }
    }

    /// The newest state that this node has applied.
    fn state(&self) -> Arc<State> {
        self.handles.published.state.borrow().clone()
    }

    /// A place among the streams that may be open at once; it is held until it is dropped.
    fn stream_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let permit = Arc::clone(&self.streams).try_acquire_owned();
        permit.map_err(|_| ApiError::TooManyStreams { limit: MAX_STREAMS })
    }

    /// The same among the nodes that follow.
    fn follower_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let permit = Arc::clone(&self.followers).try_acquire_owned();
        permit.map_err(|_| ApiError::TooManyStreams { limit: MAX_FOLLOWERS })
    }

    /// What `produce` sends, until it is done, the reader has gone or the agent stops; `ahead`: how much waits for a slow reader.
    fn stream<T, Fut>(
        &self,
        permit: OwnedSemaphorePermit,
        ahead: usize,
        produce: impl FnOnce(ResponseSender<T>) -> Fut,
    ) -> ResponseStream<T>
    where
        T: Send + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        let (out, responses) = mpsc::channel(ahead);
        let producing = produce(out.clone());
        let stop = self.stop.clone();
        tokio::spawn(async move {
            let _permit = permit;
            // Whichever is first.
            tokio::select! {
                () = stop.cancelled() => {}
                () = out.closed() => {}
                () = producing => {}
            }
        });
        Box::pin(ReceiverStream::new(responses))
    }
}

/// Serves connections whose callers are known until `shutdown`. Errors of single connections end those.
pub async fn serve<C>(
    handles: Handles,
    incoming: impl Stream<Item = io::Result<C>>,
    unix: Option<UnixListener>,
    raft_service: RaftService,
    shutdown: CancellationToken,
) where
    C: AsyncRead + AsyncWrite + Connected<ConnectInfo = Caller> + Send + Unpin + 'static,
{
    let authorizer = handles.authorizer.clone();
    let api = Arc::new(Operations::new(handles, shutdown.clone()));
    let remote = || {
        let (queue, connections) = mpsc::channel::<io::Result<C>>(1);
        let serving = server()
            .layer(layer_fn(threads::Offload))
            .layer(authorizer.clone())
            .add_service(cluster_service(&api))
            .add_service(link_service(&api))
            .add_service(joining_service(&api))
            .add_service(raft_service.clone().into_server())
            .serve_with_incoming_shutdown(
                ReceiverStream::new(connections),
                shutdown.clone().cancelled_owned(),
            );
        (queue, serving)
    };
    let ((to_others, others), (to_workers, workers)) = (remote(), remote());
    let dispatching = threads::dispatch(incoming, &api.handles.published.state, &to_workers, &to_others);
    let dispatching = shutdown.run_until_cancelled(dispatching);
    let local = OptionFuture::from(unix.map(|listener| {
        server()
            .layer(authorizer.clone())
            .add_service(cluster_service(&api))
            .add_service(link_service(&api))
            .serve_with_incoming_shutdown(
                UnixListenerStream::new(listener),
                shutdown.clone().cancelled_owned(),
            )
    }));
    let all = async {
        // Each entry goes to up to a thousand workers, and Raft must not wait behind them.
        let (_, others, workers, local) = tokio::join!(dispatching, others, offload(workers), offload(local));
        for error in [others, workers].into_iter().chain(local).filter_map(Result::err) {
            tracing::error!(%error, "the API's server ended");
        }
    };
    let overdue = async {
        shutdown.cancelled().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        () = all => {}
        () = overdue => tracing::debug!("calls under way were cut off"),
    }
}

/// The cluster as this node knows it, without asking the leader.
pub(crate) async fn local_status(handles: &Handles) -> v1::ClusterStatus {
    let api = Operations::new(handles.clone(), CancellationToken::new());
    api.status(api.state(), &v1::GetStatusRequest { stale: true, ..Default::default() }).await
}

fn server() -> Server {
    Server::builder()
        .max_concurrent_streams(CALLS_PER_CONNECTION)
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .http2_max_header_list_size(Some(MAX_HEADER_BYTES))
}

fn joining_service(api: &Arc<Operations>) -> JoiningServer<Operations> {
    JoiningServer::from_arc(Arc::clone(api)).max_decoding_message_size(MAX_JOIN_MESSAGE_BYTES)
}

fn cluster_service(api: &Arc<Operations>) -> ClusterServer<Operations> {
    // Answers are larger than questions.
    ClusterServer::from_arc(Arc::clone(api))
        .max_decoding_message_size(MAX_OPERATOR_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_ANSWER_BYTES)
}

fn link_service(api: &Arc<Operations>) -> NodeLinkServer<Operations> {
    NodeLinkServer::from_arc(Arc::clone(api))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}
