//! Shortens the time between an election and the first commit of its winner.

use super::rules::{Rules, Sound};
use super::{Activity, Context, ElectionCause, MemberId, Phase, Position, ReplicaSet};

impl ReplicaSet {
    /// P9: notes that no later election can discard a record that the primary has inherited.
    pub(super) fn confirm_fork<R: Rules>(&mut self, context: &Context) {
        if context.admits_early
            && self.is_fork_held::<R>(context)
            && let Some(primary) = self.primary_mut()
        {
            primary.is_fork_confirmed = true;
        }
    }

    /// Whether the primary accepts writes but is not open, and enough standbys have the log with which it was elected.
    fn is_fork_held<R: Rules>(&self, context: &Context) -> bool {
        let Some(primary) = self.primary() else { return false };
        let [.., previous, fork] = self.forks.as_slice() else { return false };

        // A copy on a timeline between the two would outrank every copy that ends at the fork.
        let is_latest = fork.parent.timeline == previous.timeline || !R::FORK_FOLLOWS_LAST_PROMOTION;
        if primary.is_open || !is_latest || self.barrier().is_none() {
            return false;
        }

        let reaches_fork = |position: Position| {
            position == fork.parent
                || (position.timeline == self.timeline && position.offset >= fork.parent.offset)
                || !R::FORK_NEEDS_WHOLE_LOG
        };

        // P5: every later election hears from the primary or from one of these members.
        let quorum = self.active_quorum();
        let mut holders = 0;
        for &id in self.members.keys() {
            let Some(report) = self.live_report(context, id) else { continue };

            let is_standby = id != primary.member || !R::FORK_NEEDS_OTHER_MEMBERS;
            let counts = (quorum.members.contains(&id) && self.is_in_sync(context, id))
                || !R::FORK_NEEDS_QUORUM_MEMBERS;
            let has_fork = report.timeline == self.timeline && report.position.is_some_and(reaches_fork);
            if is_standby && context.is_live(id) && counts && has_fork {
                holders += 1;
            }
        }
        holders >= quorum.confirmed_by as usize
    }

    /// Whether the other members are about to open a primary, and need no help from this one. The start of its server would compete
    /// with them for a shared disk or CPU.
    #[must_use]
    pub fn opens_without(&self, context: &Context, id: MemberId) -> bool {
        let is_opening = match &self.phase {
            Phase::Electing(election) => {
                election.cause == ElectionCause::Switchover && election.requested.is_some_and(|to| to != id)
            }
            Phase::Serving(primary) => !primary.is_open && primary.member != id,
        };

        let is_working = |other: &MemberId| {
            let activity = self.live_report(context, *other).map(|report| report.activity);
            *other != id
                && context.is_live(*other)
                && self.is_in_sync(context, *other)
                && matches!(activity, Some(Activity::Streaming | Activity::Detached | Activity::Primary))
        };
        let working = self.quorum.members.iter().copied().filter(is_working).count();

        // The others must suffice both for a primary with its confirmations (P9) and for the election (P5).
        is_opening
            && self.next_quorum.is_none()
            && working > self.quorum.confirmed_by as usize
            && working >= Sound::responses_needed(&self.quorum)
    }
}
