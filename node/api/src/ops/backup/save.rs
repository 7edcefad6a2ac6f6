//! Streams a backup to a client.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_backup::Recipients;
use muster_cluster::peers::Peers;
use muster_core::id::NodeId;
use muster_core::state::State;
use muster_proto::v1;
use tokio::sync::Semaphore;
use tonic::{Request, Status};

use super::{Created, create, recipients_or_scheduled};
use crate::ops::call_summary::Summarize;
use crate::ops::forward::{CallKind, Forwardable};
use crate::ops::{CallContext, OpError, OpResult, Operations, ResponseStream};

/// The maximum number of backups that an agent sends at once. Each is held in memory.
const MAX_DOWNLOADS: usize = 4;
/// The size of a message. Small enough not to delay other calls on the connection between two agents.
const CHUNK_BYTES: usize = 64 * 1024;
/// The number of messages that are queued for the client.
const CHUNKS_AHEAD: usize = 2;
/// A client that reads nothing for this long loses its download.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of characters by which the audit trail identifies a recipient.
const AUDITED_CHARACTERS: usize = 20;

static DOWNLOADS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(MAX_DOWNLOADS)));

type Chunks = ResponseStream<v1::SnapshotChunk>;

impl Operations {
    /// Streams an encrypted backup that contains every write acknowledged before the call.
    pub(crate) async fn save_snapshot(
        &self,
        context: &CallContext,
        request: v1::SaveSnapshotRequest,
    ) -> OpResult<Chunks> {
        context.summarize(&request);
        // The caller chooses the recipient, so a worker could otherwise obtain the keys of the CA and of the secrets.
        context.check_is_no_worker(&self.state())?;

        self.on_leader(context, CallKind::Read { stale: false }, request, |state, request| async move {
            self.stream_backup(&state, &request).await
        })
        .await
    }

    async fn stream_backup(
        &self,
        state: &State,
        request: &v1::SaveSnapshotRequest,
    ) -> Result<Chunks, ApiError> {
        let recipients = recipients_or_scheduled(state, &request.recipients)?;
        let permit = Arc::clone(&DOWNLOADS).try_acquire_owned();
        let permit = permit.map_err(|_| ApiError::TooManyStreams { limit: MAX_DOWNLOADS })?;
        let Created { file, saved } = create(&self.handles, state, recipients).await?;
        let first = v1::SnapshotChunk {
            data: Bytes::new(),
            backup: Some(muster_wire::saved_backup_to_proto(&saved)),
            recordable: !state.awaits_raise(),
        };
        Ok(self.stream(permit, CHUNKS_AHEAD, move |out| async move {
            let mut rest = Bytes::from(file);
            let mut chunk = first;
            while out.send_timeout(Ok(chunk), STALL_TIMEOUT).await.is_ok() && !rest.is_empty() {
                chunk = v1::SnapshotChunk {
                    data: rest.split_to(CHUNK_BYTES.min(rest.len())),
                    ..Default::default()
                };
            }
        }))
    }
}

impl Forwardable for v1::SaveSnapshotRequest {
    type Response = Chunks;

    async fn send(peers: &Peers, node: NodeId, request: Request<Self>) -> Result<Chunks, Status> {
        let mut client = peers.cluster(node).map_err(|error| Status::unavailable(error.to_string()))?;
        let chunks = client.save_snapshot(request).await?.into_inner();
        Ok(chunks.map_err(|_| OpError::Interrupted("the connection to the leader was lost")).boxed())
    }
}

impl Summarize for v1::SaveSnapshotRequest {
    /// Names only valid public keys, because a private key may have been given by mistake.
    fn summary(&self) -> Option<CallSummary> {
        let recipients = match Recipients::parse(&self.recipients) {
            Ok(recipients) => {
                let abbreviated = |key: &String| key.chars().take(AUDITED_CHARACTERS).collect::<String>();
                recipients.to_strings().iter().map(abbreviated).collect::<Vec<_>>().join(",")
            }
            Err(_) if self.recipients.is_empty() => "schedule".to_owned(),
            Err(_) => "invalid".to_owned(),
        };
        Some(CallSummary::new("snapshot save", format!("recipients={recipients}")))
    }
}
