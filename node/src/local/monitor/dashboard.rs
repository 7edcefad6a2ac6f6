//! Adds the problems of the agent's dashboard to the host's report.

use super::{Findings, Inspection, Monitor, record};

impl Monitor {
    pub(super) async fn watch_dashboard(&self, findings: &Findings) {
        let mut problems = self.dashboard.clone();
        loop {
            record(findings, Inspection::Dashboard, problems.borrow_and_update().clone());
            if problems.changed().await.is_err() {
                return;
            }
        }
    }
}
