//! The gRPC server side of the Raft protocol.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use futures::{Stream, StreamExt};
use muster_core::id::NodeId;
use muster_core::voter_rollback::Stored;
use muster_proto::v1;
use muster_proto::v1::raft_server::{Raft as RaftRpc, RaftServer};
use muster_proto::v1::snapshot_part::Part;
use openraft::raft::{AppendEntriesRequest, AppendError};
use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::{Group, MAX_MESSAGE_BYTES, Network, ORIGIN_KEY, ROLLED_BACK_KEY};
use crate::raft::contact::Contact;
use crate::raft::prevote_tiebreak::{PrevoteTiebreak, Rank};
use crate::raft::rollback::{Rollback, log_position};
use crate::raft::state_machine::{StateMachine, snapshot_of};
use crate::raft::types::{TypeConfig, Vote, position};
use crate::raft::wire::{self, WireError};
use muster_auth::principal::Caller;
use muster_storage::directory;
use muster_storage::snapshot::{Incoming, SnapshotFile, Snapshots};

type OpenRaft = openraft::Raft<TypeConfig, StateMachine>;

/// The gRPC service of this node's Raft, to be mounted on the agent's server.
#[derive(Clone)]
pub struct RaftService {
    id: u64,
    group: Group,
    raft: OpenRaft,
    contact: Arc<Contact>,
    tiebreak: PrevoteTiebreak,
    rollback: Rollback,
    snapshots: Arc<Snapshots>,
    directory: PathBuf,
}

impl RaftService {
    pub(crate) fn new(
        network: &Network,
        raft: OpenRaft,
        contact: Arc<Contact>,
        snapshots: Arc<Snapshots>,
        directory: PathBuf,
    ) -> Self {
        let tiebreak = network.tiebreak.clone();
        let rollback = network.rollback.clone();
        Self { id: network.id, group: network.group, raft, contact, tiebreak, rollback, snapshots, directory }
    }

    /// The tonic service, with its limits.
    #[must_use]
    pub fn into_server(self) -> RaftServer<Self> {
        RaftServer::new(self)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Rejects peers of another cluster or incarnation, calls that are meant for another node, and nodes that impersonate
    /// another. Returns the sender's id.
    fn check<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let refuse = |reason: String| Err(Status::failed_precondition(reason));
        let Some(value) = request.metadata().get_bin(ORIGIN_KEY).and_then(|value| value.to_bytes().ok())
        else {
            return refuse(format!("the call has no {ORIGIN_KEY}: it does not come from a Raft peer"));
        };
        let Ok(origin) = v1::RaftOrigin::decode(value) else {
            return refuse("the call's origin cannot be parsed".into());
        };
        let expected = self.group.origin(origin.from, self.id);
        if origin.cluster_id != expected.cluster_id {
            return refuse(format!("node {} belongs to another cluster", origin.from));
        }
        if origin.incarnation != expected.incarnation {
            return refuse(format!(
                "node {} has incarnation {} of this cluster, this node has {}",
                origin.from, origin.incarnation, expected.incarnation
            ));
        }
        if origin.to != self.id {
            return refuse(format!("this is node {}, not node {}", self.id, origin.to));
        }
        let shown = request.extensions().get::<Caller>().and_then(|caller| caller.principal.node());
        if shown != Some(NodeId(origin.from)) {
            let identity = shown.map_or_else(|| "somebody".to_owned(), |id| format!("node {id}"));
            return Err(Status::permission_denied(format!("{identity} claims to be node {}", origin.from)));
        }
        self.rollback.check(origin.from, origin.stored.as_ref());
        Ok(origin.from)
    }

    async fn receive(
        &self,
        from: u64,
        parts: &mut Streaming<v1::SnapshotPart>,
    ) -> Result<(v1::RaftVote, SnapshotFile), Status> {
        let first = parts.message().await?.and_then(|message| message.part);
        let Some(Part::Opening(opening)) = first else {
            return Err(Status::invalid_argument("a snapshot stream must begin with an opening message"));
        };
        check_vote(from, opening.vote.as_ref())?;
        let vote = opening.vote.ok_or_else(|| bad(&WireError::Missing("vote")))?;
        if !self.rollback.admits_snapshot(vote.term) {
            return Err(rolled_back());
        }
        let free = directory::free_bytes(&self.directory).unwrap_or(u64::MAX);
        if opening.size_bytes > free {
            let needed = opening.size_bytes;
            return Err(Status::resource_exhausted(format!(
                "the snapshot needs {needed} bytes, but only {free} are free"
            )));
        }
        let mut incoming = self.snapshots.receive().map_err(|error| internal(&error))?;
        let mut received = 0;
        while let Some(message) = parts.message().await? {
            let Some(Part::Data(data)) = message.part else {
                return Err(Status::invalid_argument("a snapshot stream must have only one opening message"));
            };
            received += data.len() as u64;
            if received > opening.size_bytes {
                return Err(Status::invalid_argument("the snapshot is larger than announced"));
            }
            incoming = blocking(move || incoming.write(&data).map(|()| incoming)).await?;
        }
        let file = blocking(move || Incoming::finish(incoming)).await?;
        Ok((vote, file))
    }

    /// Installs a snapshot and returns this node's vote once everything that the snapshot covers is on the disk.
    ///
    /// The leader takes the response as proof of that. openraft does not install a snapshot of entries that this node
    /// knows to be committed, and their sync may still be running. An empty append after the snapshot's last entry is
    /// acknowledged only after the sync (decision 4).
    async fn install(&self, vote: Vote, file: SnapshotFile) -> Result<Vote, Status> {
        let snapshot = snapshot_of(Arc::new(file)).map_err(|error| internal(&error))?;
        let prev_log_id = snapshot.meta.last_log_id;
        self.rollback.stores(0, prev_log_id.as_ref().map(position));
        self.rollback.set_voters(snapshot.meta.last_membership.membership().get_joint_config().clone());
        let response = self.raft.install_full_snapshot(vote, snapshot).await;
        let own_vote = response.map_err(|error| internal(&error))?.vote;
        if own_vote != vote {
            return Ok(own_vote);
        }
        let barrier = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
        match self.raft.append_entries(barrier).await.map_err(|error| internal(&error))? {
            Ok(_) => Ok(vote),
            Err(AppendError::HigherVote(higher)) => Ok(higher),
            Err(AppendError::Conflict { .. }) => {
                Err(Status::internal("the log does not contain the last entry of the installed snapshot"))
            }
        }
    }
}

type Answers = Pin<Box<dyn Stream<Item = Result<v1::AppendResponse, Status>> + Send>>;

#[tonic::async_trait]
impl RaftRpc for RaftService {
    type AppendStream = Answers;

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Answers>, Status> {
        let from = self.check(&request)?;
        // openraft requires an infallible stream, so the error that ends it is passed through this cell.
        let ended = Arc::new(OnceLock::new());
        let problem = Arc::clone(&ended);
        let rollback = self.rollback.clone();
        let requests = request.into_inner().map(move |message| {
            let message = message?;
            check_vote(from, message.vote.as_ref())?;
            rollback.adopt(&message.stored);
            let request = wire::append_from_wire(message).map_err(|error| bad(&error))?;
            let is_admitted =
                rollback.admit(from, request.vote.leader_id().term, request.leader_commit.as_ref());
            if is_admitted { Ok(request) } else { Err(rolled_back()) }
        });
        let requests = requests.scan((), move |(), request| {
            let request = request.map_err(|status| problem.get_or_init(|| status).clone()).ok();
            futures::future::ready(request)
        });
        let contact = Arc::clone(&self.contact);
        let rollback = self.rollback.clone();
        let answers = self.raft.clone().stream_append(requests).map(move |answer| match answer {
            Ok(outcome) => {
                // A sender that has been superseded gets a higher vote in response.
                if !matches!(outcome, Err(AppendError::HigherVote(_))) {
                    contact.record();
                }
                if let Ok(matched) = &outcome {
                    rollback.matched(matched.as_ref());
                }
                Ok(wire::append_outcome_to_wire(outcome))
            }
            Err(fatal) => Err(internal(&fatal)),
        });
        let last = futures::stream::once(async move { ended.get().cloned() });
        let answers = answers.chain(last.filter_map(|status| async move { status.map(Err) }));
        Ok(Response::new(Box::pin(answers)))
    }

    async fn vote(&self, request: Request<v1::VoteRequest>) -> Result<Response<v1::VoteResponse>, Status> {
        let from = self.check(&request)?;
        let message = request.into_inner();
        check_vote(from, message.vote.as_ref())?;
        let mut decoded = wire::vote_request_from_wire(&message).map_err(|error| bad(&error))?;
        if message.leader_transfer {
            // openraft overrides only the lease of the leader named here. No read relies on that lease, so a transfer
            // may override it whichever leader holds it (decision 4).
            let own_vote = self.raft.with_raft_state(|state| *state.vote_ref()).await;
            decoded.leadership_transfer_from = Some(own_vote.map_err(|error| internal(&error))?);
        }
        let claim =
            Stored { term: decoded.vote.leader_id().term, log: log_position(decoded.last_log_id.as_ref()) };
        // A pre-vote names the term after that of its sender.
        self.rollback
            .hear(from, Stored { term: claim.term.saturating_sub(message.pre_vote.into()), ..claim });
        if !self.rollback.may_vote_for(from, claim) {
            return Err(rolled_back());
        }
        let rank = Rank::of(from, &decoded);
        let response =
            if message.pre_vote { self.raft.pre_vote(decoded).await } else { self.raft.vote(decoded).await };
        let mut response = response.map_err(|error| internal(&error))?;
        if message.pre_vote && response.vote_granted {
            response.vote_granted = self.tiebreak.may_grant(rank);
        }
        let stored = self.rollback.bound_of(from);
        Ok(Response::new(v1::VoteResponse { stored, ..wire::vote_response_to_wire(&response) }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotPart>>,
    ) -> Result<Response<v1::SnapshotResponse>, Status> {
        let from = self.check(&request)?;
        let (vote, file) = self.receive(from, &mut request.into_inner()).await?;
        let vote = self.install(wire::vote_from_wire(vote), file).await?;
        Ok(Response::new(v1::SnapshotResponse { vote: Some(wire::vote_to_wire(&vote)) }))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        let from = self.check(&request)?;
        let message = request.into_inner();
        check_vote(from, message.from_leader.as_ref())?;
        let decoded = wire::transfer_from_wire(&message).map_err(|error| bad(&error))?;
        let response = self.raft.handle_transfer_leader(decoded).await.map_err(|error| internal(&error))?;
        Ok(Response::new(wire::transfer_response_to_wire(response)))
    }
}

/// A candidate requests votes only for itself, and a leader sends only its own vote.
fn check_vote(from: u64, vote: Option<&v1::RaftVote>) -> Result<(), Status> {
    match vote {
        Some(vote) if vote.node != from => {
            Err(Status::permission_denied(format!("node {from} sent the vote of node {}", vote.node)))
        }
        // Decoding reports a missing field by name.
        Some(_) | None => Ok(()),
    }
}

fn rolled_back() -> Status {
    let mut status =
        Status::unavailable("the Raft log of this node was rolled back, and it waits for the other voters");
    status.metadata_mut().insert(ROLLED_BACK_KEY, MetadataValue::from_static("1"));
    status
}

fn bad(error: &WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn internal(error: &dyn std::error::Error) -> Status {
    Status::internal(error.to_string())
}

/// Runs file work away from the threads that serve the network.
async fn blocking<T, E, F>(work: F) -> Result<T, Status>
where
    T: Send + 'static,
    E: std::error::Error + Send + 'static,
    F: FnOnce() -> Result<T, E> + Send + 'static,
{
    match muster_base::blocking::run(work).await {
        Ok(outcome) => outcome.map_err(|error| internal(&error)),
        Err(panic) => Err(internal(&panic)),
    }
}
