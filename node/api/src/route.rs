//! Where a call is answered: here, when this node leads, or by the leader, to which it is passed on once.
//!
//! ```text
//!   caller ──▶ any agent ──(marked, whole request)──▶ leader ──▶ read barrier ──▶ answer
//! ```

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use muster_core::id::NodeId;
use muster_core::lease::membership::majority_of;
use muster_core::state::State;
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::Operations;
use super::context::CallContext;
use muster_auth::api_error::{ApiError, is_ours, leader_of};
use muster_base::clock;
use muster_cluster::raft::ReadError;

/// An act that itself changes the leader is answered within this time; a leader that is gone never answers.
const ACT_GRACE: Duration = Duration::from_millis(1500);
/// How long a call waits for a leader: longer than an election, short enough for somebody who looks at a
/// broken cluster.
pub(super) const LEADER_WAIT: Duration = Duration::from_millis(1500);
/// How long a leader may take to hear from a quorum.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two tries.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// A client of another agent's operator API.
pub(super) type Client = ClusterClient<Channel>;

/// What a call is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    /// It changes nothing: when the node that was asked no longer leads, its answer is not waited for.
    Read {
        /// Any node answers from its own copy.
        stale: bool,
    },
    /// It does something, perhaps even changes the leader: its answer is waited for a little longer.
    Write,
}

/// Where a call is answered.
pub(super) enum Answer<A> {
    /// Here, from this state.
    Here(Arc<State>),
    /// The leader has answered.
    There(Response<A>),
}

/// What one try came to.
enum Attempt<A> {
    Done(Answer<A>),
    Failed(Status),
    Again,
}

impl Operations {
    /// Answers here when `stale`, or when this node leads and a quorum confirms it; otherwise passes the request
    /// on to the leader.
    pub(super) async fn at_leader<Q, A, F, Fut>(
        &self,
        context: &CallContext,
        kind: CallKind,
        message: &Q,
        call: F,
    ) -> Result<Answer<A>, Status>
    where
        Q: Clone,
        F: Fn(Client, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        if kind == (CallKind::Read { stale: true }) {
            return Ok(Answer::Here(self.state()));
        }
        self.route(context, kind, |node| {
            let client = self.handles.peers.cluster(node);
            let calling = client.map(|client| call(client, context.forward(message.clone())));
            async move {
                match calling {
                    Ok(calling) => calling.await,
                    Err(error) => Err(Status::unavailable(error.to_string())),
                }
            }
        })
        .await
    }

    /// The loop behind [`Self::at_leader`], for any kind of call.
    pub(super) async fn route<A, F, Fut>(
        &self,
        context: &CallContext,
        kind: CallKind,
        call: F,
    ) -> Result<Answer<A>, Status>
    where
        F: Fn(NodeId) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        let until = clock::monotonic() + LEADER_WAIT.min(context.timeout);
        let mut turn = 0;
        loop {
            let tried = match self.handles.leader_view.whom_to_ask(turn) {
                Some(node) if node == self.handles.me => self.here().await,
                Some(_) if context.forwarded => return Err(self.not_leader().into()),
                Some(node) => tokio::select! {
                    tried = there(self.handles.me, node, &call, |gone| self.handles.peers.failed(gone)) => tried,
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
                Attempt::Failed(status) => return Err(status),
                Attempt::Again => turn += 1,
            }
            if clock::monotonic() >= until {
                return Err(self.no_leader_error().await.into());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// A barrier: whoever has applied this revision knows all that was acknowledged before the call.
    pub(super) async fn newest_revision(&self, context: &CallContext) -> Result<u64, Status> {
        let call = |mut client: Client, request| async move { client.get_raft(request).await };
        let asked = v1::GetRaftRequest { stale: false };
        Ok(match self.at_leader(context, CallKind::Read { stale: false }, &asked, call).await? {
            Answer::Here(state) => state.revision.0,
            Answer::There(view) => view.into_inner().applied_index,
        })
    }

    async fn here<A>(&self) -> Attempt<A> {
        match tokio::time::timeout(BARRIER_TIMEOUT, self.handles.raft.read_barrier()).await {
            Ok(Ok(())) => Attempt::Done(Answer::Here(self.state())),
            Ok(Err(ReadError::Fatal { reason })) => {
                Attempt::Failed(ApiError::Internal(format!("Raft has stopped: {reason}")).into())
            }
            Ok(Err(ReadError::NotLeader { .. } | ReadError::NoQuorum)) | Err(_) => Attempt::Again,
        }
    }

    fn leader_changed(&self, old: NodeId) -> ApiError {
        let name = self.state().name_of(old);
        ApiError::NoLeader(format!(
            "{name}, which was asked, leads no longer; whether it was done is not known"
        ))
    }

    pub(super) fn not_leader(&self) -> ApiError {
        ApiError::NotLeader {
            me: self.handles.name.to_string(),
            leader: self.handles.leader_view.leader().map(|leader| leader.0),
        }
    }

    /// Tells an election from a lost quorum: asks all voters whether they are there.
    pub(super) async fn no_leader_error(&self) -> ApiError {
        let state = self.state();
        let reachable = self.reachable_voters(&state).await;
        let enough = state.membership.is_majority(|voter| reachable.contains(&voter));
        if state.membership.configs.is_empty() {
            return ApiError::NoLeader(format!("{} has not heard of any voter yet", self.handles.name));
        }
        if enough {
            let voters = state.membership.voters().len();
            return ApiError::NoLeader(format!("{} of {voters} voters reachable", reachable.len()));
        }
        ApiError::NoQuorum {
            reachable: reachable.len(),
            voters: state.membership.voters().len(),
            from: self.handles.name.to_string(),
        }
    }
}

/// Waits until the answer of a leader is not worth waiting for.
async fn given_up(deposed: impl Future<Output = ()>, kind: CallKind) {
    deposed.await;
    if kind == CallKind::Write {
        tokio::time::sleep(ACT_GRACE).await;
    }
}

/// Asks a node, and whom that one names as the leader. `failed` is told who could not be reached.
async fn there<A, F, Fut>(me: NodeId, mut node: NodeId, call: &F, failed: impl FnOnce(NodeId)) -> Attempt<A>
where
    F: Fn(NodeId) -> Fut,
    Fut: Future<Output = Result<Response<A>, Status>>,
{
    let mut answer = call(node).await;
    let named = answer.as_ref().err().and_then(leader_of).map(NodeId);
    if let Some(leader) = named.filter(|leader| *leader != node && *leader != me) {
        (node, answer) = (leader, call(leader).await);
    }
    match answer {
        Ok(response) => Attempt::Done(Answer::There(response)),
        Err(status) if is_not_leader(&status) => Attempt::Again,
        Err(status) if is_ours(&status) => Attempt::Failed(status),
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

/// How many voters may still fail before the quorum is lost; negative when it is lost already. In a joint
/// membership the weaker half counts.
pub(super) fn margin(state: &State, alive: impl Fn(NodeId) -> bool) -> i32 {
    let of = |voters: &std::collections::BTreeSet<NodeId>| {
        let up = voters.iter().filter(|voter| alive(**voter)).count();
        let difference = |a: usize, b: usize| i32::try_from(a - b).unwrap_or(i32::MAX);
        let needed = majority_of(voters.len());
        if up >= needed { difference(up, needed) } else { -difference(needed, up) }
    };
    state.membership.configs.iter().map(of).min().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use muster_core::id::MembershipId;
    use muster_core::lease::membership::Membership;

    use super::*;

    #[test]
    fn only_who_does_not_lead_sends_a_caller_on() {
        let not_leader = ApiError::NotLeader { me: "n1".to_owned(), leader: None };
        assert!(is_not_leader(&not_leader.into()));
        assert!(!is_not_leader(&ApiError::NoLeader(String::new()).into()));
        assert!(!is_not_leader(&Status::unavailable("it is gone")));
    }

    #[test]
    fn the_margin_is_the_weaker_half_s() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let mut state =
            State { membership: Membership::uniform(MembershipId(1), ids(&[1, 2, 3])), ..State::default() };
        assert_eq!(margin(&state, |_| true), 1);
        assert_eq!(margin(&state, |n| n.0 < 3), 0);
        assert_eq!(margin(&state, |n| n.0 == 1), -1);
        state.membership = Membership::joint(MembershipId(2), ids(&[1]), ids(&[1, 2, 3]));
        assert_eq!(margin(&state, |_| true), 0);
    }

    #[tokio::test]
    async fn a_call_goes_on_once_to_who_is_named_and_only_who_is_silent_has_failed() {
        let names = |leader| Err(ApiError::NotLeader { me: String::new(), leader }.into());
        let (refuses, is_gone) = (|| Err(ApiError::TooManyJoins.into()), || Err(Status::unavailable("")));
        // What node 2 and anybody else answer; who is asked, what comes of it, and who has failed.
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
                std::future::ready(if node == 2 { &first } else { &second }.clone().map(Response::new))
            };
            let outcome = match there(NodeId(1), NodeId(2), &call, |node| failed = Some(node.0)).await {
                Attempt::Done(_) => "done",
                Attempt::Failed(_) => "failed",
                Attempt::Again => "again",
            };
            assert_eq!((asked.into_inner(), outcome, failed), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_deposed_leader_has_time_to_answer_an_act_but_not_a_read() {
        for (kind, after_ms) in [(CallKind::Read { stale: false }, 100), (CallKind::Write, 1600)] {
            let begin = clock::monotonic();
            given_up(tokio::time::sleep(Duration::from_millis(100)), kind).await;
            assert_eq!(begin.elapsed().as_millis(), after_ms);
        }
    }
}
