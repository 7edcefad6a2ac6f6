//! Forwards requests to a given node.

use std::future::Future;
use std::time::Duration;

use futures::{Stream, StreamExt, TryStreamExt};
use muster_auth::api_error::{ApiError, is_ours};
use muster_cluster::peers::Peers;
use muster_core::id::NodeId;
use muster_core::state::State;
use muster_proto::v1;
use tonic::{Code, Request, Status};

use super::{Forwardable, TIMEOUT_KEY, forwarded_request, unavailable};
use crate::ops::{CallContext, OpError, OpResult, Operations, ResponseStream};

impl Operations {
    /// Forwards requests to a node in order, and stops at the first error. The caller's timeout covers all of them.
    pub(in crate::ops) async fn on_node<Q: Forwardable>(
        &self,
        context: &CallContext,
        state: &State,
        node: NodeId,
        requests: &[Q],
    ) -> OpResult<Vec<Q::Response>> {
        let calls = async {
            let mut responses = Vec::with_capacity(requests.len());
            for request in requests {
                responses.push(self.send(context, node, request.clone()).await?);
            }
            Ok(responses)
        };
        within(context.timeout, &state.name_of(node), calls).await
    }

    /// Forwards an exec session to a node, on a connection of its own. `timeout` covers only the start of the command.
    pub(in crate::ops) async fn exec_on_node(
        &self,
        context: &CallContext,
        (state, node): (&State, NodeId),
        inputs: impl Stream<Item = v1::ExecInput> + Send + 'static,
        in_terminal: bool,
        timeout: Duration,
    ) -> OpResult<ResponseStream<v1::ExecOutput>> {
        let mut request = forwarded_request(context, inputs);
        request.metadata_mut().remove(TIMEOUT_KEY);
        let call = async {
            let mut client = self.handles.peers.cluster_dedicated(node).map_err(unavailable)?;
            if in_terminal { client.exec_in_terminal(request).await } else { client.exec(request).await }
        };
        let outputs = within(timeout, &state.name_of(node), call).await?;
        Ok(outputs.into_inner().map_err(OpError::Relayed).boxed())
    }

    /// Returns whether the agent of a node responds within `timeout`.
    pub(in crate::ops) async fn responds(&self, node: NodeId, timeout: Duration) -> bool {
        let request = Request::new(v1::GetRaftRequest { stale: true });
        let call = Forwardable::send(&self.handles.peers, node, request);
        matches!(tokio::time::timeout(timeout, call).await, Ok(Ok(_)))
    }
}

/// Opens a log stream from a node, on a connection of its own. The agent calls as itself, because it reconnects for as
/// long as the reader follows.
pub(in crate::ops) async fn logs_on_node(
    peers: &Peers,
    node: NodeId,
    request: v1::LogsRequest,
) -> OpResult<ResponseStream<v1::LogLine>> {
    let call = async { peers.cluster_dedicated(node).map_err(unavailable)?.logs(request).await };
    let lines = call.await.map_err(OpError::Relayed)?;
    Ok(lines.into_inner().map_err(OpError::Relayed).boxed())
}

/// Waits for a call to the named node for at most `timeout`.
async fn within<T>(
    timeout: Duration,
    node: &str,
    call: impl Future<Output = Result<T, Status>>,
) -> OpResult<T> {
    match tokio::time::timeout(timeout, call).await {
        Ok(result) => result.map_err(|status| failure_of(node, status)),
        Err(_) => Err(ApiError::Unreachable { node: node.to_owned(), why: "no response".to_owned() }.into()),
    }
}

/// Names the node in transport errors, and relays the errors of its agent.
fn failure_of(host: &str, status: Status) -> OpError {
    match status.code() {
        Code::Unimplemented => ApiError::NotCalled(format!(
            "the agent of {host} runs an older version that does not support this operation"
        ))
        .into(),
        // The connection is made only with the call.
        Code::Unavailable if !is_ours(&status) => {
            ApiError::Unreachable { node: host.to_owned(), why: status.message().to_owned() }.into()
        }
        _ => OpError::Relayed(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_an_old_or_unreachable_host_and_keeps_remote_messages() {
        let message_of = |status| failure_of("n2", status).message();
        assert!(message_of(Status::unimplemented("")).contains("the agent of n2 runs an older version"));
        assert!(message_of(Status::unavailable("connect")).contains("n2 could not be reached"));
        let own = ApiError::NoLeader("an election".into());
        assert_eq!(message_of(own.clone().into()), own.to_string());
    }
}
