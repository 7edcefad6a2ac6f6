//! `failback = "auto"` of a promotable service: decides when the primary is switched over to a preferred standby.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::State;
use super::service::Service;
use crate::id::{ServiceName, SlotId};
use crate::promotion::failback::{Attempt, FailbackRecord, SUCCESS_TIME};
use crate::promotion::upgrade::Stage;
use crate::promotion::{Context, MemberId, Phase, Primary, ReplicaSet};
use crate::spec::Failback;
use crate::time::Timestamp;

/// The failback of a service whose primary is not on its most preferred member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PendingFailback {
    /// The switchover to this member begins at this time, if nothing changes.
    Due(MemberId, Timestamp),
    /// No failback is scheduled, for this reason.
    Blocked(String),
}

impl State {
    /// The pending failback of a set; `None` if none is wanted, or the primary is changing.
    #[must_use]
    pub fn pending_failback(
        &self,
        name: &ServiceName,
        set: &ReplicaSet,
        context: &Context,
    ) -> Option<PendingFailback> {
        match self.failback_targets(self.service_with_failback(name)?, set, context) {
            Ok(_) => next_failback(set, context).map(|(to, due)| PendingFailback::Due(to, due)),
            Err(obstacle) => Some(PendingFailback::Blocked(obstacle)),
        }
    }

    /// Records that an operator has requested a switchover to this member. Failback does not undo that choice.
    pub(super) fn note_manual_switchover(
        &self,
        name: &ServiceName,
        set: &mut ReplicaSet,
        context: &Context,
        to: MemberId,
    ) {
        if self.service_with_failback(name).is_some() && !ranked_above(set, context, to).is_empty() {
            set.failback.chosen.insert(to);
        }
    }

    /// Updates the record, and begins the switchover if it is due. Returns its target.
    pub(super) fn advance_failback(
        &self,
        name: &ServiceName,
        set: &mut ReplicaSet,
        context: &Context,
    ) -> Option<MemberId> {
        let Some(service) = self.service_with_failback(name) else {
            set.failback = FailbackRecord::default();
            return None;
        };
        forget_finished(set, context);
        let targets = self.failback_targets(service, set, context).unwrap_or_default();
        let since = |id| (id, set.failback.ready.get(&id).copied().unwrap_or(context.now));
        set.failback.ready = targets.into_iter().map(since).collect::<BTreeMap<_, _>>();
        let (target, _) = next_failback(set, context).filter(|(_, due)| *due <= context.now)?;
        set.request_switchover(context, Some(target)).ok()??;
        let count = set.failback.attempt.map_or(0, |attempt| attempt.count).saturating_add(1);
        set.failback.attempt = Some(Attempt { target, at: context.now, count });
        set.failback.ready.clear();
        Some(target)
    }

    fn service_with_failback(&self, name: &ServiceName) -> Option<&Service> {
        let service: &Service = self.services.get(name)?;
        (service.spec.failback == Failback::Auto).then_some(service)
    }

    /// The standbys that rank above the primary and are ready. The error is the reason why none of them is.
    fn failback_targets(
        &self,
        service: &Service,
        set: &ReplicaSet,
        context: &Context,
    ) -> Result<Vec<MemberId>, String> {
        let is_steady = |primary: &&Primary| {
            context.is_wanted && primary.is_open && !primary.is_stopping && primary.switchover.is_none()
        };
        let Some(primary) = set.primary().filter(is_steady).map(|primary| primary.member) else {
            return Ok(Vec::new());
        };
        let mut preferred = ranked_above(set, context, primary);
        let Some(&best) = preferred.first() else { return Ok(preferred) };
        if let Some(obstacle) = self.failback_obstacle(service, set, context, primary) {
            return Err(obstacle);
        }
        let objection = |id| self.target_objection(service, set, context, id);
        preferred.retain(|id| objection(*id).is_none());
        match objection(best) {
            Some(why) if preferred.is_empty() => Err(format!("{} {why}", context.name(best))),
            _ => Ok(preferred),
        }
    }

    /// The reason why this primary must keep its role, whichever standby is ready.
    fn failback_obstacle(
        &self,
        service: &Service,
        set: &ReplicaSet,
        context: &Context,
        primary: MemberId,
    ) -> Option<String> {
        let name = &service.spec.name;
        if set.failback.chosen.contains(&primary) {
            return Some(format!(
                "the primary was chosen by a manual switchover; run 'musterctl service switchover {name}' to return"
            ));
        }
        self.switchover_obstacle(service, set, context).or_else(|| {
            Some(format!(
                "the primary ({}) {}",
                context.name(primary),
                self.host_objection(name, set, primary)?
            ))
        })
    }

    /// The reason why no switchover may begin without an operator.
    pub(super) fn switchover_obstacle(
        &self,
        service: &Service,
        set: &ReplicaSet,
        context: &Context,
    ) -> Option<String> {
        let name = &service.spec.name;
        let is_upgrading =
            |stage: Stage| stage.is_offline() || matches!(stage, Stage::Checking | Stage::Upgraded);
        let mut placements = self.slots_of(name).filter_map(|(_, slot)| slot.current());
        Some(if self.pause.is_some() {
            "the cluster is paused".to_owned()
        } else if set.is_paused {
            "automatic failover is paused".to_owned()
        } else if set.upgrade.as_ref().is_some_and(|upgrade| is_upgrading(upgrade.stage)) {
            "a major upgrade is not finished".to_owned()
        } else if placements.any(|placement| placement.session.is_some() && service.is_outdated(placement)) {
            "a rolling update is not finished".to_owned()
        } else if let Some(slot) = set.local_slots().next() {
            format!("a switchover would lose the logical replication slot {slot}")
        } else if set.next_quorum.is_some() {
            "the standbys that confirm commits are being changed".to_owned()
        } else if set.confirming_standbys(context) < set.quorum.confirmed_by {
            "too few standbys replicate from the primary".to_owned()
        } else {
            return None;
        })
    }

    /// The reason why a standby is not ready for an automatic switchover.
    pub(super) fn target_objection(
        &self,
        service: &Service,
        set: &ReplicaSet,
        context: &Context,
        id: MemberId,
    ) -> Option<&'static str> {
        let member = set.members.get(&id);
        let node = member.and_then(|member| self.nodes.get(&member.node?));
        if !set.can_take_over(context, id) {
            Some("is not streaming and in sync")
        } else if context.hosts.get(&id).is_some_and(|host| host.failed_probe.is_some()) {
            Some("has failed a probe")
        } else if node.is_some_and(|node| node.cordoned || node.drain.is_some()) {
            Some("is on a cordoned or draining node")
        } else if member.is_some_and(|member| member.report.problem.is_some() || member.reinit != 0) {
            Some("reports a fault or is about to be copied again")
        } else if self.reserve_of(&service.spec.name, set, id).is_some_and(|it| it.failure().is_some()) {
            Some("has a nearly full disk")
        } else if set.missing_slots(id).next().is_some() {
            Some("has not synchronized the logical replication slots")
        } else {
            self.host_objection(&service.spec.name, set, id)
        }
    }

    /// The reason why a member cannot be relied on to take part in a switchover.
    fn host_objection(&self, name: &ServiceName, set: &ReplicaSet, id: MemberId) -> Option<&'static str> {
        let node = set.members.get(&id).and_then(|member| self.nodes.get(&member.node?));
        let slot = self.slots.get(&SlotId { service: name.clone(), index: id });
        let is_responsive = |id| self.session_of(id).is_some_and(|session| session.is_responsive());
        if !node.is_some_and(|node| is_responsive(node.id) && !node.report.stops_the_log()) {
            Some("is on a node that is not responding")
        } else if node.is_some_and(|node| node.maintenance) {
            Some("is on a node in maintenance")
        } else if !slot.and_then(|slot| slot.current()).is_some_and(|placement| placement.is_running()) {
            Some("is not healthy")
        } else {
            None
        }
    }
}

fn weight(context: &Context, id: MemberId) -> Option<i64> {
    context.hosts.get(&id).map(|host| host.weight)
}

/// The members that can be promoted and that `prefer` ranks above this one, best first.
fn ranked_above(set: &ReplicaSet, context: &Context, other: MemberId) -> Vec<MemberId> {
    let staying = set.members.iter().filter(|(_, member)| !member.is_retiring && member.read_only.is_none());
    let mut found: Vec<MemberId> =
        staying.map(|(id, _)| *id).filter(|id| weight(context, *id) > weight(context, other)).collect();
    found.sort_by_key(|id| Reverse(weight(context, *id)));
    found
}

/// The best ready standby and its time. A lesser one is not used meanwhile, because that would cost a second switchover.
fn next_failback(set: &ReplicaSet, context: &Context) -> Option<(MemberId, Timestamp)> {
    let ready = set.failback.ready.iter();
    let (id, since) = ready.min_by_key(|(id, since)| (Reverse(weight(context, **id)), **since))?;
    Some((*id, set.failback.due(*since)))
}

/// Drops an operator's choice once another member is the primary, and an attempt once it has proven successful.
fn forget_finished(set: &mut ReplicaSet, context: &Context) {
    let requested = match &set.phase {
        Phase::Serving(primary) => primary.switchover.map(|(to, _)| to),
        Phase::Electing(election) => election.requested,
    };
    let current = [set.last_primary, requested];
    set.failback.chosen.retain(|id| current.contains(&Some(*id)));
    let lasting = set.primary().filter(|primary| context.now >= primary.since.plus(SUCCESS_TIME));
    if let Some(primary) = lasting.map(|primary| primary.member) {
        set.failback.attempt.take_if(|attempt| weight(context, primary) >= weight(context, attempt.target));
    }
}
