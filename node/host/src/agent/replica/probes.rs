//! Converts the outcomes of a runner's tests to probes of the host.

use std::collections::BTreeMap;

use muster_core::id::ServiceName;
use muster_core::probe::{Outcome, Probe};
use muster_core::state::State;
use muster_runners::replica::probes::TestOutcome;

/// A probe has failed if any of its tests has. Connections to members without a node are omitted.
pub(super) fn outcomes_of(
    state: &State,
    service: &ServiceName,
    tests: Vec<TestOutcome>,
) -> BTreeMap<Probe, Outcome> {
    let mut outcomes = BTreeMap::new();
    for TestOutcome { kind, peer, failure } in tests {
        let node_of = |member| state.replica_sets.get(service)?.members.get(&member)?.node;
        let probe = Probe { peer: peer.and_then(node_of), ..Probe::of(&kind, service) };
        if probe.peer.is_some() == peer.is_some() {
            let outcome = outcomes.entry(probe).or_insert(Outcome::Passed);
            if let Some(cause) = failure {
                *outcome = Outcome::failed(cause);
            }
        }
    }
    outcomes
}
