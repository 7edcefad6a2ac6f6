//! Heartbeats to one peer, over a persistent stream with one request in flight at a time. openraft asks for a new
//! stream for every heartbeat; opening one each time would be most of an idle agent's work.

use futures::{Stream, StreamExt};
use muster_proto::v1;
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::Client;
use crate::raft::read_quorum::Sent;
use crate::raft::types::TypeConfig;
use crate::raft::wire;

type Answer = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// One request is in flight at a time.
const REQUESTS_QUEUED: usize = 1;

/// The open stream.
pub(super) struct Line {
    number: usize,
    requests: mpsc::Sender<v1::AppendRequest>,
    answers: Streaming<v1::AppendResponse>,
}

/// Sends the only request of `input` and returns its response as a stream.
pub(super) async fn beat<'s, S>(
    client: &mut Client,
    mut input: S,
    option: RPCOption,
) -> Result<BoxStream<'s, Answer>, RPCError<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    let Some(request) = input.next().await else { return Ok(Box::pin(futures::stream::empty())) };
    let message =
        v1::AppendRequest { stored: client.rollback.bounds_since(&mut 0), ..wire::append_to_wire(request) };
    let sent = Sent::now(&message);
    let limit = option.soft_ttl();
    // The stream is taken out for the duration of the call. If openraft abandons the call, the stream is dropped with it, so a
    // late response cannot be mistaken for that of a later heartbeat.
    let kept = client.line.take().filter(|line| client.link.is_current(line.number));
    let (line, response) = match kept {
        Some(line) => {
            let number = line.number;
            match client.within(limit, RPCTypes::AppendEntries, number, exchange(line, message.clone())).await
            {
                // The peer may have been restarted since the last heartbeat.
                Err(RPCError::Unreachable(_)) => fresh(client, message, &option).await?,
                other => other?,
            }
        }
        None => fresh(client, message, &option).await?,
    };
    let outcome = wire::append_outcome_from_wire(response).map_err(|error| client.malformed(&error));
    if let Ok(answer) = &outcome {
        client.read_quorum.note(client.target, sent, answer);
    }
    // The peer ends the stream after a response that is not a success.
    if matches!(outcome, Ok(Ok(_))) {
        client.line = Some(line);
        client.link.note_answer();
    }
    Ok(Box::pin(futures::stream::once(std::future::ready(outcome))))
}

/// Sends the heartbeat on a new stream.
async fn fresh(
    client: &Client,
    message: v1::AppendRequest,
    option: &RPCOption,
) -> Result<(Line, v1::AppendResponse), RPCError<TypeConfig>> {
    let (number, mut rpc) = client.client()?;
    let call = async {
        let (requests, queue) = mpsc::channel(REQUESTS_QUEUED);
        // The request is sent with the headers. Waiting for the stream first would take a second round trip, and on a
        // slow link no heartbeat would ever be answered in time.
        requests.send(message).await.map_err(|_| closed())?;
        let mut answers = rpc.append(client.request(ReceiverStream::new(queue))).await?.into_inner();
        let response = answers.message().await?.ok_or_else(closed)?;
        Ok((Line { number, requests, answers }, response))
    };
    client.within(option.soft_ttl(), RPCTypes::AppendEntries, number, call).await
}

async fn exchange(mut line: Line, message: v1::AppendRequest) -> Result<(Line, v1::AppendResponse), Status> {
    line.requests.send(message).await.map_err(|_| closed())?;
    let response = line.answers.message().await?.ok_or_else(closed)?;
    Ok((line, response))
}

fn closed() -> Status {
    Status::unavailable("the stream was closed")
}
