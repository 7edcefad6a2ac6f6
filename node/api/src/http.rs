//! The HTTP server for probes, load balancers and Prometheus. It is read-only, unauthenticated and uses only local state.

mod leader;
mod metrics;
mod probe;
mod ready;
mod replica;
mod status;

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::handles::Handles;
use muster_auth::listen::{UnauthenticatedClients, UnauthenticatedPermit};
use muster_auth::rejections::Rejections;

/// The response to `/`.
const INDEX: &str = "\
Muster agent

/livez                        200 while the agent runs
/readyz                       200 while it is in contact with a leader, directly or through an agent, and its log is caught up
/metrics                      Prometheus metrics
/v1/status                    the cluster status from this node's local state, as JSON
/v1/services/NAME/ready       200 on a node that runs a ready instance of the service; 503 elsewhere, and as soon as it is leaving
/v1/services/NAME/leader      200 on the node that runs the exclusive service or the primary, and holds a valid lease; 503 elsewhere
/v1/services/NAME/replica     200 on a node whose standby replicates from the primary; with ?lag=16MB, only up to that lag
";

/// How long a request's header may take, and how long a connection may be idle: a scrape comes in one packet.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest header, in bytes. The HTTP library allows no lower limit.
const MAX_HEADER_BYTES: usize = 8 << 10;
/// The maximum lifetime of a keep-alive connection. After that, the client must reconnect.
const CONNECTION_LIVES: Duration = Duration::from_secs(60);
/// How long the client then has to read the last response.
const LAST_ANSWER: Duration = Duration::from_secs(10);
/// The pause after an error of the listener itself, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves until `shutdown`. Clients are not authenticated, so the limits for unauthenticated connections apply. `details`:
/// whether responses include agent addresses, host labels and failure reasons.
pub async fn serve(
    handles: Handles,
    listeners: Vec<TcpListener>,
    details: bool,
    shutdown: CancellationToken,
) {
    let clients = Arc::default();
    let rejections = handles.rejections.clone();
    let acceptor =
        Acceptor { router: router(handles, details), clients, rejections, shutdown: shutdown.clone() };
    let mut servers = JoinSet::new();
    for listener in listeners {
        servers.spawn(acceptor.clone().accept_all(listener));
    }
    shutdown.cancelled().await;
    servers.shutdown().await;
}

/// The state that the listeners share.
#[derive(Clone)]
struct Acceptor {
    router: Router,
    clients: Arc<Mutex<UnauthenticatedClients>>,
    rejections: Rejections,
    shutdown: CancellationToken,
}

impl Acceptor {
    async fn accept_all(self, listener: TcpListener) {
        loop {
            let (tcp, remote) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept an HTTP connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Some(permit) = UnauthenticatedPermit::take(&self.clients, remote.ip()) else {
                self.rejections.connection(remote, "too_many_http", &"too many HTTP connections");
                continue;
            };
            let router = self.router.clone();
            let shutdown = self.shutdown.clone();
            tokio::spawn(async move {
                let _permit = permit;
                tokio::select! {
                    // Keep-alive connections of probes would delay the agent's shutdown.
                    () = shutdown.cancelled() => {}
                    () = serve_one(tcp, router) => {}
                }
            });
        }
    }
}

async fn serve_one(tcp: TcpStream, router: Router) {
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES)
        .serve_connection(TokioIo::new(tcp), TowerToHyperService::new(router));
    let mut connection = pin!(connection);
    let ended = match tokio::time::timeout(CONNECTION_LIVES, connection.as_mut()).await {
        Ok(ended) => ended,
        Err(_) => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(LAST_ANSWER, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "HTTP connection closed with an error");
    }
}

fn router(handles: Handles, details: bool) -> Router {
    Router::new()
        .route("/", get(|| async { INDEX }))
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(probe::ready))
        .route("/metrics", get(metrics::render))
        .route("/v1/status", get(move |state| status::status(state, details)))
        .route("/v1/services/{name}/ready", get(ready::ready))
        .route("/v1/services/{name}/leader", get(leader::leader))
        .route("/v1/services/{name}/replica", get(replica::replica))
        .with_state(handles)
}
