//! Runs an operation on the leader: locally if this node leads, otherwise by forwarding the request once.
//!
//! ```text
//!   caller ──▶ any agent ──(whole request, marked as forwarded)──▶ leader ──▶ read barrier ──▶ response
//! ```

use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use muster_auth::api_error::{ApiError, HINT_KEY, is_ours, leader_of};
use muster_base::clock;
use muster_cluster::raft::ReadError;
use muster_core::id::NodeId;
use muster_core::state::State;
use muster_proto::codec::agent_too_old;
use muster_proto::error_reason::ErrorReason;
use muster_proto::{outcome, v1};
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::Forwardable;
use crate::ops::{CallContext, OpError, OpResult, Operations};

/// An operation that itself changes the leader responds within this time. A leader that is gone never responds.
const ACT_GRACE: Duration = Duration::from_millis(1500);
/// How long a call waits for a leader: longer than an election, but short enough for an operator who inspects a broken cluster.
pub(in crate::ops) const LEADER_WAIT: Duration = Duration::from_millis(1500);
/// How long a leader may take to hear from a quorum.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// Whether a call changes anything. This determines how a leader change during the call is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::ops) enum CallKind {
    /// The call changes nothing, and is retried as soon as the contacted node loses the leadership.
    Read {
        /// Any node responds from its local state.
        stale: bool,
    },
    /// The call may change something, even the leader. A deposed leader gets [`ACT_GRACE`] to respond.
    Write,
}

/// Sends a request to a node once, and stores the response. The types are erased so that the retry loop is compiled once,
/// and not for each gRPC method.
type SendOnce<'a> = dyn Fn(NodeId) -> BoxFuture<'a, Result<(), Status>> + Sync + 'a;

/// The outcome of routing a request.
enum Routed<A> {
    /// This node handles the request, from this state.
    Local(Arc<State>),
    /// The leader has responded.
    Forwarded(A),
}

/// The outcome of one attempt to reach the leader.
enum Attempt<A> {
    Done(Routed<A>),
    Failed(OpError),
    Again,
}

impl Operations {
    /// Runs `handle` if this node leads and a quorum confirms it, or if the call is a stale read. Otherwise forwards the
    /// request to the leader.
    pub(in crate::ops) async fn on_leader<Q, Fut>(
        &self,
        context: &CallContext,
        kind: CallKind,
        request: Q,
        handle: impl FnOnce(Arc<State>, Q) -> Fut,
    ) -> OpResult<Q::Response>
    where
        Q: Forwardable,
        Fut: Future<Output = Result<Q::Response, ApiError>>,
    {
        let state = match self.route(context, kind, &request).await? {
            Routed::Local(state) => state,
            Routed::Forwarded(response) => return Ok(response),
        };
        Ok(handle(state, request).await?)
    }

    /// Decides which node handles a request, and forwards the request if that is another one.
    async fn route<Q: Forwardable>(
        &self,
        context: &CallContext,
        kind: CallKind,
        request: &Q,
    ) -> OpResult<Routed<Q::Response>> {
        let response = Mutex::new(None);
        let slot = &response;
        let send = move |node| -> BoxFuture<'_, _> {
            Box::pin(async move {
                let received = self.send(context, node, request.clone()).await?;
                *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(received);
                Ok(())
            })
        };
        Ok(match self.find_leader(context, kind, &send).await? {
            Routed::Local(state) => Routed::Local(state),
            Routed::Forwarded(()) => {
                let response = response.into_inner().unwrap_or_else(PoisonError::into_inner);
                Routed::Forwarded(response.expect("a successful attempt stores its response"))
            }
        })
    }

    fn find_leader<'a, 'b: 'a>(
        &'a self,
        context: &'a CallContext,
        kind: CallKind,
        send: &'a SendOnce<'b>,
    ) -> BoxFuture<'a, OpResult<Routed<()>>> {
        Box::pin(self.try_nodes(context, kind, send))
    }

    async fn try_nodes(
        &self,
        context: &CallContext,
        kind: CallKind,
        send: &SendOnce<'_>,
    ) -> OpResult<Routed<()>> {
        if kind == (CallKind::Read { stale: true }) {
            return Ok(Routed::Local(self.state()));
        }

        let call = |node| async move {
            // The mark stays if the response is lost or abandoned.
            let was_marked = (kind == CallKind::Write).then(|| context.note.set_may_be_applied(true));
            let answer = send(node).await;
            if let Some(was_marked) = was_marked
                && let Err(status) = &answer
                && !outcome::may_be_applied(status)
            {
                context.note.set_may_be_applied(was_marked);
            }
            answer.map_err(|status| {
                let state = self.state();
                let version = state.nodes.get(&node).map_or("", |node| node.description.version.as_str());
                explain_unknown_method(status, &state.name_of(node), version)
            })
        };

        let until = clock::monotonic() + LEADER_WAIT.min(context.timeout);
        let mut turn = 0;
        loop {
            let tried = match self.handles.leader_view.forward_target(turn) {
                Some(node) if node == self.handles.me => self.try_locally().await,
                Some(_) if context.forwarded => return Err(self.not_leader().into()),
                Some(node) => tokio::select! {
                    tried = try_peer(self.handles.me, node, &call, |gone| self.handles.peers.failed(gone)) => tried,
                    () = given_up(self.handles.leader_view.deposed(node), kind) => match kind {
                        CallKind::Read { .. } => Attempt::Again,
                        // It may be applied already; only the caller knows whether its request can be repeated.
                        CallKind::Write => Attempt::Failed(self.leader_changed(node).into()),
                    },
                },
                None => Attempt::Again,
            };
            match tried {
                Attempt::Done(answer) => return Ok(answer),
                Attempt::Failed(error) => return Err(error),
                Attempt::Again => turn += 1,
            }

            if clock::monotonic() >= until {
                return Err(self.no_leader_error().await.into());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// A read barrier: a state with this revision includes everything that was acknowledged before the call.
    pub(in crate::ops) async fn newest_revision(&self, context: &CallContext) -> OpResult<u64> {
        let request = v1::GetRaftRequest { stale: false };
        Ok(match self.route(context, CallKind::Read { stale: false }, &request).await? {
            Routed::Local(state) => state.revision.0,
            Routed::Forwarded(view) => view.applied_index,
        })
    }

    async fn try_locally<A>(&self) -> Attempt<A> {
        match tokio::time::timeout(BARRIER_TIMEOUT, self.handles.raft.read_barrier()).await {
            Ok(Ok(())) => Attempt::Done(Routed::Local(self.state())),
            Ok(Err(ReadError::Fatal { reason })) => {
                Attempt::Failed(ApiError::Internal(format!("Raft has stopped: {reason}")).into())
            }
            Ok(Err(ReadError::NotLeader { .. } | ReadError::NoQuorum)) | Err(_) => Attempt::Again,
        }
    }

    fn leader_changed(&self, old: NodeId) -> ApiError {
        let name = self.state().name_of(old);
        ApiError::NoLeader(format!(
            "{name} lost the leadership while handling the request; the outcome is unknown"
        ))
    }

    pub(in crate::ops) fn not_leader(&self) -> ApiError {
        ApiError::NotLeader {
            me: self.handles.name.to_string(),
            leader: self.handles.leader_view.leader().map(|leader| leader.0),
        }
    }
}

/// Replaces the error of a leader that lacks the method.
fn explain_unknown_method(status: Status, leader: &str, version: &str) -> Status {
    if ErrorReason::of(&status) != Some(ErrorReason::UnknownMethod) {
        return status;
    }
    let mut status = agent_too_old(format!(
        "the leader {leader} runs version {version}, which does not support this operation"
    ));
    let hint = "finish the upgrade of the agents; 'musterctl node list -o wide' shows their versions";
    status.metadata_mut().insert(HINT_KEY, MetadataValue::from_static(hint));
    status
}

/// Returns when a leader's response is no longer worth waiting for.
async fn given_up(deposed: impl Future<Output = ()>, kind: CallKind) {
    deposed.await;
    if kind == CallKind::Write {
        tokio::time::sleep(ACT_GRACE).await;
    }
}

/// Calls a node, and then the node that it names as the leader. `failed` is called for a node that could not be reached.
async fn try_peer<A, F, Fut>(
    me: NodeId,
    mut node: NodeId,
    call: &F,
    failed: impl FnOnce(NodeId),
) -> Attempt<A>
where
    F: Fn(NodeId) -> Fut,
    Fut: Future<Output = Result<A, Status>>,
{
    let mut answer = call(node).await;
    let named = answer.as_ref().err().and_then(leader_of).map(NodeId);
    if let Some(leader) = named.filter(|leader| *leader != node && *leader != me) {
        node = leader;
        answer = call(leader).await;
    }

    match answer {
        Ok(response) => Attempt::Done(Routed::Forwarded(response)),
        Err(status) if is_not_leader(&status) => Attempt::Again,
        Err(status) if is_ours(&status) => Attempt::Failed(OpError::Relayed(status)),
        Err(_) => {
            failed(node);
            Attempt::Again
        }
    }
}

fn is_not_leader(status: &Status) -> bool {
    let not_leader = ApiError::NotLeader { me: String::new(), leader: None };
    status.metadata().get(muster_auth::api_error::CODE_KEY).is_some_and(|code| code == not_leader.code())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_not_leader_error_redirects_the_caller() {
        let not_leader = ApiError::NotLeader { me: "n1".to_owned(), leader: None };
        assert!(is_not_leader(&not_leader.into()));
        assert!(!is_not_leader(&ApiError::NoLeader(String::new()).into()));
        assert!(!is_not_leader(&Status::unavailable("it is gone")));
    }

    #[tokio::test]
    async fn call_follows_one_redirect_and_marks_only_unreachable_peers_failed() {
        let names = |leader| Err(ApiError::NotLeader { me: String::new(), leader }.into());
        let (refuses, is_gone) = (|| Err(ApiError::TooManyJoins.into()), || Err(Status::unavailable("")));
        // The responses of node 2 and of any other node. Expected: the nodes called, the outcome, and the node that failed.
        for (first, second, expected) in [
            (Ok(()), is_gone(), (vec![2], "done", None)),
            (refuses(), Ok(()), (vec![2], "failed", None)),
            (is_gone(), Ok(()), (vec![2], "again", Some(2))),
            (names(Some(1)), Ok(()), (vec![2], "again", None)),
            (names(Some(2)), Ok(()), (vec![2], "again", None)),
            (names(Some(3)), Ok(()), (vec![2, 3], "done", None)),
            (names(Some(3)), names(Some(4)), (vec![2, 3], "again", None)),
            (names(Some(3)), is_gone(), (vec![2, 3], "again", Some(3))),
        ] {
            let (asked, mut failed) = (std::cell::RefCell::new(Vec::new()), None);
            let call = |NodeId(node)| {
                asked.borrow_mut().push(node);
                std::future::ready(if node == 2 { &first } else { &second }.clone())
            };
            let outcome = match try_peer(NodeId(1), NodeId(2), &call, |node| failed = Some(node.0)).await {
                Attempt::Done(_) => "done",
                Attempt::Failed(_) => "failed",
                Attempt::Again => "again",
            };
            assert_eq!((asked.into_inner(), outcome, failed), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn deposed_leader_gets_time_to_answer_a_write_but_not_a_read() {
        for (kind, after_ms) in [(CallKind::Read { stale: false }, 100), (CallKind::Write, 1600)] {
            let begin = clock::monotonic();
            given_up(tokio::time::sleep(Duration::from_millis(100)), kind).await;
            assert_eq!(begin.elapsed().as_millis(), after_ms);
        }
    }

    #[test]
    fn a_leader_that_lacks_the_method_is_named_with_its_version() {
        let explain = |error: ApiError| explain_unknown_method(error.into(), "h1", "0.1.0");
        let status = explain(ApiError::UnknownMethod("/muster.v1.Cluster/Pause".into()));
        assert_eq!(
            status.message(),
            "the leader h1 runs version 0.1.0, which does not support this operation"
        );
        assert!(is_ours(&status) && !outcome::may_be_applied(&status));
        assert_eq!(explain(ApiError::Invalid("the name is empty".into())).message(), "the name is empty");
    }
}
