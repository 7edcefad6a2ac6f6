//! Removes a node permanently. A lost voter is first taken out of the control plane, one safe step at a time.
//!
//! ```text
//!   lost voter ─▶ new voters ─▶ standby ─▶ outside Raft ─▶ RemoveNode
//! ```
//! The core derives each step from the applied state, so a retry resumes where the previous attempt stopped.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::command::Command;
use muster_core::control_plane::{
    Facts, MembershipChange, Obstacle, is_commit_too_slow, obstacle, removal_step,
};
use muster_core::id::NodeId;
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::node::Node;
use muster_core::state::pause::LeaseCommand;
use muster_core::state::session::Session;
use muster_proto::v1;

use super::{CallContext, Operations, convert};
use muster_auth::api_error::ApiError;
use muster_base::clock;
use muster_cluster::raft::{ChangeError, ProposeError};

/// The pause between two attempts at a change while another change is in progress.
const BUSY_PAUSE: Duration = Duration::from_millis(100);

impl Operations {
    /// Removes a node that is gone.
    pub(super) async fn remove_node(
        &self,
        context: &CallContext,
        request: Option<v1::RequestId>,
        id: NodeId,
        host_is_off: bool,
    ) -> Result<v1::ActReply, ApiError> {
        let until = clock::monotonic() + context.timeout;
        let name = self.state().name_of(id);
        Box::pin(self.close_deferred_sessions(context, id, host_is_off)).await?;
        loop {
            let state = self.state();
            let Some(node) = state.nodes.get(&id) else { break };
            check_gone(&state, node, host_is_off)?;
            if !state.membership.contains(id) && !state.standbys.contains(&id) {
                break;
            }
            if clock::monotonic() >= until {
                let why = obstacle(&state, &self.facts(&state))
                    .map(|it| format!(" ({})", it.describe()))
                    .unwrap_or_default();
                return Err(ApiError::TimedOut(format!("node {name} to leave the control plane{why}")));
            }
            let raft = &self.handles.raft;
            if is_commit_too_slow(&state, Duration::MAX) {
                let next_voters =
                    match removal_step(&state, &Facts { commit_time: None, ..self.facts(&state) }, id) {
                        Some(MembershipChange::SetVoters(voters)) => {
                            voters.iter().map(|voter| voter.0).collect()
                        }
                        Some(_) | None => BTreeSet::new(),
                    };
                raft.measure_commit(&next_voters).await;
            }
            let facts = self.facts(&state);
            let step = removal_step(&state, &facts, id);
            if matches!(step, Some(MembershipChange::SetVoters(_) | MembershipChange::RemoveStandby(_))) {
                context.note.set_may_be_applied(true);
            }
            let changed = match step {
                Some(MembershipChange::SetVoters(voters)) => {
                    raft.change_voters(voters.into_iter().map(|voter| voter.0).collect()).await
                }
                Some(MembershipChange::RemoveStandby(standby)) => raft.remove_learner(standby.0).await,
                // A joint membership is finished by the controller, and guards adopt the voters within a heartbeat.
                Some(MembershipChange::AddStandby(_) | MembershipChange::UpdatePeer(_)) | None
                    if state.membership.is_joint() || is_settling(&state, &facts) =>
                {
                    Ok(())
                }
                Some(MembershipChange::AddStandby(_) | MembershipChange::UpdatePeer(_)) | None => {
                    return Err(unsafe_removal(&state, &facts, node, &self.suspects(&state)));
                }
            };
            let left = until.saturating_duration_since(clock::monotonic());
            if let Some(error) = changed.err().filter(|error| is_final(error, &state, &self.state(), left)) {
                return Err(self.not_changed(name, error).await);
            }
            self.wait_for_members(&state).await;
        }
        let command = Command::RemoveNode { node: id, host_is_off };
        let reply = self.submit(context, convert::request_id(request), command).await?;
        Ok(super::submit::act_reply(&reply, format!("node {name} was removed")))
    }

    /// Has the leader close the expired sessions that would block the removal of a node (LEASES.md R29).
    async fn close_deferred_sessions(
        &self,
        context: &CallContext,
        id: NodeId,
        host_is_off: bool,
    ) -> Result<(), ApiError> {
        let state = self.state();
        let reported = self.state().reported();
        let Some(node) = reported.nodes.get(&id) else { return Ok(()) };
        check_gone(&reported, node, host_is_off)?;
        let is_member = state.is_in_raft(id);
        let blocks =
            |session: &Session| session.deferred_close.is_some() && (is_member || session.node == id);
        if state.sessions.values().any(|it| blocks(it) && it.node != id) {
            // A removal that will be refused must not end the suspended tasks of other hosts.
            self.may_be_removed(id)?;
        }
        let blocking: Vec<_> = state.sessions.values().filter(|it| blocks(it)).map(|it| it.id).collect();
        for session in blocking {
            let cancel = Command::Lease(LeaseCommand::CancelDeferral(session));
            self.submit(context, convert::request_id(None), cancel).await?;
        }
        let mut states = self.handles.published.state.clone();
        let closed = states.wait_for(|state| !state.sessions.values().any(blocks));
        let outcome = tokio::time::timeout(context.timeout, closed).await.map(drop);
        outcome.map_err(|_| ApiError::TimedOut("the sessions of lost nodes to be closed".to_owned()))
    }

    /// Checks whether a node could be removed once it runs nothing. It changes nothing: a leaving node calls it before it stops
    /// anything.
    pub(super) fn may_be_removed(&self, id: NodeId) -> Result<v1::ActReply, ApiError> {
        let state = self.state().reported();
        let node = state.nodes.get(&id).ok_or_else(|| Refusal::NoSuchNode(format!("#{id}")))?;
        check_not_last(&state, node)?;
        state.check_no_holds(node)?;
        state.check_keeps_volumes(id)?;
        // Guards adopt the voters within a heartbeat, long before the removal.
        let facts = Facts { guards_adopted: true, commit_time: None, ..self.facts(&state) };
        let is_member = state.membership.contains(id) || state.standbys.contains(&id);
        if is_member && !state.membership.is_joint() && removal_step(&state, &facts, id).is_none() {
            return Err(unsafe_removal(&state, &facts, node, &self.suspects(&state)));
        }
        let message = format!("node {} can be removed", node.name);
        Ok(v1::ActReply { revision: state.revision.0, message, ..v1::ActReply::default() })
    }

    /// The leader's knowledge beyond the state. An overdue session blocks any change, because each change resets all ages
    /// (LEASES.md R6, R7). The node that is being removed has no session.
    pub(super) fn facts(&self, state: &State) -> Facts {
        let raft = self.handles.raft.status();
        let healths = self.handles.healths.borrow().clone();
        let adopted = |id| {
            healths
                .get(id)
                .and_then(|health| health.guard)
                .is_some_and(|guard| guard.membership >= state.membership.id)
        };
        Facts {
            leader: raft.leader.map(NodeId),
            guards_adopted: state.sessions.keys().all(adopted),
            reachable: raft.up(),
            caught_up: raft.caught_up(),
            outdated: BTreeSet::new(),
            commit_time: self.handles.raft.commit_time(),
            sessions_in_time: self.suspects(state).is_empty(),
            now: self.handles.proposer.now(state),
        }
    }

    /// The nodes whose sessions are overdue.
    fn suspects(&self, state: &State) -> Vec<String> {
        let healths = self.handles.healths.borrow();
        let overdue =
            healths.iter().filter(|(id, health)| health.overdue && state.sessions.contains_key(*id));
        overdue.map(|(_, health)| state.name_of(health.node)).collect()
    }

    async fn not_changed(&self, node: String, error: ChangeError) -> ApiError {
        match error {
            ChangeError::Busy { detail } | ChangeError::Refused { detail } => {
                ApiError::UnsafeRemoval { node, why: detail }
            }
            ChangeError::Propose(ProposeError::NotLeader { leader }) => {
                ApiError::NotLeader { me: self.handles.name.to_string(), leader }
            }
            ChangeError::Propose(ProposeError::Fatal { reason }) => ApiError::Internal(reason),
            ChangeError::Propose(_) => self.no_leader_error().await,
        }
    }

    /// Waits briefly for the applied members to differ from those of `old`. They do not change if the change was not possible
    /// yet.
    async fn wait_for_members(&self, old: &State) {
        let mut states = self.handles.published.state.clone();
        tokio::time::timeout(BUSY_PAUSE, states.wait_for(|new| differ(old, new))).await.ok();
    }
}

fn is_settling(state: &State, facts: &Facts) -> bool {
    matches!(obstacle(state, facts), Some(Obstacle::GuardBehind | Obstacle::SlowCommits))
}

/// Whether a membership change should not be retried in the time that is `left`.
fn is_final(error: &ChangeError, old: &State, new: &State, left: Duration) -> bool {
    match error {
        ChangeError::Busy { .. } => left <= BUSY_PAUSE,
        // The controller also manages the members, and may have made the change first.
        ChangeError::Refused { .. } => !differ(old, new),
        ChangeError::Propose(_) => true,
    }
}

/// Whether the membership or the liveness of any node has changed.
fn differ(old: &State, new: &State) -> bool {
    new.membership != old.membership || new.standbys != old.standbys || new.nodes != old.nodes
}

/// A node that may still run something is not removed.
fn check_gone(state: &State, node: &Node, host_is_off: bool) -> Result<(), Refusal> {
    check_not_last(state, node)?;
    if node.session.is_some() {
        return Err(Refusal::NodeAlive(node.name.clone()));
    }
    // Checked before the node is taken out of the control plane, not after.
    state.check_no_holds(node)?;
    if host_is_off {
        return Ok(());
    }
    state.check_keeps_volumes(node.id)?;
    state.check_left_behind(node)
}

fn check_not_last(state: &State, node: &Node) -> Result<(), Refusal> {
    if state.membership.contains(node.id) && state.membership.voters().len() == 1 {
        return Err(Refusal::LastVoter(node.name.clone()));
    }
    Ok(())
}

/// Why there is no next step.
fn unsafe_removal(state: &State, facts: &Facts, node: &Node, suspects: &[String]) -> ApiError {
    let why = if let Some(obstacle) =
        obstacle(state, facts).filter(|obstacle| *obstacle != Obstacle::OverdueSession)
    {
        obstacle.describe().to_owned()
    } else if suspects.is_empty() {
        let voters = state.membership.voters();
        let stay = voters.iter().filter(|id| **id != node.id);
        let up = stay.clone().filter(|id| facts.reachable.contains(id)).count();
        format!(
            "it is one of {} voters, {up} of the other {} are up, and no standby is ready to replace it",
            voters.len(),
            stay.count()
        )
    } else {
        format!("{} is suspect; wait until it is alive again or lost", suspects.join(", "))
    };
    ApiError::UnsafeRemoval { node: node.name.to_string(), why }
}

#[cfg(test)]
mod tests {
    use muster_core::command::{NodeDescription, OpenSession, SessionKey};
    use muster_core::id::{BootId, Revision, ServiceName, SessionId, SlotId};
    use muster_core::spec::{Enforcement, Fence};
    use muster_core::state::fence::FenceHold;
    use muster_core::time::Timestamp;

    use super::*;

    #[test]
    fn node_that_may_still_run_tasks_is_not_removed_from_raft() {
        let node = NodeId(1);
        let mut lost = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
        lost.apply_membership(Revision(2), vec![[1, 2, 3].map(NodeId).into()], [].into());
        let judged = |state: &State| check_gone(state, &state.nodes[&node], true);
        assert_eq!(judged(&lost), Ok(()));
        let mut alive = lost.clone();
        let (guard_boot, key, inventory) = (BootId(1), SessionKey::default(), Vec::new());
        let open = OpenSession { node, guard_boot, key, inventory, enforcement: Enforcement::Kernel };
        muster_fixtures::write(&mut alive, Timestamp(0), Command::OpenSession(open));
        let name = || lost.nodes[&node].name.clone();
        assert_eq!(judged(&alive), Err(Refusal::NodeAlive(name())));
        let mut held = lost.clone();
        let hold = FenceHold {
            node,
            session: SessionId(1),
            fence: Fence::Storage,
            since: Timestamp(0),
            watchdog_ms: None,
        };
        held.fencing.holds.insert(SlotId { service: ServiceName::new("disk").unwrap(), index: 0 }, hold);
        assert_eq!(judged(&held), Err(Refusal::AwaitsFence { node: name(), instances: "disk/0".to_owned() }));
        let mut alone = lost.clone();
        alone.apply_membership(Revision(3), vec![[node].into()], [].into());
        assert_eq!(judged(&alone), Err(Refusal::LastVoter(name())));
        let mut with_standby = lost.clone();
        with_standby.standbys.insert(NodeId(4));
        for (new, is_other) in [(&lost, false), (&alive, true), (&alone, true), (&with_standby, true)] {
            assert_eq!(differ(&lost, new), is_other);
        }
    }

    #[test]
    fn membership_change_is_retried_after_transient_errors() {
        let (old, new, long) = (State::default(), muster_fixtures::newest(), Duration::from_secs(1));
        let (busy, refused) =
            (ChangeError::Busy { detail: "".into() }, ChangeError::Refused { detail: "".into() });
        assert_eq!([long, BUSY_PAUSE].map(|left| is_final(&busy, &old, &old, left)), [false, true]);
        assert_eq!([&new, &old].map(|now| is_final(&refused, &old, now, long)), [false, true]);
    }

    #[test]
    fn refused_voter_removal_reports_how_many_others_are_up() {
        let mut state = muster_fixtures::newest();
        state.apply_membership(Revision(2), vec![[1, 2, 3].map(NodeId).into()], [].into());
        let facts = Facts {
            reachable: [NodeId(2)].into(),
            sessions_in_time: true,
            guards_adopted: true,
            ..Facts::default()
        };
        let message = unsafe_removal(&state, &facts, &state.nodes[&NodeId(1)], &[]).to_string();
        assert!(message.contains("one of 3 voters, 1 of the other 2 are up"), "{message}");
    }
}
