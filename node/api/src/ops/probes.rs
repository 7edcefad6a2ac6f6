//! Reports the recent probes of this node: to clients and as metrics.

use std::sync::Arc;

use muster_proto::v1;

use crate::handles::Handles;

impl Handles {
    /// The probes in this host's current report, which is available without a quorum.
    pub(crate) fn probes(&self) -> Vec<v1::NodeProbe> {
        let state = self.published.state.borrow().clone();
        let report = Arc::clone(&self.report.borrow());
        let probes = report.probes.iter().map(|(probe, outcome)| v1::NodeProbe {
            kind: probe.kind.clone(),
            service: probe.service.as_ref().map(ToString::to_string).unwrap_or_default(),
            peer: probe.peer.map(|peer| state.name_of(peer)).unwrap_or_default(),
            failure: outcome.failure().map(str::to_owned),
        });
        probes.collect()
    }
}
