//! Revisions at which scheduler inputs last changed. A plan is applied to a later state than it was computed from; its steps
//! for services and nodes that changed in between are skipped ([`crate::state::apply`], `late`).
//!
//! Changes are found by comparing the tables before and after an entry, so no command can forget to record one.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::State;
use super::node::Node;
use super::service::Service;
use super::session::Session;
use super::slot::Slot;
use crate::id::{NodeId, Revision, ServiceName, SessionId, SlotId};
use crate::scheduler::carriers;
use crate::state::rules::Rules;

/// Recorded from feature level 7 on. Only revisions that change [`State::topology`] count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ModifiedRevisions {
    /// The last revision that may have modified everything. Objects not listed below have not changed since.
    pub all: Revision,
    /// The last change to each service's spec or instances.
    pub services: OrdMap<ServiceName, Revision>,
    /// The last change to each node, its session, or the instances on it or moving to it.
    pub nodes: OrdMap<NodeId, Revision>,
}

/// The scheduler's input tables before an entry. They share their structure with the state's.
pub(super) struct Tables {
    nodes: OrdMap<NodeId, Node>,
    sessions: OrdMap<SessionId, Session>,
    services: OrdMap<ServiceName, Arc<Service>>,
    slots: OrdMap<SlotId, Slot>,
}

impl State {
    /// Whether a service exists and has not changed after this revision.
    pub(super) fn spares_service(&self, service: &ServiceName, since: Revision) -> bool {
        let last = self.modified_revision.services.get(service).copied().unwrap_or_default();
        self.services.contains_key(service) && last.max(self.modified_revision.all) <= since
    }

    /// Whether a node exists and has not changed after this revision.
    pub(super) fn spares_node(&self, node: NodeId, since: Revision) -> bool {
        let last = self.modified_revision.nodes.get(&node).copied().unwrap_or_default();
        self.nodes.contains_key(&node) && last.max(self.modified_revision.all) <= since
    }

    /// `None` while the feature level does not track modifications.
    pub(super) fn tables(&self) -> Option<Tables> {
        self.has_rules(Rules::V0_1B).then(|| Tables {
            nodes: self.nodes.clone(),
            sessions: self.sessions.clone(),
            services: self.services.clone(),
            slots: self.slots.clone(),
        })
    }

    /// Records the services and nodes that the current entry modified.
    pub(super) fn mark_modified(&mut self, before: Option<&Tables>) {
        let mut services = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        if let Some(before) = before {
            nodes.extend(before.nodes.diff(&self.nodes).map(|change| *sides(&change).0));
            for change in before.sessions.diff(&self.sessions) {
                nodes.extend(sides(&change).1.into_iter().flatten().map(|session| session.node));
            }
            for change in before.services.diff(&self.services) {
                let name = sides(&change).0;
                // Its resources and anti-affinities affect other services on its nodes.
                nodes.extend(self.slots_of(name).flat_map(|(_, slot)| carriers(slot)));
                services.insert(name.clone());
            }
            for change in before.slots.diff(&self.slots) {
                let (id, slots) = sides(&change);
                nodes.extend(slots.into_iter().flatten().flat_map(carriers));
                services.insert(id.service.clone());
            }
        }
        if services.is_empty() && nodes.is_empty() {
            return self.mark_all_modified();
        }
        let at = self.revision;
        for service in services {
            if self.services.contains_key(&service) {
                self.modified_revision.services.insert(service, at);
            } else {
                self.modified_revision.services.remove(&service);
            }
        }
        for node in nodes {
            if self.nodes.contains_key(&node) {
                self.modified_revision.nodes.insert(node, at);
            } else {
                self.modified_revision.nodes.remove(&node);
            }
        }
    }

    /// Records that the current entry changed something else, such as the voters or the feature level.
    pub(super) fn mark_all_modified(&mut self) {
        if self.has_rules(Rules::V0_1B) {
            self.modified_revision = ModifiedRevisions { all: self.revision, ..ModifiedRevisions::default() };
        }
    }
}

/// The key of a change, with its old and new values.
fn sides<'a, K, V>(change: &DiffItem<'a, 'a, K, V>) -> (&'a K, [Option<&'a V>; 2]) {
    match *change {
        DiffItem::Add(key, new) => (key, [None, Some(new)]),
        DiffItem::Update { old: (_, old), new: (key, new) } => (key, [Some(old), Some(new)]),
        DiffItem::Remove(key, old) => (key, [Some(old), None]),
    }
}
