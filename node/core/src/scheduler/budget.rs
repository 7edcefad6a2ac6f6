//! Limits the cost of a scheduler query: the caller may disconnect, and the response has a maximum size.

use std::cell::Cell;

use super::item::NodeVerdict;

/// So much of what nodes say goes into one answer, in bytes: with the rest it has to fit a message between agents.
pub const MAX_DETAILS_BYTES: usize = 3 << 20;

/// How long an answer is waited for, and how much it may tell. Long thought looks here now and then, and ends with what it has.
pub struct Budget<'a> {
    /// The core has no clock: whoever asks knows how long they wait.
    is_awaited: &'a dyn Fn() -> bool,
    /// The same for the first half of the time.
    is_early: &'a dyn Fn() -> bool,
    has_ended: Cell<bool>,
    details: Cell<usize>,
    left_out: Cell<usize>,
}

impl Budget<'static> {
    /// One that is waited for until it is complete.
    #[must_use]
    pub fn patient() -> Self {
        Self::new(&|| true)
    }
}

impl<'a> Budget<'a> {
    /// One that ends when it is no longer waited for.
    pub fn new(is_awaited: &'a dyn Fn() -> bool) -> Self {
        Self::in_halves(is_awaited, is_awaited)
    }

    /// The same; `is_early` ends with the first half of the time, or with whoever asked.
    pub fn in_halves(is_awaited: &'a dyn Fn() -> bool, is_early: &'a dyn Fn() -> bool) -> Self {
        let (has_ended, details) = (Cell::new(false), Cell::new(MAX_DETAILS_BYTES));
        Self { is_awaited, is_early, has_ended, details, left_out: Cell::new(0) }
    }

    /// The first half of the time, for a search: the other one is for telling what was found.
    #[must_use]
    pub fn first_half(&self) -> Self {
        Self::new(self.is_early)
    }

    /// Something was left undone, though there is time left.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
    }

    /// The same time, with room of its own: for what is thought beside, and not told.
    #[must_use]
    pub fn beside(&self) -> Self {
        Self::in_halves(self.is_awaited, self.is_early)
    }

    /// Whether to go on. Once it has ended it stays so: an answer has no holes.
    #[must_use]
    pub fn lasts(&self) -> bool {
        if !self.has_ended.get() && !(self.is_awaited)() {
            self.has_ended.set(true);
        }
        !self.has_ended.get()
    }

    /// Whether something was left undone.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    /// Of how many instances it is not told what the nodes say.
    #[must_use]
    pub fn left_out(&self) -> usize {
        self.left_out.get()
    }

    /// What the nodes say of one instance, or nothing when there is no room left for it.
    pub(super) fn told(&self, verdicts: &[NodeVerdict]) -> Vec<NodeVerdict> {
        if verdicts.is_empty() {
            return Vec::new();
        }
        let bytes = verdicts.iter().map(NodeVerdict::bytes).sum();
        if let Some(left) = self.details.get().checked_sub(bytes) {
            self.details.set(left);
            return verdicts.to_vec();
        }
        self.details.set(0);
        self.leave_out(1);
        Vec::new()
    }

    /// So many more of which it is not told.
    pub(super) fn leave_out(&self, instances: usize) {
        self.left_out.set(self.left_out.get() + instances);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(bytes: usize) -> Vec<NodeVerdict> {
        vec![NodeVerdict { node: "n".repeat(bytes), reasons: Vec::new(), score: 0, scores: Vec::new() }]
    }

    #[test]
    fn an_answer_ends_with_whoever_waits_for_it_and_not_again() {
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
    fn once_there_is_no_room_nothing_more_is_told() {
        let budget = Budget::patient();
        assert_eq!(budget.told(&verdict(MAX_DETAILS_BYTES / 2)).len(), 1);
        assert_eq!(budget.told(&verdict(MAX_DETAILS_BYTES)).len(), 0);
        assert_eq!((budget.told(&verdict(1)).len(), budget.left_out()), (0, 2));
    }
}
