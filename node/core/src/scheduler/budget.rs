//! Limits the cost of a scheduler query: the caller may disconnect, and the response has a maximum size.

use std::cell::Cell;

use super::item::NodeVerdict;

/// The maximum size of the node verdicts in one response, in bytes. The whole response must fit in a message between agents.
pub const MAX_DETAILS_BYTES: usize = 3 << 20;

/// The time and size limits of a response. Long computations poll the budget, and return a partial result when it is exhausted.
pub struct Budget<'a> {
    /// Whether the caller is still waiting. The core has no clock, so the caller tracks the time.
    is_awaited: &'a dyn Fn() -> bool,
    /// Whether the first half of the time is still running.
    is_early: &'a dyn Fn() -> bool,
    has_ended: Cell<bool>,
    details: Cell<usize>,
    left_out: Cell<usize>,
}

impl Budget<'static> {
    /// A budget without a time limit.
    #[must_use]
    pub fn untimed() -> Self {
        Self::new(&|| true)
    }
}

impl<'a> Budget<'a> {
    /// A budget that ends when `is_awaited` returns false.
    pub fn new(is_awaited: &'a dyn Fn() -> bool) -> Self {
        Self::with_halfway_check(is_awaited, is_awaited)
    }

    /// Like [`Self::new`]. `is_early` returns false after the first half of the time, or once the caller has disconnected.
    pub fn with_halfway_check(is_awaited: &'a dyn Fn() -> bool, is_early: &'a dyn Fn() -> bool) -> Self {
        let has_ended = Cell::new(false);
        let details = Cell::new(MAX_DETAILS_BYTES);
        Self { is_awaited, is_early, has_ended, details, left_out: Cell::new(0) }
    }

    /// The first half of the time, for a search. The second half is left for describing the result.
    #[must_use]
    pub fn first_half(&self) -> Self {
        Self::new(self.is_early)
    }

    /// Marks the result as incomplete, although time is left.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
    }

    /// A budget with the same time limit and a separate size limit, for auxiliary results that are not returned.
    #[must_use]
    pub fn beside(&self) -> Self {
        Self::with_halfway_check(self.is_awaited, self.is_early)
    }

    /// Whether to continue. An exhausted budget stays exhausted, so that a response has no gaps.
    #[must_use]
    pub fn lasts(&self) -> bool {
        if !self.has_ended.get() && !(self.is_awaited)() {
            self.has_ended.set(true);
        }
        !self.has_ended.get()
    }

    /// Whether the result is incomplete.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    /// The number of instances whose node verdicts were omitted.
    #[must_use]
    pub fn left_out(&self) -> usize {
        self.left_out.get()
    }

    /// Returns the node verdicts for one instance, or none if the size limit is reached.
    pub(super) fn admit(&self, verdicts: &[NodeVerdict]) -> Vec<NodeVerdict> {
        if verdicts.is_empty() {
            return Vec::new();
        }

        let bytes = verdicts.iter().map(NodeVerdict::bytes).sum();
        if let Some(left) = self.details.get().checked_sub(bytes) {
            self.details.set(left);
            return verdicts.to_vec();
        }

        // Later verdicts are omitted too, even if they would fit.
        self.details.set(0);
        self.leave_out(1);
        Vec::new()
    }

    /// Counts further instances whose node verdicts are omitted.
    pub(super) fn leave_out(&self, instances: usize) {
        self.left_out.set(self.left_out.get() + instances);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(bytes: usize) -> Vec<NodeVerdict> {
        vec![NodeVerdict {
            node: "n".repeat(bytes),
            reasons: Vec::new(),
            score: 0,
            scores: Vec::new(),
            factors: Vec::new(),
        }]
    }

    #[test]
    fn budget_stays_exhausted_once_the_caller_stops_waiting() {
        let awaited = Cell::new(true);
        let is_awaited = || awaited.get();
        let budget = Budget::new(&is_awaited);
        assert!(budget.lasts() && !budget.has_ended());
        awaited.set(false);
        assert!(!budget.lasts() && budget.has_ended());
        awaited.set(true);
        assert!(!budget.lasts());
    }

    #[test]
    fn verdicts_are_omitted_once_the_size_limit_is_reached() {
        let budget = Budget::untimed();
        assert_eq!(budget.admit(&verdict(MAX_DETAILS_BYTES / 2)).len(), 1);
        assert_eq!(budget.admit(&verdict(MAX_DETAILS_BYTES)).len(), 0);
        assert_eq!((budget.admit(&verdict(1)).len(), budget.left_out()), (0, 2));
    }
}
