//! Polls for a condition, for at most [`PATIENCE`].

use std::time::Duration;

use crate::{Moment, PATIENCE};

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(2);

/// Repeats `attempt` until it returns a value. Returns `None` at the time limit.
pub fn poll<T>(mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Moment::now();
    loop {
        let value = attempt();
        if value.is_some() || start.elapsed() > PATIENCE {
            return value;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Waits until a condition holds.
///
/// # Panics
/// At the time limit.
#[track_caller]
pub fn wait_for(description: &str, mut condition: impl FnMut() -> bool) {
    let outcome = poll(|| condition().then_some(()));
    assert!(outcome.is_some(), "timed out waiting for {description}");
}

/// Repeats `attempt` until it returns a value, on Tokio's clock.
///
/// # Panics
/// At the time limit, also if an attempt hangs.
pub async fn found<T>(description: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let wait = async {
        loop {
            match attempt().await {
                Some(value) => return value,
                None => tokio::time::sleep(PAUSE).await,
            }
        }
    };
    let outcome = tokio::time::timeout(PATIENCE, wait).await;
    outcome.unwrap_or_else(|_| panic!("timed out waiting until {description}"))
}

/// Waits until a condition holds, on Tokio's clock.
///
/// # Panics
/// At the time limit.
pub async fn until(description: &str, mut condition: impl FnMut() -> bool) {
    found(description, async || condition().then_some(())).await;
}
