//! The operations of the API, independent of the transport that delivers a call.
//!
//! An operation is a `pub(crate)` method of [`Operations`]. It takes a [`CallContext`] and a request message, and returns a
//! response message or an [`OpError`]. The transport has already checked the caller's role. The operation summarizes a
//! write for the audit trail, chooses the node that handles the request ([`forward`]), converts between messages and the
//! core's types, and leaves every decision to the core.

mod audit;
pub mod backup;
mod bearer;
mod call_summary;
mod certificates;
mod client_list;
mod completion;
mod conditions;
mod context;
mod convert;
mod data;
mod drill;
mod dry_run;
mod endpoints;
mod error;
mod fence;
mod files;
mod follow;
pub(crate) mod forward;
mod heartbeat_load;
pub mod hooks;
mod jobs;
pub mod joining;
mod leases;
mod link;
mod login;
mod logs;
pub(crate) mod measurements;
mod nodes;
mod planner;
mod plans;
mod probes;
mod promotion;

mod quorum;
mod recoveries;
mod removal;
mod repository;
pub mod restore;
mod retry;
mod routes;
mod routing;
pub(crate) mod scope;
mod secrets;
mod services;
mod status;
mod submit;
mod tasks;
mod tokens;
mod usage;
mod view;
mod volumes;
mod voting;
mod watch;

use std::future::Future;
use std::sync::Arc;

use futures::stream::BoxStream;
use muster_auth::api_error::ApiError;
use muster_base::request_panic;
use muster_core::state::State;
use muster_proto::v1;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

pub(crate) use self::context::CallContext;
use self::dry_run::DryRunQueue;
pub(crate) use self::error::{OpError, OpResult};
use crate::handles::Handles;
use crate::subprocess::Threads;

/// How many streams (watch, logs) this agent serves at once; each holds a task and a small queue.
const MAX_STREAMS: usize = 1024;
/// The maximum number of nodes outside Raft that follow this agent at once. The limit is separate, because otherwise any viewer
/// could cut all workers off from the state by opening enough watch streams.
const MAX_FOLLOWERS: usize = 1024;

/// The response of a streaming operation.
pub(crate) type ResponseStream<T> = BoxStream<'static, OpResult<T>>;

/// The sending half of a [`ResponseStream`].
type ResponseSender<T> = mpsc::Sender<OpResult<T>>;

/// The operations of one agent, and the state that they share.
pub(crate) struct Operations {
    handles: Handles,
    /// Ends all streams.
    stop: CancellationToken,
    streams: Arc<Semaphore>,
    followers: Arc<Semaphore>,
    dry_runs: DryRunQueue,
    /// Examines the directory of a new backup schedule, whose file system may hang.
    backup_threads: tokio::sync::Mutex<Threads>,
    /// Held while the secret of a backup repository and the command that needs it are written.
    repository_lock: tokio::sync::Mutex<()>,
    /// The latest probe of the voters.
    voter_probe: tokio::sync::Mutex<Option<quorum::VoterProbe>>,
    /// Since when this agent knows that no majority of the voters from before a disaster recovery exists.
    restore_wait: restore::LeaseWait,
    /// Coalesces the calls to all nodes while this node is the coordinator of connection draining.
    routing_rounds: muster_cluster::routers::Rounds,
}

impl Operations {
    pub(crate) fn new(handles: Handles, stop: CancellationToken) -> Self {
        let streams = Arc::new(Semaphore::new(MAX_STREAMS));
        let followers = Arc::new(Semaphore::new(MAX_FOLLOWERS));
        let (dry_runs, voter_probe, restore_wait, routing_rounds) = Default::default();
        Self {
            handles,
            stop,
            streams,
            followers,
            dry_runs,
            backup_threads: tokio::sync::Mutex::default(),
            repository_lock: tokio::sync::Mutex::default(),
            voter_probe,
            restore_wait,
            routing_rounds,
        }
    }

    /// The newest state that this node has applied.
    fn state(&self) -> Arc<State> {
        self.handles.published.state.borrow().clone()
    }

    /// Reserves one of the streams that may be open at once.
    fn stream_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let permit = Arc::clone(&self.streams).try_acquire_owned();
        permit.map_err(|_| ApiError::TooManyStreams { limit: MAX_STREAMS })
    }

    /// Reserves one of the streams for nodes outside Raft.
    fn follower_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let permit = Arc::clone(&self.followers).try_acquire_owned();
        permit.map_err(|_| ApiError::TooManyStreams { limit: MAX_FOLLOWERS })
    }

    /// Streams the items of `produce` until it returns, the reader disconnects or the agent stops. Buffers `ahead` items.
    fn stream<T, Fut>(
        &self,
        permit: OwnedSemaphorePermit,
        ahead: usize,
        produce: impl FnOnce(ResponseSender<T>) -> Fut,
    ) -> ResponseStream<T>
    where
        T: Send + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        let (out, responses) = mpsc::channel(ahead);
        let producing = produce(out.clone());
        let stop = self.stop.clone();
        tokio::spawn(async move {
            let _permit = permit;
            // The stream ends with the first of these.
            tokio::select! {
                () = stop.cancelled() => {}
                () = out.closed() => {}
                ended = request_panic::confined(producing) => if ended.is_none() {
                    let _gone = out.send(Err(ApiError::Internal(request_panic::MESSAGE.to_owned()).into())).await;
                }
            }
        });
        Box::pin(ReceiverStream::new(responses))
    }
}

/// Returns the cluster status from this node's state, without contacting the leader.
pub(crate) async fn local_status(handles: &Handles) -> v1::ClusterStatus {
    let operations = Operations::new(handles.clone(), CancellationToken::new());
    operations.status(operations.state(), &v1::GetStatusRequest { stale: true, ..Default::default() }).await
}

/// Returns all routes from this node's state, without contacting the leader.
pub(crate) async fn local_routes(handles: &Handles) -> v1::ListRoutesReply {
    let operations = Operations::new(handles.clone(), CancellationToken::new());
    let state = operations.state();
    if state.routes().next().is_none() {
        return v1::ListRoutesReply::default();
    }
    // It fails only while the agent stops.
    operations
        .routes(state, v1::ListRoutesRequest { stale: true, ..Default::default() })
        .await
        .unwrap_or_default()
}
