//! Node labels: those that a host assigns to itself, those that operators assign, and which of them a service trusts.
//!
//! Raft members are trusted with the whole cluster; workers are not. If a worker's self-assigned labels could attract a
//! service, root on that worker could choose which secrets it receives.

use crate::command::Role;
use crate::id::NodeId;
use crate::refusal::Refusal;
use crate::spec::selector::{NODE_LABEL, Requirement, Test};
use crate::spec::{Labels, ServiceSpec};
use crate::state::State;
use crate::state::node::Node;
use crate::state::rules::Rules;

/// The maximum number of labels that a host, or its operators, may assign to a node.
pub const MAX_LABELS: usize = 256;
/// The maximum combined length of a label's name and value.
pub const MAX_LABEL_BYTES: usize = 1024;

/// Checks the limits on labels.
///
/// # Errors
/// [`Refusal::Limit`].
pub fn check_labels(labels: &Labels) -> Result<(), Refusal> {
    if labels.len() > MAX_LABELS {
        return Err(Refusal::Limit { resource: "labels of a node", limit: MAX_LABELS });
    }
    if labels.iter().any(|(key, value)| key.len() + value.len() > MAX_LABEL_BYTES) {
        return Err(Refusal::Limit { resource: "bytes of a label", limit: MAX_LABEL_BYTES });
    }
    Ok(())
}

/// The labels of a host that are within the limits. Older versions accepted any.
#[must_use]
pub fn within_limits(labels: &Labels) -> Labels {
    let short = labels.iter().filter(|(key, value)| key.len() + value.len() <= MAX_LABEL_BYTES);
    short.take(MAX_LABELS).map(|(key, value)| (key.clone(), value.clone())).collect()
}

impl State {
    /// Whether this service ignores workers' self-assigned labels: it uses secrets, or a service that does has affinity to it.
    #[must_use]
    pub fn guards_secrets(&self, spec: &ServiceSpec) -> bool {
        if !self.has_rules(Rules::V0_1B) || spec.placement.require.is_empty() || self.secrets.is_empty() {
            return false;
        }
        let has_secrets = |spec: &ServiceSpec| spec.secrets().chain(spec.registry_secrets()).next().is_some();
        let mut services = self.services.values();
        has_secrets(spec)
            || services.any(|s| s.spec.placement.with.contains(&spec.name) && has_secrets(&s.spec))
    }

    /// Converts the self-assigned labels on which services with secrets have relied into operator labels, so that no instance has
    /// to move. Returns the nodes and their converted labels.
    pub(super) fn vouch_for_labels(&mut self) -> Vec<(NodeId, String, String)> {
        let mut vouched = Vec::new();
        for service in self.services.values().filter(|service| self.guards_secrets(&service.spec)) {
            let required = service.spec.placement.require.iter();
            for (required, node) in required.flat_map(|r| self.nodes.values().map(move |node| (r, node))) {
                let all = node.all_labels();
                if required.holds(node.name.as_str(), &all) && !satisfies(node, &all, true, required) {
                    let value = all.get(&required.label).cloned().unwrap_or_default();
                    vouched.push((node.id, required.label.clone(), value));
                }
            }
        }
        for (node, label, value) in &vouched {
            if let Some(node) = self.nodes.get_mut(node) {
                node.labels.entry(label.clone()).or_insert_with(|| value.clone());
            }
        }
        vouched
    }
}

/// Whether a node, with all its labels, meets a requirement. If `is_guarded` (see [`State::guards_secrets`]), a worker's
/// self-assigned labels can exclude the service but cannot attract it.
#[must_use]
pub fn satisfies(node: &Node, all: &Labels, is_guarded: bool, required: &Requirement) -> bool {
    let name = node.name.as_str();
    let is_warned = is_guarded && node.role == Role::Worker;
    required.holds(name, all) && (!is_warned || is_confirmed(node, required))
}

/// Whether a node's role and labels satisfy a service's spec.
#[must_use]
pub fn suits(node: &Node, all: &Labels, is_guarded: bool, spec: &ServiceSpec) -> bool {
    let mut required = spec.placement.require.iter();
    node.role != Role::Witness && required.all(|r| satisfies(node, all, is_guarded, r))
}

/// Whether the operators' labels also meet the requirement. A host could meet a condition that holds for a missing label by
/// dropping that label, so an operator must have set it.
fn is_confirmed(node: &Node, required: &Requirement) -> bool {
    let is_theirs = required.label == NODE_LABEL || node.labels.contains_key(&required.label);
    match required.test {
        Test::In(_) | Test::NotIn(_) | Test::Has => {
            is_theirs && required.holds(node.name.as_str(), &node.labels)
        }
        Test::HasNot => true,
    }
}
