//! The problems that the components of an agent report about themselves, and the outcomes of their probes.

use std::collections::BTreeMap;

use muster_core::problem::Problem;
use tokio::sync::watch;

use crate::probes::Probes;

/// The current problems by component. The host monitor adds them to the host's report. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Problems {
    by_component: watch::Sender<BTreeMap<&'static str, Vec<Problem>>>,
    /// The outcomes of probes.
    pub probes: Probes,
}

impl Problems {
    /// Replaces the problems of one component. Each change of a message is a log entry, so it must not contain a counter.
    pub fn set(&self, component: &'static str, problems: Vec<Problem>) {
        self.by_component.send_if_modified(|all| all.insert(component, problems.clone()) != Some(problems));
    }

    /// Follows the problems of all components.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<&'static str, Vec<Problem>>> {
        self.by_component.subscribe()
    }
}
