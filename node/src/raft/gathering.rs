//! Group commit: proposals that come while others are on their way go to Raft together.
//!
//! What a write costs is mostly what its round costs: a sync on each voter, and messages there and back. openraft begins a round
//! for whatever is there, so a busy leader would make many small ones. A proposal that finds nothing under way waits for nothing.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::raft::WriteResult;
use tokio::sync::{mpsc, oneshot};

use super::handle::OpenRaft;
use super::types::{Applied, Payload, TypeConfig};

/// So many proposals wait in the queue, and go in one group; others wait for a place there.
const GROUP_MAX: usize = 1024;
/// So long a group waits at most for the one before it. Over a long way or a slow disk several are under way at once.
const PATIENCE: Duration = Duration::from_millis(3);

type Written = Result<Applied, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;
type Waiting = (Payload, oneshot::Sender<Written>);

/// Takes proposals. Cheap to clone.
#[derive(Clone)]
pub(super) struct Gathering(mpsc::Sender<Waiting>);

impl Gathering {
    /// It, and the work that must run for it.
    pub(super) fn new(raft: OpenRaft) -> (Self, impl Future<Output = ()>) {
        let (queue, waiting) = mpsc::channel(GROUP_MAX);
        (Self(queue), gather(raft, waiting))
    }

    /// Returns once the command is applied, or is known not to be on this node.
    pub(super) async fn write(&self, command: Bytes) -> Written {
        let (answer, answered) = oneshot::channel();
        self.0.send((Payload(command), answer)).await.map_err(|_| Fatal::Stopped)?;
        answered.await.map_err(|_| Fatal::Stopped)?
    }
}

async fn gather(raft: OpenRaft, mut waiting: mpsc::Receiver<Waiting>) {
    let mut next = None;
    loop {
        if next.is_none() {
            next = waiting.recv().await;
        }
        let Some(first) = next.take() else { return };
        let group = std::iter::once(first).chain(std::iter::from_fn(|| waiting.try_recv().ok()));
        let (commands, answers): (Vec<_>, Vec<_>) = group.take(GROUP_MAX).unzip();
        // Who is not answered takes it that Raft has stopped.
        let Ok(outcomes) = raft.client_write_many(commands).await else { return };
        let mut telling = Box::pin(tell(outcomes, answers));
        let is_awaited = async {
            next = waiting.recv().await;
            tokio::time::sleep(PATIENCE).await;
        };
        tokio::select! {
            biased;
            () = &mut telling => {}
            () = is_awaited => drop(tokio::spawn(telling)),
        }
    }
}

/// Hands each outcome to who waits for it.
async fn tell(
    mut outcomes: impl Stream<Item = Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>> + Unpin,
    answers: Vec<oneshot::Sender<Written>>,
) {
    for answer in answers {
        let Some(Ok(outcome)) = outcomes.next().await else { return };
        // Who asked may have given up.
        drop(answer.send(outcome.map(|written| written.response).map_err(RaftError::APIError)));
    }
}
