//! The `Cluster` service for callers inside the agent's process, such as the handlers of the HTTP API.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper::{Request, Response};
use muster_auth::authorizer::Gated;
use muster_auth::principal::Caller;
use muster_base::raft_thread;
use muster_proto::v1::cluster_server::ClusterServer;
use tokio::runtime::Handle;
use tonic::body::Body;
use tower::ServiceExt;

use super::Adapter;

/// A gRPC transport without a connection. Each call passes the authorizer as the given caller and runs on the agent's
/// general runtime, whichever thread makes it.
#[derive(Clone)]
pub struct InProcess {
    pub(super) service: Gated<ClusterServer<Adapter>>,
    pub(super) caller: Caller,
    pub(super) runtime: Handle,
}

impl tower::Service<Request<Body>> for InProcess {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request.extensions_mut().insert(self.caller.clone());
        let answer = super::confined::Confined(self.service.clone()).oneshot(request);
        let runtime = self.runtime.clone();
        Box::pin(async move { raft_thread::on(&runtime, answer).await })
    }
}
