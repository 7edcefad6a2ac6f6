//! How long leaders think about a plan, as if their clusters were large.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use muster_controller::planner::{Planner, Thought};
use muster_core::state::State;
use muster_core::time::Timestamp;

use crate::kernel;
use crate::mutant::Mutant;

/// A number of nanoseconds that the world and its hosts share.
pub type Shared = Arc<AtomicU64>;

/// The thinking of one host.
#[derive(Clone)]
pub struct Thinking {
    /// How long a plan takes.
    pub takes_ns: Shared,
    /// Until when, on the world's clock, the agent's own thread is kept busy.
    pub busy_until_ns: Shared,
    /// What is broken.
    pub mutant: Option<Mutant>,
}

impl Planner for Thinking {
    fn think(&self, state: Arc<State>, now: Timestamp) -> BoxFuture<'static, Option<Thought>> {
        let takes_ns = self.takes_ns.load(Ordering::Relaxed);
        if self.mutant.is_some_and(Mutant::thinks_in_place) {
            self.busy_until_ns.store(kernel::world_ns() + takes_ns, Ordering::Relaxed);
            return ready(Some(Thought::about(&state, now))).boxed();
        }
        async move {
            tokio::time::sleep(Duration::from_nanos(takes_ns)).await;
            Some(Thought::about(&state, now))
        }
        .boxed()
    }
}
