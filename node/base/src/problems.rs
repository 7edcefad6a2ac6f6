//! The problems that the components of an agent report about themselves, and the outcomes of their probes.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::problem::{FailingInstance, Problem};
use tokio::sync::watch;

use crate::probes::Probes;

/// The current problems by component. The host monitor adds them to the host's report. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Problems {
    by_component: watch::Sender<BTreeMap<&'static str, Vec<Problem>>>,
    failing_instances: watch::Sender<BTreeSet<FailingInstance>>,
    /// The outcomes of probes.
    pub probes: Probes,
}

impl Problems {
    /// Replaces the problems of one component. Each change of a message is a log entry, so it must not contain a counter.
    pub fn set(&self, component: &'static str, problems: Vec<Problem>) {
        self.by_component.send_if_modified(|all| all.insert(component, problems.clone()) != Some(problems));
    }

    /// Replaces [`muster_core::problem::HostReport::failing_instances`].
    pub fn set_failing_instances(&self, new: BTreeSet<FailingInstance>) {
        self.failing_instances.send_if_modified(|all| std::mem::replace(all, new) != *all);
    }

    /// Follows those instances.
    #[must_use]
    pub fn failing_instances(&self) -> watch::Receiver<BTreeSet<FailingInstance>> {
        self.failing_instances.subscribe()
    }

    /// Follows the problems of all components.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<&'static str, Vec<Problem>>> {
        self.by_component.subscribe()
    }
}
