//! Tells a busy instance from a hung one: the requests of HTTP checks stay open after their timeout.
//!
//! A busy server works through its queue, so each check times out, but the response to an earlier one arrives meanwhile. Withdrawing
//! that instance would overload the others. A hung server responds to none, so at most one check passes after it has hung.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::probe::{Health, no_response};

/// A request stays open for this multiple of the timeout, which also limits the number of open requests.
const TIMEOUTS_KEPT_OPEN: u32 = 10;

/// The requests that have timed out. Dropping this closes them.
#[derive(Default)]
pub(super) struct OverdueRequests(JoinSet<bool>);

impl OverdueRequests {
    /// Runs the request of one check. If it times out, the check passes if an earlier request has succeeded since the last check.
    pub(super) async fn run(
        &mut self,
        request: impl Future<Output = Health> + Send + 'static,
        limit: Duration,
    ) -> Health {
        let mut request = Box::pin(request);
        if let Ok(health) = timeout(limit, &mut request).await {
            // Older responses say nothing about the time after this one.
            self.0 = JoinSet::new();
            return health;
        }
        let mut has_progressed = false;
        while let Some(succeeded) = self.0.try_join_next() {
            has_progressed |= succeeded.unwrap_or(false);
        }
        let rest = limit.saturating_mul(TIMEOUTS_KEPT_OPEN - 1);
        self.0.spawn(async move { matches!(timeout(rest, request).await, Ok(Ok(()))) });
        if has_progressed { Ok(()) } else { Err(no_response(limit)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HUNG: u64 = u32::MAX as u64;

    /// Runs consecutive checks with a timeout of 1 s, whose responses take so many milliseconds. `+` is a check that passed.
    async fn results(latencies: &[u64], response: Health) -> String {
        let (mut overdue, mut results) = (OverdueRequests::default(), String::new());
        for latency in latencies {
            let (latency, response) = (Duration::from_millis(*latency), response.clone());
            let request = async move {
                tokio::time::sleep(latency).await;
                response
            };
            results.push(if overdue.run(request, Duration::from_secs(1)).await.is_ok() { '+' } else { '-' });
            assert!(overdue.0.len() <= TIMEOUTS_KEPT_OPEN as usize);
        }
        results
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_instance_passes_while_responses_arrive() {
        assert_eq!(results(&[1500; 5], Ok(())).await, "-++++");
        assert_eq!(results(&[1500, 2500, 3500, 3500, 3500, 3500, 3500], Ok(())).await, "-+-+-++");
        assert_eq!(results(&[9500; 12], Ok(())).await, "---------+++");
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_instance_fails_every_check() {
        assert_eq!(results(&[10, HUNG, HUNG, HUNG], Ok(())).await, "+---");
        assert_eq!(results(&[1500, 1500, HUNG, HUNG, HUNG, HUNG], Ok(())).await, "-++---");
        assert_eq!(results(&[1500, 10, HUNG, HUNG], Ok(())).await, "-+--");
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_error_and_a_response_after_the_limit_do_not_count() {
        assert_eq!(results(&[1500; 5], Err("status 500".to_owned().into())).await, "-----");
        assert_eq!(results(&[10_500; 30], Ok(())).await, "-".repeat(30));
    }
}
