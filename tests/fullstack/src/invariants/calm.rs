//! Invariant 8: no service is stopped without a fault on its host. If a run's faults affect only agents, and never two voters at
//! once, no task may exit.

use muster_guard::protocol::ExitHow;

use crate::tasks::Running;

/// Tracks whether a task exit would be a violation.
#[derive(Debug, Default)]
pub(super) struct Calm {
    expected: bool,
}

impl Calm {
    pub(super) fn expect(&mut self, calm: bool) {
        self.expected = calm;
    }

    pub(super) fn ended(&self, host: &str, task: &Running, how: ExitHow) -> Option<String> {
        self.expected.then(|| format!("{} was ended on {host} ({how:?})", task.slot))
    }
}
