//! The problems that the components of an agent report about themselves.

use std::collections::BTreeMap;

use muster_core::problem::Problem;
use tokio::sync::watch;

/// The current problems by component. The host monitor adds them to the host's report. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Problems(watch::Sender<BTreeMap<&'static str, Vec<Problem>>>);

impl Problems {
    /// Replaces the problems of one component. Each change of a message is a log entry, so it must not contain a counter.
    pub fn set(&self, component: &'static str, problems: Vec<Problem>) {
        self.0.send_if_modified(|all| all.insert(component, problems.clone()) != Some(problems));
    }

    /// Follows the problems of all components.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<&'static str, Vec<Problem>>> {
        self.0.subscribe()
    }
}
