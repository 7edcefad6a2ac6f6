//! The effect of each transition: the clauses of R15.

use super::{Ack, Acks, Entry, Grants, MAX_LIMIT, State, Timing, Voter};
use crate::Weakened;

impl Acks {
    /// The ticks that these acks cover if each counts for at most `cap` from its send time.
    fn capped(self, cap: u8) -> u8 {
        self.0[usize::from(cap) - 1]
    }

    fn in_full(self) -> u8 {
        self.capped(MAX_LIMIT)
    }

    fn merge(&mut self, other: Self) {
        for (ticks, other) in self.0.iter_mut().zip(other.0) {
            *ticks = other.max(*ticks);
        }
    }
}

impl Voter {
    fn send(&mut self, ack: Ack) {
        for (cap, ticks) in (1..).zip(&mut self.acks[usize::from(ack.epoch)].0) {
            *ticks = ack.grant.min(cap).saturating_sub(ack.age).max(*ticks);
        }
    }
}

impl<const N: usize> Grants<N> {
    /// The timing after the first `entries` entries.
    pub(super) fn timing(&self, state: &State<N>, entries: u8) -> Timing {
        let first = Timing { epoch: 0, bound: self.limit(0) };
        state.log[..usize::from(entries)].iter().flatten().fold(first, |timing, entry| match *entry {
            Entry::Epoch(epoch) if self.lacks(Weakened::ChangeLowersTheBound) => {
                Timing { epoch, bound: self.limit(epoch) }
            }
            Entry::Epoch(epoch) => Timing { epoch, bound: timing.bound.max(self.limit(epoch)) },
            Entry::Settled(epoch) => Timing { bound: self.limit(epoch), ..timing },
        })
    }

    pub(super) fn tick(state: &mut State<N>) {
        state.deadline -= 1;
        for voter in &mut state.voters {
            voter.wait = voter.wait.saturating_sub(1);
            for ticks in voter.acks.iter_mut().flat_map(|acks| &mut acks.0) {
                *ticks = ticks.saturating_sub(1);
            }
            let last = voter.last.map(|ack| Ack { age: ack.age + 1, ..ack });
            voter.last = last.filter(|ack| ack.age < MAX_LIMIT);
        }
    }

    /// An entry that lowers the bound also lowers `not_before`.
    pub(super) fn apply(&self, state: &mut State<N>, at: usize) {
        let applied = state.voters[at].applied;
        let (before, after) = (self.timing(state, applied), self.timing(state, applied + 1));
        let voter = &mut state.voters[at];
        voter.applied += 1;
        if after.bound < before.bound {
            voter.wait = voter.wait.min(after.bound);
        }
    }

    pub(super) fn ack(&self, state: &mut State<N>, at: usize, grant: u8) {
        let epoch = self.timing(state, state.voters[at].applied).epoch;
        let voter = &mut state.voters[at];
        voter.wait =
            if self.lacks(Weakened::WaitFollowsTheLastGrant) { grant } else { voter.wait.max(grant) };
        self.answer(state, at, epoch, grant);
    }

    /// A guard without epochs counts its first TTL for every ack, so it is granted that TTL under epoch 0.
    pub(super) fn ack_old_guard(&self, state: &mut State<N>, at: usize) {
        let (ttl, limit) = (self.limit(0), self.limit(self.timing(state, state.voters[at].applied).epoch));
        let voter = &mut state.voters[at];
        voter.wait = voter.wait.max(if self.lacks(Weakened::FirstTtlNotAwaited) { limit } else { ttl });
        self.answer(state, at, 0, ttl);
    }

    fn answer(&self, state: &mut State<N>, at: usize, epoch: u8, grant: u8) {
        let ack = Ack { epoch, grant, age: 0 };
        state.voters[at].send(ack);
        state.voters[at].last = self.duplicates.then_some(ack);
    }

    /// A duplicate gets the epoch and the grant of the last new heartbeat, and does not move `not_before`.
    pub(super) fn ack_duplicate(&self, state: &mut State<N>, at: usize) -> Option<()> {
        let mut ack = state.voters[at].last?;
        if self.lacks(Weakened::DuplicateGetsTheCurrentGrant) {
            ack.epoch = self.timing(state, state.voters[at].applied).epoch;
            ack.grant = self.limit(ack.epoch);
        } else if ack.epoch > 0 && self.lacks(Weakened::DuplicateGetsTheFirstTtl) {
            (ack.epoch, ack.grant) = (0, self.limit(0));
        }
        state.voters[at].send(ack);
        Some(())
    }

    /// The voter forgets its grants. It waits for the bound that is in force at its VoterUp.
    pub(super) fn restart(&self, state: &mut State<N>, at: usize, snapshot: u8) {
        let length = state.log_length();
        let (at_start, at_voter_up) = (self.timing(state, snapshot), self.timing(state, length));
        let voter = &mut state.voters[at];
        (voter.applied, voter.wait, voter.last) = (snapshot, at_start.bound, None);
        for _ in snapshot..length {
            self.apply(state, at);
        }
        let wait = &mut state.voters[at].wait;
        match self.weakened {
            Some(Weakened::RestartUsesTheSnapshotBound) => {}
            Some(Weakened::RestartWaitsForTheLimit) => *wait = self.limit(at_voter_up.epoch),
            _ => *wait = at_voter_up.bound.max(*wait),
        }
    }

    /// The guard shortens its deadline before its heartbeats name the epoch.
    pub(super) fn adopt(&self, state: &mut State<N>, epoch: u8) {
        if !self.lacks(Weakened::GuardKeepsItsDeadline) {
            state.deadline = state.deadline.min(self.limit(epoch));
        }
        state.held = epoch;
        state.named |= 1 << epoch;
        state.smallest = state.smallest.min(self.limit(epoch));
    }

    pub(super) fn downgrade(state: &mut State<N>) {
        (state.knows_epochs, state.held) = (false, 0);
        for voter in &mut state.voters {
            voter.acks.fill(Acks::default());
        }
    }

    /// The deadline grows to the latest time that all modelled voters cover. An ack of a newer epoch counts only after
    /// the guard has adopted that epoch.
    pub(super) fn renew(&self, state: &mut State<N>) {
        let covered = state.voters.iter().map(|voter| {
            let acks = (0..=state.held).zip(voter.acks).filter(|(_, acks)| acks.in_full() > 0);
            acks.map(|(epoch, acks)| self.coverage(state, epoch, acks)).max().unwrap_or(0)
        });
        let one_suffices = self.lacks(Weakened::OneLongAckSuffices) && covered.clone().all(|ticks| ticks > 0);
        let lease = if one_suffices { covered.max() } else { covered.min() };
        state.deadline = state.deadline.max(lease.unwrap_or(0));
    }

    /// The ticks for which the guard counts the acks of an epoch.
    fn coverage(&self, state: &State<N>, epoch: u8, acks: Acks) -> u8 {
        let just_sent = acks.capped(1) > 0;
        match self.weakened {
            Some(Weakened::GuardFollowsTheLog) if just_sent => {
                self.limit(self.timing(state, state.log_length()).epoch)
            }
            _ if epoch == state.held => acks.in_full(),
            Some(Weakened::OldAcksCountInFull) => acks.in_full(),
            Some(Weakened::OldAcksCountFromReceipt) => state.smallest,
            Some(Weakened::OldAcksCappedAtThePresentLimit) => acks.capped(self.limit(state.held)),
            _ => acks.capped(state.smallest),
        }
    }

    /// Merges states that differ only in the order of the voters or in the epochs of outdated acks.
    pub(super) fn normalized(mut state: State<N>) -> State<N> {
        for voter in &mut state.voters {
            for epoch in 1..usize::from(state.held) {
                let acks = std::mem::take(&mut voter.acks[epoch]);
                voter.acks[0].merge(acks);
            }
        }
        state.voters.sort_unstable();
        state
    }
}
