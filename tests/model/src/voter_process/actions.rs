//! The transitions of the voter process model.

use super::{Agent, Entry, Link, State, TTL, Voter, VoterProcess};
use crate::Weakened as W;
use crate::hosts::only;

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Time passes.
    Tick,
    /// The voter's ack completes a majority. The lease may have expired before (R29).
    Ack,
    /// The same for an earlier voter.
    PredecessorAcks,
    Promise,
    CommitClose,
    CommitVoterUp,
    CommitMembership,
    /// The agent receives the membership entry, and sends the gate.
    Receive,
    /// The agent writes the entry, and the leader counts it.
    Store,
    /// A new leader removes the entry.
    Truncate,
    /// The disk returns to a time before the entry.
    RollBack,
    /// The leader learns that the host has lost the entry.
    NoticeRollback,
    /// The agent applies the next entry, from its log or as a snapshot.
    Apply,
    StartAgent,
    ExitAgent,
    /// A starting agent opens its log, and sends the gate.
    ReadLog,
    /// The agent has applied everything that a leader has committed.
    CatchUp,
    /// The process does not respond in time, and misses messages.
    BreakLink,
    /// The next message of an attachment arrives.
    Attach,
    ExitProcess,
    /// The agent starts a voter with a new boot in a thread.
    Restart,
    /// The voter moves from the thread to a process, or back.
    Move,
}

impl VoterProcess {
    pub(super) fn enabled(&self, state: &State, actions: &mut Vec<Action>) {
        let is_changed = state.log.contains(&Entry::Membership);
        let in_process = state.voter.is_some_and(|voter| voter.in_process);
        let boot = state.boot_at(state.log.len());
        let is_promised = boot.is_some_and(|boot| state.promises & only(boot) != 0);
        let mut possible = vec![
            (Action::Tick, true),
            (Action::Ack, state.acks(state.voter)),
            (Action::PredecessorAcks, state.acks(state.predecessor)),
            (Action::CommitClose, is_promised && !is_changed && !state.is_closed()),
            (Action::CommitMembership, state.counted && !is_changed),
            // A `VoterUp` follows the entries that the leader already has.
            (Action::CommitVoterUp, boot != Some(state.newest_boot) && (is_changed || !state.counted)),
            (Action::RollBack, self.rollbacks && state.agent.is_none()),
            (Action::NoticeRollback, state.counted && !state.stored),
            (Action::StartAgent, state.agent.is_none()),
            (Action::ExitProcess, in_process),
        ];
        if let Some(agent) = state.agent {
            let (is_attached, is_broken) = (agent.link == Link::Attached, agent.link == Link::Broken);
            // An attachment holds the lock that Raft's calls need.
            let runs_raft = agent.has_read_log && agent.link != Link::Attaching;
            let is_old = state.voter.is_some_and(|voter| state.is_ready(voter) && voter.wait == 0);
            let is_current =
                agent.applied == state.log.len() && (is_changed || state.stored || !state.counted);
            let is_behind = state.voter.is_some_and(|voter| agent.applied < voter.applied);
            let is_gone = state.voter.is_none() || self.lacks(W::OldProcessSurvives);
            possible.extend([
                (Action::Promise, is_attached && is_old),
                (Action::Receive, runs_raft && !state.log[..agent.applied].contains(&Entry::Membership)),
                (Action::Store, agent.pending && (is_attached || self.lacks(W::GateIsNotAwaited))),
                (Action::Truncate, runs_raft && agent.pending && !is_changed),
                (Action::Apply, runs_raft && agent.applied < state.log.len()),
                (Action::ExitAgent, true),
                (Action::ReadLog, !agent.has_read_log && agent.link != Link::Attaching),
                (Action::CatchUp, runs_raft && is_current),
                (Action::BreakLink, in_process),
                (Action::Attach, in_process && !is_attached),
                (Action::Restart, is_broken && is_gone && state.newest_boot < self.restarts),
                (Action::Move, is_attached && (!is_behind || self.lacks(W::SuccessorHasAppliedLess))),
            ]);
        }
        actions.extend(possible.into_iter().filter_map(|(action, enabled)| enabled.then_some(action)));
    }

    pub(super) fn after(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Tick => {
                next.lease = next.lease.saturating_sub(1);
                next.new_voters_wait = next.new_voters_wait.map(|ticks| ticks.saturating_sub(1));
                next.voter = next.voter.map(|voter| Voter { wait: voter.wait.saturating_sub(1), ..voter });
            }
            Action::Ack => (next.lease, next.voter.as_mut()?.wait) = (TTL, TTL),
            Action::PredecessorAcks => next.lease = TTL,
            Action::Promise => {
                next.voter.as_mut()?.promised = true;
                next.promises |= only(next.voter?.boot);
            }
            Action::CommitClose => next.log.push(Entry::Close),
            Action::CommitVoterUp => next.log.push(Entry::VoterUp(next.newest_boot)),
            Action::CommitMembership => {
                next.log.push(Entry::Membership);
                next.new_voters_wait = Some(TTL);
            }
            Action::Receive => change_gate(&mut next, |agent| agent.pending = true)?,
            Action::Store => (next.stored, next.counted) = (true, true),
            Action::Truncate => {
                (next.stored, next.counted) = (false, false);
                change_gate(&mut next, |agent| agent.pending = false)?;
            }
            Action::RollBack => next.stored = false,
            Action::NoticeRollback => next.counted = false,
            Action::Apply => self.apply(&mut next)?,
            Action::StartAgent => {
                let (link, boot) = (Link::Broken, None);
                next.agent = Some(Agent {
                    link,
                    boot,
                    has_read_log: false,
                    applied: 0,
                    pending: false,
                    inherited: false,
                });
            }
            Action::ExitAgent => {
                (next.agent, next.voter) = (None, next.voter.filter(|voter| voter.in_process));
                if let Some(voter) = &mut next.voter {
                    voter.promised &= !self.lacks(W::PromiseStaysInAgent);
                }
            }
            Action::ReadLog => change_gate(&mut next, |agent| {
                (agent.has_read_log, agent.pending) = (true, state.stored);
                agent.inherited &= !self.lacks(W::InheritedGateFollowsTheLog);
            })?,
            Action::CatchUp => change_gate(&mut next, |agent| agent.inherited = false)?,
            Action::BreakLink => next.agent.as_mut()?.link = Link::Broken,
            Action::Attach => self.attach(&mut next)?,
            Action::ExitProcess => {
                (next.agent, next.voter) =
                    (next.agent.map(|agent| Agent { link: Link::Broken, ..agent }), None);
            }
            Action::Restart => self.restart(&mut next)?,
            Action::Move => self.move_voter(&mut next)?,
        }
        Some(next)
    }

    fn apply(&self, state: &mut State) -> Option<()> {
        let agent = state.agent.as_mut()?;
        if state.log[agent.applied] == Entry::Membership {
            (agent.pending, agent.inherited) = (false, false);
        }
        agent.applied += 1;
        if agent.link == Link::Attached {
            self.send_view(state)?;
        }
        Some(())
    }

    fn send_view(&self, state: &mut State) -> Option<()> {
        let (agent, voter) = (state.agent?, state.voter.as_mut()?);
        if agent.applied > voter.applied || self.lacks(W::ReplaysTheLog) {
            voter.applied = agent.applied;
            voter.promised &= !state.log[..voter.applied].contains(&Entry::Close);
        }
        Some(())
    }

    fn attach(&self, state: &mut State) -> Option<()> {
        let (agent, voter) = (state.agent.as_mut()?, state.voter.as_mut()?);
        let is_first = agent.link == Link::Broken;
        if is_first && agent.boot != Some(voter.boot) {
            agent.inherited = voter.gate_closed && !self.lacks(W::AttachOpensGate);
            voter.promised &= !self.lacks(W::AttachClearsPromises);
        }
        if is_first {
            agent.link = Link::Attaching;
        } else {
            (agent.link, agent.boot) = (Link::Attached, Some(voter.boot));
        }
        if is_first == self.lacks(W::GatePrecedesTheView) {
            voter.gate_closed = agent.pending || agent.inherited;
            return Some(());
        }
        self.send_view(state)
    }

    fn restart(&self, state: &mut State) -> Option<()> {
        state.newest_boot += u8::from(!self.lacks(W::NewProcessKeepsBoot));
        let (agent, boot) = (state.agent.as_mut()?, state.newest_boot);
        (agent.link, agent.boot, agent.inherited) = (Link::Attached, Some(boot), false);
        state.predecessor = state.voter.replace(Voter {
            boot,
            in_process: false,
            applied: agent.applied,
            wait: if self.lacks(W::NewProcessKeepsNoWait) { 0 } else { TTL },
            promised: false,
            gate_closed: agent.pending,
        });
        Some(())
    }

    fn move_voter(&self, state: &mut State) -> Option<()> {
        let (agent, old) = (state.agent?, state.voter?);
        state.predecessor = self.lacks(W::SuccessorStartsEarly).then_some(old);
        state.voter = Some(Voter {
            boot: old.boot,
            in_process: !old.in_process,
            applied: agent.applied,
            wait: if self.lacks(W::MoveResetsNoAge) { 0 } else { TTL },
            promised: old.promised && !self.lacks(W::MoveForgetsPromises),
            gate_closed: agent.pending || agent.inherited,
        });
        Some(())
    }
}

/// Changes the agent's reasons for a closed gate, and sends the result if the link works.
fn change_gate(state: &mut State, change: impl FnOnce(&mut Agent)) -> Option<()> {
    let agent = state.agent.as_mut()?;
    change(agent);
    if agent.link == Link::Attached {
        state.voter.as_mut()?.gate_closed = agent.pending || agent.inherited;
    }
    Some(())
}
