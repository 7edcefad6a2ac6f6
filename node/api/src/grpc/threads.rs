//! Decides which connections and calls stay on Raft's thread (decision 37).

mod encode;

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::StreamExt;
use futures::future::BoxFuture;
use hyper::{Request, Response};
use muster_core::state::State;
use tokio::sync::{mpsc, watch};
use tonic::body::Body;
use tower::Service;

use self::encode::encode_offloaded;
use muster_auth::authorizer::RAFT;
use muster_auth::connection::{Connection, Incoming};
use muster_auth::principal::Caller;
use muster_base::raft_thread::offload;

/// Hands each connection to its server.
pub(super) async fn dispatch(
    mut incoming: Incoming,
    state: &watch::Receiver<Arc<State>>,
    to_others: &mpsc::Sender<io::Result<Connection>>,
    to_members: &mpsc::Sender<io::Result<Connection>>,
) {
    while let Some(connection) = incoming.next().await {
        let queue = match &connection {
            Ok(open) if is_outside_raft(&state.borrow(), open.caller()) => to_others,
            _ => to_members,
        };
        // A server is gone only when the agent stops.
        drop(queue.send(connection).await);
    }
}

/// Whether the caller is a client, which may speak HTTP, or a node that is known to follow by stream.
fn is_outside_raft(state: &State, caller: &Caller) -> bool {
    caller.principal.node().is_none_or(|id| state.nodes.contains_key(&id) && !state.is_in_raft(id))
}

/// A service whose calls are handled off Raft's thread, except Raft's own.
#[derive(Clone)]
pub(super) struct Offload<S>(pub S);

impl<S, B, E: Send + 'static> Service<Request<B>> for Offload<S>
where
    S: Service<Request<B>, Error = E, Future = BoxFuture<'static, Result<Response<Body>, E>>>,
{
    type Response = Response<Body>;
    type Error = E;
    type Future = BoxFuture<'static, Result<Response<Body>, E>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), E>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        if request.uri().path().starts_with(RAFT) {
            return self.0.call(request);
        }
        let answering = self.0.call(request);
        Box::pin(async { Ok(offload(answering).await?.map(encode_offloaded)) })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use muster_core::id::{CertificateId, NodeId, Revision};
    use muster_core::time::Timestamp;

    use super::*;
    use muster_auth::principal::Principal;
    use muster_base::raft_thread::{self, RaftThread};

    fn principal(node: u64) -> Principal {
        Principal::Node { id: NodeId(node), certificate: CertificateId(1), ends: Timestamp(0) }
    }

    #[tokio::test]
    async fn among_nodes_only_known_workers_are_served_off_the_raft_thread() {
        let mut state = muster_fixtures::newest();
        state.apply_membership(Revision(2), vec![[NodeId(1)].into()], [].into());
        state.nodes.insert(NodeId(2), state.nodes[&NodeId(1)].clone());
        let ((to_others, mut others), (to_members, members)) = (mpsc::channel(3), mpsc::channel(3));
        let connection = |node| Ok(Connection::new(tokio::io::empty(), Caller::new(principal(node))));
        let incoming = futures::stream::iter([1, 2, 3].map(connection)).boxed();
        dispatch(incoming, &watch::channel(Arc::new(state)).1, &to_others, &to_members).await;
        assert_eq!(others.try_recv().unwrap().unwrap().caller().principal, principal(2));
        assert_eq!(members.len(), 2);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_raft_calls_are_answered_on_its_thread() {
        let thread = RaftThread::start().await.unwrap();
        let is_on_raft_thread = || std::thread::current().name() == Some("raft");
        let mut service =
            Offload(tower::service_fn(move |_| async move { Err(is_on_raft_thread()) }.boxed()));
        for (method, stays) in [("Raft/Vote", true), ("Cluster/Annotate", false), ("Cluster/Apply", false)] {
            let call = service.call(Request::post(format!("/muster.v1.{method}")).body(()).unwrap());
            assert_eq!(raft_thread::on(&thread.runtime, call).await.err(), Some(stays), "{method}");
        }
    }
}
