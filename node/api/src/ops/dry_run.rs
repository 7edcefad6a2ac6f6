//! Runs dry runs and simulations on this agent's copy of the state, so that they put no load on the leader.
//! They run on a blocking thread, one at a time, and callers take turns.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_core::id::Revision;
use muster_core::scheduler::Budget;
use muster_core::state::State;
use muster_core::time::Timestamp;
use tokio::sync::Semaphore;

use super::{CallContext, OpResult, Operations};
use muster_auth::api_error::ApiError;
use muster_base::blocking;
use muster_base::clock;

/// How long a dry run waits for the previous one, which is longer than that one may take. Another agent may be free.
const TURN_WAIT: Duration = Duration::from_secs(12);
/// The time limit of one dry run, regardless of the caller's timeout.
pub(super) const MAX_DRY_RUN_TIME: Duration = Duration::from_secs(10);

impl Operations {
    /// Runs on this agent's copy of the state. Unless `stale`, it first waits for everything that was acknowledged before the
    /// call.
    pub(super) async fn dry_run<T: Send + 'static>(
        &self,
        context: &CallContext,
        stale: bool,
        dry_run: impl FnOnce(&State, Timestamp, &Budget<'_>) -> Result<T, ApiError> + Send + 'static,
    ) -> OpResult<T> {
        if stale {
            return Ok(self.dry_run_on(context, self.state(), context.timeout, dry_run).await?);
        }
        let begun = clock::monotonic();
        let newest = self.newest_revision(context).await?;
        let state = self.state_at_or_lagging(context, Revision(newest)).await?;
        Ok(self.dry_run_on(context, state, context.timeout.saturating_sub(begun.elapsed()), dry_run).await?)
    }

    /// Runs on the given state.
    pub(super) async fn dry_run_on<T: Send + 'static>(
        &self,
        context: &CallContext,
        state: Arc<State>,
        timeout: Duration,
        dry_run: impl FnOnce(&State, Timestamp, &Budget<'_>) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let now = self.handles.proposer.now(&state);
        self.dry_runs
            .run(&context.actor.name, timeout, move |budget| dry_run(&state.reported(), now, budget))
            .await
    }
}

/// Runs one dry run at a time.
pub(super) struct DryRunQueue {
    turn: Arc<Semaphore>,
    /// One permit for each caller. Only one of a caller's requests waits for the turn; its other requests wait for that one.
    places: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

impl Default for DryRunQueue {
    fn default() -> Self {
        Self { turn: Arc::new(Semaphore::new(1)), places: Mutex::default() }
    }
}

impl DryRunQueue {
    fn place_of(&self, caller: &str) -> Arc<Semaphore> {
        let mut places = self.places.lock().unwrap_or_else(PoisonError::into_inner);
        // Remove the permits that no request holds or waits for.
        places.retain(|_, place| Arc::strong_count(place) > 1);
        Arc::clone(places.entry(caller.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(1))))
    }

    /// Runs until it has finished, most of the timeout has elapsed, or the caller has gone.
    async fn run<T: Send + 'static>(
        &self,
        caller: &str,
        timeout: Duration,
        dry_run: impl FnOnce(&Budget<'_>) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let ends = clock::monotonic() + timeout;
        let place = self.place_of(caller);
        let turn = Arc::clone(&self.turn);
        let turn = async move {
            // The permit is dropped before the turn, so other waiting callers come before this caller's next request.
            let place = place.acquire_owned().await;
            (place, turn.acquire_owned().await)
        };
        let turn = tokio::time::timeout(TURN_WAIT.min(timeout / 2), turn).await;
        let turn = turn.map_err(|_| ApiError::Busy)?;
        let begins = clock::monotonic();
        // The remaining time is for the step that is in progress at the deadline, and for the response.
        let lasts = (ends.saturating_duration_since(begins) * 3 / 4).min(MAX_DRY_RUN_TIME);
        // Dropped with this call, which is dropped when its caller has gone.
        let asked = Arc::new(());
        let is_asked = Arc::downgrade(&asked);
        let running = blocking::run(move || {
            let _turn = turn;
            let is_awaited_for =
                |time: Duration| is_asked.strong_count() > 0 && clock::monotonic() < begins + time;
            let is_awaited = || is_awaited_for(lasts);
            let is_early = || is_awaited_for(lasts / 2);
            dry_run(&Budget::with_halfway_check(&is_awaited, &is_early))
        });
        let result = running.await;
        drop(asked);
        result.unwrap_or_else(|error| Err(ApiError::Internal(error.to_string())))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    /// A dry run that continues until it is no longer awaited, and reports its start and its end.
    fn endless(sender: mpsc::SyncSender<&'static str>) -> impl FnOnce(&Budget<'_>) -> Result<(), ApiError> {
        move |budget| {
            sender.send("begins").unwrap();
            while budget.lasts() {
                std::thread::yield_now();
            }
            sender.send("ends").unwrap();
            Ok(())
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dry_run_queues_behind_another_and_is_refused_on_timeout() {
        let dry_runs = Arc::new(DryRunQueue::default());
        let (sender, receiver) = mpsc::sync_channel(2);
        let first = Arc::clone(&dry_runs);
        let first = tokio::spawn(async move { first.run("ann", PATIENCE, endless(sender)).await });
        assert_eq!(receiver.recv(), Ok("begins"));
        let hasty = dry_runs.run("bob", Duration::from_millis(20), |_| Ok(())).await;
        assert_eq!(hasty, Err(ApiError::Busy));
        // The first caller disconnects, and the next one gets its turn.
        first.abort();
        assert_eq!(dry_runs.run("bob", PATIENCE, |budget| Ok(budget.lasts())).await, Ok(true));
        assert_eq!(receiver.recv(), Ok("ends"));
        drop(dry_runs.place_of("eve"));
        let places = dry_runs.places.lock().unwrap();
        assert_eq!(places.keys().collect::<Vec<_>>(), ["eve"], "who asks no more has no place");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn busy_caller_does_not_starve_others() {
        let dry_runs = DryRunQueue::default();
        let (sender, receiver) = mpsc::sync_channel(3);
        let (all_wait, waits) = mpsc::sync_channel(1);
        let ask = |caller: &'static str, waits: Option<mpsc::Receiver<()>>| {
            let sender = sender.clone();
            dry_runs.run(caller, PATIENCE, move |_| {
                sender.send(caller).unwrap();
                waits.into_iter().for_each(|waits| waits.recv().unwrap());
                Ok(())
            })
        };
        // Polled in this order: the first dry run lasts until the others are waiting.
        let all = async { all_wait.send(()).unwrap() };
        let answers = tokio::join!(ask("ann", Some(waits)), ask("ann", None), ask("bob", None), all);
        assert_eq!(answers, (Ok(()), Ok(()), Ok(()), ()));
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), ["ann", "bob", "ann"]);
    }

    #[tokio::test(start_paused = true)]
    async fn dry_run_ends_before_the_callers_timeout() {
        let (dry_runs, timeout) = (DryRunQueue::default(), Duration::from_secs(8));
        let seconds = dry_runs.run("ann", timeout, move |budget| {
            let seconds_of = |budget: &Budget<'_>| {
                let second = |_: &u32| _ = tokio::time::advance(Duration::from_secs(1)).now_or_never();
                (0..99).take_while(|_| budget.lasts()).inspect(second).count()
            };
            Ok([seconds_of(&budget.first_half()), seconds_of(budget)])
        });
        assert_eq!(seconds.await, Ok([3, 3]));
        let (_taken, begun) = (dry_runs.turn.acquire().await, clock::monotonic());
        assert_eq!(
            (dry_runs.run("ann", timeout, |_| Ok(())).await, begun.elapsed().as_secs()),
            (Err(ApiError::Busy), 4)
        );
    }
}
