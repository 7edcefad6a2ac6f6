//! Finds the addresses that serve routes (INGRESS.md I14). No key declares them, because only DNS relates a route to an address.

use crate::id::NodeId;
use crate::probe::{Probe, kind};
use crate::spec::{Mode, ServiceSpec};
use crate::state::State;

impl State {
    /// The cause for which the ingress of a node has recently failed its probe.
    #[must_use]
    pub fn ingress_failure(&self, node: NodeId) -> Option<&str> {
        self.probe(node, &Probe::of_host(kind::INGRESS))?.failure()
    }

    /// Whether a service holds an address of a site: it is exclusive, has a virtual IP or a claim, and either has routes or
    /// is unrelated to any other task. The address of a database or a file server therefore does not count.
    #[must_use]
    pub fn is_site_address(&self, spec: &ServiceSpec) -> bool {
        let is_unrelated = || {
            spec.tasks.iter().all(|task| task.driver.is_address())
                && spec.placement.with.is_empty()
                && !self.services.values().any(|other| other.spec.placement.with.contains(&spec.name))
        };
        spec.mode == Mode::Exclusive
            && spec.tasks.iter().any(|task| task.driver.is_address())
            && (spec.routes().next().is_some() || is_unrelated())
    }
}
