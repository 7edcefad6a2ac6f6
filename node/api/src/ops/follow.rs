//! Streams the replicated state to nodes outside Raft: a snapshot if necessary, then entries as they are applied.
//! Session keys and CA keys never leave the members of Raft.

use std::time::Duration;

use muster_core::id::{NodeId, Revision};
use muster_core::state::State;
use muster_core::time::Timing;
use muster_proto::v1;
use muster_proto::v1::follow_entry::Content;
use muster_proto::v1::follow_item::Item;
use muster_wire::SessionKeys;

use super::{CallContext, OpError, OpResult, Operations, ResponseSender, ResponseStream};
use muster_base::clock;
use muster_cluster::follow;
use muster_cluster::raft::RaftHandle;
use muster_cluster::replica::Published;

/// The number of items buffered for a slow follower. The replica keeps the entries that follow them.
const ITEMS_AHEAD: usize = 256;

/// The follower has gone, or can't be served.
struct Closed;

impl Operations {
    /// Streams the replicated state to a node outside Raft.
    pub(crate) fn follow(
        &self,
        context: &CallContext,
        request: v1::FollowRequest,
    ) -> OpResult<ResponseStream<v1::FollowItem>> {
        self.check_sender(context, request.sender.as_ref())?;
        let node = NodeId(request.sender.unwrap_or_default().node);
        let after = Revision(request.after_revision);
        let permit = self.follower_permit()?;
        let following = self.handles.followers.begin(node);
        let published = self.handles.published.clone();
        let raft = self.handles.raft.clone();
        Ok(self.stream(permit, ITEMS_AHEAD, |out| async move {
            let _following = following;
            let _ended = Feed { published, raft, last_sent: after, out }.run().await;
        }))
    }
}

struct Feed {
    published: Published,
    raft: RaftHandle,
    last_sent: Revision,
    out: ResponseSender<v1::FollowItem>,
}

impl Feed {
    async fn run(mut self) -> Result<(), Closed> {
        let mut states = self.published.state.clone();
        let mut keepalive_at = clock::monotonic() + self.keepalive_interval();
        loop {
            let newest = states.borrow_and_update().revision;
            self.send_up_to(newest).await?;
            if clock::monotonic() >= keepalive_at {
                // A node that is cut off receives no new entries, so its followers should switch to another source. An election
                // does not count, because they might switch to the very host whose failure caused it.
                if self.raft.status().leader.is_none() && !self.raft.has_leader_contact() {
                    let why = OpError::Interrupted("the followed agent has no contact with a leader");
                    return self.out.send(Err(why)).await.map_err(|_| Closed);
                }
                // Also sent between entries, because only this shows that they do not come from a node that is cut off.
                self.send(Item::Alive(newest.0)).await?;
                keepalive_at = clock::monotonic() + self.keepalive_interval();
            }
            if let Ok(Err(_)) = tokio::time::timeout_at(keepalive_at, states.changed()).await {
                return Ok(());
            }
        }
    }

    /// The maximum interval between two messages to a follower.
    fn keepalive_interval(&self) -> Duration {
        let state = self.published.state.borrow();
        follow::keepalive_interval(&state.cluster.as_ref().map_or(Timing::LAN, |cluster| cluster.timing))
    }

    /// Returns once `newest` has been sent, although there may be newer entries by then. The published state is then never older
    /// than the entries that were sent, and keepalives are still sent in between.
    async fn send_up_to(&mut self, newest: Revision) -> Result<(), Closed> {
        while self.last_sent < newest {
            let last_sent = Some(self.last_sent).filter(|last_sent| *last_sent > Revision(0));
            let Some(entries) = last_sent.and_then(|last_sent| self.published.entries.after(last_sent))
            else {
                return self.send_snapshot().await;
            };
            if entries.is_empty() {
                return Ok(());
            }
            for entry in entries {
                self.send_entry(entry).await?;
            }
        }
        Ok(())
    }

    async fn send_entry(&mut self, mut entry: v1::FollowEntry) -> Result<(), Closed> {
        self.last_sent = Revision(entry.revision);
        if let Some(Content::Proposal(proposal)) = &mut entry.content
            && muster_wire::carries_secret(proposal)
        {
            *proposal = muster_wire::redact_proposal(proposal);
        }
        self.send(Item::Entry(entry)).await
    }

    async fn send_snapshot(&mut self) -> Result<(), Closed> {
        let state = self.published.state.borrow().clone();
        if state.cluster.is_none() {
            return Ok(());
        }
        for record in records(&state) {
            self.send(Item::Record(record)).await?;
        }
        self.send(Item::SnapshotEnd(true)).await?;
        self.last_sent = state.revision;
        Ok(())
    }

    async fn send(&self, item: Item) -> Result<(), Closed> {
        let item = v1::FollowItem { item: Some(item), leader: self.raft.leader() };
        self.out.send(Ok(item)).await.map_err(|_| Closed)
    }
}

/// The state as records, without the keys of sessions and CAs.
fn records(state: &State) -> Vec<v1::StateRecord> {
    let mut records = Vec::new();
    let written: Result<(), std::convert::Infallible> =
        muster_wire::write_state(state, SessionKeys::Redact, |record| {
            records.push(record);
            Ok(())
        });
    match written {
        Ok(()) => records,
    }
}
