//! A voter's state for one open session: its age and its promise (R2d, R5, R6, R9).

use std::time::Duration;

use super::promise::{AgentHeard, GuardReport};
use crate::id::{NodeId, Reopens};
use crate::lease::rules::Rules;
use crate::lease::terms::{AckTerms, Terms};
use crate::time::HostInstant;

/// A late heartbeat is answered only if it is fewer than this many sequence numbers behind. The window exceeds every profile's
/// TTL, after which an ack is useless. Older heartbeats are treated as replays.
const REPLAY_WINDOW: u64 = 64;

/// One session that is open in the voter's applied state.
#[derive(Clone, Debug)]
pub(super) struct Tracked {
    pub(super) node: NodeId,
    /// The TTL with which the session was opened.
    pub(super) ttl_ms: u32,
    /// The applied terms; `None` in epoch 0.
    pub(super) terms: Option<Terms>,
    /// The terms of the ack for the newest heartbeat.
    pub(super) granted: Option<AckTerms>,
    /// The voter does not promise before both of its clocks have reached this time (R5, R15).
    pub(super) not_before: HostInstant,
    /// The guard's state according to its newest heartbeat.
    pub(super) guard: Option<GuardReport>,
    /// The applied reopen count.
    pub(super) reopens: Reopens,
    /// When the session was last acked, or counts as acked.
    pub(super) last_ack: HostInstant,
    /// The highest heartbeat number seen in this boot of the voter.
    pub(super) highest_seq: u64,
    /// The highest probe number. It is separate, because a heartbeat below `highest_seq` is acked without extending the wait.
    pub(super) highest_probe: u64,
    /// The reopen count in the voter's promise; `None` if it has not promised. After a promise, the session is not acked until
    /// a `Reopen` to a higher count.
    pub(super) promised: Option<Reopens>,
    /// The agent's presence according to the newest heartbeat.
    pub(super) agent: AgentSeen,
    /// The controller requests a graceful stop.
    pub(super) release: bool,
}

/// The presence of the host's agent according to a session's newest heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum AgentSeen {
    /// No heartbeat has arrived since this voter started.
    #[default]
    Nothing,
    Present,
    /// The arrival times of the first and the last of the consecutive heartbeats that reported the agent absent.
    Absent {
        since: HostInstant,
        heard: HostInstant,
    },
}

impl AgentSeen {
    pub(super) fn hear(&mut self, now: HostInstant, present: bool) {
        *self = match self {
            _ if present => Self::Present,
            Self::Absent { since, .. } => Self::Absent { since: *since, heard: now },
            Self::Nothing | Self::Present => Self::Absent { since: now, heard: now },
        };
    }

    pub(super) fn to_report(self) -> AgentHeard {
        match self {
            Self::Nothing => AgentHeard::Nothing,
            Self::Present => AgentHeard::Present,
            Self::Absent { since, heard } => AgentHeard::Absent(heard.shortest_since(since)),
        }
    }
}

impl Tracked {
    /// The age on the voter's slowest clock (R3, R5).
    pub(super) fn age(&self, now: HostInstant) -> Duration {
        now.shortest_since(self.last_ack)
    }

    /// The time until the voter may promise, on its slowest clock.
    pub(super) fn wait(&self, now: HostInstant) -> Duration {
        self.not_before.longest_since(now)
    }

    /// The longest lease that the guard may hold.
    pub(super) fn bound_ms(&self) -> u32 {
        self.terms.map_or(self.ttl_ms, |terms| terms.bound_ms)
    }

    /// Delays the promise until a lease of this length, granted now, has expired.
    pub(super) fn cover<R: Rules>(&mut self, now: HostInstant, lease_ms: u32) {
        let until = now.plus_ms(R::closing_age_ms(lease_ms));
        self.not_before = if R::WAIT_COVERS_EVERY_GRANT { self.not_before.latest(until) } else { until };
    }

    /// R6, R9: treats the session as just acked, with the longest lease that any voter may have granted.
    pub(super) fn reset<R: Rules>(&mut self, now: HostInstant) {
        self.last_ack = now;

        let limit_ms = self.terms.map_or(self.ttl_ms, |terms| terms.limit_ms());
        let lease_ms = if R::RESET_WAITS_FOR_BOUND { self.bound_ms() } else { limit_ms };
        self.cover::<R>(now, lease_ms);
    }

    /// Stores newly applied terms. A lower bound shortens the wait (R15).
    pub(super) fn set_terms<R: Rules>(&mut self, now: HostInstant, terms: Option<Terms>) {
        let before_ms = self.bound_ms();
        self.terms = terms;

        if self.bound_ms() < before_ms {
            let latest_needed = now.plus_ms(R::closing_age_ms(self.bound_ms()));
            self.not_before = self.not_before.earliest(latest_needed);
        }
    }

    /// The number of the newest heartbeat or probe.
    pub(super) fn newest_seq(&self) -> u64 {
        self.highest_seq.max(self.highest_probe)
    }

    /// Whether a heartbeat or probe with this sequence number is too old to be answered.
    pub(super) fn is_behind(&self, seq: u64) -> bool {
        self.newest_seq().saturating_sub(seq) >= REPLAY_WINDOW
    }

    /// Excludes a stall of the voter from the session's age and wait, using each clock's own measure of the stall (R6).
    pub(super) fn shift<R: Rules>(&mut self, stalled_since: HostInstant, now: HostInstant) {
        let boot_gap = now.boottime_ns.saturating_sub(stalled_since.boottime_ns);
        let raw_gap = now.raw_ns.saturating_sub(stalled_since.raw_ns);
        let shifted = |at: HostInstant| HostInstant {
            boottime_ns: at.boottime_ns.saturating_add(boot_gap),
            raw_ns: at.raw_ns.saturating_add(raw_gap),
        };

        // The wait never has to be longer than that for the longest lease, granted now.
        let latest_needed = now.plus_ms(R::closing_age_ms(self.bound_ms().max(self.ttl_ms)));
        self.not_before = shifted(self.not_before).earliest(latest_needed);

        self.last_ack = shifted(self.last_ack).earliest(now);
        if let AgentSeen::Absent { since, heard } = &mut self.agent {
            *since = shifted(*since).earliest(now);
            *heard = shifted(*heard).earliest(now);
        }
    }
}
