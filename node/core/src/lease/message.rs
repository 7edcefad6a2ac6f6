//! The messages between guards and voters (R1, R2, R4). The wire crate defines their encoding and MAC.
//!
//! ```text
//! guard ── Heartbeat ──▶ voter        every h, to each address of every known voter, under E's key
//! guard ◀── Answer ───── voter        Ack, or Closed once E is closed in the voter's applied state
//! guard ── Probe ──────▶ voter        instead of heartbeats during a suspension; answered by ProbeReply or Closed
//! guard ── Fenced ─────▶ voter        after a lapse, when nothing exclusive is left; every h until Closed
//! ```

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::membership::{MAX_VOTERS, Membership};
use super::terms::{AckTerms, LeaseReport};
use crate::id::{BootId, ClusterId, Incarnation, MembershipId, NodeId, Revision, SessionId};

/// The largest number of addresses of a voter in a list (R1).
pub const MAX_ADDRESSES: usize = 4;
/// The largest number of voters in a list: both voter sets of a joint membership.
pub const MAX_LISTED: usize = 2 * MAX_VOTERS;

/// The cluster and the session to which a datagram belongs. A datagram that names a different one is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SessionIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its incarnation. A datagram of another incarnation is dropped (R17).
    pub incarnation: Incarnation,
    /// The node whose guard holds the session.
    pub node: NodeId,
    /// The session E.
    pub session: SessionId,
}

/// The version of a voter list, ordered by membership and then by address revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ListVersion {
    /// The membership that the list describes.
    pub membership: MembershipId,
    /// The revision at which an address of one of its voters last changed.
    pub addresses: Revision,
}

/// A voter and its heartbeat addresses.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VoterAddresses {
    /// The voter.
    pub node: NodeId,
    /// At most [`MAX_ADDRESSES`], none of them link-local.
    pub addresses: Vec<SocketAddr>,
}

/// An applied membership with its voters' addresses. The ID and the contents are always sent together (R3).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VoterList {
    /// The membership.
    pub membership: Membership,
    /// The revision at which an address of one of these voters last changed.
    pub addresses_revision: Revision,
    /// The addresses of each voter in the membership, sorted by node.
    pub voters: Vec<VoterAddresses>,
}

impl VoterList {
    /// Returns the list's version.
    #[must_use]
    pub fn version(&self) -> ListVersion {
        ListVersion { membership: self.membership.id, addresses: self.addresses_revision }
    }

    /// Whether the list is within all limits, is sorted, and has exactly one entry for each voter of its membership.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        let ascending = self.voters.windows(2).all(|pair| pair[0].node < pair[1].node);
        let listed = |voter: &VoterAddresses| {
            voter.addresses.len() <= MAX_ADDRESSES && self.membership.contains(voter.node)
        };
        self.membership.is_well_formed()
            && ascending
            && self.voters.iter().all(listed)
            && self.voters.len() == self.membership.voters().len()
    }
}

/// R1: the guard's heartbeat, which requests an ack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The sender's session.
    pub tenure: SessionIdentity,
    /// The sequence number: starts at 1 and increases with each heartbeat. The copies sent to all addresses share one number.
    pub seq: u64,
    /// The version of the guard's voter list. A voter with a newer list includes it in the ack.
    pub list: ListVersion,
    /// Whether the host's agent is connected to the guard.
    pub agent_present: bool,
    /// R15. `None` from a guard that does not support epochs.
    pub lease: Option<LeaseReport>,
}

/// R29: a suspended guard asks whether a heartbeat would be acked. Neither a probe nor its reply renews anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Probe {
    /// The sender's session.
    pub tenure: SessionIdentity,
    /// The sequence number, from the same counter as those of heartbeats.
    pub seq: u64,
    /// The version of the guard's voter list.
    pub list: ListVersion,
}

/// R29: the voter would have acked a heartbeat in place of the probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProbeReply {
    /// The session that was probed.
    pub tenure: SessionIdentity,
    /// The responding voter.
    pub voter: NodeId,
    /// The sequence number of the probe.
    pub seq: u64,
}

/// R4: nothing exclusive of this session remains on the host. Only the guard that held the session can send this, because it
/// requires the session key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fenced {
    /// The sender's session.
    pub tenure: SessionIdentity,
}

/// R2: a voter acknowledges a heartbeat, and measures the session's age from its first receipt.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ack {
    /// The session that was acked.
    pub tenure: SessionIdentity,
    /// The acknowledging voter. Acks count per voter, never per address.
    pub voter: NodeId,
    /// The voter's boot.
    pub boot: BootId,
    /// The sequence number of the acknowledged heartbeat.
    pub seq: u64,
    /// The voter's applied membership C and the version of its list.
    pub list_version: ListVersion,
    /// The list itself, when the heartbeat named an older one.
    pub list: Option<Arc<VoterList>>,
    /// The controller requests a graceful stop of this session (LEASES.md, 'Agent gone').
    pub release: bool,
    /// R15. `None` stands for epoch 0 and the TTL with which the session was opened.
    pub terms: Option<AckTerms>,
}

/// R2: the session is permanently closed in this voter's applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Closed {
    /// The session that is closed.
    pub tenure: SessionIdentity,
    /// The responding voter.
    pub voter: NodeId,
}

/// A voter's response to a guard.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Answer {
    /// The heartbeat is acknowledged.
    Ack(Ack),
    /// The session is closed.
    Closed(Closed),
    /// The response to a probe.
    ProbeReply(ProbeReply),
}
