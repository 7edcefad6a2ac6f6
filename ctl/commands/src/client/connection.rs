//! The ways in which a long-running server reaches the cluster on behalf of a caller.

use std::cell::Cell;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use muster_tls::ReloadableCredentials;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service, ServiceExt};

use super::{Client, WriteState};
use crate::context::Endpoint;

/// Carries gRPC requests.
#[derive(Clone)]
pub struct Transport(BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>);

impl Transport {
    /// Wraps a channel or a gRPC server.
    pub fn new<S>(service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + Sync + 'static,
        S::Error: Into<BoxError>,
        S::Future: Send + 'static,
    {
        Self(BoxCloneSyncService::new(service.map_err(Into::into)))
    }
}

impl Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<Body>, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.0.call(request)
    }
}

/// A connection to the cluster, with the identity of one caller.
#[derive(Clone)]
pub enum Connection {
    /// Over the network or a Unix socket. A client changes to another agent when one fails.
    Agents {
        /// The agents, at least one. Each new client reads the current list.
        endpoints: watch::Receiver<Vec<Endpoint>>,
        /// The certificate for agents on other hosts.
        credentials: Option<ReloadableCredentials>,
        /// Wraps every connection, for example to refuse writes.
        filter: Option<fn(Transport) -> Transport>,
    },
    /// To the agent of this process.
    InProcess(Transport),
}

impl Client {
    /// Creates a client whose calls time out `limit` from now.
    #[must_use]
    pub fn with_connection(connection: &Connection, limit: Duration) -> Self {
        let writes = Rc::new(Cell::new(WriteState::None));
        match connection {
            Connection::Agents { endpoints, credentials, filter } => {
                let endpoints = endpoints.borrow().clone();
                Self { filter: *filter, ..Self::new(endpoints, credentials.clone(), limit, writes) }
            }
            Connection::InProcess(transport) => {
                // The endpoint only appears in messages.
                let endpoints = vec![Endpoint::Tcp("this agent".to_owned())];
                Self { in_process: Some(transport.clone()), ..Self::new(endpoints, None, limit, writes) }
            }
        }
    }
}
