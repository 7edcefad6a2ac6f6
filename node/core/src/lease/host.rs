//! The host side of a lease, held by the guard: R1, R3, R4, R15, R29 and 'Lapse' of LEASES.md.
//!
//! ```text
//!            majority of acks            deadline − K, Closed,           nothing_left()        Closed
//!  Waiting ───────────────────▶ Active ──────────────────────▶ Killing ─────────────▶ Fencing ─────────▶ Ended
//!     │                          ▲  │    end()                    ▲   └──── nothing_left() after Closed ───▶ │
//!     │                          └──┘ renewals                    │
//!     └── no majority within 2·TTL of the grant, Closed, end() ───┘
//! ```
//!
//! If the guard has frozen its tasks, `deadline − K` leads to `Suspended` instead (`suspension.rs`), and a new majority of acks leads
//! back to `Active`. No other transition is reversible: killing is irrevocable. One thread owns the value.
//! Sending, recording an ack and querying the phase do not allocate; only a new voter list does.
//!
//! The guard's loop must read the clocks, call [`HostLease::heartbeat`] (which records the send time), and only *then* send to
//! [`HostLease::targets`]. For each datagram received, it reads the clocks again and calls [`HostLease::on_answer`]. After each
//! send, and when an answer has `renewed` the lease, it arms the shim's kernel timer at the absolute time
//! [`HostLease::timer_boottime_ns`].

mod adoption;
mod epochs;
mod renewal;
mod saved;
mod sends;
mod suspension;
#[cfg(test)]
mod tests;
mod timer;
mod votes;

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::adoption::Offers;
pub use self::epochs::HeldEpoch;
pub use self::saved::{HostLeaseState, SavedInstant, SavedPhase};
use self::sends::SendTimes;
use self::suspension::Suspension;
use self::votes::{Vote, Votes};
use super::message::{Answer, Fenced, Heartbeat, SessionIdentity, VoterList};
use super::rules::{Rules, Sound};
use super::terms::LeaseReport;
use crate::id::{Epoch, NodeId};
use crate::time::HostInstant;

/// The guard abandons a session that no majority has acked within this many TTLs of its grant, because it may never get a lease.
const WAITING_TTLS: u32 = 2;

/// The parameters that the guard receives once its session is open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The session and its node.
    pub tenure: SessionIdentity,
    /// The TTL with which the session was opened.
    pub ttl_ms: u32,
    /// Period of the heartbeats, h.
    pub heartbeat_ms: u32,
    /// Kill budget, K.
    pub kill_budget_ms: u32,
    /// The voter list in the applied state at the time of the grant.
    pub list: VoterList,
}

/// The phase of a lease. The module documentation shows the transitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// The guard sends heartbeats, but no majority has acked yet. No exclusive task may run.
    Waiting,
    /// Exclusive tasks may run until the deadline.
    Active,
    /// The lease has expired, and every exclusive task must be frozen or killed. The guard sends probes (R29).
    Suspended,
    /// Every exclusive task must be killed now. This is irrevocable.
    Killing,
    /// No exclusive task remains. The guard sends `Fenced` until a voter responds with `Closed`.
    Fencing,
    /// The session is closed and no exclusive task remains. The value can be dropped.
    Ended,
}

/// The effects of a voter's response. The caller must act on each flag that is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostEffect {
    /// The deadline moved: re-arm the kernel timer.
    pub renewed: bool,
    /// The deadline moved to an *earlier* time (R15): re-arm every timer, then call [`HostLease::confirm_epoch`].
    pub shortened: bool,
    /// A newer voter list was adopted.
    pub list_adopted: bool,
    /// [`HostLease::targets`] changed.
    pub targets_changed: bool,
    /// The session is closed: kill the exclusive tasks immediately.
    pub kill: bool,
    /// The controller requests a graceful stop: stop the tasks, then call [`HostLease::end`].
    pub release: bool,
}

/// A voter address to which heartbeats are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// The voter.
    pub voter: NodeId,
    /// One of its addresses.
    pub address: SocketAddr,
}

/// The host side of one session's lease.
#[derive(Clone, Debug)]
pub struct HostLease<R: Rules = Sound> {
    grant: Grant,
    granted_at: HostInstant,
    /// Latched; [`HostLease::phase`] advances it according to the clocks.
    phase: Phase,
    closed_seen: bool,
    deadline: Option<HostInstant>,
    base_seq: u64,
    held: Option<HeldEpoch>,
    sends: SendTimes,
    votes: Votes,
    offers: Offers,
    targets: Vec<Target>,
    fenced_at: Option<HostInstant>,
    /// Set while tasks are frozen.
    suspension: Option<Suspension>,
    rules: PhantomData<R>,
}

impl<R: Rules> HostLease<R> {
    /// Creates the state for a newly granted session. The lease begins only when a majority has acked.
    #[must_use]
    pub fn new(now: HostInstant, grant: Grant) -> Self {
        let mut lease = Self {
            granted_at: now,
            phase: Phase::Waiting,
            closed_seen: false,
            deadline: None,
            base_seq: 0,
            held: None,
            sends: SendTimes::new(grant.ttl_ms, grant.heartbeat_ms),
            votes: Votes::new(),
            offers: Offers::default(),
            targets: Vec::new(),
            fenced_at: None,
            suspension: None,
            rules: PhantomData,
            grant,
        };
        lease.list_targets();
        lease
    }

    /// Returns the session's identity.
    #[must_use]
    pub fn tenure(&self) -> SessionIdentity {
        self.grant.tenure
    }

    /// Returns the adopted voter list.
    #[must_use]
    pub fn list(&self) -> &VoterList {
        &self.grant.list
    }

    /// Returns the destinations of heartbeats and `Fenced`: every address of every known voter, without duplicates (R1).
    #[must_use]
    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// Returns the phase at `now`. Once it has returned [`Phase::Killing`], it never returns an earlier phase (R4).
    pub fn phase(&mut self, now: HostInstant) -> Phase {
        let is_over = match (self.phase, self.kill_at()) {
            (Phase::Waiting, _) => now.longest_since(self.granted_at) >= self.ttl() * WAITING_TTLS,
            (Phase::Active, Some(kill_at)) => reached(now, kill_at),
            (Phase::Active | Phase::Suspended | Phase::Killing | Phase::Fencing | Phase::Ended, _) => false,
        };

        // A suspension has its own time limit, so it is checked on every call (R29).
        if is_over || self.phase == Phase::Suspended {
            self.phase = self.phase_without_lease(now);
        }
        self.phase
    }

    /// Whether an exclusive task may be started at `now` (R10: only with a valid lease).
    pub fn may_start(&mut self, now: HostInstant) -> bool {
        self.phase(now) == Phase::Active && self.suspension.is_none()
    }

    /// Returns the next heartbeat and records its send time, so it must be sent to every target *after* this call (R1). Returns
    /// `None` once killing has begun, and during a suspension unless a majority has just answered probes.
    pub fn heartbeat(&mut self, now: HostInstant, agent_present: bool) -> Option<Heartbeat> {
        let is_allowed = match self.phase(now) {
            Phase::Waiting | Phase::Active => true,
            Phase::Suspended => self.is_majority_reachable() || !R::HEARTBEATS_FOLLOW_PROBES,
            Phase::Killing | Phase::Fencing | Phase::Ended => false,
        };
        if !is_allowed {
            return None;
        }

        // R29: each majority of probe replies allows only one heartbeat.
        self.forget_probe_replies();
        let seq = self.sends.record(now);

        let lease = LeaseReport {
            epoch: self.held.map_or(Epoch(0), |held| held.confirmed),
            remaining_ms: u32::try_from(self.remaining(now).as_millis()).unwrap_or(u32::MAX),
        };
        Some(Heartbeat {
            tenure: self.grant.tenure,
            seq,
            list: self.grant.list.version(),
            agent_present,
            lease: Some(lease),
        })
    }

    /// The epoch held; `None` while the session has the terms with which it was opened.
    #[must_use]
    pub fn epoch(&self) -> Option<HeldEpoch> {
        self.held
    }

    /// The epoch that heartbeats may not report yet, because timers may still be armed for a later time than it allows.
    #[must_use]
    pub fn unconfirmed_epoch(&self) -> Option<Epoch> {
        self.held.filter(|held| held.confirmed < held.epoch).map(|held| held.epoch)
    }

    /// R15: every kill timer has been armed from a [`HostLease::timer_boottime_ns`] that was read while `epoch` was held.
    /// Heartbeats report the epoch from now on, and the voters then stop waiting for longer leases.
    pub fn confirm_epoch(&mut self, epoch: Epoch) {
        if let Some(held) = &mut self.held {
            held.confirmed = held.confirmed.max(epoch.min(held.epoch));
        }
    }

    /// The heartbeat period in effect.
    #[must_use]
    pub fn heartbeat_ms(&self) -> u32 {
        self.grant.heartbeat_ms
    }

    /// Returns the time until the next heartbeat, probe or `Fenced` is due; zero if it is due now. `None` in phases that send none.
    pub fn send_due_in(&mut self, now: HostInstant) -> Option<Duration> {
        let last_sent = match self.phase(now) {
            // The heartbeat that follows a majority of probe replies does not wait for the period.
            Phase::Suspended if self.is_majority_reachable() => return Some(Duration::ZERO),
            Phase::Waiting | Phase::Active | Phase::Suspended => self.sends.last().map(|(_, sent)| sent),
            Phase::Fencing => self.fenced_at,
            Phase::Killing | Phase::Ended => return None,
        };

        match last_sent {
            Some(sent) => Some(self.period().saturating_sub(now.longest_since(sent))),
            None => Some(Duration::ZERO),
        }
    }

    /// Processes a voter's response. The caller must have verified its MAC under the session key.
    pub fn on_answer(&mut self, now: HostInstant, answer: &Answer) -> HostEffect {
        let phase = self.phase(now);
        match answer {
            Answer::Closed(closed) if closed.tenure == self.grant.tenure => self.on_closed(phase),
            // R4: once killing has begun, a late ack must not renew the lease.
            Answer::Ack(ack) if ack.tenure == self.grant.tenure && phase <= Phase::Suspended => {
                self.on_ack(now, ack)
            }
            Answer::ProbeReply(reply) if reply.tenure == self.grant.tenure && phase == Phase::Suspended => {
                self.on_probe_reply(now, reply)
            }
            Answer::Closed(_) | Answer::Ack(_) | Answer::ProbeReply(_) => HostEffect::default(),
        }
    }

    /// Returns the deadline on both clocks. The lease expires when either clock reaches its value. `None` until a majority has acked.
    #[must_use]
    pub fn deadline(&self) -> Option<HostInstant> {
        self.deadline
    }

    /// Returns, for each voter, how long ago the newest heartbeat that it acked was sent. Used to diagnose a lost lease. `None`
    /// means never, or too long ago to be remembered (about two TTLs).
    #[must_use]
    pub fn acked_ago(&self, now: HostInstant) -> Vec<(NodeId, Option<Duration>)> {
        let ago = |voter: NodeId| {
            let vote = self.votes.iter().find(|vote| vote.voter == voter)?;
            self.sends.get(vote.seq).map(|sent| now.longest_since(sent))
        };
        self.grant.list.membership.voters().into_iter().map(|voter| (voter, ago(voter))).collect()
    }

    /// When killing starts: K before the deadline (R4).
    #[must_use]
    pub fn kill_at(&self) -> Option<HostInstant> {
        self.deadline.map(|deadline| self.kill_at_of(deadline))
    }

    /// Returns the remaining lease on the clock that reaches the deadline first; zero unless the lease is active.
    pub fn remaining(&mut self, now: HostInstant) -> Duration {
        match (self.phase(now), self.deadline) {
            (Phase::Active, Some(deadline)) => deadline.shortest_since(now),
            (
                Phase::Waiting
                | Phase::Active
                | Phase::Suspended
                | Phase::Killing
                | Phase::Fencing
                | Phase::Ended,
                _,
            ) => Duration::ZERO,
        }
    }

    /// Returns the value for the shim's timer, as absolute nanoseconds on `CLOCK_BOOTTIME` (R4). The time until killing starts
    /// is shortened by the most that a time daemon can slow that clock. A healthy guard re-arms the timer at every heartbeat,
    /// so it loses almost nothing to this margin. Returns `now` once killing has begun, and `None` before the first lease. Arm
    /// the timer with `TIMER_ABSTIME`: a relative timer would be late by any delay before it is armed.
    pub fn timer_boottime_ns(&mut self, now: HostInstant) -> Option<u64> {
        let is_alive = self.phase(now) == Phase::Active;
        let kill_at = self.kill_at()?;
        let at_ns = if is_alive { timer::fires_at_ns(now, kill_at) } else { now.boottime_ns };

        // A value of zero would disarm the timer.
        Some(at_ns.max(1))
    }

    /// Abandons the session: killing begins, and `Fenced` follows. This is also the last step of a graceful stop.
    pub fn end(&mut self, now: HostInstant) {
        if self.phase(now) <= Phase::Suspended {
            self.phase = Phase::Killing;
        }
    }

    /// Records that the caller has verified that nothing exclusive of this session remains on the host. Ignored unless killing
    /// has begun, because a task may start at any moment while the lease is valid.
    pub fn nothing_left(&mut self, now: HostInstant) {
        if self.phase(now) == Phase::Killing {
            self.phase = if self.closed_seen { Phase::Ended } else { Phase::Fencing };
        }
    }

    /// Returns the `Fenced` to send to every target now: at most one every h, until a voter responds with `Closed` (R4, 'Lapse').
    pub fn fenced(&mut self, now: HostInstant) -> Option<Fenced> {
        if self.phase(now) != Phase::Fencing || self.send_due_in(now) != Some(Duration::ZERO) {
            return None;
        }

        self.fenced_at = Some(now);
        Some(Fenced { tenure: self.grant.tenure })
    }

    /// Returns the lease's state as plain data, for the guard's re-exec. A suspension is not saved.
    #[must_use]
    pub fn save(&self) -> HostLeaseState {
        // The deadline already includes the other votes, and the next heartbeat replaces them.
        let votes_in_epoch_0 = self.votes.iter().filter(|vote| vote.grant.is_none());

        HostLeaseState {
            grant: self.grant.clone(),
            granted_at: self.granted_at.into(),
            phase: match self.phase {
                Phase::Waiting | Phase::Active => SavedPhase::Alive,
                Phase::Suspended | Phase::Killing => SavedPhase::Killing,
                Phase::Fencing => SavedPhase::Fencing,
                Phase::Ended => SavedPhase::Ended,
            },
            closed_seen: self.closed_seen,
            deadline: self.deadline.map(Into::into),
            base_seq: self.base_seq,
            sends: self.sends.iter().map(|(seq, sent)| (seq, sent.into())).collect(),
            votes: votes_in_epoch_0.map(|vote| (vote.voter, vote.membership, vote.seq)).collect(),
            epoch: self.held,
            fenced_at: self.fenced_at.map(Into::into),
        }
    }

    /// Restores the state that the guard's previous binary saved during the same kernel boot.
    #[must_use]
    pub fn restore(now: HostInstant, state: HostLeaseState) -> Self {
        let deadline: Option<HostInstant> = state.deadline.map(Into::into);

        let mut lease = Self::new(now, state.grant);
        lease.granted_at = state.granted_at.into();
        lease.phase = match (state.phase, deadline) {
            (SavedPhase::Alive, None) => Phase::Waiting,
            (SavedPhase::Alive, Some(_)) => Phase::Active,
            (SavedPhase::Killing, _) => Phase::Killing,
            (SavedPhase::Fencing, _) => Phase::Fencing,
            (SavedPhase::Ended, _) => Phase::Ended,
        };
        lease.closed_seen = state.closed_seen;
        lease.deadline = deadline;
        lease.base_seq = state.base_seq;
        lease.held = state.epoch;

        lease.sends.restore(state.sends.into_iter().map(|(seq, sent)| (seq, sent.into())));
        for (voter, membership, seq) in state.votes {
            lease.votes.record(Vote { voter, membership, seq, grant: None });
        }
        lease.fenced_at = state.fenced_at.map(Into::into);
        lease
    }

    fn on_closed(&mut self, phase: Phase) -> HostEffect {
        // After a suspension `Fenced` is still sent, because a held slot may wait for it (R21).
        if self.suspension.is_none() {
            self.closed_seen = true;
        }

        match phase {
            Phase::Waiting | Phase::Active | Phase::Suspended => {
                self.phase = Phase::Killing;
                return HostEffect { kill: true, ..HostEffect::default() };
            }
            Phase::Fencing => self.phase = Phase::Ended,
            Phase::Killing | Phase::Ended => {}
        }
        HostEffect::default()
    }

    fn kill_at_of(&self, deadline: HostInstant) -> HostInstant {
        let budget_ns = u64::from(R::kill_budget_ms(self.grant.kill_budget_ms)) * 1_000_000;
        HostInstant {
            boottime_ns: deadline.boottime_ns.saturating_sub(budget_ns),
            raw_ns: deadline.raw_ns.saturating_sub(budget_ns),
        }
    }

    /// Rebuilds the targets, and returns whether they changed.
    fn list_targets(&mut self) -> bool {
        let offered = self.offers.lists().flat_map(|list| &list.voters);

        let mut targets = Vec::new();
        for voter in self.grant.list.voters.iter().chain(offered) {
            for &address in &voter.addresses {
                targets.push(Target { voter: voter.node, address });
            }
        }
        targets.sort_unstable();
        targets.dedup();

        let changed = targets != self.targets;
        self.targets = targets;
        changed
    }

    fn heard_of(&self, voter: NodeId) -> bool {
        is_named(&self.grant.list, &self.offers, voter)
    }

    fn ttl(&self) -> Duration {
        Duration::from_millis(u64::from(self.grant.ttl_ms))
    }

    fn period(&self) -> Duration {
        Duration::from_millis(u64::from(self.grant.heartbeat_ms))
    }
}

/// Whether the adopted list or any offered list contains this voter.
fn is_named(list: &VoterList, offers: &Offers, voter: NodeId) -> bool {
    list.membership.contains(voter) || offers.lists().any(|offered| offered.membership.contains(voter))
}

/// Whether one of the two clocks has reached its value: the host takes the larger elapsed time (R3).
fn reached(now: HostInstant, at: HostInstant) -> bool {
    now.boottime_ns >= at.boottime_ns || now.raw_ns >= at.raw_ns
}
