//! Submits writes from any node: the leader proposes them, and other nodes forward them to the leader. A write is
//! retried until it is known to be applied or refused.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use muster_core::audit::Actor;
use muster_core::command::{Command, NewCertificate, Proposal};
use muster_core::id::{NodeId, RequestId};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::apply::Reply;
use muster_core::time::Timestamp;
use muster_proto::v1;
use tokio::sync::watch;

use crate::cluster_clock::ClusterClock;
use crate::leader_view::LeaderView;
use crate::peers::{Peers, sender};
use crate::raft::{ProposeError, RaftHandle};
use muster_base::clock;
use muster_base::request_ids::{HeldRequestId, RequestIds};
use muster_base::submit::{Submit, SubmitError};

/// The default time limit for retrying a write.
pub const SUBMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two attempts: long enough to add little load, and short compared with an election.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The timeout of one forwarded attempt.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(3);
/// The same timeout on a node that does not know the leader. It tries the members in turn, and a frozen one must not delay a
/// planned move.
const VOTER_TIMEOUT: Duration = Duration::from_secs(1);
/// The field number of `Proposal.stamp_ms`, as a varint field's tag.
const STAMP_TAG: u8 = 1 << 3;

/// Submits commands on behalf of this agent and of operators who call it.
#[derive(Clone)]
pub struct Proposer {
    me: NodeId,
    raft: RaftHandle,
    leader_view: LeaderView,
    peers: Peers,
    state: watch::Receiver<Arc<State>>,
    /// This agent as a client. Its commands are inherently idempotent, so they carry no sequence number.
    actor: Actor,
    request_ids: RequestIds,
    /// Timestamps the commands that this node proposes as the leader.
    time: Arc<ClusterClock>,
}

/// The result of one attempt.
enum Try {
    Done(Result<Reply, Refusal>),
    Again(String),
}

impl Proposer {
    #[must_use]
    pub fn new(
        me: NodeId,
        name: &str,
        raft: RaftHandle,
        leader_view: LeaderView,
        peers: Peers,
        state: watch::Receiver<Arc<State>>,
    ) -> Self {
        Self {
            me,
            leader_view,
            raft,
            peers,
            state,
            actor: Actor::agent(name),
            request_ids: RequestIds::default(),
            time: Arc::default(),
        }
    }

    /// The cluster time, given `state`. Every write is stamped with it.
    #[must_use]
    pub fn now(&self, state: &State) -> Timestamp {
        self.time.now(state)
    }

    /// Returns the clock behind [`Self::now`].
    #[must_use]
    pub fn clock(&self) -> &ClusterClock {
        &self.time
    }

    /// Submits a command on behalf of a caller, with the caller's request id. Without one, this agent assigns an id, so that a
    /// command that is retried here is applied only once.
    ///
    /// # Errors
    /// [`SubmitError::Refused`] when the cluster refused it, [`SubmitError::Unavailable`] when no leader accepted it in time; in
    /// that case it may or may not be applied later, and can be retried with the same request id.
    pub async fn submit_for(
        &self,
        actor: &Actor,
        request: RequestId,
        command: Command,
        timeout: Duration,
    ) -> Result<Reply, SubmitError> {
        if self.must_wait(&command) {
            self.state.borrow().require_upgraded().map_err(SubmitError::Refused)?;
        }
        let own = (request.client == 0).then(|| self.request_ids.take());
        let request = own.as_ref().map_or(request, HeldRequestId::id);
        let proposal = Proposal { stamp: Timestamp(0), request, actor: actor.clone(), command };
        self.submit_encoded(&muster_wire::encode_proposal(&proposal), timeout).await
    }

    /// Whether the state is too old for this command. Only the commands with which an agent registers precede the raise.
    fn must_wait(&self, command: &Command) -> bool {
        let registers = matches!(
            command,
            Command::DescribeNode { .. }
                | Command::VoterUp { .. }
                | Command::IssueCertificate(NewCertificate::Node { .. })
        );
        !registers && self.state.borrow().awaits_raise()
    }

    async fn wait_for_raise(&self) -> Result<(), SubmitError> {
        let mut state = self.state.clone();
        let raised = async { state.wait_for(|state| !state.awaits_raise()).await.is_ok() };
        if tokio::time::timeout(SUBMIT_TIMEOUT, raised).await == Ok(true) {
            return Ok(());
        }
        Err(SubmitError::Unavailable("the feature level of this release is not active yet".to_owned()))
    }

    async fn submit_encoded(&self, encoded: &Bytes, timeout: Duration) -> Result<Reply, SubmitError> {
        let until = clock::monotonic() + timeout;
        let mut last = String::from("there is no leader");
        // Nodes outside Raft that have no hint of the leader do not all begin with the same member.
        let is_informed = self.is_in_raft() || self.leader_view.hint().is_some();
        let mut turn = if is_informed { 0 } else { usize::try_from(clock::wall_now().0).unwrap_or_default() };
        loop {
            match tokio::time::timeout_at(until, self.try_once(encoded, turn)).await {
                Ok(Try::Done(reply)) => return reply.map_err(SubmitError::Refused),
                Ok(Try::Again(why)) => last = why,
                Err(_) => return Err(SubmitError::Unavailable(last)),
            }
            turn = turn.wrapping_add(1);
            if clock::monotonic() + RETRY_PAUSE >= until {
                return Err(SubmitError::Unavailable(last));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Makes one local attempt to propose a command that another agent has forwarded.
    ///
    /// # Errors
    /// When this node is not the leader, or Raft could not accept it.
    pub async fn propose_here(&self, encoded: &Bytes) -> Result<Result<Reply, Refusal>, ProposeError> {
        let stamp = self.now(&self.state.borrow());
        let applied = self.raft.propose(stamped(encoded, stamp)).await?;
        let reply = applied.reply::<Result<Reply, Refusal>>();
        Ok(reply.map_or_else(|| Ok(Reply::default()), |r| (*r).clone()))
    }

    async fn try_once(&self, encoded: &Bytes, turn: usize) -> Try {
        match self.leader_view.forward_target(turn) {
            Some(node) if node == self.me => match self.propose_here(encoded).await {
                Ok(reply) => Try::Done(reply),
                Err(error) => Try::Again(error.to_string()),
            },
            Some(node) => Box::pin(self.forward(node, encoded)).await,
            None => Try::Again("there is no leader".to_owned()),
        }
    }

    fn is_in_raft(&self) -> bool {
        self.state.borrow().is_in_raft(self.me)
    }

    async fn forward(&self, node: NodeId, encoded: &Bytes) -> Try {
        let mut client = match self.peers.link(node) {
            Ok(client) => client,
            Err(error) => return Try::Again(error.to_string()),
        };
        let knows_the_leader = self.leader_view.leader() == Some(node) && self.raft.has_leader_contact();
        let limit = if knows_the_leader { FORWARD_TIMEOUT } else { VOTER_TIMEOUT };
        // A separate statement releases the borrow at once: two overlapping borrows deadlock if a writer arrives between them.
        let sender = sender(&self.state.borrow(), self.me);
        let request = v1::ForwardRequest { sender: Some(sender), proposal: encoded.clone() };
        let answer = tokio::select! {
            answer = tokio::time::timeout(limit, client.forward(request)) => answer,
            // The contacted node may be gone permanently, so the request is repeated on its successor.
            () = self.leader_view.deposed(node) => {
                self.peers.failed(node);
                return Try::Again(format!("node #{node} is no longer the leader"));
            }
        };
        match answer {
            Ok(Ok(reply)) => match muster_wire::reply_from_proto(reply.into_inner()) {
                Ok(reply) => Try::Done(reply),
                Err(error) => Try::Again(error.to_string()),
            },
            Ok(Err(status)) => {
                self.peers.failed(node);
                Try::Again(format!("node #{node}: {}", status.message()))
            }
            Err(_) => {
                self.peers.failed(node);
                Try::Again(format!("node #{node} did not respond within {} s", limit.as_secs()))
            }
        }
    }
}

/// Sets the stamp of an encoded proposal. In protobuf the last value of a scalar field counts, so it is
/// appended and nothing is decoded.
fn stamped(encoded: &Bytes, stamp: Timestamp) -> Bytes {
    let mut bytes = Vec::with_capacity(encoded.len() + 11);
    bytes.extend_from_slice(encoded);
    bytes.push(STAMP_TAG);
    prost::encoding::encode_varint(stamp.0, &mut bytes);
    bytes.into()
}

impl Submit for Proposer {
    fn submit(&self, command: Command) -> BoxFuture<'_, Result<Reply, SubmitError>> {
        let must_wait = self.must_wait(&command);
        let actor = self.actor.clone();
        let proposal = Proposal { stamp: Timestamp(0), request: RequestId::default(), actor, command };
        let encoded = muster_wire::encode_proposal(&proposal);
        Box::pin(async move {
            if must_wait {
                self.wait_for_raise().await?;
            }
            self.submit_encoded(&encoded, SUBMIT_TIMEOUT).await
        })
    }
}
