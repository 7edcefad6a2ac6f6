//! Invariants 5 and 6: the history of the operator API is linearizable, and no acknowledged write is lost.
//!
//! Each annotation of a service is a register. An unacknowledged write may have taken effect at any time after its call, or
//! never. For each register, the checker searches for a valid sequential order that preserves the order of non-overlapping
//! operations (Wing and Gong's algorithm with Lowe's memoisation). The final reads after healing are operations too: if they miss
//! an acknowledged write, no such order exists.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A service and the key of an annotation.
pub type Register = (String, String);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access {
    /// This value was written. No value is written twice.
    Wrote(String),
    /// This value was read.
    Read(Option<String>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub access: Access,
    /// The time of the request.
    pub called_ns: u64,
    /// The time of the response, or `None` if there was none or the outcome is unknown.
    pub answered_ns: Option<u64>,
}

/// The operations of all operators; cheap to clone.
#[derive(Clone, Default)]
pub struct History(Arc<Mutex<BTreeMap<Register, Vec<Operation>>>>);

impl History {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Register, Vec<Operation>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(&self, register: Register, operation: Operation) {
        self.lock().entry(register).or_default().push(operation);
    }

    #[must_use]
    pub fn registers(&self) -> Vec<Register> {
        self.lock().keys().cloned().collect()
    }

    /// How many writes were acknowledged, and how many reads were answered.
    #[must_use]
    pub fn counts(&self) -> (u64, u64) {
        let history = self.lock();
        let all = || history.values().flatten().filter(|operation| operation.answered_ns.is_some());
        let count = |reads: bool| all().filter(|o| matches!(o.access, Access::Read(_)) == reads).count();
        (u64::try_from(count(false)).unwrap_or(0), u64::try_from(count(true)).unwrap_or(0))
    }

    /// The registers whose histories are not linearizable, with their operations.
    #[must_use]
    pub fn broken(&self) -> Vec<(Register, Vec<Operation>)> {
        let history = self.lock();
        let broken = history.iter().filter(|(_, operations)| !is_linearizable(operations));
        broken.map(|(register, operations)| (register.clone(), operations.clone())).collect()
    }
}

/// Whether this is a valid history of a single register.
#[must_use]
pub fn is_linearizable(operations: &[Operation]) -> bool {
    let mut operations = operations.to_vec();
    operations.sort_by_key(|operation| operation.called_ns);
    let mut search = Search { seen: HashSet::new(), operations };
    let none = vec![false; search.operations.len()];
    search.can_linearize(none, &None)
}

struct Search {
    operations: Vec<Operation>,
    /// The visited search states: the operations linearized so far, and the register's value.
    seen: HashSet<(Vec<bool>, Option<String>)>,
}

impl Search {
    /// Whether the remaining operations can be linearized after those in `done`, given the register's value `stands`.
    fn can_linearize(&mut self, done: Vec<bool>, stands: &Option<String>) -> bool {
        let mut stack = vec![(done, stands.clone())];
        while let Some((done, stands)) = stack.pop() {
            let left = || self.operations.iter().zip(&done).filter(|(_, done)| !**done).map(|(o, _)| o);
            // A write that was not acknowledged need not have happened.
            if left().all(|operation| operation.answered_ns.is_none()) {
                return true;
            }
            if !self.seen.insert((done.clone(), stands.clone())) {
                continue;
            }
            // An operation that was called after another one's response cannot precede it.
            let first_answer = left().filter_map(|operation| operation.answered_ns).min().unwrap_or(u64::MAX);
            for (at, operation) in self.operations.iter().enumerate() {
                if done[at] || operation.called_ns > first_answer {
                    continue;
                }
                let after = match &operation.access {
                    Access::Wrote(value) => Some(value.clone()),
                    Access::Read(value) if *value == stands => stands.clone(),
                    Access::Read(_) => continue,
                };
                let mut then = done.clone();
                then[at] = true;
                stack.push((then, after));
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(access: Access, called_ns: u64, answered_ns: Option<u64>) -> Operation {
        Operation { access, called_ns, answered_ns }
    }

    fn wrote(value: &str, called_ns: u64, answered_ns: Option<u64>) -> Operation {
        op(Access::Wrote(value.to_owned()), called_ns, answered_ns)
    }

    fn read(value: Option<&str>, called_ns: u64, answered_ns: u64) -> Operation {
        op(Access::Read(value.map(str::to_owned)), called_ns, Some(answered_ns))
    }

    #[test]
    fn linearizable_histories_are_accepted() {
        assert!(is_linearizable(&[]));
        assert!(is_linearizable(&[wrote("a", 0, Some(5)), read(None, 1, 2), read(Some("a"), 3, 4)]));
        assert!(is_linearizable(&[wrote("a", 0, None), read(None, 9, 10), read(Some("a"), 11, 12)]));
        assert!(is_linearizable(&[wrote("a", 0, None), read(None, 9, 10)]));
    }

    #[test]
    fn lost_writes_and_stale_or_phantom_reads_are_detected() {
        assert!(!is_linearizable(&[wrote("a", 0, Some(1)), read(None, 2, 3)]), "lost");
        let turned_back = [wrote("a", 0, None), read(Some("a"), 1, 2), read(None, 3, 4)];
        assert!(!is_linearizable(&turned_back), "stale");
        assert!(!is_linearizable(&[read(Some("a"), 1, 2)]), "from nowhere");
        let before = [read(Some("a"), 1, 2), wrote("a", 3, Some(4))];
        assert!(!is_linearizable(&before), "before it was written");
    }
}
