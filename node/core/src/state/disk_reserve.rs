//! Switches a primary over before its disk is full.

use super::State;
use crate::id::ServiceName;
use crate::probe::{Outcome, Probe, kind};
use crate::promotion::probes::STEP_DOWN_PAUSE;
use crate::promotion::{Context, MemberId, ReplicaSet};
use crate::state::rules::Rules;

impl State {
    /// The outcome of a member's `reserve` probe.
    pub(super) fn reserve_of(&self, name: &ServiceName, set: &ReplicaSet, id: MemberId) -> Option<&Outcome> {
        if !self.has_rules(Rules::V0_6) {
            return None;
        }
        self.probe(set.members.get(&id)?.node?, &Probe::of(kind::RESERVE, name))
    }

    /// Begins a switchover if the primary's disk is nearly full, and a standby has clearly more room. Returns that standby.
    pub(super) fn switch_over_for_space(
        &self,
        name: &ServiceName,
        set: &mut ReplicaSet,
        context: &Context,
    ) -> Option<MemberId> {
        let primary = set.primary()?;
        self.reserve_of(name, set, primary.member)?.failure()?;

        let service = self.services.get(name)?;
        let is_steady = context.is_wanted && primary.is_open;
        if !is_steady || self.switchover_obstacle(service, set, context).is_some() {
            return None;
        }
        // The last attempt has failed, or the fault follows the role, as with a query that writes large temporary files.
        if set.space_switchover.is_some_and(|at| context.now < at.plus(STEP_DOWN_PAUSE)) {
            return None;
        }
        // The old primary may need a new copy, for which it has no room.
        if !set.commits_without_primary(context) {
            return None;
        }

        let is_suitable = |id: &MemberId| {
            self.reserve_of(name, set, *id) == Some(&Outcome::Passed)
                && self.target_objection(service, set, context, *id).is_none()
        };
        let weight = |id: &MemberId| context.hosts.get(id).map(|host| host.weight);
        let target = set.members.keys().copied().filter(is_suitable).max_by_key(weight)?;
        set.request_switchover(context, Some(target)).ok()??;
        set.space_switchover = Some(context.now);
        Some(target)
    }
}
