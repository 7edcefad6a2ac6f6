//! Returns an error for a request whose handler panics.

use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper::{Request, Response, StatusCode};
use muster_auth::authorizer::RAFT;
use muster_base::request_panic;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

/// The calls between agents change the state of a voter, so a panic in them still aborts the agent.
const NODE_LINK: &str = "/muster.v1.NodeLink/";

/// A service in which a panic fails only its request.
#[derive(Clone)]
pub(super) struct Confined<S>(pub S);

impl<S, B> Service<Request<B>> for Confined<S>
where
    S: Service<Request<B>, Response = Response<Body>, Future: Send + 'static>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let path = request.uri().path();
        if path.starts_with(RAFT) || path.starts_with(NODE_LINK) {
            return Box::pin(self.0.call(request));
        }
        let is_grpc = path.starts_with("/muster.v1.");
        let answering = self.0.call(request);
        Box::pin(
            async move { request_panic::confined(answering).await.unwrap_or_else(|| Ok(failure(is_grpc))) },
        )
    }
}

fn failure(is_grpc: bool) -> Response<Body> {
    if is_grpc {
        return Status::internal(request_panic::MESSAGE).into_http();
    }
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_fails_a_request_of_a_client_and_is_not_confined_between_agents() {
        let mut service = Confined(tower::service_fn(|_| async {
            assert!(!request_panic::is_in_request());
            Ok::<_, std::convert::Infallible>(Response::new(Body::empty()))
        }));
        let mut call = async |path| service.call(Request::post(path).body(()).unwrap()).await.unwrap();
        assert_eq!(call("/muster.v1.Cluster/Apply").await.headers()["grpc-status"], "13");
        assert_eq!(call("/v1/status").await.status(), StatusCode::INTERNAL_SERVER_ERROR);
        for path in ["/muster.v1.Raft/Vote", "/muster.v1.NodeLink/Promise"] {
            assert!(call(path).await.headers().is_empty(), "{path}");
        }
    }
}
