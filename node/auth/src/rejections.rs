//! Counts and logs refused connections and calls, with a rate limit so that unauthenticated clients cannot flood the
//! log.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use muster_base::clock;

/// The number of refused connections that are logged in each [`PERIOD`]. The rest are only counted.
const MAX_LOGGED: u32 = 20;
/// See [`MAX_LOGGED`].
const PERIOD: Duration = Duration::from_secs(10);

/// A peer is persistent once it has been refused for this long.
const PERSISTENT_AFTER: Duration = Duration::from_secs(5);
/// A peer is forgotten after this long without a refusal.
const FORGET_AFTER: Duration = Duration::from_secs(30);
/// The minimum number of refusals of a persistent peer.
const PERSISTENT_REFUSALS: u32 = 5;
/// The maximum number of peers that are tracked.
const MAX_PEERS: usize = 8;

/// A cause of refused handshakes that an operator has to fix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The peer belongs to another cluster.
    OtherCluster,
    /// A certificate is outside its validity period.
    OutOfDate,
}

#[derive(Debug)]
struct Streak {
    first: Instant,
    last: Instant,
    count: u32,
}

/// The number of refusals since the start, by a short reason.
#[derive(Clone, Debug, Default)]
pub struct Rejections(Arc<Mutex<Counts>>);

#[derive(Debug, Default)]
struct Counts {
    by_reason: BTreeMap<&'static str, u64>,
    streaks: BTreeMap<(IpAddr, Cause), Streak>,
    period_began: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl Rejections {
    /// A connection was refused.
    pub fn connection(&self, remote: SocketAddr, reason: &'static str, why: &dyn std::fmt::Display) {
        if self.count(reason) {
            tracing::warn!(%remote, reason, %why, "a connection was refused");
        }
    }

    /// A TLS handshake failed.
    pub fn handshake(&self, remote: SocketAddr, refused: &muster_tls::Refused) {
        self.connection(remote, refused.reason(), refused);
        if refused.is_from_another_cluster() {
            self.track(remote.ip(), Cause::OtherCluster);
        } else if refused.is_out_of_date() {
            self.track(remote.ip(), Cause::OutOfDate);
        }
    }

    fn track(&self, peer: IpAddr, cause: Cause) {
        let now = clock::monotonic();
        let streaks = &mut self.0.lock().unwrap_or_else(PoisonError::into_inner).streaks;
        if streaks.len() < MAX_PEERS || streaks.contains_key(&(peer, cause)) {
            let streak = streaks.entry((peer, cause)).or_insert(Streak { first: now, last: now, count: 0 });
            streak.last = now;
            streak.count = streak.count.saturating_add(1);
        }
    }

    /// Returns the peers that keep being refused, and forgets those that have stopped.
    #[must_use]
    pub fn persistent(&self) -> Vec<(IpAddr, Cause)> {
        let now = clock::monotonic();
        let streaks = &mut self.0.lock().unwrap_or_else(PoisonError::into_inner).streaks;
        streaks.retain(|_, streak| now - streak.last < FORGET_AFTER);
        let is_long = |s: &Streak| s.count >= PERSISTENT_REFUSALS && s.last - s.first >= PERSISTENT_AFTER;
        streaks.iter().filter(|(_, streak)| is_long(streak)).map(|(peer, _)| *peer).collect()
    }

    /// A call was refused.
    pub fn call(&self, who: &dyn std::fmt::Display, from: &str, method: &str, why: &dyn std::fmt::Display) {
        if self.count("call") {
            tracing::warn!(%who, from, method, %why, "a call was refused");
        }
    }

    /// An HTTP request was refused before it reached a handler.
    pub fn request(
        &self,
        reason: &'static str,
        who: &dyn std::fmt::Display,
        from: &str,
        why: &dyn std::fmt::Display,
    ) {
        if self.count(reason) {
            tracing::warn!(%who, from, reason, %why, "an HTTP request was refused");
        }
    }

    /// Counts a refusal, and returns whether it may be logged.
    fn count(&self, reason: &'static str) -> bool {
        let now = clock::monotonic();
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *counts.by_reason.entry(reason).or_default() += 1;
        if counts.period_began.is_none_or(|began| now.duration_since(began) >= PERIOD) {
            if counts.suppressed > 0 {
                tracing::warn!(
                    more = counts.suppressed,
                    "more connections or calls were refused than were logged"
                );
            }
            counts.period_began = Some(now);
            counts.logged = 0;
            counts.suppressed = 0;
        }
        if counts.logged < MAX_LOGGED {
            counts.logged += 1;
            return true;
        }
        counts.suppressed += 1;
        false
    }

    /// The number of refusals, by reason.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).by_reason.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_peer_that_keeps_calling_is_reported() {
        let (rejections, peer) = (Rejections::default(), IpAddr::from([127, 0, 0, 9]));
        for _ in 0..5 {
            rejections.track(peer, Cause::OtherCluster);
            assert_eq!(rejections.persistent(), []);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        rejections.track(peer, Cause::OtherCluster);
        assert_eq!(rejections.persistent(), [(peer, Cause::OtherCluster)]);
        tokio::time::advance(FORGET_AFTER).await;
        assert_eq!(rejections.persistent(), []);
    }

    #[tokio::test]
    async fn all_rejections_are_counted_and_logging_is_limited() {
        let rejections = Rejections::default();
        let logged = (0..1000).filter(|_| rejections.count("protocol")).count();
        assert_eq!(logged, usize::try_from(MAX_LOGGED).unwrap());
        assert_eq!(rejections.0.lock().unwrap().suppressed, 1000 - u64::from(MAX_LOGGED));
        assert_eq!(rejections.counts(), BTreeMap::from([("protocol", 1000)]));
    }
}
