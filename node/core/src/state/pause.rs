//! Changes to the lease terms of open sessions: new timing and pauses (LEASES.md R15, R16), and notes
//! about their heartbeats (R25, R26) and suspensions (R29).

use crate::id::{Epoch, NodeId, SessionId};
use crate::lease::terms::PauseWindow;
use crate::time::Timestamp;

/// The maximum length of the reason for a pause.
pub const MAX_REASON_BYTES: usize = 256;

/// A pause in effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pause {
    /// When it began. An extension does not change this.
    pub since: Timestamp,
    /// Its end and length.
    pub window: PauseWindow,
    /// The operator's reason; may be empty.
    pub reason: String,
}

/// A change of lease terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseCommand {
    /// Starts a pause, or replaces the one in effect.
    Pause {
        /// Its length from now.
        length_ms: u32,
        /// The operator's reason.
        reason: String,
    },
    /// Ends the pause.
    Resume {
        /// Set by the leader when a pause expires: a pause with another end is left alone.
        expired: Option<Timestamp>,
    },
    /// Gives these sessions the cluster's timing.
    Retime(Vec<SessionId>),
    /// The guards of these sessions have confirmed these epochs.
    Settle(Vec<(SessionId, Epoch)>),
    /// Starts (`true`) or ends the wait for the hosts whose leases expired during a loss of the quorum (R13).
    AwaitHosts(bool),
    /// The leader's finding about the heartbeats of sessions (R25).
    NoteContact {
        /// Sessions whose heartbeats have stopped.
        overdue: Vec<SessionId>,
        /// Sessions whose heartbeats arrive again.
        heard: Vec<SessionId>,
    },
    /// An agent's report that its guard is not the one that holds the node's overdue session (R26).
    NoteRestart {
        /// The reporting node.
        node: NodeId,
        /// Its open session.
        session: SessionId,
        /// The agent has proof that the session's guard has exited.
        guard_exited: bool,
    },
    /// An agent's report that its host has resumed its tasks after a suspension (R29).
    NoteSuspension {
        /// The reporting node.
        node: NodeId,
        /// Its open session.
        session: SessionId,
        /// How long the tasks were frozen.
        duration_ms: u64,
    },
    /// The leader reports a node as lost, but keeps its expired session open (R29).
    DeferClose {
        /// The session.
        session: SessionId,
        /// When a majority last acked it.
        last_heartbeat: Option<Timestamp>,
    },
    /// An operation needs such a session to be closed.
    CancelDeferral(SessionId),
}
