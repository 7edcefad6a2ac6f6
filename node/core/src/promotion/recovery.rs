//! A set that was restored from a backup of the cluster. Its databases may have had other primaries since the backup.

use super::rules::Sound;
use super::{Context, Data, Election, ElectionCause, Fork, Phase, Position, Quorum, ReplicaSet, Report};
use crate::time::Timestamp;

impl ReplicaSet {
    /// Whether the set was restored from a backup, and has had no primary since.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        self.is_initialized() && self.last_primary.is_none()
    }

    /// P13: whether members were added after the backup. They may have acknowledged writes that every recorded member lacks.
    #[must_use]
    pub fn has_unrecorded_members(&self) -> bool {
        self.is_restored() && self.members.values().any(|member| member.report.next_member > self.next_member)
    }

    /// P13: a host runs an instance that the restored set does not have, so no recorded copy proves anything.
    pub fn note_unrecorded_instance(&mut self) {
        if self.is_restored() {
            for member in self.members.values_mut() {
                member.synced = None;
            }
        }
    }

    /// Prepares the first promotion of a restored set. The quorum of its election has no confirmations, so the declared number
    /// is a change of the quorum (P10) that begins before the primary accepts writes.
    pub(super) fn end_restore(&mut self, context: &Context) {
        let known = self.members.values().map(|member| member.report.next_member).max().unwrap_or(0);
        // P11: the numbers of unrecorded members are not used again. No set reaches the limit, which keeps the counter from overflowing.
        self.next_member = self.next_member.max(known.min(u64::from(u32::MAX)));

        let standbys = u32::try_from(self.quorum.members.len().saturating_sub(1)).unwrap_or(u32::MAX);
        let declared =
            Quorum { confirmed_by: context.policy.confirmed_by().min(standbys), ..self.quorum.clone() };
        self.next_quorum = if declared == self.quorum { None } else { Some(declared) };
    }

    /// After a disaster recovery, the recorded primary and quorum may be out of date: every member must respond, except the
    /// read-only standbys.
    pub fn distrust(&mut self, now: Timestamp) {
        self.phase = Phase::Electing(Election::new(ElectionCause::Restart, now));
        self.distrust_upgrade(now);

        if self.is_initialized() {
            // P5: without confirmations, an election needs the response of every member of the quorum.
            let members = self.members.keys().copied().filter(|id| !self.is_read_only(*id));
            self.quorum = Quorum { members: members.collect(), confirmed_by: 0 };
            self.next_quorum = None;
            self.last_primary = None;
            self.timeline = self.timeline.saturating_add(1);
        } else {
            self.seed = None;
            for member in self.members.values_mut() {
                member.report = Report::default();
            }
        }
    }

    /// P1: whether a set without a recorded promotion really had none. If a member turns out to have data of the set, the set
    /// counts as initialized, and an operator must choose the primary.
    pub(super) fn rule_out_earlier_bootstrap(&mut self, context: &Context) -> bool {
        let found: Vec<Data> =
            context.hosts.keys().map(|id| self.live_data(context, *id).unwrap_or(Data::Unknown)).collect();

        let Phase::Electing(election) = &mut self.phase else { return false };
        if election.cause == ElectionCause::Bootstrap {
            return true;
        }

        if found.iter().any(|data| matches!(data, Data::Present | Data::Partial)) {
            self.forks.push(Fork { timeline: self.timeline, parent: Position::default() });
            self.distrust(context.now);
            return false;
        }

        let is_new = found.len() > context.policy.confirmed_by() as usize && !found.contains(&Data::Unknown);
        if is_new {
            election.cause = ElectionCause::Bootstrap;
        }
        is_new
    }

    /// P2: prepares a forced promotion in a restored set, which does not know the timelines that began after the backup.
    /// The new timeline exceeds those of all responses. A member that has not responded may have other records under the
    /// same number, which no comparison of positions reveals, so it is copied again.
    pub(super) fn avoid_unknown_timelines(&mut self, context: &Context) {
        if self.last_primary.is_some() {
            return;
        }

        // A response is valid only for the present timeline number, so all are read before it rises.
        let responses: Vec<_> = self.members.keys().map(|id| self.response::<Sound>(context, *id)).collect();
        for (member, response) in self.members.values_mut().zip(responses) {
            match response {
                Some(position) => self.timeline = self.timeline.max(position.timeline.saturating_add(1)),
                None => member.reinit = context.now.0.max(1),
            }
        }
    }
}
