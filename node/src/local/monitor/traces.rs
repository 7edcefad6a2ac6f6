//! Reports that failover traces cannot be exported.

use muster_core::problem::{Problem, kind};

use super::{Findings, Inspection, Monitor, record};

impl Monitor {
    /// Follows the exporter's status, which never changes if traces are off.
    pub(super) async fn watch_traces(&self, findings: &Findings) {
        let mut status = self.traces.clone();
        loop {
            let fault = status.borrow_and_update().fault.clone();
            let message = fault.map(|fault| format!("{} cannot export traces: {fault}", self.name));
            let problems = message.into_iter().map(|message| Problem::new(kind::TRACE_EXPORT, message));
            record(findings, Inspection::Traces, problems.collect());
            if status.changed().await.is_err() {
                return;
            }
        }
    }
}
