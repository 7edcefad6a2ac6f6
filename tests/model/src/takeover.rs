//! The old cluster while the recovered one takes over (R18, R19).
//!
//! The hosts are the voters of the source and one spare. Hosts that have neither followed nor been switched off keep
//! running the old cluster, unreachable from the new one: a majority of them renews leases, pauses and fails over. The
//! recovered cluster starts the exclusive service as soon as the recovery is finished. Clocks are exact, and the lease
//! protocol of the old cluster is assumed.

use stateright::{Model, Property};

use crate::hosts::{has_majority, members, only};
use crate::{Violation, Weakened};

/// The lease that the source knows, in ticks.
const TTL: u8 = 1;
/// The longest possible lease, in ticks.
const HOUR: u8 = 2;

/// One configuration of the model.
#[derive(Clone, Debug)]
pub struct Takeover {
    /// The number of voters in the source, at most 7.
    pub voters: u8,
    /// Whether the source is outdated: the spare joins later, and may replace the first voter. Every voter of the source
    /// must then follow or stay unreachable, because a voter that is confirmed off cannot report these changes.
    pub outdated: bool,
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

/// Both clusters. Sets of hosts have one bit per host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The recovering host and its followers.
    followed: u8,
    /// Those of them that no longer vote in the old cluster.
    retired: u8,
    confirmed_off: u8,
    /// Hosts that were confirmed off and have started again.
    returned: u8,
    /// The hosts whose logs show the spare's join and the voter change. Empty before the event.
    know_spare: u8,
    know_change: u8,
    paused: bool,
    /// The holder in the old cluster, and the ticks that remain of its lease.
    holder: u8,
    lease: u8,
    /// Ticks since every known majority was blocked.
    waited: u8,
    finished: bool,
}

impl State {
    fn powered(&self) -> u8 {
        !self.confirmed_off | self.returned
    }

    fn accounted_for(&self) -> u8 {
        self.followed | self.confirmed_off
    }

    fn end_lease_of(&mut self, host: u8) {
        if self.holder == host {
            self.lease = 0;
        }
    }
}

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Time passes.
    Tick,
    /// The old cluster gives the host a lease for the service, or renews it.
    Lease(u8),
    /// The old cluster pauses for an hour.
    Pause,
    /// The spare joins the old cluster; the entry reaches this set of voters.
    Join { stored_by: u8 },
    /// The spare replaces the first voter; the entry reaches this set of voters.
    ReplaceVoter { stored_by: u8 },
    /// The host creates the recovered cluster.
    Recover(u8),
    /// The host follows: it retires its vote and ends its old session.
    Follow(u8),
    /// The host is switched off, and the operator confirms that.
    ConfirmOff(u8),
    /// A host that was confirmed off starts again with its old data.
    Return(u8),
    /// The recovery is finished.
    Finish,
}

impl Takeover {
    fn lacks(&self, rule: Weakened) -> bool {
        self.weakened == Some(rule)
    }

    fn spare(&self) -> u8 {
        only(self.voters)
    }

    fn source_voters(&self) -> u8 {
        self.spare() - 1
    }

    fn changed_voters(&self) -> u8 {
        (self.source_voters() & !only(0)) | self.spare()
    }

    fn actual_voters(&self, state: &State) -> u8 {
        if state.know_change == 0 { self.source_voters() } else { self.changed_voters() }
    }

    fn hosts(&self, state: &State) -> u8 {
        self.source_voters() | if state.know_spare == 0 { 0 } else { self.spare() }
    }

    /// R18: the hosts that the source or a follower knows.
    fn listed(&self, state: &State) -> u8 {
        let reported = state.followed & state.know_spare != 0 && !self.lacks(Weakened::FollowersHostsIgnored);
        self.source_voters() | if reported || !self.outdated { self.spare() } else { 0 }
    }

    /// R19: no membership that the source or a follower knows has a majority left.
    fn is_blocked(&self, state: &State) -> bool {
        let reported =
            state.followed & state.know_change != 0 && !self.lacks(Weakened::FollowersVotersIgnored);
        let blocked = |voters| !has_majority(!state.accounted_for(), voters);
        blocked(self.source_voters()) && (!reported || blocked(self.changed_voters()))
    }

    fn is_waiting(&self, state: &State) -> bool {
        state.followed != 0 && (self.is_blocked(state) || self.lacks(Weakened::WaitStartsAtTheRecovery))
    }

    fn may_finish(&self, state: &State) -> bool {
        let wait = if self.lacks(Weakened::WaitsForTheLongestKnownLease) { TTL } else { HOUR };
        self.listed(state) & !state.accounted_for() == 0 || (self.is_blocked(state) && state.waited >= wait)
    }

    fn old_cluster_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let voting = state.powered() & !state.retired;
        if !has_majority(voting, self.actual_voters(state)) {
            return;
        }
        let candidates = members(self.hosts(state) & state.powered() & !state.followed);
        actions
            .extend(candidates.filter(|host| state.lease == 0 || *host == state.holder).map(Action::Lease));
        actions.push(Action::Pause);
        if !self.outdated || state.know_change != 0 {
            return;
        }
        let source = self.source_voters();
        let majorities = (0..=source).filter(|set| set & !voting == 0 && has_majority(*set, source));
        if state.know_spare == 0 {
            actions.extend(majorities.map(|stored_by| Action::Join { stored_by }));
        } else if has_majority(voting, self.changed_voters()) {
            actions.extend(majorities.map(|stored_by| Action::ReplaceVoter { stored_by }));
        }
    }

    fn operator_actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.followed == 0 {
            actions.extend(members(self.listed(state)).map(Action::Recover));
            return;
        }
        actions.extend(members(self.hosts(state) & state.powered() & !state.followed).map(Action::Follow));
        let any = !self.outdated || self.lacks(Weakened::ConfirmedOffVotersHideAChange);
        let confirmable = self.listed(state) & if any { u8::MAX } else { self.spare() };
        actions.extend(members(confirmable & !state.accounted_for()).map(Action::ConfirmOff));
        // The operator's confirmation is trusted this far: hosts that return do not complete an old majority.
        let harmless = |host: &u8| {
            let unretired = (state.powered() | only(*host)) & !state.followed;
            !has_majority(unretired, self.actual_voters(state))
                || self.lacks(Weakened::ConfirmedOffVotersReturn)
        };
        actions.extend(members(!state.powered()).filter(harmless).map(Action::Return));
        if self.may_finish(state) {
            actions.push(Action::Finish);
        }
    }
}

impl Model for Takeover {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { know_spare: if self.outdated { 0 } else { u8::MAX }, ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.push(Action::Tick);
        self.old_cluster_actions(state, actions);
        self.operator_actions(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Tick => {
                next.lease = state.lease.saturating_sub(1);
                next.waited = (state.waited + 1).min(HOUR);
            }
            Action::Lease(host) => (next.holder, next.lease) = (host, if state.paused { HOUR } else { TTL }),
            Action::Pause => next.paused = true,
            Action::Join { stored_by } => next.know_spare = stored_by | self.spare(),
            Action::ReplaceVoter { stored_by } => {
                next.know_change = stored_by | self.spare();
                next.know_spare |= stored_by;
            }
            Action::Recover(host) | Action::Follow(host) => {
                next.followed |= only(host);
                if action == Action::Recover(host) || !self.lacks(Weakened::FollowerKeepsItsVote) {
                    next.retired |= only(host);
                }
                next.end_lease_of(host);
            }
            Action::ConfirmOff(host) => {
                next.confirmed_off |= only(host);
                next.end_lease_of(host);
            }
            Action::Return(host) => next.returned |= only(host),
            Action::Finish => next.finished = true,
        }
        if !self.is_waiting(&next) {
            next.waited = 0;
        }
        if next.lease == 0 {
            next.holder = 0;
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(Violation::TwoHolders.name(), |_: &Self, state: &State| {
                !state.finished || state.lease == 0
            }),
            Property::sometimes("finished without a wait", |_: &Self, state: &State| {
                state.finished && state.waited == 0
            }),
            Property::sometimes("an unreachable host is waited out", |model: &Self, state: &State| {
                state.finished && state.paused && model.listed(state) & !state.accounted_for() != 0
            }),
            Property::sometimes("a host returns", |_: &Self, state: &State| {
                state.finished && state.returned != 0
            }),
        ]
    }
}
