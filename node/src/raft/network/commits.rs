//! openraft tells each commit to each follower at once, by an append without entries. While writes follow each other closely that
//! is every second message, and the next entries tell it as well.

use std::time::Duration;

use futures::{Stream, StreamExt};
use muster_proto::v1::AppendRequest;
use tokio::time::{Instant, timeout};

use crate::clock;

/// Entries that come within this time after a commit follow it closely; so long a commit waits for them on a busy stream.
const CLOSELY: Duration = Duration::from_millis(1);
/// A stream is busy when they did so often in a row. The few entries of a move or a failover don't make it so.
const BUSY_AFTER: u32 = 8;

/// The same requests, without those that tell nothing but what the next one tells a moment later.
pub(super) fn along_with_entries(
    requests: impl Stream<Item = AppendRequest> + Unpin,
) -> impl Stream<Item = AppendRequest> {
    let pace = Pace { requests: requests.fuse(), told: None, in_a_row: 0 };
    futures::stream::unfold(pace, |mut pace| async move { Some((pace.next().await?, pace)) })
}

struct Pace<S> {
    requests: S,
    /// When a commit was told by itself, if that was the last request.
    told: Option<Instant>,
    in_a_row: u32,
}

impl<S: Stream<Item = AppendRequest> + Unpin> Pace<S> {
    async fn next(&mut self) -> Option<AppendRequest> {
        let mut request = self.requests.next().await?;
        if self.told.take().is_some_and(|told| told.elapsed() > CLOSELY) {
            self.in_a_row = 0;
        }
        if request.entries.is_empty()
            && self.in_a_row >= BUSY_AFTER
            && let Ok(Some(next)) = timeout(CLOSELY, self.requests.next()).await
        {
            // It begins at the same place of the log, and its commit is no older.
            request = next;
        }
        if request.entries.is_empty() {
            self.told = Some(clock::monotonic());
        } else {
            self.in_a_row = self.in_a_row.saturating_add(1);
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// So many writes with a pause behind each: what is sent (`e`ntries, a `c`ommit), and when the last commit is.
    async fn sent(writes: usize, pause: Duration) -> (String, Duration) {
        let write = futures::stream::iter(0..writes * 2).then(|number| async move {
            let has_entries = number % 2 == 0;
            if has_entries && !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            AppendRequest { entries: vec![Default::default(); has_entries.into()], ..Default::default() }
        });
        let mut requests = Box::pin(along_with_entries(write.chain(futures::stream::pending()).boxed()));
        let (begin, mut seen, mut last) = (clock::monotonic(), String::new(), Duration::ZERO);
        while let Ok(Some(request)) = timeout(Duration::from_secs(1), requests.next()).await {
            seen.push(if request.entries.is_empty() { 'c' } else { 'e' });
            last = begin.elapsed();
        }
        (seen, last)
    }

    #[tokio::test(start_paused = true)]
    async fn only_on_a_busy_stream_a_commit_waits_and_the_last_one_is_told_all_the_same() {
        assert_eq!(sent(3, Duration::ZERO).await, ("ec".repeat(3), Duration::ZERO));
        assert_eq!(sent(20, CLOSELY * 5).await, ("ec".repeat(20), CLOSELY * 100));
        assert_eq!(sent(20, Duration::ZERO).await, ("ec".repeat(7) + &"e".repeat(13) + "c", CLOSELY));
    }
}
