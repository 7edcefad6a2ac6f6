//! The interface between Raft and the replicated application.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::types::{Membership, Peer, Reply, StoredMembership, position};
use muster_storage::Position;
use muster_storage::snapshot::{RecordReader, RecordWriter, SnapshotError};

/// A command that this agent cannot apply, most likely because a later version wrote it. The agent stops, because skipping the
/// command would make this node's state diverge from the others'.
#[derive(Debug, thiserror::Error)]
#[error("{detail}")]
pub struct FatalApply {
    /// The cause and the remedy.
    pub detail: String,
}

/// The membership that is in force at some point of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipView {
    /// The position of its entry; `None` while the node belongs to no cluster.
    pub at: Option<Position>,
    /// The voters: one set, or two during a joint change, when both must agree.
    pub configs: Vec<BTreeSet<u64>>,
    /// All members, learners included.
    pub peers: BTreeMap<u64, Peer>,
}

impl MembershipView {
    pub(super) fn of(stored: &StoredMembership) -> Self {
        Self::new(stored.log_id().as_ref().map(position), stored.membership())
    }

    pub(super) fn new(at: Option<Position>, membership: &Membership) -> Self {
        Self {
            at,
            configs: membership.get_joint_config().clone(),
            peers: membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect(),
        }
    }
}

/// The replicated application. All calls come one after the other, in the order of the log.
pub trait Replica: Send + Sync + 'static {
    /// Applies a command. A rejected command yields a reply; an error terminates the agent.
    ///
    /// # Errors
    /// [`FatalApply`] when the command cannot be decoded.
    fn apply(&mut self, at: Position, payload: Bytes) -> Result<Option<Reply>, FatalApply>;

    /// Whether the commands since the previous call should be followed by a snapshot.
    fn take_snapshot_request(&mut self) -> bool {
        false
    }

    /// A membership has been committed and is in force from here on.
    fn apply_membership(&mut self, membership: &MembershipView);

    /// A new leader has begun its term.
    fn apply_blank(&mut self, at: Position);

    /// Called after a batch has been applied, and before its proposers get their replies, so that they see their own writes in
    /// the published state.
    fn publish(&mut self);

    /// A view of the state that later calls don't change. Called between applies, so it must be cheap.
    fn freeze(&self) -> Box<dyn Frozen>;

    /// Replaces the whole state by that of a snapshot taken at `at`, and publishes it. Called on a thread that may block. After
    /// an error the state is unspecified, and the agent exits.
    ///
    /// # Errors
    /// [`SnapshotError::Record`] when a record cannot be decoded, or the reader's own error.
    fn install(
        &mut self,
        at: Position,
        membership: &MembershipView,
        records: &mut RecordReader,
    ) -> Result<(), SnapshotError>;
}

/// A frozen state that can be serialised.
pub trait Frozen: Send + Sync {
    /// Writes the records of a snapshot. Called on a thread that may block.
    ///
    /// # Errors
    /// The writer's error, or [`SnapshotError::Record`].
    fn write(self: Box<Self>, records: &mut RecordWriter) -> Result<(), SnapshotError>;
}
