//! Manages the control plane's membership: adds learners and changes voters one step at a time, and never while a
//! session is overdue (LEASES.md R7). A leader that is drained, is a witness or loses its vote transfers the leadership.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_core::control_plane::{
    Facts, MembershipChange, Obstacle, is_commit_too_slow, next_change, should_hand_over, successor,
};
use muster_core::id::NodeId;
use muster_core::state::State;

use super::{Controller, Leading, News};
use muster_base::clock;
use muster_cluster::raft::{Peer, RaftHandle};

/// How often the membership is checked.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The delay before commits are measured again after they were too slow for a change.
const SLOW_COMMIT_PAUSE: Duration = Duration::from_secs(1);
/// A leadership transfer that no voter has accepted is retried after this time.
const HAND_OVER_AGAIN: Duration = Duration::from_secs(2);
/// How long a leadership transfer may take before the drain continues under the old leader.
const HAND_OVER_TIME: Duration = Duration::from_millis(400);

impl Controller {
    pub(super) fn look_after_members(&self, leading: &mut Leading, state: &Arc<State>) {
        let at = clock::monotonic();
        if leading.members_in_flight || leading.members_checked.is_some_and(|last| at - last < CHECK_EVERY) {
            return;
        }
        leading.members_checked = Some(at);

        let facts = self.facts(leading, state);
        let Some(change) = next_change(state, &facts) else { return };

        // A leader without a vote could not ask the voters for promises, so it leaves the change to one that stays.
        if let MembershipChange::SetVoters(voters) = &change
            && !voters.contains(&self.me)
        {
            let staying: Vec<u64> =
                self.raft.successors().into_iter().filter(|id| voters.contains(&NodeId(*id))).collect();
            if let Some(to) = successor(state, &staying) {
                if leading.handed_over.is_due(at, (), HAND_OVER_AGAIN) {
                    self.transfer_leadership(to, "this node is about to lose its vote");
                }
                return;
            }
        }

        leading.members_in_flight = true;
        let raft = self.raft.clone();
        let news = self.news.clone();
        let state = Arc::clone(state);
        tokio::spawn(async move {
            let result = carry_out_unless_slow(&raft, &state, change).await;
            let _sent = news.send(News::Members(result)).await;
        });
    }

    pub(super) fn facts(&self, leading: &Leading, state: &State) -> Facts {
        let status = self.raft.status();
        let is_outdated = |id: &u64, peer: &Peer| {
            let Some(node) = state.nodes.get(&NodeId(*id)) else { return false };
            node.name.as_str() != peer.name || node.description.addresses != peer.addresses
        };
        let outdated = status.peers.iter().filter(|(id, peer)| is_outdated(id, peer));

        Facts {
            leader: Some(self.me),
            guards_adopted: leading.detector.guards_adopted_membership(),
            // Each change is preceded by a new measurement.
            commit_time: None,
            outdated: outdated.map(|(id, _)| NodeId(*id)).collect(),
            now: self.proposer.now(state),
            reachable: status.up(),
            caught_up: status.caught_up(),
            sessions_in_time: leading.detector.membership_change_allowed(clock::host_now()),
        }
    }

    /// Transfers the leadership if this node should not lead. Returns true while the transfer is in progress, so that a drain
    /// moves nothing before it.
    pub(super) fn hands_over(&self, leading: &mut Leading, state: &State) -> bool {
        if !should_hand_over(state, self.me) {
            return false;
        }

        let at = clock::monotonic();
        let is_drained = state.nodes.get(&self.me).is_some_and(|node| node.drain.is_some());
        let is_required = is_drained || !state.membership.contains(self.me);
        if let Some(since_attempt) = leading.handed_over.age(at, &())
            && since_attempt < HAND_OVER_AGAIN
        {
            return is_required && since_attempt < HAND_OVER_TIME;
        }

        let Some(to) = successor(state, &self.raft.successors()) else { return false };
        if !is_required {
            // A witness finishes a failover first, and does not hand over to another witness. A failover can need a
            // plan after the close, which a transfer would reject and leave to the next leader.
            let may_hand_over = !should_hand_over(state, to)
                && leading.detector.membership_change_allowed(clock::host_now())
                && leading.has_placed(state);
            if !may_hand_over {
                return false;
            }
        }

        leading.handed_over.begin(at, ());
        let why = if is_required { "this node is drained or has no vote" } else { "this node is a witness" };
        self.transfer_leadership(to, why);
        is_required
    }

    fn transfer_leadership(&self, to: NodeId, why: &str) {
        tracing::info!(%to, "{why}: transferring the leadership");
        let raft = self.raft.clone();
        tokio::spawn(async move {
            if let Err(error) = raft.transfer_leader(to.0).await {
                tracing::warn!(%error, "the leadership transfer failed");
            }
        });
    }
}

impl Leading {
    /// Whether the scheduler has seen this topology and has nothing left to propose for now.
    fn has_placed(&self, state: &State) -> bool {
        let is_busy = self.planning.is_some() || self.plan_in_flight;
        !is_busy && self.planned_for.is_some_and(|inputs| inputs.topology == state.topology)
    }
}

/// A joint membership is finished in any case, because it needs two majorities for as long as it lasts.
async fn carry_out_unless_slow(
    raft: &RaftHandle,
    state: &State,
    change: MembershipChange,
) -> Result<(), String> {
    // Commits are measured only if a slow one could stop a service (R14).
    let is_at_risk = !state.membership.is_joint() && is_commit_too_slow(state, Duration::MAX);
    let next_voters = match &change {
        MembershipChange::SetVoters(voters) => voters.iter().map(|id| id.0).collect(),
        MembershipChange::AddStandby(_)
        | MembershipChange::RemoveStandby(_)
        | MembershipChange::UpdatePeer(_) => BTreeSet::new(),
    };

    if is_at_risk && is_commit_too_slow(state, raft.measure_commit(&next_voters).await) {
        tokio::time::sleep(SLOW_COMMIT_PAUSE).await;
        return Err(Obstacle::SlowCommits.describe().to_owned());
    }

    tracing::info!(?change, "changing the control plane membership");
    carry_out(raft, state, change).await
}

async fn carry_out(raft: &RaftHandle, state: &State, change: MembershipChange) -> Result<(), String> {
    let peer = |id: NodeId| match state.nodes.get(&id) {
        Some(node) => Ok(Peer { name: node.name.to_string(), addresses: node.description.addresses.clone() }),
        None => Err(format!("node #{id} has left")),
    };

    let result = match change {
        MembershipChange::AddStandby(id) => raft.add_learner(id.0, peer(id)?).await,
        MembershipChange::SetVoters(voters) => {
            raft.change_voters(voters.into_iter().map(|voter| voter.0).collect()).await
        }
        MembershipChange::RemoveStandby(id) => raft.remove_learner(id.0).await,
        MembershipChange::UpdatePeer(id) => raft.update_peer(id.0, peer(id)?).await,
    };
    result.map_err(|error| error.to_string())
}
