//! Replicates the state to nodes outside Raft by a stream from a member: first a snapshot, then log entries.
//!
//! Raft does not notify a node of its own removal: the leader stops replicating to it with the very entry that removes
//! it, and the node may be down at that time. A member that receives nothing therefore asks the other members.
//!
//! The instances of a lost host may have to start on this node, so losing the source must not delay that news. If the
//! source falls silent or has no leader itself, this node switches to the next one well before a session can be closed
//! (LEASES.md, W). A node that finds no other source is not ready (`/readyz`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_core::id::{MembershipId, NodeId, Revision};
use muster_core::state::State;
use muster_core::time::Timing;
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_proto::v1::node_link_client::NodeLinkClient;
use muster_wire::StateReader;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use crate::address_book::AddressBook;
use crate::leader_view::LeaderView;
use crate::peers::{MAX_MESSAGE_BYTES, Peers};
use crate::raft::RaftHandle;
use crate::replica::NodeReplica;

/// A stream that is silent for the lease TTL divided by this number is considered dead.
const SILENCES_IN_TTL: u32 = 2;
/// The number of messages that the source sends in each TTL, so that two can be late before it counts as silent.
const KEEPALIVES_PER_TTL: u32 = 5;
/// The pause between two attempts to find a source.
const PAUSE: Duration = Duration::from_millis(50);
/// The pause after all sources have been tried without success: without a quorum there are no new entries.
const LONG_PAUSE: Duration = Duration::from_millis(500);
/// A Raft member that has received nothing for this long checks whether it is still a member.
const ASK_AFTER: Duration = Duration::from_secs(2);
/// The same interval while a leader is still replicating to this node, because that leader may have lost its majority.
const ASK_WITH_LEADER_AFTER: Duration = Duration::from_secs(30);
/// The timeout of a request to another agent.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum interval between two messages from the source.
#[must_use]
pub fn keepalive_interval(timing: &Timing) -> Duration {
    timing.ttl() / KEEPALIVES_PER_TTL
}

/// How long the source may be silent.
fn silence(state: &State) -> Duration {
    state.cluster.as_ref().map_or(Timing::LAN, |cluster| cluster.timing).ttl() / SILENCES_IN_TTL
}

/// Keeps a node's state up to date while the node is outside Raft.
pub struct Follower {
    /// This node.
    pub me: NodeId,
    /// This node's identity in requests.
    pub sender: v1::Sender,
    /// The other agents.
    pub peers: Peers,
    /// Records the discovered addresses of the other agents.
    pub address_book: AddressBook,
    /// The addresses to try until the state has members.
    pub seeds: Vec<String>,
    /// Addresses of other agents that the operator has supplied, because those in the state may be outdated.
    pub configured_peers: Vec<String>,
    /// Shows whether a leader replicates to this node.
    pub raft: RaftHandle,
    /// Records the leader that the followed agent names.
    pub leader_view: LeaderView,
    /// The replica to which entries are applied.
    pub replica: NodeReplica,
    /// The state that the replica publishes.
    pub state: watch::Receiver<Arc<State>>,
    /// Publishes whether this node follows a source that is in contact with the cluster.
    pub is_in_touch: watch::Sender<bool>,
}

impl Follower {
    /// Follows whenever this node is neither voter nor standby.
    pub async fn run(mut self, stop: CancellationToken) {
        // Spreads the nodes over different sources.
        let mut turn = usize::try_from(self.me.0).unwrap_or_default();
        let mut failed_attempts = 0;
        loop {
            let addresses =
                candidates(&self.state.borrow_and_update(), self.me, &self.seeds, &self.configured_peers);
            let address = addresses.get(turn % addresses.len().max(1));
            turn = turn.wrapping_add(1);
            let mut taken_out_at = MembershipId::default();
            if self.state.borrow().is_in_raft(self.me) {
                self.is_in_touch.send_replace(false);
                tokio::select! {
                    () = stop.cancelled() => return,
                    changed = self.state.changed() => if changed.is_err() { return } else { continue },
                    () = wait_for_silence(&self.raft) => {}
                }
                let Some(address) = address else { continue };
                let Some(view) = raft_view(&self.peers, address).await else { continue };
                self.learn(address, &view);
                let Some(later) = removing_membership(&self.state.borrow(), self.me, &view) else { continue };
                tracing::info!(membership = %later, "this node was removed from Raft; it now follows the log without being a member");
                taken_out_at = later;
            }
            if let Some(address) = address.filter(|address| self.peers.is_resolved(address)) {
                tokio::select! {
                    () = stop.cancelled() => return,
                    ended = self.follow_one(address, taken_out_at) => {
                        tracing::debug!(address, why = ended.why, "stopped following the log");
                        failed_attempts = if ended.had_contact { 0 } else { failed_attempts + 1 };
                        // A node that switches sources has lost contact only if the next source is silent too.
                        self.is_in_touch.send_replace(ended.had_contact);
                    }
                }
            }
            let pause = if failed_attempts < addresses.len() { PAUSE } else { LONG_PAUSE };
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Records the address of the agent that responded, and the other members' addresses, which it may know better than this
    /// node.
    fn learn(&self, address: &str, view: &v1::RaftView) {
        let state = self.state.borrow().clone();
        if let Some(node) = state.node_named(&view.node).filter(|node| node.id != self.me) {
            self.address_book.found(node.id, &[address.to_owned()]);
        }

        if view.membership_id > state.membership.id.0 {
            let others =
                view.members.iter().filter(|member| member.id != self.me.0 && member.name != view.node);
            for member in others {
                self.address_book.found(NodeId(member.id), &member.addresses);
            }
        }
    }

    /// Follows one agent until the stream ends, or until a membership no older than `since` includes this node. Returns the
    /// reason.
    async fn follow_one(&mut self, address: &str, since: MembershipId) -> Ended {
        let Self { me, sender, peers, leader_view, replica, is_in_touch, .. } = self;
        let mut had_contact = false;
        let listen = async {
            let channel = peers.dial(address).map_err(|error| error.to_string())?;
            let mut link: NodeLinkClient<Channel> =
                NodeLinkClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
            let after_revision = replica.state().revision.0;
            let request = v1::FollowRequest { sender: Some(sender.clone()), after_revision };
            let asked = tokio::time::timeout(silence(replica.state()), link.follow(request)).await;
            let answer = asked.map_err(|_| "no response".to_owned())?;
            let mut stream = answer.map_err(|status| status.message().to_owned())?.into_inner();
            let mut reader = StateReader::new();
            loop {
                let received = tokio::time::timeout(silence(replica.state()), stream.message()).await;
                let received = received.map_err(|_| "the stream timed out".to_owned())?;
                let item = received.map_err(|status| status.message().to_owned())?;
                let item = item.ok_or_else(|| "the stream was closed".to_owned())?;
                if matches!(item.item, Some(v1::follow_item::Item::Alive(_))) && !had_contact {
                    had_contact = true;
                    is_in_touch.send_replace(true);
                }
                // Before the entry is published, because it may cause a call to a new leader.
                leader_view.set_hint(item.leader.map(NodeId));
                take(item, &mut reader, replica)?;
                if replica.state().is_in_raft(*me) && replica.state().membership.id >= since {
                    return Ok::<(), String>(());
                }
            }
        };
        let why = listen.await.err().unwrap_or_else(|| "this node is now a Raft member".to_owned());
        leader_view.set_hint(None);
        Ended { why, had_contact }
    }
}

/// Waits until this node has received nothing for long enough to check whether it is still in Raft.
async fn wait_for_silence(raft: &RaftHandle) {
    let periodic_check = tokio::time::sleep(ASK_WITH_LEADER_AFTER);
    let is_left = async {
        tokio::time::sleep(ASK_AFTER).await;
        while raft.status().leader.is_some() {
            tokio::time::sleep(ASK_AFTER).await;
        }
    };
    tokio::select! {
        () = periodic_check => {}
        () = is_left => {}
    }
}

/// The result of following one source.
struct Ended {
    why: String,
    /// Whether the source was in contact with the cluster.
    had_contact: bool,
}

/// Another node's view of the Raft membership; `None` if it did not respond.
async fn raft_view(peers: &Peers, address: &str) -> Option<v1::RaftView> {
    let mut cluster = ClusterClient::new(peers.dial(address).ok()?);
    let asked = cluster.get_raft(v1::GetRaftRequest { stale: true });
    Some(tokio::time::timeout(ASK_TIMEOUT, asked).await.ok()?.ok()?.into_inner())
}

/// The later membership, without this node, that another node knows of.
fn removing_membership(state: &State, me: NodeId, view: &v1::RaftView) -> Option<MembershipId> {
    let is_later = view.membership_id > state.membership.id.0;
    let is_member = view.members.iter().any(|member| member.id == me.0);
    (is_later && !is_member).then_some(MembershipId(view.membership_id))
}

fn candidates(state: &State, me: NodeId, seeds: &[String], configured_peers: &[String]) -> Vec<String> {
    let members = state.members_besides(me).into_iter();
    let mut all: Vec<String> = members
        .filter_map(|id| state.nodes.get(&id))
        .flat_map(|n| n.description.addresses.iter().cloned())
        .collect();
    if all.is_empty() {
        all.extend_from_slice(seeds);
    }
    let new: Vec<String> =
        configured_peers.iter().filter(|address| !all.contains(address)).cloned().collect();
    all.extend(new);
    all
}

fn take(item: v1::FollowItem, reader: &mut StateReader, replica: &mut NodeReplica) -> Result<(), String> {
    match item.item {
        Some(v1::follow_item::Item::Record(record)) => reader.push(record).map_err(|e| e.to_string()),
        Some(v1::follow_item::Item::SnapshotEnd(_)) => {
            let state = std::mem::replace(reader, StateReader::new()).finish().map_err(|e| e.to_string())?;
            replica.replace(state);
            Ok(())
        }
        Some(v1::follow_item::Item::Entry(entry)) => apply(entry, replica),
        Some(v1::follow_item::Item::Alive(_)) | None => Ok(()),
    }
}

fn apply(entry: v1::FollowEntry, replica: &mut NodeReplica) -> Result<(), String> {
    let expected = replica.state().revision.0 + 1;
    if entry.revision < expected {
        return Ok(());
    }
    if entry.revision > expected {
        return Err(format!("entry {} came after {}", entry.revision, Revision(expected - 1)));
    }
    match entry.content {
        Some(v1::follow_entry::Content::Proposal(bytes)) => {
            if let Err(unknown) = replica.apply_encoded(entry.revision, &bytes) {
                // As on Raft members, an entry that cannot be applied is never skipped.
                tracing::error!(revision = entry.revision, error = %unknown, "the agent is stopping");
                std::process::exit(1);
            }
        }
        Some(v1::follow_entry::Content::Membership(members)) => {
            let set = |s: &v1::VoterSet| s.nodes.iter().map(|n| NodeId(*n)).collect::<BTreeSet<_>>();
            let standbys = members.standbys.iter().map(|n| NodeId(*n)).collect();
            replica.apply_members(entry.revision, members.configs.iter().map(set).collect(), standbys);
        }
        Some(v1::follow_entry::Content::Blank(_)) | None => replica.apply_empty(entry.revision),
    }
    replica.publish_state();
    Ok(())
}

#[cfg(test)]
mod tests {
    use muster_core::lease::membership::Membership;

    use super::*;

    #[test]
    fn only_a_later_membership_without_the_node_removes_it() {
        let membership = Membership::uniform(MembershipId(20), [1, 2, 3].map(NodeId));
        let state = State { membership, ..State::default() };
        let view = |membership_id, members: &[u64]| v1::RaftView {
            membership_id,
            members: members.iter().map(|id| v1::RaftMemberView { id: *id, ..Default::default() }).collect(),
            ..Default::default()
        };
        let asked =
            |membership_id, members| removing_membership(&state, NodeId(3), &view(membership_id, members));
        assert_eq!(asked(30, &[1, 2, 4]), Some(MembershipId(30)));
        assert_eq!(asked(30, &[1, 2, 3, 4]), None, "it is a standby");
        assert_eq!(asked(20, &[1, 2]), None, "the other one does not know more");
        assert_eq!(asked(10, &[1]), None, "the other one lags behind");
    }
}
