//! A scheduler plan: immutable, complete, and tagged with the revision from which it was computed.

use crate::id::{Generation, NodeId, Revision, SessionId, SlotId};

/// An ordered list of actions on slots. The plan is fully determined, and `apply` validates each action again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The topology revision from which the plan was computed ([`crate::state::State::topology`]). If that is outdated, `apply`
    /// skips the actions that are no longer valid; `CloseSession` and `Fenced` change the revision themselves.
    pub base: Revision,
    pub actions: Vec<Action>,
}

/// One step of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    pub slot: SlotId,
    pub kind: ActionKind,
    /// The human-readable reason, stored with the placement for `explain`.
    pub reason: String,
}

/// The operation of a plan step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ActionKind {
    /// Places the slot. For an exclusive slot the session must be open and no placement may remain (R10). For other slots a newer
    /// placement supersedes the older ones, which keep running until they are revoked.
    Assign(Target),
    /// Requests that the guard stops a placement. With a target, the resulting `Stopped` places the slot there immediately.
    Revoke {
        /// Identifies the placement.
        generation: Generation,
        /// The slot's next location.
        target: Option<Target>,
    },
    /// Removes a placement of a non-exclusive slot on a node without a session: it was replaced, or its node left.
    Abandon {
        /// Identifies the placement.
        generation: Generation,
    },
    /// Cancels a replacement that is no longer needed, because an orphaned instance has returned (R13).
    Keep {
        /// The placement that stays.
        generation: Generation,
    },
    /// Gives an exclusive placement the current version, by a restart of its changed tasks.
    Update {
        /// Identifies the placement.
        generation: Generation,
    },
}

/// The destination of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    pub node: NodeId,
    /// Its open session. Needed for exclusive slots; others may run without one (R13).
    pub session: Option<SessionId>,
}
