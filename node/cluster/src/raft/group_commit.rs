//! Group commit: proposals that arrive while others are in flight are submitted to Raft together.
//!
//! Most of the cost of a write is its replication round: a sync on each voter and a network round trip. openraft starts
//! a round for whatever is pending, so a busy leader would run many small rounds. In an idle cluster a proposal is not
//! delayed.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::raft::{WriteOption, WriteResult};
use tokio::sync::{mpsc, oneshot};

use super::handle::OpenRaft;
use super::types::{Applied, Payload, TypeConfig};

/// The capacity of the queue, and the maximum size of a group. Further proposals wait for space in the queue.
const GROUP_MAX: usize = 1024;
/// The longest time that a group waits for the previous one. With a slow link or disk, several groups are in flight at once.
const PATIENCE: Duration = Duration::from_millis(3);
/// The same limit after a group of at least [`MANY`], whose round takes longer.
const PATIENCE_WITH_MANY: Duration = Duration::from_millis(10);
/// Writers that got their responses together tend to write again together. If there were at least this many, the next group waits
/// for them.
const MANY: usize = 4;
/// The group is submitted as soon as it has this many proposals. The rest form the next group while its round is in flight.
const ENOUGH: usize = 32;
/// How long to wait for those writers after their responses.
const LINGER: Duration = Duration::from_millis(2);

type Written = Result<Applied, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;
type Waiting = (Payload, oneshot::Sender<Written>);

/// Accepts proposals and submits them to Raft in batches. Cheap to clone.
#[derive(Clone)]
pub(super) struct GroupCommit(mpsc::Sender<Waiting>);

impl GroupCommit {
    /// Returns the handle, and the future that the caller must run for it.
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
    let mut group = Vec::new();
    loop {
        if group.is_empty() && waiting.recv_many(&mut group, GROUP_MAX).await == 0 {
            return;
        }
        let all = group.drain(..).chain(std::iter::from_fn(|| waiting.try_recv().ok()));
        let (commands, answers): (Vec<_>, Vec<_>) = all.take(GROUP_MAX).unzip();
        let writers = answers.len();
        // Writers that get no response conclude that Raft has stopped.
        let Ok(outcomes) = raft.client_write_many(commands, WriteOption::default()).await else { return };
        let mut replying = Box::pin(send_outcomes(outcomes, answers));
        let is_awaited = async {
            group.extend(waiting.recv().await);
            tokio::time::sleep(if writers < MANY { PATIENCE } else { PATIENCE_WITH_MANY }).await;
        };
        tokio::select! {
            biased;
            () = &mut replying => linger(writers, &mut group, &mut waiting).await,
            () = is_awaited => drop(tokio::spawn(replying)),
        }
    }
}

/// Lets the writers that have just got their responses join the next group. Otherwise the first of them would get a round for
/// itself.
async fn linger<T>(answered: usize, group: &mut Vec<T>, waiting: &mut mpsc::Receiver<T>) {
    let expected = (answered + group.len() + waiting.len()).min(ENOUGH);
    if expected >= MANY {
        let are_back =
            async { while group.len() < expected && waiting.recv_many(group, ENOUGH).await > 0 {} };
        let _in_time = tokio::time::timeout(LINGER, are_back).await;
    }
}

/// Sends each outcome to its proposer.
async fn send_outcomes(
    mut outcomes: impl Stream<Item = Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>> + Unpin,
    answers: Vec<oneshot::Sender<Written>>,
) {
    for answer in answers {
        let Some(Ok(outcome)) = outcomes.next().await else { return };
        // The proposer may have timed out.
        drop(answer.send(outcome.map(|written| written.response).map_err(RaftError::APIError)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn group_commit_lingers_briefly_and_only_for_many_writers() {
        // The writers that got a response, those that return after 1 ms, and the expected group size and wait.
        for (answered, back, expected) in [(3, 3, (0, 0)), (4, 4, (4, 1)), (9, 8, (8, 2)), (99, 32, (32, 1))]
        {
            let ((queue, mut waiting), mut group) = (mpsc::channel(GROUP_MAX), Vec::new());
            let begin = muster_base::clock::monotonic();
            let writers = async {
                tokio::time::sleep(Duration::from_millis(1)).await;
                (0..back).for_each(|writer| queue.try_send(writer).unwrap());
            };
            let waited = async {
                linger(answered, &mut group, &mut waiting).await;
                (group.len(), begin.elapsed().as_millis())
            };
            assert_eq!(tokio::join!(waited, writers).0, expected);
        }
    }
}
