//! Waits until this node's copy of the state has caught up as far as the caller requires.

use std::sync::Arc;
use std::time::Duration;

use muster_core::id::Revision;
use muster_core::state::State;
use tokio::sync::watch;

/// Why the state has not caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behind {
    /// The wait timed out.
    Late,
    /// The agent is stopping, and the state is no longer updated.
    Stopping,
}

/// Waits until the state meets a condition, and returns it.
///
/// # Errors
/// [`Behind`].
pub async fn state_when(
    states: &mut watch::Receiver<Arc<State>>,
    patience: Duration,
    so: impl Fn(&State) -> bool,
) -> Result<Arc<State>, Behind> {
    match tokio::time::timeout(patience, states.wait_for(|state| so(state))).await {
        Ok(Ok(state)) => Ok(Arc::clone(&state)),
        Ok(Err(_)) => Err(Behind::Stopping),
        Err(_) => Err(Behind::Late),
    }
}

/// Waits for the state that includes a log entry. The response to a write may arrive before this node has applied it.
///
/// # Errors
/// [`Behind`].
pub async fn state_at(
    states: &mut watch::Receiver<Arc<State>>,
    patience: Duration,
    revision: Revision,
) -> Result<Arc<State>, Behind> {
    state_when(states, patience, |state| state.revision >= revision).await
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(1);

    fn at(revision: u64) -> Arc<State> {
        Arc::new(State { revision: Revision(revision), ..State::default() })
    }

    #[tokio::test(start_paused = true)]
    async fn catch_up_waits_for_the_revision_until_the_timeout() {
        let (publish, mut states) = watch::channel(at(6));
        assert_eq!(state_at(&mut states, PATIENCE, Revision(7)).await, Err(Behind::Late));

        let mut later = states.clone();
        let waiting = tokio::spawn(async move { state_at(&mut later, PATIENCE, Revision(7)).await });
        tokio::time::sleep(PATIENCE / 2).await;
        assert!(!waiting.is_finished());
        publish.send_replace(at(8));
        assert_eq!(waiting.await.unwrap().map(|state| state.revision), Ok(Revision(8)));
        drop(publish);
        assert_eq!(state_at(&mut states, PATIENCE, Revision(9)).await, Err(Behind::Stopping));
    }
}
