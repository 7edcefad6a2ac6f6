//! Reports the crash loops whose last crash happened on this host, so that their beginning and end become events.

use muster_core::problem::{Problem, kind};

use super::{Findings, Inspection, Monitor, TICK, record};

impl Monitor {
    pub(super) async fn watch_restarts(&self, findings: &Findings) {
        loop {
            record(findings, Inspection::Restarts, self.crash_loops());
            tokio::time::sleep(TICK).await;
        }
    }

    fn crash_loops(&self) -> Vec<Problem> {
        let state = self.state();
        let now = self.proposer.now(&state);
        let mut problems = Vec::new();
        for (id, slot) in &state.slots {
            if state.crash_loop(id, slot, now).is_some_and(|crashes| crashes.node == self.me) {
                let message = format!(
                    "{id} keeps failing, last on {}; 'musterctl service history {}' shows why",
                    self.name, id.service
                );
                problems.push(Problem::new(kind::RESTART_LOOP, message).of(&id.service));
            }
        }
        problems
    }
}
