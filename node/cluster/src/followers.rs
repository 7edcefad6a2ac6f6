//! Tracks which nodes outside Raft follow the log from this node. The leader requests this list from each voter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use muster_core::id::NodeId;

/// The nodes that follow this node, each with its number of streams; cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Followers(Arc<Mutex<BTreeMap<NodeId, usize>>>);

/// Counts a stream until it is dropped.
#[derive(Debug)]
pub struct Following {
    all: Followers,
    node: NodeId,
}

impl Followers {
    /// Registers a stream for `node`.
    #[must_use]
    pub fn begin(&self, node: NodeId) -> Following {
        self.change(node, |streams| streams + 1);
        Following { all: self.clone(), node }
    }

    /// The current followers.
    #[must_use]
    pub fn now(&self) -> BTreeSet<NodeId> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).keys().copied().collect()
    }

    fn change(&self, node: NodeId, change: impl FnOnce(usize) -> usize) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match change(all.get(&node).copied().unwrap_or_default()) {
            0 => all.remove(&node),
            streams => all.insert(node, streams),
        };
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        self.all.change(self.node, |streams| streams.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_follows_until_its_last_stream_ends() {
        let (followers, node) = (Followers::default(), NodeId(7));
        let first = followers.begin(node);
        let second = followers.begin(node);
        drop(first);
        assert_eq!(followers.now(), [node].into());
        drop(second);
        assert_eq!(followers.now(), [].into());
    }
}
