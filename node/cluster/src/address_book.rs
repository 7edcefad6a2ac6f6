//! The addresses of the other agents: those in the current replicated state, and those discovered since.
//!
//! Every connection attempt looks up its address here, so a host's new address is used as soon as any source has
//! reported it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use muster_core::id::NodeId;
use muster_core::state::State;
use muster_core::time::Timing;
use tokio::sync::watch;

/// The addresses of the other agents. Cheap to clone; all clones share their contents.
#[derive(Clone)]
pub struct AddressBook {
    state: watch::Receiver<Arc<State>>,
    found: Arc<Mutex<BTreeMap<NodeId, Found>>>,
}

/// The discovered addresses of an agent, which differ from those in the state.
struct Found {
    addresses: Vec<String>,
    /// The addresses in the state at the time of discovery. Once they change, the state takes precedence again.
    instead_of: Vec<String>,
}

impl From<watch::Receiver<Arc<State>>> for AddressBook {
    fn from(state: watch::Receiver<Arc<State>>) -> Self {
        Self { state, found: Arc::default() }
    }
}

impl AddressBook {
    /// The addresses of a node, each HOST:PORT, in the order in which to try them; empty for an unknown node.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Vec<String> {
        let advertised_addresses = self.advertised_addresses(node);
        let found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(found) = found.get(&node).filter(|found| found.instead_of == advertised_addresses) else {
            return advertised_addresses;
        };
        let others = advertised_addresses.iter().filter(|address| !found.addresses.contains(address));
        found.addresses.iter().chain(others).cloned().collect()
    }

    /// Records addresses at which the node responded, or that another member has reported for it.
    pub fn found(&self, node: NodeId, addresses: &[String]) {
        let instead_of = self.advertised_addresses(node);
        let mut found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        if addresses.iter().all(|address| instead_of.contains(address)) {
            found.remove(&node);
            return;
        }
        let new = Found { addresses: addresses.to_vec(), instead_of };
        if found.get(&node).is_none_or(|old| old.addresses != new.addresses) {
            tracing::info!(%node, ?addresses, "found another agent at a new address");
        }
        found.insert(node, new);
    }

    /// The cluster's timing. Until this node has received it, the profile with the longest timeouts is assumed.
    pub(crate) fn timing(&self) -> Timing {
        self.state.borrow().cluster.as_ref().map_or(Timing::WAN, |cluster| cluster.timing)
    }

    fn advertised_addresses(&self, node: NodeId) -> Vec<String> {
        self.state.borrow().nodes.get(&node).map(|n| n.description.addresses.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use muster_core::command::{Command, NodeDescription};
    use muster_core::time::Timestamp;

    use super::*;

    const ME: NodeId = NodeId(1);

    fn at(address: &str) -> NodeDescription {
        NodeDescription { addresses: vec![address.to_owned()], ..NodeDescription::default() }
    }

    #[test]
    fn discovered_address_is_preferred_until_the_advertised_one_changes() {
        let mut state = muster_fixtures::founded(Timestamp(0), at("10.0.0.1:1"));
        let (sender, states) = watch::channel(Arc::new(state.clone()));
        let address_book = AddressBook::from(states);
        assert_eq!(address_book.of(ME), ["10.0.0.1:1"]);
        assert_eq!(address_book.of(NodeId(9)), [""; 0]);
        address_book.found(ME, &["10.0.5.1:1".to_owned()]);
        assert_eq!(address_book.of(ME), ["10.0.5.1:1", "10.0.0.1:1"]);
        muster_fixtures::write(
            &mut state,
            Timestamp(0),
            Command::DescribeNode { node: ME, description: at("n1:1") },
        );
        sender.send_replace(Arc::new(state));
        assert_eq!(address_book.of(ME), ["n1:1"]);
        address_book.found(ME, &["n1:1".to_owned()]);
        assert_eq!(address_book.of(ME), ["n1:1"], "no address is named twice");
    }
}
