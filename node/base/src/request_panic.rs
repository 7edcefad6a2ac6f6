//! Confines a panic in the handler of a request to that request. Every other panic aborts the agent.
//!
//! A handler only reads the applied state and submits commands, so the agent's own state is intact afterwards.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;

/// The error that the client receives.
pub const MESSAGE: &str = "the request failed because of a bug in Muster; the agent's log has the details";

thread_local! {
    static IS_IN_REQUEST: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread is running the handler of a request.
#[must_use]
pub fn is_in_request() -> bool {
    IS_IN_REQUEST.get()
}

/// Runs `work` as a part of a request, or not.
pub(crate) fn within<T>(is_request: bool, work: impl FnOnce() -> T) -> std::thread::Result<T> {
    let outer = IS_IN_REQUEST.replace(is_request);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_IN_REQUEST.set(outer);
    result
}

/// Runs a handler, and returns `None` if it panics.
pub async fn confined<T>(handler: impl Future<Output = T>) -> Option<T> {
    let mut handler = pin!(handler);
    poll_fn(|context| {
        within(true, || handler.as_mut().poll(context)).map_or(Poll::Ready(None), |poll| poll.map(Some))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocking;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_handler_and_its_blocking_work_count_as_a_request() {
        let handler = async {
            let spawned = tokio::spawn(async { is_in_request() }).await.unwrap();
            [is_in_request(), blocking::run(is_in_request).await.unwrap(), spawned]
        };
        assert_eq!(confined(handler).await, Some([true, true, false]));
        assert_eq!(confined(async { assert!(!is_in_request()) }).await, None);
        assert!(!is_in_request() && !blocking::run(is_in_request).await.unwrap());
    }
}
