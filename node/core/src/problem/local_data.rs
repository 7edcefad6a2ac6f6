//! Assesses services whose data does not move with them.

use std::collections::BTreeSet;

use super::{Problem, kind};
use crate::command::Role;
use crate::id::ServiceName;
use crate::spec::selector::{NODE_LABEL, Requirement};
use crate::spec::{Labels, Mode, ServiceSpec};
use crate::state::State;
use crate::state::node::Node;

/// A service with data on its host.
#[derive(Clone, Copy, Debug)]
pub struct LocalData<'a> {
    spec: &'a ServiceSpec,
    /// The first volume or mount that holds such data; `None` if the service has `pinned = true`.
    name: Option<&'a str>,
    /// The only node on which the service may run, if there is only one.
    pub pinned_to: Option<&'a Node>,
}

impl<'a> LocalData<'a> {
    /// Returns `None` if the service has no local data, or no node satisfies its constraints. Several pinned instances
    /// neither move nor depend on one host.
    #[must_use]
    pub fn of(state: &'a State, spec: &'a ServiceSpec) -> Option<Self> {
        if spec.pinned {
            if spec.mode != (Mode::Replicated { count: 1 }) {
                return None;
            }
            let pinning = state.pinning(&spec.name)?;
            let node = state.nodes.get(&pinning.node_of(0)?)?;
            return Some(Self { spec, name: None, pinned_to: Some(node) });
        }
        // The first start binds it, which has a problem of its own.
        if !state.is_upgrading() {
            return None;
        }
        let name = Some(spec.local_data().next()?);
        let partners = spec.placement.with.iter().filter_map(|name| state.services.get(name));
        let required = partners.flat_map(|it| &it.spec.placement.require).chain(&spec.placement.require);
        // Most such services name their node, and then the labels of the other nodes are not needed.
        let (by_name, by_label): (Vec<_>, Vec<_>) = required.partition(|it| it.label == NODE_LABEL);
        // Lost and cordoned nodes count, because they return.
        let mut eligible = state.nodes.values().filter(|node| {
            let holds = |all: &[&Requirement], labels: Labels| {
                all.iter().all(|it| it.holds(node.name.as_str(), &labels))
            };
            node.role != Role::Witness
                && holds(&by_name, Labels::new())
                && holds(&by_label, node.all_labels())
        });
        let first = eligible.next()?;
        Some(Self { spec, name, pinned_to: eligible.next().is_none().then_some(first) })
    }

    /// Describes it. The problem is advisory if the service is pinned.
    #[must_use]
    pub fn problem(&self, state: &State) -> Problem {
        let service = &self.spec.name;
        let data = self.name.unwrap_or_default();
        let message = if self.spec.pinned
            && let Some(node) = self.pinned_to
        {
            format!(
                "the only instance of service {service} is pinned to {0}, and is down while {0} is; raise its count if the \
                 program replicates its data",
                node.name
            )
        } else if let Some(node) = self.pinned_to {
            format!(
                "service {service} is pinned to {0} with its data in '{data}', and is down while {0} is; for a failover, \
                 move the data to a replicated volume or shared storage",
                node.name
            )
        } else {
            format!(
                "service {service} could move to another host and start without its data in '{data}'; in \
                 [service.placement], add require = [\"node == {}\"], or portable_data = [\"{data}\"] if the data is shared \
                 or may stay behind",
                state
                    .slots_of(service)
                    .find_map(|(_, slot)| slot.current())
                    .map_or_else(|| "NAME".to_owned(), |p| state.name_of(p.node))
            )
        };
        Problem::new(kind::LOCAL_DATA, message).of(service)
    }
}

impl State {
    /// Whether a service may run only on the nodes that hold its data, so that it is not expected to fail over.
    #[must_use]
    pub fn is_pinned_to_data(&self, spec: &ServiceSpec) -> bool {
        !self.homes_of(&spec.name).is_empty()
            || LocalData::of(self, spec).is_some_and(|data| data.pinned_to.is_some())
    }

    /// The advice for a service whose instances are bound by their local data.
    #[must_use]
    pub fn binding_problem(&self, spec: &ServiceSpec) -> Option<Problem> {
        let service = &spec.name;
        let nodes: BTreeSet<String> =
            self.homes_of(service).iter().filter_map(|(_, home)| Some(self.name_of(home.node()?))).collect();
        let data = self.describe_local_data(spec);
        if nodes.is_empty() || data.is_empty() {
            return None;
        }
        let message = format!(
            "service {service} is bound to {} by its data in {data}, and does not fail over; {}",
            Vec::from_iter(nodes).join(", "),
            self.unbinding_remedy(spec)
        );
        Some(Problem::new(kind::LOCAL_DATA, message).of(service))
    }

    /// Says where a service's data stays after its removal, and how to delete it. Volumes have a message of their own.
    #[must_use]
    pub fn describe_kept_data(&self, service: &ServiceName) -> Option<String> {
        let kept = self.kept_data(service)?;
        let nodes: Vec<String> =
            kept.nodes.iter().filter_map(|node| Some(self.node_name(*node)?.to_string())).collect();
        let place = if nodes.is_empty() { "hosts that have left".to_owned() } else { nodes.join(", ") };
        Some(format!(
            "the data of {service} is kept on {place}: {}; the same file finds it again, and 'musterctl service delete-data \
             {service}' deletes it",
            kept.parts.join(", ")
        ))
    }

    /// The advice for the data of removed services, and for data that hosts have yet to delete.
    #[must_use]
    pub fn unused_data_problems(&self) -> Vec<Problem> {
        let mut found = Vec::new();
        for service in self.removed_services() {
            found.extend(
                self.describe_kept_data(service)
                    .map(|message| Problem::new(kind::DATA_UNUSED, message).of(service)),
            );
        }
        for ((service, _), deletion) in &self.data.deletions {
            let nodes: Vec<String> = deletion.nodes.iter().map(|node| self.name_of(*node)).collect();
            let message = format!(
                "the data of the removed service {service} is not deleted yet on {}; if that lasts, start those hosts, or see the \
                 logs of their agents",
                nodes.join(", ")
            );
            found.push(Problem::new(kind::DATA_DELETING, message).of(service));
        }
        found
    }
}
