//! Shortens the time between an election and the first commit of its winner.

use super::rules::{Rules, Sound};
use super::{Activity, Context, ElectionCause, MemberId, Phase, Position, ReplicaSet};

impl ReplicaSet {
    /// P9: notes that no later election can discard a record that the primary has inherited.
    pub(super) fn confirm_fork<R: Rules>(&mut self, context: &Context) {
        let is_confirmed = context.admits_early && self.is_fork_held::<R>(context);
        if let Some(primary) = self.primary_mut().filter(|_| is_confirmed) {
            primary.is_fork_confirmed = true;
        }
    }

    /// Whether the primary accepts writes but is not open, and enough standbys have the log with which it was elected.
    fn is_fork_held<R: Rules>(&self, context: &Context) -> bool {
        let (Some(primary), [.., previous, fork]) = (self.primary(), self.forks.as_slice()) else {
            return false;
        };
        // A copy on a timeline between the two would outrank every copy that ends at the fork.
        let is_latest = fork.parent.timeline == previous.timeline || !R::FORK_FOLLOWS_LAST_PROMOTION;
        if primary.is_open || !is_latest || self.barrier().is_none() {
            return false;
        }
        let has_fork = |at: Position| {
            at == fork.parent
                || (at.timeline == self.timeline && at.offset >= fork.parent.offset)
                || !R::FORK_NEEDS_WHOLE_LOG
        };
        let quorum = self.active_quorum();
        let counts = |id: MemberId| {
            (quorum.members.contains(&id) && self.is_in_sync(context, id)) || !R::FORK_NEEDS_QUORUM_MEMBERS
        };
        let holds = |id: &MemberId| {
            let report = self.live_report(context, *id).filter(|report| report.timeline == self.timeline);
            (*id != primary.member || !R::FORK_NEEDS_OTHER_MEMBERS)
                && context.is_live(*id)
                && counts(*id)
                && report.and_then(|report| report.position).is_some_and(has_fork)
        };
        self.members.keys().copied().filter(holds).count() >= quorum.confirmed_by as usize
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
        is_opening
            && self.next_quorum.is_none()
            && working > self.quorum.confirmed_by as usize
            && working >= Sound::responses_needed(&self.quorum)
    }
}
