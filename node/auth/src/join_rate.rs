//! Rate limit for join requests from unauthenticated hosts.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::api_error::ApiError;
use muster_base::clock;

/// Enough for a rack of hosts that are installed at once.
const JOIN_BURST: u32 = 64;
/// The interval at which one more attempt is allowed. A token has 160 bits, so it cannot be guessed at this rate.
const JOIN_PERIOD: Duration = Duration::from_millis(250);

/// Limits the join attempts of unauthenticated clients to a burst, and then one in each period.
#[derive(Clone, Debug, Default)]
pub struct JoinRate(Arc<Mutex<Bucket>>);

#[derive(Debug, Default)]
struct Bucket {
    taken: u32,
    refilled: Option<Instant>,
}

impl JoinRate {
    /// Consumes one attempt.
    ///
    /// # Errors
    /// [`ApiError::TooManyJoins`].
    pub fn take(&self) -> Result<(), ApiError> {
        let now = clock::monotonic();
        let mut bucket = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let since = bucket.refilled.map_or(Duration::ZERO, |at| now.duration_since(at));
        let back = u32::try_from(since.as_millis() / JOIN_PERIOD.as_millis()).unwrap_or(u32::MAX);
        if back > 0 || bucket.refilled.is_none() {
            bucket.taken = bucket.taken.saturating_sub(back);
            bucket.refilled = Some(now);
        }
        if bucket.taken >= JOIN_BURST {
            return Err(ApiError::TooManyJoins);
        }
        bucket.taken += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A limiter with no attempts left.
    fn taken() -> JoinRate {
        let rate = JoinRate::default();
        for _ in 0..JOIN_BURST {
            rate.take().unwrap();
        }
        assert_eq!(rate.take(), Err(ApiError::TooManyJoins));
        rate
    }

    #[tokio::test(start_paused = true)]
    async fn join_attempts_are_rate_limited_and_refill() {
        let rate = taken();
        tokio::time::advance(JOIN_PERIOD * 2).await;
        rate.take().unwrap();
        rate.take().unwrap();
        assert_eq!(rate.take(), Err(ApiError::TooManyJoins));
    }

    #[tokio::test(start_paused = true)]
    async fn refused_join_attempt_does_not_delay_the_refill() {
        let rate = taken();
        for _ in 0..2 {
            tokio::time::advance(JOIN_PERIOD / 3).await;
            assert_eq!(rate.take(), Err(ApiError::TooManyJoins));
        }
        tokio::time::advance(JOIN_PERIOD / 2).await;
        rate.take().unwrap();
    }
}
