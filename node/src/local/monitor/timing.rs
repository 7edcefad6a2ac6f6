//! Detects that this agent's Raft timeouts keep the cluster from shortening its leases (LEASES.md R15).

use muster_core::problem::{Problem, kind};

use super::{Findings, Inspection, Monitor, TICK, record};

impl Monitor {
    pub(super) async fn watch_timing(&self, findings: &Findings) {
        loop {
            let state = self.state();
            let in_use_ms = self.raft.election_max_ms();
            let timing = match &state.cluster {
                Some(cluster) if state.membership.contains(self.me) => Some(cluster.timing),
                _ => None,
            };
            let problem = timing.filter(|timing| !timing.outlasts_election(in_use_ms)).map(|timing| {
                let message = format!(
                    "the agent of {} still uses election timeouts of up to {in_use_ms} ms, too long for a lease of {} ms; \
                     restart it with 'systemctl restart muster', one voter at a time (services keep running)",
                    self.name, timing.lease_ttl_ms
                );
                Problem::new(kind::LEASE_PENDING, message)
            });
            record(findings, Inspection::Timing, problem.into_iter().collect());
            tokio::time::sleep(TICK).await;
        }
    }
}
