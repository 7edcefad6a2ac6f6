//! Assesses services whose data does not move with them.

use super::{Problem, kind};
use crate::command::Role;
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
    /// Whether a service may run only on the node that holds its data, so that it is not expected to fail over.
    #[must_use]
    pub fn is_pinned_to_data(&self, spec: &ServiceSpec) -> bool {
        LocalData::of(self, spec).is_some_and(|data| data.pinned_to.is_some())
    }
}
