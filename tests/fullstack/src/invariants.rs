//! The invariants of every run. Each has its own module; this one passes events to them and collects their violations.

mod calm;
mod exclusive;
mod generations;
pub mod history;
mod replicas;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_core::state::State;
use muster_guard::protocol::ExitHow;

use crate::tasks::Running;
use crate::trace;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's number in the project's list of invariants, and its name.
    pub promise: &'static str,
    /// The simulation time, in nanoseconds.
    pub at_ns: u64,
    /// A description of the violation.
    pub description: String,
}

#[derive(Default)]
struct Seen {
    exclusive: exclusive::Copies,
    generations: generations::Generations,
    replicas: replicas::Replicas,
    calm: calm::Calm,
    violations: Vec<Violation>,
    starts: u64,
}

/// Checks the invariants of a run; cheap to clone.
#[derive(Clone, Default)]
pub struct Checker(Arc<Mutex<Seen>>);

impl Checker {
    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the start of a task.
    pub fn started(&self, at_ns: u64, host: &str, task: &Running) {
        trace::line(&format!("{host}: {} generation {} runs", task.slot, task.generation));
        let mut seen = self.lock();
        seen.starts += 1;
        let found = [seen.exclusive.started(host, task), seen.generations.started(host, task)];
        for (promise, description) in found.into_iter().flatten() {
            seen.report(promise, at_ns, description);
        }
    }

    /// Records the exit of a task.
    pub fn ended(&self, at_ns: u64, host: &str, task: &Running, how: ExitHow) {
        trace::line(&format!("{host}: {} generation {} ended: {how:?}", task.slot, task.generation));
        let mut seen = self.lock();
        seen.exclusive.ended(host, task);
        if let Some(description) = seen.calm.ended(host, task, how) {
            seen.report("8 nothing for nothing", at_ns, description);
        }
    }

    /// Sets whether the hosts are free of faults that would justify stopping a service.
    pub fn expect_calm(&self, calm: bool) {
        self.lock().calm.expect(calm);
    }

    /// Checks the state of a replica.
    pub fn replica(&self, at_ns: u64, host: &str, state: &State, sum: u64) {
        let mut seen = self.lock();
        if let Some(description) = seen.replicas.seen(host, state, sum) {
            seen.report("3 replicas are sound and equal", at_ns, description);
        }
    }

    /// Reports an exclusive task that is running after its deadline.
    pub fn outlived(&self, at_ns: u64, host: &str, task: &Running) {
        let description =
            format!("{} runs on {host} beyond the deadline of session {}", task.slot, task.session);
        self.lock().report("2 dead by the deadline", at_ns, description);
    }

    /// Reports a violation that was detected elsewhere.
    pub fn report(&self, promise: &'static str, at_ns: u64, description: String) {
        self.lock().report(promise, at_ns, description);
    }

    #[must_use]
    pub fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
    }

    /// How many tasks were started.
    #[must_use]
    pub fn starts(&self) -> u64 {
        self.lock().starts
    }
}

impl Seen {
    fn report(&mut self, promise: &'static str, at_ns: u64, description: String) {
        let violation = Violation { promise, at_ns, description };
        trace::line(&format!("VIOLATION of {promise}: {}", violation.description));
        // Report a persistent violation only once.
        if !self
            .violations
            .iter()
            .any(|known| known.promise == promise && known.description == violation.description)
        {
            self.violations.push(violation);
        }
    }
}
