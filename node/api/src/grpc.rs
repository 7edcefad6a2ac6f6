//! The gRPC server, on TCP and on a Unix socket. Each method is a short adapter that calls one operation.

mod cluster;
mod confined;
mod context;
mod in_process;
mod joining;
mod link;
mod shared_port;
mod threads;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use muster_auth::authorizer::Authorizer;
use muster_auth::connection::Incoming;
use muster_auth::principal::Caller;
use muster_base::raft_thread::{general, offload};
use muster_cluster::peers::{MAX_ANSWER_BYTES, MAX_MESSAGE_BYTES};
use muster_cluster::raft::RaftService;
use muster_core::state::State;
use muster_proto::v1::cluster_server::ClusterServer;
use muster_proto::v1::joining_server::JoiningServer;
use muster_proto::v1::node_link_server::NodeLinkServer;
use tokio::net::UnixListener;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::Server;
use tonic::{Response, Status};
use tower::layer::{Layer, layer_fn};

pub use self::in_process::InProcess;
use self::shared_port::SharedPort;
use crate::handles::Handles;
use crate::ops::{OpResult, Operations, ResponseStream};

/// The largest request of an operator, in bytes: enough for a few thousand services.
const MAX_OPERATOR_MESSAGE_BYTES: usize = 4 << 20;
/// The largest join request, in bytes. It is small because the host has no certificate yet.
const MAX_JOIN_MESSAGE_BYTES: usize = 64 << 10;
/// The largest list of headers, in bytes.
const MAX_HEADER_BYTES: u32 = 16 << 10;
/// The maximum number of concurrent calls on one connection. A follower forwards all of its clients' writes over a single one.
const CALLS_PER_CONNECTION: u32 = 1024;
/// The idle time after which a client is sent a keepalive ping.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// The timeout for the response to that ping.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long calls in progress may take to finish when the agent stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a gRPC method.
type GrpcResult<T> = Result<Response<T>, Status>;

/// The response of a streaming gRPC method.
type GrpcStream<T> = BoxStream<'static, Result<T, Status>>;

/// Implements the gRPC services by calling the operations.
#[derive(Clone)]
struct Adapter(Arc<Operations>);

/// Converts the result of an operation to a gRPC response.
fn respond<T>(result: OpResult<T>) -> GrpcResult<T> {
    result.map(Response::new).map_err(Status::from)
}

/// Converts the result of a streaming operation to a gRPC response.
fn respond_stream<T: 'static>(result: OpResult<ResponseStream<T>>) -> GrpcResult<GrpcStream<T>> {
    respond(result.map(|stream| stream.map_err(Status::from).boxed()))
}

/// Serves gRPC, without the HTTP API, until `shutdown`.
#[must_use]
pub fn serve(
    handles: Handles,
    incoming: Incoming,
    unix: Option<UnixListener>,
    raft_service: RaftService,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Api::new(handles, shutdown).serve(incoming, unix, raft_service, None)
}

/// The operations of one agent, behind its authorizer. Clones share them.
#[derive(Clone)]
pub struct Api {
    adapter: Adapter,
    authorizer: Authorizer,
    state: watch::Receiver<Arc<State>>,
    runtime: Handle,
    shutdown: CancellationToken,
}

impl Api {
    /// Creates the API. Its streams and servers end at `shutdown`.
    #[must_use]
    pub fn new(handles: Handles, shutdown: CancellationToken) -> Self {
        let authorizer = handles.authorizer.clone();
        let state = handles.published.state.clone();
        let adapter = Adapter(Arc::new(Operations::new(handles, shutdown.clone())));
        Self { adapter, authorizer, state, runtime: general(), shutdown }
    }

    /// Returns a transport for calls of `caller` from inside this process.
    #[must_use]
    pub fn in_process(&self, caller: Caller) -> InProcess {
        let service = self.authorizer.layer(cluster_service(&self.adapter));
        InProcess { service, caller, runtime: self.runtime.clone() }
    }

    /// Serves connections whose callers are known until the shutdown. An error ends only its own connection.
    ///
    /// `http` receives all requests that are not gRPC, off Raft's thread, and must authenticate them:
    /// [`Authorizer::caller`] returns the peer of a request.
    #[must_use]
    pub fn serve(
        self,
        incoming: Incoming,
        unix: Option<UnixListener>,
        raft_service: RaftService,
        http: Option<Router>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.run_servers(incoming, unix, raft_service, http))
    }

    async fn run_servers(
        self,
        incoming: Incoming,
        unix: Option<UnixListener>,
        raft_service: RaftService,
        http: Option<Router>,
    ) {
        let Self { adapter, authorizer, state, shutdown, .. } = self;
        let port = SharedPort { http, connections: TaskTracker::new(), shutdown: shutdown.clone() };
        let beside_http = || {
            let port = port.clone();
            layer_fn(move |grpc| port.beside(grpc))
        };
        let remote = || {
            let (queue, connections) = mpsc::channel(1);
            let serving = server()
                .layer(layer_fn(threads::Offload))
                .layer(layer_fn(confined::Confined))
                .layer(beside_http())
                .layer(authorizer.clone())
                .add_service(cluster_service(&adapter))
                .add_service(link_service(&adapter))
                .add_service(joining_service(&adapter))
                .add_service(raft_service.clone().into_server())
                .serve_with_incoming_shutdown(
                    port.http2_of(ReceiverStream::new(connections).boxed()),
                    shutdown.clone().cancelled_owned(),
                );
            (queue, serving)
        };
        let (to_members, members) = remote();
        let (to_others, others) = remote();
        let dispatching = threads::dispatch(incoming, &state, &to_others, &to_members);
        let dispatching = shutdown.run_until_cancelled(dispatching);
        let local = OptionFuture::from(unix.map(|listener| {
            let identifier = authorizer.clone();
            let connections =
                UnixListenerStream::new(listener).map_ok(move |stream| identifier.local_connection(stream));
            server()
                .layer(layer_fn(confined::Confined))
                .layer(beside_http())
                .layer(authorizer.clone())
                .add_service(cluster_service(&adapter))
                .add_service(link_service(&adapter))
                .serve_with_incoming_shutdown(
                    port.http2_of(connections.boxed()),
                    shutdown.clone().cancelled_owned(),
                )
        }));
        let all = async {
            // Each entry goes to up to a thousand workers, and Raft must not wait behind them or behind clients.
            let (_, members, others, local) =
                tokio::join!(dispatching, members, offload(others), offload(local));
            for error in [members, others].into_iter().chain(local).filter_map(Result::err) {
                tracing::error!(%error, "the API server stopped");
            }
            port.connections.close();
            port.connections.wait().await;
        };
        let overdue = async {
            shutdown.cancelled().await;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            () = all => {}
            () = overdue => tracing::debug!("aborted in-flight calls at shutdown"),
        }
    }
}

fn server() -> Server {
    Server::builder()
        .max_concurrent_streams(CALLS_PER_CONNECTION)
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .http2_max_header_list_size(Some(MAX_HEADER_BYTES))
}

fn joining_service(adapter: &Adapter) -> JoiningServer<Adapter> {
    JoiningServer::new(adapter.clone()).max_decoding_message_size(MAX_JOIN_MESSAGE_BYTES)
}

fn cluster_service(adapter: &Adapter) -> ClusterServer<Adapter> {
    // Responses can be larger than requests.
    ClusterServer::new(adapter.clone())
        .max_decoding_message_size(MAX_OPERATOR_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_ANSWER_BYTES)
}

fn link_service(adapter: &Adapter) -> NodeLinkServer<Adapter> {
    NodeLinkServer::new(adapter.clone())
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}
