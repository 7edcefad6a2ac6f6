//! The messages that the leader and a voter exchange to close a session (R5), and a voter's age report.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{BootId, MembershipId, NodeId, Reopens, SessionId};
use crate::lease::terms::LeaseReport;

/// Close{E, C, gen}: the leader's request that a voter promise never to ack this session again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CloseRequest {
    /// The session E.
    pub session: SessionId,
    /// The membership C that the leader has applied.
    pub membership: MembershipId,
    /// The reopen count of E that the leader has applied.
    pub reopens: Reopens,
}

/// A voter's promise, valid only during its current boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Promise {
    /// The session E.
    pub session: SessionId,
    /// The voter's own applied membership.
    pub membership: MembershipId,
    /// The voter's own applied reopen count.
    pub reopens: Reopens,
    /// The promising voter.
    pub voter: NodeId,
    /// The voter's boot.
    pub boot: BootId,
}

/// The reason why a voter refuses to promise. All but the last three also prevent acks, except those of a standby (R14).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// R2(a): the node is not a voter in its applied membership.
    #[error("not a voter in the applied membership")]
    NotVoter,
    /// R2(b): the log holds an unapplied membership entry.
    #[error("the log holds a membership entry that is not applied yet")]
    MembershipPending,
    /// R2(c): the voter's own `VoterUp` is not applied.
    #[error("this start of the voter is not committed yet")]
    NotUp,
    /// R2(d): the session is not open in the applied state.
    #[error("the session is not open in the applied state")]
    NotOpen,
    /// R5: the request names another membership.
    #[error("the applied membership is {own}")]
    OtherMembership {
        /// The voter's applied membership.
        own: MembershipId,
    },
    /// R5: the request names another reopen count.
    #[error("the session was re-opened {own} times in the applied state")]
    OtherReopens {
        /// The voter's applied reopen count.
        own: Reopens,
    },
    /// R5: the age is below W, or a longer grant has not expired (R15).
    #[error("the session was acked too lately: ask again in {} ms", wait.as_millis())]
    TooYoung {
        /// The time until the voter may promise, on its slowest clock and assuming no further acks.
        wait: Duration,
    },
}

/// A voter's report to the leader on one session. It is not a promise (R5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgeReport {
    /// The session.
    pub session: SessionId,
    /// Its age on the voter's slowest clock.
    pub age: Duration,
    /// Its age on the clock that is never slewed, for the length of an outage (R29). `None` from an older voter.
    pub raw_age: Option<Duration>,
    /// The reopen count in the voter's promise; `None` if it has not promised.
    pub promised: Option<Reopens>,
    /// The presence of the host's agent, according to the heartbeats.
    pub agent: AgentHeard,
    /// The highest number of a heartbeat or probe that the voter has seen. If two voters disagree, the higher number wins.
    pub seq: u64,
    /// The time until the voter may promise. `None` from an older voter, which waits until the age is W.
    pub wait: Option<Duration>,
    /// The guard's state according to that heartbeat. `None` before the first heartbeat, and from an older voter.
    pub guard: Option<GuardReport>,
}

/// A guard's state according to one of its heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardReport {
    /// The membership that it has adopted (R14).
    pub membership: MembershipId,
    /// Its lease; `None` if it does not support epochs (R15).
    pub lease: Option<LeaseReport>,
}

/// The presence of a host's agent, as a voter knows it from the guard's heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AgentHeard {
    /// No heartbeat has arrived yet: the voter has just started, or the session was just opened.
    #[default]
    Nothing,
    /// The agent is connected to the guard.
    Present,
    /// The agent had been absent for this long when the newest heartbeat arrived.
    Absent(Duration),
}

/// A voter's reports to the leader on all sessions at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgeReports {
    /// The reporting voter.
    pub voter: NodeId,
    /// The voter's boot.
    pub boot: BootId,
    /// One entry for each session open in the voter's applied state, ascending.
    pub sessions: Vec<AgeReport>,
}
