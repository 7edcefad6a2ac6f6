//! Computes plans in the background, so that a slow plan never delays a close round.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use muster_core::plan::Plan;
use muster_core::scheduler;
use muster_core::state::State;
use muster_core::time::Timestamp;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use muster_base::blocking;

/// A plan that takes `SLOW_SECONDS` is logged, and one that takes `LONGEST_SECONDS` counts as hung. The largest clusters need a
/// few seconds.
const SLOW_SECONDS: u32 = 10;
const LONGEST_SECONDS: u32 = 120;

/// Computes plans.
pub trait Planner: Send + Sync {
    /// Computes the plan for this state. Returns `None` if the agent stops first.
    fn plan(&self, state: Arc<State>, now: Timestamp) -> BoxFuture<'static, Option<PlanResult>>;
}

/// The result of planning.
#[derive(Clone, Debug)]
pub struct PlanResult {
    /// The actions to take now.
    pub plan: Plan,
    /// When the passing of time alone will change the plan.
    pub wakeup: Option<Timestamp>,
}

impl PlanResult {
    /// Computes the plan on the current thread.
    #[must_use]
    pub fn compute(state: &State, now: Timestamp) -> Self {
        Self { plan: scheduler::plan(state, now), wakeup: scheduler::next_wakeup(state, now) }
    }
}

/// Computes plans on a separate thread, for one state at a time. A plan that was started in an earlier leadership term
/// finishes first.
pub struct BackgroundPlanner(Arc<Semaphore>);

impl Default for BackgroundPlanner {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

impl Planner for BackgroundPlanner {
    fn plan(&self, state: Arc<State>, now: Timestamp) -> BoxFuture<'static, Option<PlanResult>> {
        let turns = Arc::clone(&self.0);
        let planned = async move {
            let turn = turns.acquire_owned().await.ok()?;
            let planning = blocking::run(move || {
                let planned = PlanResult::compute(&state, now);
                drop(turn);
                planned
            });
            planning.await.ok()
        };
        await_plan(planned).boxed()
    }
}

/// Waits for a plan. A hung plan terminates the process, as a panic would. Another host then becomes the leader, and the guard
/// keeps the services running.
pub(super) async fn await_plan<T>(planning: impl Future<Output = T>) -> T {
    if let Some(planned) = with_hang_timeout(planning).await {
        return planned;
    }
    tracing::error!(seconds = LONGEST_SECONDS, "the scheduler did not finish a plan: stopping the agent");
    std::process::abort();
}

/// Returns `None` if the plan hangs. Seconds are counted one by one, so that a process that was suspended for hours loses only
/// one of them.
async fn with_hang_timeout<T>(planning: impl Future<Output = T>) -> Option<T> {
    let mut planning = pin!(planning);
    for second in 1..=LONGEST_SECONDS {
        if let Ok(planned) = timeout(Duration::from_secs(1), planning.as_mut()).await {
            return Some(planned);
        }
        if second == SLOW_SECONDS {
            tracing::warn!(
                seconds = second,
                "the scheduler is slow to finish a plan; no new instances are placed until it does"
            );
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_hung_plan_times_out() {
        let slow = async {
            sleep(Duration::from_secs(100)).await;
            "a plan"
        };
        assert_eq!(with_hang_timeout(slow).await, Some("a plan"));
        assert_eq!(with_hang_timeout(pending::<()>()).await, None);
    }
}
