//! The gRPC client side of the Raft protocol.

mod append;
mod heartbeat;
pub mod link;
mod pace;
pub mod server;
mod snapshot;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use muster_core::voter_rollback::Stored;
use muster_proto::v1;
use muster_proto::v1::raft_client::RaftClient;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use prost::Message;
use tonic::metadata::BinaryMetadataValue;
use tonic::transport::Channel;

use self::link::{Link, Links, Locate};
use super::prevote_tiebreak::{PrevoteTiebreak, Rank};
use super::read_quorum::ReadQuorum;
use super::rollback::{Rollback, log_position};
use super::state_machine::Snapshot;
use super::types::{Peer, TypeConfig, Vote};
use super::wire::{self, WireError};
use muster_auth::dial::Dial;
use muster_storage::snapshot::SnapshotFile;

/// The largest message between peers: a batch of entries, which is cut at 1 MiB unless a single command is
/// larger, with room to spare.
pub const MAX_MESSAGE_BYTES: usize = 8 << 20;
/// The metadata key under which every call carries its origin.
const ORIGIN_KEY: &str = "muster-origin-bin";
/// The metadata key that marks the refusal of a node whose log was rolled back.
const ROLLED_BACK_KEY: &str = "muster-rolled-back";
/// Calls that [`Client::connect`] makes at most: the first may only reveal that the peer has restarted, or that an address
/// is unreachable.
const CONNECT_ATTEMPTS: usize = 2;

/// The Raft group of a node. Peers from another group are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group {
    /// The cluster's identity.
    pub cluster_id: u128,
    /// The cluster's incarnation.
    pub incarnation: u64,
}

impl Group {
    fn origin(self, from: u64, to: u64) -> v1::RaftOrigin {
        let cluster_id = Bytes::copy_from_slice(&self.cluster_id.to_be_bytes());
        v1::RaftOrigin { cluster_id, incarnation: self.incarnation, from, to, stored: None }
    }
}

/// Creates clients for peers. Clones share their connections.
#[derive(Clone)]
pub(crate) struct Network {
    pub(super) id: u64,
    pub(super) group: Group,
    /// How long to wait for the response to an append before its stream is abandoned.
    append_patience: Duration,
    /// How long to wait after a failed connection before openraft may try again.
    reconnect_pause: Duration,
    links: Arc<Links>,
    resting: pace::Resting,
    pub(super) read_quorum: ReadQuorum,
    pub(super) tiebreak: PrevoteTiebreak,
    pub(super) rollback: Rollback,
}

impl Network {
    pub(crate) fn new(
        id: u64,
        group: Group,
        timing: &muster_core::time::Timing,
        dialer: Arc<dyn Dial>,
        locate: Locate,
        rollback: Rollback,
    ) -> Self {
        Self {
            id,
            group,
            append_patience: Duration::from_millis(u64::from(timing.raft_election_max_ms)),
            reconnect_pause: Duration::from_millis(u64::from(timing.raft_heartbeat_ms)),
            links: Arc::new(Links::new(dialer, locate, timing.connect_timeout())),
            resting: Arc::default(),
            read_quorum: ReadQuorum::default(),
            tiebreak: PrevoteTiebreak::new(timing),
            rollback,
        }
    }

    /// A client on the connections that all clients of this peer share.
    pub(super) fn client(&self, target: u64, node: &Peer) -> Client {
        Client {
            id: self.id,
            target,
            origin: self.group.origin(self.id, target),
            append_patience: self.append_patience,
            reconnect_pause: self.reconnect_pause,
            link: self.links.link(target, node),
            read_quorum: self.read_quorum.clone(),
            tiebreak: self.tiebreak.clone(),
            rollback: self.rollback.clone(),
            resting: Arc::clone(&self.resting),
            beats: false,
            line: None,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_heartbeat_client(&mut self, target: u64, node: &Peer) -> Client {
        let client = self.new_client(target, node).await;
        Client { beats: true, ..client }
    }

    async fn new_client(&mut self, target: u64, node: &Peer) -> Client {
        self.client(target, node)
    }
}

/// The client for one peer.
pub(crate) struct Client {
    id: u64,
    target: u64,
    origin: v1::RaftOrigin,
    append_patience: Duration,
    reconnect_pause: Duration,
    link: Arc<Link>,
    resting: pace::Resting,
    read_quorum: ReadQuorum,
    tiebreak: PrevoteTiebreak,
    rollback: Rollback,
    /// Whether this client sends heartbeats and nothing else.
    beats: bool,
    /// The stream that carries the heartbeats.
    line: Option<heartbeat::Line>,
}

impl Client {
    /// A client for the address that is currently in use, and the number of that address.
    fn client(&self) -> Result<(usize, RaftClient<Channel>), Unreachable<TypeConfig>> {
        let (number, channel) = self
            .link
            .channel()
            .ok_or_else(|| Unreachable::from_string(format!("node {} has no usable address", self.target)))?;
        let client = RaftClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        Ok((number, client))
    }

    /// Opens the connection if necessary, with an append stream that carries no request and so has no effect on the peer.
    pub(super) async fn connect(&self) {
        for _attempt in 0..CONNECT_ATTEMPTS {
            let Ok((number, mut client)) = self.client() else { return };
            let call = client.append(self.request(futures::stream::empty()));
            match self.within(self.append_patience, RPCTypes::AppendEntries, number, call).await {
                Ok(_) => return,
                Err(error) => tracing::debug!(peer = self.target, %error, "cannot connect to a voter"),
            }
        }
    }

    fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let origin = v1::RaftOrigin { stored: self.rollback.bound_of(self.target), ..self.origin.clone() };
        request
            .metadata_mut()
            .insert_bin(ORIGIN_KEY, BinaryMetadataValue::from_bytes(&origin.encode_to_vec()));
        request
    }

    /// Waits for a call, for `limit` at most, and moves on to the peer's next address when it fails.
    async fn within<T>(
        &self,
        limit: Duration,
        action: RPCTypes,
        number: usize,
        call: impl Future<Output = Result<T, tonic::Status>>,
    ) -> Result<T, RPCError<TypeConfig>> {
        match tokio::time::timeout(limit, call).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(status)) => {
                self.link.failed(number);
                Err(RPCError::Unreachable(self.refused(&status)))
            }
            Err(_) => {
                self.link.failed(number);
                Err(RPCError::Timeout(Timeout { action, id: self.id, target: self.target, timeout: limit }))
            }
        }
    }

    fn refused(&self, status: &tonic::Status) -> Unreachable<TypeConfig> {
        if status.metadata().contains_key(ROLLED_BACK_KEY) {
            self.rollback.note_refusal();
        }
        Unreachable::from_string(format!("node {}: {}: {}", self.target, status.code(), status.message()))
    }

    fn malformed(&self, error: &WireError) -> RPCError<TypeConfig> {
        RPCError::Unreachable(Unreachable::from_string(format!("node {} responded: {error}", self.target)))
    }

    async fn ask_for_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
        pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let (number, mut client) = self.client()?;
        let message = self.request(wire::vote_request_to_wire(&request, pre_vote));
        let call = client.vote(message);
        let response = self.within(option.soft_ttl(), RPCTypes::Vote, number, call).await?.into_inner();
        self.rollback.check(self.target, response.stored.as_ref());
        let mut response = wire::vote_response_from_wire(response).map_err(|error| self.malformed(&error))?;
        let shown =
            Stored { term: response.vote.leader_id().term, log: log_position(response.last_log_id.as_ref()) };
        let claim =
            Stored { term: request.vote.leader_id().term, log: log_position(request.last_log_id.as_ref()) };
        if response.vote_granted && !pre_vote {
            self.rollback.note_vote(self.target, claim.term);
        }
        // A voter that grants the vote has adopted the term of this election, and had a lower one.
        let term =
            if response.vote_granted { shown.term.min(claim.term.saturating_sub(1)) } else { shown.term };
        self.rollback.hear(self.target, Stored { term, ..shown });
        // openraft always counts a candidate's own vote, so R27 withholds those of the others instead.
        response.vote_granted &= self.rollback.may_vote_for(self.id, claim);
        Ok(response)
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = Arc<SnapshotFile>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        append::once(self, request, option).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.beats {
            return Box::pin(heartbeat::beat(self, input, option));
        }
        Box::pin(append::stream(self, input, option))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_for_vote(request, option, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.tiebreak.ask(Rank::of(self.id, &request), self.ask_for_vote(request, option, true)).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        snapshot::send(self, vote, snapshot.snapshot, cancel, option).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let (number, mut client) = self.client()?;
        let message = self.request(wire::transfer_to_wire(&request));
        let call = client.transfer_leader(message);
        let response = self.within(option.soft_ttl(), RPCTypes::TransferLeader, number, call).await?;
        wire::transfer_response_from_wire(response.into_inner(), &request)
            .map_err(|error| self.malformed(&error))
    }
}
