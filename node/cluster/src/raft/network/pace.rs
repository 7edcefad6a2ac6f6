//! Paces replication so that a high write rate produces fewer and larger appends (decision 37).
//!
//! openraft announces each commit immediately with an empty append, although the next entries also carry it. It also
//! sends each round to all followers, although a majority is enough to commit; the slowest followers can receive
//! several rounds in one append.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use muster_proto::v1::AppendRequest;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use muster_base::clock;

/// The load that each entry adds. Load drains in real time, so it accumulates above 250 entries a second.
const LOAD_OF_ENTRY: Duration = Duration::from_millis(4);
/// Above this load a stream is busy. The entries of a move or a failover are too few to reach it.
const BUSY: Duration = Duration::from_millis(500);
/// The cap on the load, so that a stream stops being busy a quarter of a second after the last write.
const MOST_LOAD: Duration = Duration::from_millis(750);
/// How long the announcement of a commit waits for the next entries.
const COMMIT_WAITS: Duration = Duration::from_millis(3);
/// The pause between two appends to a follower that commits do not wait for.
const REST: Duration = Duration::from_millis(10);

/// Held by the follower that is pausing. Otherwise, two followers that were each late once would stall all commits.
pub(super) type Resting = Arc<Mutex<()>>;

/// Paces the requests to one follower; `matched` returns the last index that it has acknowledged. openraft builds each request
/// when the stream is polled, from all entries that exist by then.
pub(super) fn paced(
    requests: impl Stream<Item = AppendRequest> + Unpin,
    matched: impl Fn() -> u64,
    resting: Resting,
) -> impl Stream<Item = AppendRequest> {
    let pace =
        Pace { requests: requests.fuse(), matched, resting, load_ends: clock::monotonic(), is_spare: false };
    futures::stream::unfold(pace, |mut pace| async move { Some((pace.next().await?, pace)) })
}

struct Pace<S, M> {
    requests: S,
    matched: M,
    resting: Resting,
    load_ends: Instant,
    /// The last commit was made without this follower.
    is_spare: bool,
}

impl<S: Stream<Item = AppendRequest> + Unpin, M: Fn() -> u64> Pace<S, M> {
    fn is_busy(&self) -> bool {
        self.load_ends > clock::monotonic() + BUSY
    }

    async fn next(&mut self) -> Option<AppendRequest> {
        if self.is_spare
            && self.is_busy()
            && let Ok(_alone) = self.resting.try_lock()
        {
            sleep(REST).await;
        }
        let mut request = self.requests.next().await?;
        let reaches = request.previous.map_or(0, |previous| previous.index) + request.entries.len() as u64;
        // A follower that is still behind the commit after this request is catching up, and the next commit may need it.
        self.is_spare =
            request.committed.is_some_and(|at| (self.matched)() < at.index && at.index <= reaches);
        if request.entries.is_empty()
            && self.is_busy()
            && let Ok(Some(next)) = timeout(COMMIT_WAITS, self.requests.next()).await
        {
            // The next request starts at the same log position, and its commit is not older.
            request = next;
        }
        let now = clock::monotonic();
        let entries = u32::try_from(request.entries.len()).unwrap_or(u32::MAX);
        self.load_ends = (self.load_ends.max(now) + LOAD_OF_ENTRY * entries).min(now + MOST_LOAD);
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::v1::RaftLogId;

    use super::*;

    const COMMITTED: u64 = 150;

    /// Paces requests of the given sizes, each produced after a pause. Returns those that are sent, each with its time in ms.
    async fn sent(sizes: &[usize], pause_ms: u64, matched: u64, resting: &Resting) -> Vec<(usize, u128)> {
        let made = futures::stream::iter(sizes.to_vec()).then(|size| async move {
            sleep(Duration::from_millis(pause_ms)).await;
            let [previous, committed] =
                [matched, COMMITTED].map(|index| Some(RaftLogId { index, ..Default::default() }));
            AppendRequest {
                entries: vec![Default::default(); size],
                previous,
                committed,
                ..Default::default()
            }
        });
        let begin = clock::monotonic();
        let requests = paced(made.chain(futures::stream::pending()).boxed(), || matched, resting.clone());
        let seen = requests.map(|request| (request.entries.len(), begin.elapsed().as_millis()));
        seen.take_until(sleep(Duration::from_secs(5))).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn commit_updates_are_batched_when_busy_and_the_last_one_is_sent() {
        let sent = async |sizes, pause_ms| sent(sizes, pause_ms, COMMITTED, &Resting::default()).await;
        assert_eq!(sent(&[100, 0, 1, 0], 1).await, [(100, 1), (0, 2), (1, 3), (0, 4)]);
        assert_eq!(sent(&[100, 100, 0, 1, 0], 1).await, [(100, 1), (100, 2), (1, 4), (0, 8)]);
        assert_eq!(sent(&[1000, 0], 250).await, [(1000, 250), (0, 500)]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_one_busy_follower_outside_the_commit_quorum_is_delayed() {
        let resting = Resting::default();
        let late = |sizes| sent(sizes, 1, COMMITTED - 1, &resting);
        assert_eq!(late(&[100, 1]).await, [(100, 1), (1, 2)], "it is quiet");
        assert_eq!(sent(&[149, 1], 1, 0, &resting).await, [(149, 1), (1, 2)], "it catches up");
        let mut both: [_; 2] = tokio::join!(late(&[200, 1]), late(&[200, 1])).into();
        both.sort();
        assert_eq!(both, [[(200, 1), (1, 2)], [(200, 1), (1, 12)]]);
    }
}
