//! Adds the outcomes of a runner's probes to those of the host.

use std::collections::BTreeMap;

use muster_base::probes::Probes;
use muster_core::id::ServiceName;
use muster_core::probe::{Outcome, Probe};
use muster_core::state::State;
use muster_runners::replica::probes::TestOutcome;

/// The outcomes that one connection has delivered. They become unknown when it ends.
pub(super) struct Recorder {
    probes: Probes,
    service: ServiceName,
    recorded: BTreeMap<Probe, Outcome>,
}

impl Recorder {
    pub fn new(probes: &Probes, service: &ServiceName) -> Self {
        Self { probes: probes.clone(), service: service.clone(), recorded: BTreeMap::new() }
    }

    /// Replaces the recorded outcomes.
    pub fn record(&mut self, state: &State, tests: Vec<TestOutcome>) {
        let mut current = BTreeMap::new();
        for TestOutcome { kind, peer, failure } in tests {
            let node_of = |member| state.replica_sets.get(&self.service)?.members.get(&member)?.node;
            let probe = Probe { peer: peer.and_then(node_of), ..Probe::of(&kind, &self.service) };
            if probe.peer.is_some() == peer.is_some() {
                let outcome = current.entry(probe).or_insert(Outcome::Passed);
                if let Some(cause) = failure {
                    *outcome = Outcome::failed(cause);
                }
            }
        }
        self.probes.forget(|probe| self.recorded.contains_key(probe) && !current.contains_key(probe));
        for (probe, outcome) in &current {
            self.probes.record(probe.clone(), outcome.clone());
        }
        self.recorded = current;
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.probes.forget(|probe| self.recorded.contains_key(probe));
    }
}
