//! Replication to one peer. A single gRPC stream carries requests and responses, so the next batch is in flight while
//! the peer is still syncing the previous one.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{Stream, StreamExt};
use muster_proto::v1;
use openraft::OptionalSend;
use openraft::base::BoxStream;
use openraft::errors::{RPCError, Timeout};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::{Notify, oneshot};
use tonic::{Status, Streaming};

use super::{Client, pace};
use crate::raft::read_quorum::Sent;
use crate::raft::types::TypeConfig;
use crate::raft::wire;

type Answer = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// The longest wait for a response from a peer that is alive.
const MAX_SYNC_TIME: Duration = Duration::from_secs(30);

/// The requests that await their responses, oldest first.
#[derive(Default)]
struct InFlight {
    waiting: Mutex<VecDeque<Sent>>,
    first: Notify,
    /// The last index that the peer has acknowledged.
    matched: AtomicU64,
}

impl InFlight {
    fn waiting(&self) -> MutexGuard<'_, VecDeque<Sent>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sent(&self, request: &v1::AppendRequest) {
        let mut waiting = self.waiting();
        waiting.push_back(Sent::now(request));
        if waiting.len() == 1 {
            self.first.notify_one();
        }
    }
}

/// Opens the stream and forwards the requests.
pub(super) async fn stream<'s, S>(
    client: &'s Client,
    input: S,
    option: RPCOption,
) -> Result<BoxStream<'s, Answer>, RPCError<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    let (number, mut rpc) = client.client()?;
    let in_flight = Arc::new(InFlight::default());
    let counted = Arc::clone(&in_flight);
    let answered = Arc::clone(&in_flight);
    let matched = move || answered.matched.load(Ordering::Relaxed);
    let requests = pace::paced(input.map(wire::append_to_wire), matched, Arc::clone(&client.resting));
    // A busy follower gets no heartbeats, which otherwise carry the bounds.
    let rollback = client.rollback.clone();
    let mut sent = 0;
    let requests = requests
        .map(move |request| v1::AppendRequest { stored: rollback.bounds_since(&mut sent), ..request });
    // The transport keeps polling the requests of an abandoned call. They end with it, so that it sends no entries whose
    // acknowledgements would never be read.
    let (open, abandoned) = oneshot::channel::<()>();
    let requests = requests.take_until(abandoned).inspect(move |request| counted.sent(request));
    let opening = rpc.append(client.request(requests));
    // On a slow link, opening may include a new connection and take several round trips.
    let limit = option.soft_ttl().max(client.append_patience);
    match client.within(limit, RPCTypes::AppendEntries, number, opening).await {
        Ok(response) => {
            let answers = Answers { client, number, in_flight, incoming: response.into_inner(), _open: open };
            let answers = futures::stream::unfold(Some(answers), |answers| async move {
                let mut answers = answers?;
                let answer = answers.next().await?;
                // openraft ends the session at the first response that is not a success.
                let rest = matches!(answer, Ok(Ok(_))).then_some(answers);
                Some((answer, rest))
            });
            Ok(Box::pin(answers))
        }
        Err(error) => {
            drop(open);
            // openraft tries again at once.
            tokio::time::sleep(client.reconnect_pause).await;
            Err(error)
        }
    }
}

/// One request without a stream of its own.
pub(super) async fn once(
    client: &Client,
    request: AppendEntriesRequest<TypeConfig>,
    option: RPCOption,
) -> Answer {
    let limit = option.soft_ttl();
    let timeout = || {
        let id = client.id;
        let target = client.target;
        RPCError::Timeout(Timeout { action: RPCTypes::AppendEntries, id, target, timeout: limit })
    };
    let mut answers = stream(client, futures::stream::iter([request]), option).await?;
    match tokio::time::timeout(limit, answers.next()).await {
        Ok(Some(answer)) => answer,
        Ok(None) | Err(_) => Err(timeout()),
    }
}

/// The responses of a peer, in the order of the requests.
struct Answers<'s> {
    client: &'s Client,
    number: usize,
    in_flight: Arc<InFlight>,
    incoming: Streaming<v1::AppendResponse>,
    /// Dropping it ends the request stream.
    _open: oneshot::Sender<()>,
}

impl Answers<'_> {
    async fn next(&mut self) -> Option<Answer> {
        let message = loop {
            if !self.in_flight.waiting().is_empty() {
                match self.await_answer().await {
                    Ok(message) => break message,
                    Err(waited) => return Some(Err(self.timed_out(waited))),
                }
            }
            // Nothing is due, so no timer runs: an idle stream costs nothing.
            tokio::select! {
                message = self.incoming.message() => break message,
                () = self.in_flight.first.notified() => {}
            }
        };

        match message {
            Ok(Some(response)) => {
                let sent = self.in_flight.waiting().pop_front();
                let outcome = wire::append_outcome_from_wire(response);
                if let Ok(Ok(Some(matched))) = &outcome {
                    self.in_flight.matched.store(matched.index(), Ordering::Relaxed);
                }
                if let Some(sent) = sent
                    && let Ok(answer) = &outcome
                {
                    self.client.read_quorum.note(self.client.target, sent, answer);
                }
                Some(outcome.map_err(|error| self.client.malformed(&error)))
            }
            Ok(None) => None,
            Err(status) => {
                self.client.link.failed(self.number);
                Some(Err(RPCError::Unreachable(self.client.refused(&status))))
            }
        }
    }

    /// A slow disk delays the response to an append, but not the responses to heartbeats. A new stream would only wait for the
    /// same sync again, so the wait lasts for as long as the peer responds to heartbeats.
    async fn await_answer(&mut self) -> Result<Result<Option<v1::AppendResponse>, Status>, Duration> {
        let patience = self.client.append_patience;
        let mut waited = Duration::ZERO;
        loop {
            if let Ok(message) = tokio::time::timeout(patience, self.incoming.message()).await {
                return Ok(message);
            }
            waited += patience;
            if waited >= MAX_SYNC_TIME || !self.client.link.is_alive(self.number, patience) {
                return Err(waited);
            }
        }
    }

    fn timed_out(&self, limit: Duration) -> RPCError<TypeConfig> {
        self.client.link.failed(self.number);
        let id = self.client.id;
        let target = self.client.target;
        RPCError::Timeout(Timeout { action: RPCTypes::AppendEntries, id, target, timeout: limit })
    }
}
