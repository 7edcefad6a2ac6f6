//! The problems that the components of an agent report about themselves, and the outcomes of their probes.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::problem::{FailingInstance, Problem};
use muster_core::state::trial::TrialReport;
use tokio::sync::watch;

use crate::probes::Probes;

/// The load balancer's findings about the new instances of updates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewInstances {
    /// See [`muster_core::problem::HostReport::failing_instances`].
    pub failing: BTreeSet<FailingInstance>,
    /// See [`muster_core::problem::HostReport::trials`].
    pub trials: BTreeSet<TrialReport>,
}

/// The current problems by component. The host monitor adds them to the host's report. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Problems {
    by_component: watch::Sender<BTreeMap<&'static str, Vec<Problem>>>,
    new_instances: watch::Sender<NewInstances>,
    /// The outcomes of probes.
    pub probes: Probes,
}

impl Problems {
    /// Replaces the problems of one component. Each change of a message is a log entry, so it must not contain a counter.
    pub fn set(&self, component: &'static str, problems: Vec<Problem>) {
        self.by_component.send_if_modified(|all| all.insert(component, problems.clone()) != Some(problems));
    }

    /// Replaces the findings about new instances.
    pub fn set_new_instances(&self, new: NewInstances) {
        self.new_instances.send_if_modified(|all| std::mem::replace(all, new) != *all);
    }

    /// Follows those findings.
    #[must_use]
    pub fn new_instances(&self) -> watch::Receiver<NewInstances> {
        self.new_instances.subscribe()
    }

    /// Follows the problems of all components.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<&'static str, Vec<Problem>>> {
        self.by_component.subscribe()
    }
}
