//! Adds the problems that the agent's components report about themselves to the host's report.

use super::{Findings, Inspection, Monitor, record};

impl Monitor {
    pub(super) async fn watch_components(&self, findings: &Findings) {
        let mut problems = self.components.subscribe();
        loop {
            let all = problems.borrow_and_update().values().flatten().cloned().collect();
            record(findings, Inspection::Components, all);
            if problems.changed().await.is_err() {
                return;
            }
        }
    }
}
