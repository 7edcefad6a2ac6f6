//! Simulates the planning time of leaders in large clusters.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use muster_controller::planner::{PlanResult, Planner};
use muster_core::state::State;
use muster_core::time::Timestamp;

use crate::kernel;
use crate::mutant::Mutant;

/// A number of nanoseconds that the simulation shares with its hosts.
pub type Shared = Arc<AtomicU64>;

/// The planner of one host.
#[derive(Clone)]
pub struct SimPlanner {
    /// How long a plan takes.
    pub takes_ns: Shared,
    /// The true time until which the agent's main thread is blocked.
    pub busy_until_ns: Shared,
    /// The deliberate defect of this run, if any.
    pub mutant: Option<Mutant>,
}

impl Planner for SimPlanner {
    fn plan(&self, state: Arc<State>, now: Timestamp) -> BoxFuture<'static, Option<PlanResult>> {
        let takes_ns = self.takes_ns.load(Ordering::Relaxed);
        if self.mutant.is_some_and(Mutant::thinks_in_place) {
            self.busy_until_ns.store(kernel::world_ns() + takes_ns, Ordering::Relaxed);
            return ready(Some(PlanResult::compute(&state, now))).boxed();
        }
        async move {
            tokio::time::sleep(Duration::from_nanos(takes_ns)).await;
            Some(PlanResult::compute(&state, now))
        }
        .boxed()
    }
}
