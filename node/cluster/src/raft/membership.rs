//! Changes of the Raft membership.

use std::collections::{BTreeMap, BTreeSet};

use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, EntryPayload, Precondition};
use tokio::time::Instant;

use super::error::{ChangeError, ProposeError, change_error};
use super::handle::{CHANGE_TIMEOUT, RETRY_PAUSE, RaftHandle};
use super::types::{Membership, Peer, TypeConfig};

impl RaftHandle {
    /// Adds a member without a vote. Returns when that is committed; it catches up afterwards.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn add_learner(&self, id: u64, peer: Peer) -> Result<(), ChangeError> {
        self.change(ChangeMembers::AddNodes(BTreeMap::from([(id, peer)]))).await
    }

    /// Makes exactly these members the voters, in one joint change; former voters stay as learners.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] when one of them is not a member. The caller checks that the step is safe (LEASES.md R14).
    pub async fn change_voters(&self, voters: BTreeSet<u64>) -> Result<(), ChangeError> {
        while self.step_towards(&voters).await? {}
        Ok(())
    }

    /// Removes a member that has no vote.
    ///
    /// # Errors
    /// [`ChangeError`]; a voter is refused.
    pub async fn remove_learner(&self, id: u64) -> Result<(), ChangeError> {
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await
    }

    /// Changes a member's name or addresses.
    ///
    /// # Errors
    /// [`ChangeError`]; a node that is not a member is refused.
    pub async fn update_peer(&self, id: u64, peer: Peer) -> Result<(), ChangeError> {
        if !self.status().peers.contains_key(&id) {
            return Err(ChangeError::Refused { detail: format!("node {id} is not a member") });
        }
        self.change(ChangeMembers::SetNodes(BTreeMap::from([(id, peer)]))).await
    }

    /// Commits the next membership on the way to `voters`, and returns whether it is joint.
    ///
    /// openraft's `change_membership` omits the joint membership if all majorities intersect, and adds a third set to a joint one.
    /// The lease protocol is verified with neither.
    async fn step_towards(&self, voters: &BTreeSet<u64>) -> Result<bool, ChangeError> {
        let stored = self.raft.with_raft_state(|state| state.membership_state.effective().clone()).await;
        let stored = stored.map_err(|fatal| ProposeError::Fatal { reason: fatal.to_string() })?;
        let configs = match &stored.membership().get_joint_config()[..] {
            [.., last] if last == voters => vec![voters.clone()],
            [present] => vec![present.clone(), voters.clone()],
            _ => {
                return Err(ChangeError::Busy {
                    detail: "another change of the voters is in progress".into(),
                });
            }
        };
        let is_joint = configs.len() > 1;
        let peers: BTreeMap<u64, Peer> =
            stored.membership().nodes().map(|(id, peer)| (*id, peer.clone())).collect();
        let next = Membership::new(configs, peers)
            .map_err(|error| ChangeError::Refused { detail: error.to_string() })?;
        let is_unchanged = || Precondition::LastMembershipLogId { last_membership_log_id: *stored.log_id() };
        self.commit(|| self.raft.append_membership(next.clone(), EntryPayload::Blank, [is_unchanged()]))
            .await?;
        Ok(is_joint)
    }

    async fn change(&self, change: ChangeMembers<u64, Peer>) -> Result<(), ChangeError> {
        self.commit(|| self.raft.change_membership(change.clone(), true)).await
    }

    /// Runs a change within the time limit. A new leader refuses changes until its first entry is committed, which takes one round.
    async fn commit<T, F>(&self, change: impl Fn() -> F) -> Result<(), ChangeError>
    where
        F: Future<Output = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>>,
    {
        let changing = async {
            let give_up = Instant::now() + self.election_max;
            loop {
                match change().await.map(drop) {
                    Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                        ChangeMembershipError::UncommittedLeaderLog(_),
                    ))) if Instant::now() < give_up => {}
                    outcome => return outcome.map_err(change_error),
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        tokio::time::timeout(CHANGE_TIMEOUT, changing).await.unwrap_or(Err(ProposeError::TimedOut.into()))
    }
}
