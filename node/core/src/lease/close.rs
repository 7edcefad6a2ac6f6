//! Validates R7, R8 and R9 of LEASES.md at apply, identically on every replica. The functions are pure; the state machine
//! passes in its values at the entry's log index.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::membership::Membership;
use super::rules::Rules;
use crate::id::{BootId, MembershipId, NodeId, Reopens, SessionId};

/// R7: `CloseSession{E, C, gen, [(voter, boot)…]}`, without its accompanying plan.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CloseSession {
    /// The session E.
    pub session: SessionId,
    /// The membership C under which the voters promised.
    pub membership: MembershipId,
    /// The reopen count of E when they promised.
    pub reopens: Reopens,
    /// The voters that promised, each with its boot.
    pub promises: Vec<(NodeId, BootId)>,
}

/// The reason why a `CloseSession` has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseRefusal {
    /// The session is already closed or was never open.
    #[error("the session is not open")]
    NotOpen,
    /// The membership has changed since the voters promised.
    #[error("the membership is {current} by now")]
    OtherMembership {
        /// The state machine's membership at this log index.
        current: MembershipId,
    },
    /// The session was reopened after the voters promised.
    #[error("the session was re-opened {current} times by now")]
    OtherReopens {
        /// The session's reopen count at this log index.
        current: Reopens,
    },
    /// A promise comes from a node that is not a voter.
    #[error("node {node} is not a voter")]
    NotVoter {
        /// The node that promised.
        node: NodeId,
    },
    /// Two promises come from the same voter.
    #[error("voter {node} is named twice")]
    NamedTwice {
        /// The duplicate voter.
        node: NodeId,
    },
    /// A voter has restarted since it promised, and has therefore forgotten its promise.
    #[error("voter {node} has restarted since it promised")]
    OldBoot {
        /// The restarted voter.
        node: NodeId,
    },
    /// The promises do not form a majority.
    #[error("the promises are of no majority of the voters")]
    NoMajority,
}

/// R7: validates a close at apply. `open_reopens` is the reopen count if E is open, `membership` is the state machine's
/// membership at this log index, and `newest_boot` returns the boot of a voter's newest `VoterUp`.
///
/// # Errors
/// [`CloseRefusal`]: the entry has no effect.
pub fn validate_close<R: Rules>(
    close: &CloseSession,
    open_reopens: Option<Reopens>,
    membership: &Membership,
    newest_boot: impl Fn(NodeId) -> Option<BootId>,
) -> Result<(), CloseRefusal> {
    let current = open_reopens.ok_or(CloseRefusal::NotOpen)?;
    if R::CLOSE_CHECKS_MEMBERSHIP && close.membership != membership.id {
        return Err(CloseRefusal::OtherMembership { current: membership.id });
    }
    if R::CLOSE_CHECKS_REOPENS && close.reopens != current {
        return Err(CloseRefusal::OtherReopens { current });
    }

    let mut promised = BTreeSet::new();
    for &(node, boot) in &close.promises {
        if !membership.contains(node) {
            return Err(CloseRefusal::NotVoter { node });
        }
        if !promised.insert(node) {
            return Err(CloseRefusal::NamedTwice { node });
        }
        if R::CLOSE_CHECKS_BOOTS && newest_boot(node) != Some(boot) {
            return Err(CloseRefusal::OldBoot { node });
        }
    }

    let is_majority = membership.is_majority(|node| promised.contains(&node));
    if is_majority || (!R::CLOSE_NEEDS_MAJORITY && !promised.is_empty()) {
        Ok(())
    } else {
        Err(CloseRefusal::NoMajority)
    }
}

/// The reason why a `VoterUp` has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VoterUpRefusal {
    /// The boot is 0, which is reserved for 'no boot yet'.
    #[error("0 is not a boot")]
    NoBoot,
    /// The entry does not replace the current boot: it is a late duplicate, or the voter was started twice.
    #[error("the voter's current boot is {current}, not the one to be replaced")]
    OtherPredecessor {
        /// The voter's boot at this log index; 0 if it has none.
        current: BootId,
    },
}

/// R8: validates a `VoterUp{v, boot, replaces}` at apply. `current` is v's newest boot so far, or 0. The entry must replace
/// that boot, because a late duplicate would otherwise revive old promises.
///
/// # Errors
/// [`VoterUpRefusal`]: the entry has no effect.
pub fn validate_voter_up<R: Rules>(
    current: BootId,
    boot: BootId,
    replaces: BootId,
) -> Result<(), VoterUpRefusal> {
    if boot == BootId(0) {
        return Err(VoterUpRefusal::NoBoot);
    }
    if R::VOTER_UP_NAMES_PREDECESSOR && replaces != current {
        return Err(VoterUpRefusal::OtherPredecessor { current });
    }
    Ok(())
}

/// The reason why a `Reopen` has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReopenRefusal {
    /// The session is not open. A closed session can never be reopened.
    #[error("the session is not open")]
    NotOpen,
    /// The entry is a duplicate, or another `Reopen` was applied first.
    #[error("the session was re-opened {current} times by now")]
    OtherReopens {
        /// The session's reopen count at this log index.
        current: Reopens,
    },
}

/// R9: validates a `Reopen{E}` at apply. `to` must be exactly one above the current reopen count.
///
/// # Errors
/// [`ReopenRefusal`]: the entry has no effect.
pub fn validate_reopen(open_reopens: Option<Reopens>, to: Reopens) -> Result<(), ReopenRefusal> {
    let current = open_reopens.ok_or(ReopenRefusal::NotOpen)?;
    if to.0 == current.0.saturating_add(1) { Ok(()) } else { Err(ReopenRefusal::OtherReopens { current }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::rules::Sound;

    fn close(promises: &[(u64, u64)]) -> CloseSession {
        CloseSession {
            session: SessionId(20),
            membership: MembershipId(5),
            reopens: Reopens(1),
            promises: promises.iter().map(|(node, boot)| (NodeId(*node), BootId(*boot))).collect(),
        }
    }

    fn validate(close: &CloseSession, open: Option<u64>) -> Result<(), CloseRefusal> {
        let membership = Membership::uniform(MembershipId(5), [1, 2, 3].map(NodeId));
        // The newest boot of voter n is 10·n.
        validate_close::<Sound>(close, open.map(Reopens), &membership, |node| Some(BootId(node.0 * 10)))
    }

    #[test]
    fn a_close_with_a_majority_of_current_promises_is_accepted() {
        assert_eq!(validate(&close(&[(1, 10), (3, 30)]), Some(1)), Ok(()));
        assert_eq!(validate(&close(&[(1, 10), (2, 20), (3, 30)]), Some(1)), Ok(()));
    }

    #[test]
    fn every_forged_or_outdated_close_is_refused() {
        let good = close(&[(1, 10), (3, 30)]);
        assert_eq!(validate(&good, None), Err(CloseRefusal::NotOpen));
        assert_eq!(validate(&good, Some(2)), Err(CloseRefusal::OtherReopens { current: Reopens(2) }));
        let other = CloseSession { membership: MembershipId(4), ..good };
        assert_eq!(
            validate(&other, Some(1)),
            Err(CloseRefusal::OtherMembership { current: MembershipId(5) })
        );
        assert_eq!(validate(&close(&[(1, 10)]), Some(1)), Err(CloseRefusal::NoMajority));
        assert_eq!(validate(&close(&[]), Some(1)), Err(CloseRefusal::NoMajority));
        let twice = close(&[(1, 10), (1, 10)]);
        assert_eq!(validate(&twice, Some(1)), Err(CloseRefusal::NamedTwice { node: NodeId(1) }));
        let stranger = close(&[(1, 10), (2, 20), (4, 40)]);
        assert_eq!(validate(&stranger, Some(1)), Err(CloseRefusal::NotVoter { node: NodeId(4) }));
        let restarted = close(&[(1, 10), (3, 29)]);
        assert_eq!(validate(&restarted, Some(1)), Err(CloseRefusal::OldBoot { node: NodeId(3) }));
    }

    #[test]
    fn a_late_duplicate_of_a_voters_start_is_refused() {
        assert_eq!(validate_voter_up::<Sound>(BootId(0), BootId(1), BootId(0)), Ok(()));
        assert_eq!(validate_voter_up::<Sound>(BootId(1), BootId(2), BootId(1)), Ok(()));
        let late = validate_voter_up::<Sound>(BootId(2), BootId(1), BootId(0));
        assert_eq!(late, Err(VoterUpRefusal::OtherPredecessor { current: BootId(2) }));
        assert_eq!(validate_voter_up::<Sound>(BootId(2), BootId(0), BootId(2)), Err(VoterUpRefusal::NoBoot));
    }

    #[test]
    fn a_reopen_raises_the_count_by_one() {
        assert_eq!(validate_reopen(Some(Reopens(1)), Reopens(2)), Ok(()));
        assert_eq!(validate_reopen(None, Reopens(1)), Err(ReopenRefusal::NotOpen));
        for to in [0, 1, 3] {
            let refused = validate_reopen(Some(Reopens(1)), Reopens(to));
            assert_eq!(refused, Err(ReopenRefusal::OtherReopens { current: Reopens(1) }));
        }
    }
}
