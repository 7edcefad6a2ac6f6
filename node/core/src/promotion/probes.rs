//! The probes of a promotable service: the connections that each member tests, and the consequences of the outcomes.
//!
//! They affect the reported readiness, the choice of a switchover's target, and whether a primary steps down. In an election, they only break ties.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Activity, Context, Member, MemberId, Quorum, ReplicaSet};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::probe::{Outcome, Probe, kind};
use crate::spec::WhenAlone;
use crate::state::{State, features};
use crate::time::Timestamp;

/// A primary does not step down for a full or slow disk within this time after another member has failed.
pub const STEP_DOWN_PAUSE: Duration = Duration::from_secs(600);

/// A failed probe of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedProbe {
    /// The member that has performed it.
    pub member: MemberId,
    /// The standby that should not become the primary because of it. `None`: a failover does not depend on it.
    pub unfit: Option<MemberId>,
    /// The probe, its hosts, the cause and the remedy.
    pub text: String,
}

impl ReplicaSet {
    /// Whether the next primary could commit without the present one as its standby.
    pub(crate) fn commits_without_primary(&self, context: &Context) -> bool {
        let confirmers_left = u32::try_from(self.quorum.members.len().saturating_sub(2)).unwrap_or(u32::MAX);
        confirmers_left >= self.quorum.confirmed_by || context.policy.when_alone == WhenAlone::GoOn
    }
}

impl State {
    /// The members that serve as the primary or stream from it, with their nodes. The probes of any other member, and those that
    /// connect to it, could fail merely because it is starting, stopping or changing its role.
    fn steady_members(&self, name: &ServiceName, set: &ReplicaSet) -> BTreeMap<MemberId, NodeId> {
        let is_serving = set.primary().is_some_and(|primary| primary.is_open)
            && !set.is_offline_for_upgrade()
            && self.has_features(features::LEVEL_15_PROBES);
        let Some(primary) = set.primary_report().filter(|_| is_serving) else { return BTreeMap::new() };
        // The standbys still count while the primary stops, because the election that follows needs their outcomes.
        let is_stopping = set.primary().is_some_and(|primary| primary.is_stopping);
        let steady = |(id, member): (&MemberId, &Member)| {
            let placement = self.slots.get(&SlotId { service: name.clone(), index: *id })?.current()?;
            let runs = placement.generation == member.generation
                && placement.session.is_some()
                && !placement.is_revoking();
            let streams = member.report.activity == Activity::Streaming
                && member.report.timeline == set.timeline
                && primary.standbys.as_ref().is_none_or(|all| all.contains_key(id));
            (runs && if set.is_primary(*id) { !is_stopping } else { streams })
                .then_some((*id, placement.node))
        };
        set.members.iter().filter_map(steady).collect()
    }

    /// [`super::Directive::probed`] for one member.
    pub(crate) fn probed_members(&self, slot: &SlotId, set: &ReplicaSet) -> BTreeMap<MemberId, u64> {
        let steady = self.steady_members(&slot.service, set);
        // The replication role may not exist until the primary is a source.
        let is_due = steady.contains_key(&slot.index) && set.primary_report().is_some_and(|it| it.is_source);
        let others = steady.into_keys().filter(|id| is_due && *id != slot.index && !set.is_read_only(*id));
        others.filter_map(|id| Some((id, set.members.get(&id)?.report.run))).collect()
    }

    /// P18: whether this is a primary with a failed `write` probe, and a failover would restore commits without losing one.
    pub(crate) fn has_healthy_standbys(&self, slot: &SlotId, set: &ReplicaSet) -> bool {
        let name = &slot.service;
        let write = Probe::of(kind::WRITE, &slot.service);
        let outcome = |id: MemberId| self.probe(set.members.get(&id)?.node?, &write);
        if !set.is_primary(slot.index) || outcome(slot.index).is_none_or(|it| *it == Outcome::Passed) {
            return false;
        }
        let Some((_, context)) = self.replica_set(name, self.now) else { return false };
        let is_healthy = |id: &MemberId| {
            set.can_take_over(&context, *id)
                && outcome(*id) == Some(&Outcome::Passed)
                && set.members.get(id).is_some_and(|member| member.report.problem.is_none())
                && context.hosts.get(id).is_some_and(|host| host.failed_probe.is_none() && !host.is_leaving)
        };
        // Any standby can win the election, so all must be healthy.
        let Quorum { members, confirmed_by } = &set.quorum;
        let mut standbys = members.iter().filter(|id| **id != slot.index);
        set.next_quorum.is_none()
            && *confirmed_by > 0
            && set.commits_without_primary(&context)
            && standbys.all(is_healthy)
    }

    /// P18: a fault that follows the role, such as a load that fills every disk, may have recently ended another primary.
    pub(crate) fn has_recently_failed_peer(&self, slot: &SlotId) -> bool {
        let is_recent = |since: Timestamp| self.now.since(since) < STEP_DOWN_PAUSE;
        self.slots_of(&slot.service).filter(|(id, _)| *id != slot).any(|(_, other)| {
            other.failures.last().is_some_and(|failure| is_recent(failure.at))
                || other.current().is_some_and(|it| it.observed.restarts > 0 && is_recent(it.observed.since))
        })
    }

    /// The probes of a promotable service that have recently failed.
    #[must_use]
    pub fn failed_replica_probes(&self, name: &ServiceName, set: &ReplicaSet) -> Vec<FailedProbe> {
        let mut nodes = set.members.values().filter_map(|member| member.node);
        if !nodes.any(|node| self.failed_probes(node, name).next().is_some()) {
            return Vec::new();
        }
        let steady = self.steady_members(name, set);
        // A switchover cannot harm an archive that the primary does not fill either.
        let primary_archives = set
            .primary()
            .and_then(|primary| self.probe(*steady.get(&primary.member)?, &Probe::of(kind::ARCHIVE, name)))
            .is_none_or(|outcome| outcome.failure().is_none());
        // Nor can it make a missing program or user worse if the primary lacks the same one.
        let primary_lacks = set.primary().and_then(|primary| {
            self.probe(*steady.get(&primary.member)?, &Probe::of(kind::START, name))?.failure()
        });
        let primary_runs_programs = set
            .primary()
            .and_then(|primary| self.probe(*steady.get(&primary.member)?, &Probe::of(kind::PROGRAMS, name)))
            .is_none();
        // If only the primary cannot reach a standby, the remaining members can still confirm that standby's commits.
        let is_reached_by_enough = |probe: &Probe| {
            let passed = steady.iter().filter(|(id, node)| {
                !set.is_read_only(**id) && self.probe(**node, probe) == Some(&Outcome::Passed)
            });
            u32::try_from(passed.count()).is_ok_and(|count| count >= set.active_quorum().confirmed_by.max(1))
        };
        let judge = |member: MemberId, node: NodeId, probe: &Probe, cause: &str| {
            let is_read_only = set.is_read_only(member);
            let subject = match probe.kind.as_str() {
                kind::REPLICATION if set.is_primary(member) && is_reached_by_enough(probe) => None,
                kind::REPLICATION => Some(set.member_on(probe.peer?).filter(|id| steady.contains_key(id))?),
                kind::ARCHIVE if is_read_only => return None,
                kind::ARCHIVE => primary_archives.then_some(member),
                kind::START => (primary_lacks != Some(cause)).then_some(member),
                kind::WRITE => Some(member),
                // Older agents store this probe and ignore it, and all must break ties alike.
                kind::REPLAY if self.has_features(features::LEVEL_16_LOG_BOUNDS) => Some(member),
                kind::PROGRAMS if self.has_features(features::LEVEL_18_HOST_UPDATES) => {
                    primary_runs_programs.then_some(member)
                }
                kind::SLOTS => None,
                _ => return None,
            };
            let unfit = subject.filter(|id| !is_read_only && !set.is_primary(*id));
            let text = format!("{} has failed: {cause}", self.describe_probe(node, probe));
            Some(FailedProbe { member, unfit, text })
        };
        let mut failed = Vec::new();
        for (member, node) in &steady {
            let own = self.failed_probes(*node, name);
            failed.extend(own.filter_map(|(probe, cause)| judge(*member, *node, probe, cause)));
        }
        failed
    }

    /// Describes the probes on which a failover depends and that have no recent outcome. For `role` commands without
    /// `probe`, that always includes the connections.
    #[must_use]
    pub fn unknown_replica_probes(&self, name: &ServiceName, set: &ReplicaSet) -> Vec<String> {
        let task = self.services.get(name).and_then(|service| service.spec.replicated_task());
        let postgres = task.and_then(|task| task.driver.as_postgres());
        let mut steady = self.steady_members(name, set);
        steady.retain(|id, _| !set.is_read_only(*id));
        let mut needed = Vec::new();
        for standby in steady.iter().filter(|(id, _)| !set.is_primary(**id)).map(|(_, node)| *node) {
            needed.push((standby, Probe::of(kind::WRITE, name)));
            if postgres.is_some_and(|postgres| postgres.archive.is_some()) {
                needed.push((standby, Probe::of(kind::ARCHIVE, name)));
            }
            let followers = steady.values().filter(|node| **node != standby);
            needed.extend(followers.map(|node| (*node, Probe::of(kind::REPLICATION, name).to(standby))));
        }
        let unknown = needed.iter().filter(|(node, probe)| self.probe(*node, probe).is_none());
        unknown.map(|(node, probe)| self.describe_probe(*node, probe)).collect()
    }

    fn describe_probe(&self, node: NodeId, probe: &Probe) -> String {
        let kind = &probe.kind;
        let host = self.name_of(node);
        match probe.peer {
            Some(peer) => format!("the {kind} probe from {host} to {}", self.name_of(peer)),
            None => format!("the {kind} probe on {host}"),
        }
    }
}
