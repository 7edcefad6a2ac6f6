//! The rules of PROMOTION.md as a parameter. Production runs [`Sound`]. The simulation weakens one rule at a time and must
//! then find a lost write.

use super::Quorum;

/// The rules, each with the safe choice as its default.
pub trait Rules {
    /// P2: positions are compared by timeline first.
    const COMPARES_TIMELINES: bool = true;
    /// P3: a response counts only in the election for which it was given.
    const RESPONSE_IS_FOR_ONE_ELECTION: bool = true;
    /// P3: only the run that responded may promote.
    const RESPONSE_IS_FOR_ONE_RUN: bool = true;
    /// P3: only a standby that has stopped receiving has responded.
    const RESPONSE_NEEDS_DETACH: bool = true;
    /// P4: an instance ignores directives that are older than one that it has seen.
    const DROPS_OLD_DIRECTIVES: bool = true;
    /// P4: an instance obeys only a state that contains its current run, so that a restart does not undo the previous rule.
    const NEEDS_REGISTERED_RUN: bool = true;

    /// P5: the number of responses that an election needs from a quorum.
    #[must_use]
    fn responses_needed(quorum: &Quorum) -> usize {
        quorum.members.len().saturating_sub(quorum.confirmed_by as usize)
    }

    /// P6: the highest position wins.
    const HIGHEST_WINS: bool = true;
    /// P7: a new copy does not count in elections until it is in sync.
    const NEW_COPY_WAITS: bool = true;
    /// P7: a copy is in sync when it has reached the barrier, not as soon as it replicates.
    const SYNC_NEEDS_BARRIER: bool = true;
    /// P8: a copy that has diverged from the primary is rewound.
    const REWINDS_DIVERGED: bool = true;
    /// P9: clients wait until standbys have a record of the new timeline.
    const OPEN_NEEDS_BARRIER: bool = true;
    /// P9: a fork is confirmed only if it lies on the timeline of the previous promotion.
    const FORK_FOLLOWS_LAST_PROMOTION: bool = true;
    /// P9: a standby confirms the fork only if its log reaches it.
    const FORK_NEEDS_WHOLE_LOG: bool = true;
    /// P9: only members of the quorum confirm the fork.
    const FORK_NEEDS_QUORUM_MEMBERS: bool = true;
    /// P9: the primary does not confirm its own fork.
    const FORK_NEEDS_OTHER_MEMBERS: bool = true;
    /// P10: during a change, elections satisfy the old quorum.
    const ELECTION_NEEDS_OLD_QUORUM: bool = true;
    /// P10: during a change, elections satisfy the new quorum.
    const ELECTION_NEEDS_NEW_QUORUM: bool = true;
    /// P10: the old quorum is dropped only when the new one has confirmed the barrier.
    const CHANGE_NEEDS_BARRIER: bool = true;
    /// P12: the response of a copy that is marked as unverified does not count.
    const UNVERIFIED_COPY_WAITS: bool = true;
    /// P12: a response on a timeline that no promotion has started does not count.
    const TIMELINE_MUST_BE_RECORDED: bool = true;
    /// P13: a restored set elects no primary if a member knows of members that the backup lacks.
    const RESTORED_MEMBERS_MUST_BE_COMPLETE: bool = true;
    /// P15: only a primary that has stopped its server can prove that a rollback loses no write.
    const ROLLBACK_NEEDS_STOPPED_SERVER: bool = true;
    /// P17: a standby that is still replaying counts only if the winner's log reaches the end of its own.
    const BOUND_NEEDS_LONGER_LOG: bool = true;
    /// P17: its bound counts only in the election for which it was given.
    const BOUND_IS_FOR_ONE_ELECTION: bool = true;
    /// P14: a read-only standby does not win an election.
    const READ_ONLY_NEVER_WINS: bool = true;
    /// P14: the response of a read-only standby is not one of those that an election needs.
    const READ_ONLY_NEVER_COUNTS: bool = true;
}

/// The rules as specified.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sound;

impl Rules for Sound {}
