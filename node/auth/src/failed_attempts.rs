//! Rate limit for requests with an invalid bearer token. Valid tokens are never limited, so a client cannot lock out
//! others that share its address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_base::clock;
use tokio::time::Instant;

use crate::api_error::ApiError;

/// How many failed attempts of one address are examined in each [`PERIOD`].
const ATTEMPTS_PER_ADDRESS: u32 = 30;
/// How many addresses are tracked in each [`PERIOD`]. Failed attempts from further addresses are over the limit.
const MAX_ADDRESSES: usize = 1024;
/// The interval after which all counts start again.
pub const PERIOD: Duration = Duration::from_secs(10);

/// The failed attempts of the current period, by address. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailedAttempts(Arc<Mutex<Period>>);

#[derive(Debug, Default)]
struct Period {
    began: Option<Instant>,
    by_address: BTreeMap<Option<IpAddr>, u32>,
}

impl FailedAttempts {
    /// Counts an attempt from an address, or from the Unix socket.
    pub(crate) fn count(&self, address: Option<IpAddr>) -> Result<(), ApiError> {
        let now = clock::monotonic();
        let mut period = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if period.began.is_none_or(|began| now.duration_since(began) >= PERIOD) {
            *period = Period { began: Some(now), by_address: BTreeMap::new() };
        }
        if period.by_address.len() >= MAX_ADDRESSES && !period.by_address.contains_key(&address) {
            return Err(ApiError::TooManyFailedAttempts);
        }
        let attempts = period.by_address.entry(address).or_default();
        *attempts = attempts.saturating_add(1);
        if *attempts > ATTEMPTS_PER_ADDRESS { Err(ApiError::TooManyFailedAttempts) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn attempts_are_limited_for_each_address_in_bounded_memory() {
        let attempts = FailedAttempts::default();
        let is_allowed = |number: u32| attempts.count(Some(IpAddr::from(number.to_be_bytes()))).is_ok();
        assert_eq!((0..100).filter(|_| is_allowed(0)).count(), 30);
        assert_eq!((1..5000).filter(|number| is_allowed(*number)).count(), MAX_ADDRESSES - 1);
        tokio::time::advance(PERIOD).await;
        assert!(is_allowed(0) && is_allowed(4999));
    }
}
