//! The dashboard of a development cluster, with the routes that crash and restart its nodes.

use std::net::{Ipv4Addr, SocketAddr};

use axum::extract::{Path, State};
use axum::routing::post;
use axum::{Json, Router};
use muster_commands::context::Endpoint;
use muster_commands::failure::{Failure, ObjectKind};
use muster_http::error::ApiFailure;
use muster_http::local::{LinkRequests, LocalDashboard, LocalOptions};
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use super::cluster::DevCluster;
use super::{DevError, print_line};

/// The number of requests to crash or restart a node that are queued. Further ones wait for room.
const REQUEST_QUEUE: usize = 16;

#[derive(Clone, Copy)]
enum Action {
    Crash,
    Restart,
}

struct NodeRequest {
    node: String,
    action: Action,
    reply: oneshot::Sender<Result<NodeReply, Failure>>,
}

#[derive(Serialize)]
struct NodeReply {
    node: String,
    changed: bool,
    message: String,
}

/// A running dashboard. Dropping it stops the server.
pub(super) struct Dashboard {
    server: LocalDashboard,
    links: LinkRequests,
    requests: mpsc::Receiver<NodeRequest>,
}

fn failed(failure: Failure) -> DevError {
    DevError::Broken(format!("cannot serve the dashboard: {failure}"))
}

impl Dashboard {
    /// Starts the server. It uses the agents' Unix sockets, which also work across network namespaces.
    pub(super) async fn start(cluster: &DevCluster) -> Result<Self, DevError> {
        let (sender, requests) = mpsc::channel(REQUEST_QUEUE);
        let demo = Router::new()
            .route("/demo/nodes/{name}/crash", post(crash))
            .route("/demo/nodes/{name}/restart", post(restart))
            .with_state(sender);
        let options = LocalOptions {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            endpoints: cluster.sockets().into_iter().map(Endpoint::Unix).collect(),
            credentials: None,
            read_only: false,
            demo: Some(demo),
        };
        let server = LocalDashboard::start(options).await.map_err(failed)?;
        Ok(Self { server, links: LinkRequests::listen().map_err(failed)?, requests })
    }

    /// Prints a new link.
    pub(super) fn print_link(&self) -> Result<(), DevError> {
        let link = self.server.link().map_err(failed)?;
        print_line(&format!("dashboard:  {}\n  {}", link.url, self.links.instructions()));
        Ok(())
    }

    /// Serves requests for links and for actions on nodes. Returns only on an error.
    pub(super) async fn run(mut self, cluster: &mut DevCluster) -> Result<(), DevError> {
        loop {
            tokio::select! {
                () = self.links.next() => self.print_link()?,
                Some(request) = self.requests.recv() => {
                    // The browser may have disconnected.
                    let _sent = request.reply.send(perform(cluster, request.node, request.action));
                }
            }
        }
    }
}

fn perform(cluster: &mut DevCluster, name: String, action: Action) -> Result<NodeReply, Failure> {
    let Ok(node) = cluster.node_mut(&name) else {
        return Err(Failure::NoSuch { kind: ObjectKind::Node, name, nearest: None });
    };
    let (result, changed, outcome) = match (action, node.is_running()) {
        (Action::Crash, true) => (node.crash(), true, "crashed: its agent and its guard were killed"),
        // The guard may have outlived its agent.
        (Action::Crash, false) => (node.crash(), false, "is already down"),
        (Action::Restart, true) => (Ok(()), false, "is already running"),
        (Action::Restart, false) => (cluster.start_again(&name), true, "is starting"),
    };
    result.map_err(|error| Failure::Ended { message: error.to_string(), hint: None })?;
    let message = format!("node {name} {outcome}");
    if changed {
        print_line(&format!("requested from the dashboard: {message}"));
    }
    Ok(NodeReply { node: name, changed, message })
}

async fn crash(
    State(requests): State<mpsc::Sender<NodeRequest>>,
    Path(node): Path<String>,
) -> Result<Json<NodeReply>, ApiFailure> {
    submit(&requests, node, Action::Crash).await
}

async fn restart(
    State(requests): State<mpsc::Sender<NodeRequest>>,
    Path(node): Path<String>,
) -> Result<Json<NodeReply>, ApiFailure> {
    submit(&requests, node, Action::Restart).await
}

async fn submit(
    requests: &mpsc::Sender<NodeRequest>,
    node: String,
    action: Action,
) -> Result<Json<NodeReply>, ApiFailure> {
    let stopping =
        || Failure::Ended { message: "the development cluster is stopping".to_owned(), hint: None };
    let (reply, replied) = oneshot::channel();
    requests.send(NodeRequest { node, action, reply }).await.map_err(|_| stopping())?;
    Ok(Json(replied.await.map_err(|_| stopping())??))
}
