//! The probes of a promotable service: the connections that each member tests, and the consequences of the outcomes.
//!
//! They affect the reported readiness, the choice of a switchover's target, and whether a primary steps down. In an election, they only break ties.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Activity, Context, MemberId, Quorum, ReplicaSet};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::probe::{Outcome, Probe, kind};
use crate::spec::WhenAlone;
use crate::state::State;
use crate::state::rules::Rules;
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

/// The consequence of a failed probe.
enum Consequence {
    /// It is not reported.
    Ignored,
    /// It is reported, but a failover does not depend on it.
    Reported,
    /// It is reported, and counts against this member as the next primary.
    CountsAgainst(MemberId),
}

/// Evaluates the failed probes of one service.
struct ProbeEvaluation<'a> {
    state: &'a State,
    service: &'a ServiceName,
    set: &'a ReplicaSet,
    /// See [`State::steady_members`].
    steady: BTreeMap<MemberId, NodeId>,
}

impl ProbeEvaluation<'_> {
    fn consequence(&self, member: MemberId, probe: &Probe, cause: &str) -> Consequence {
        let counts_unless_primary_shares = |is_shared: bool| {
            if is_shared { Consequence::Reported } else { Consequence::CountsAgainst(member) }
        };

        match probe.kind.as_str() {
            // If only the primary cannot reach a standby, the remaining members can still confirm that standby's commits.
            kind::REPLICATION if self.set.is_primary(member) && self.is_passed_by_enough(probe) => {
                Consequence::Reported
            }
            kind::REPLICATION => match probe.peer.and_then(|peer| self.set.member_on(peer)) {
                Some(unreachable) if self.steady.contains_key(&unreachable) => {
                    Consequence::CountsAgainst(unreachable)
                }
                _ => Consequence::Ignored,
            },
            kind::ARCHIVE if self.set.is_read_only(member) => Consequence::Ignored,
            // A switchover cannot harm an archive that the primary does not fill either.
            kind::ARCHIVE => counts_unless_primary_shares(self.failure_on_primary(kind::ARCHIVE).is_some()),
            // Nor can it make a missing program or user worse if the primary lacks the same one.
            kind::START => counts_unless_primary_shares(self.failure_on_primary(kind::START) == Some(cause)),
            kind::WRITE => Consequence::CountsAgainst(member),
            // Older agents store this probe and ignore it, and all must break ties alike.
            kind::REPLAY if self.state.has_rules(Rules::V0_5) => Consequence::CountsAgainst(member),
            kind::PROGRAMS if self.state.has_rules(Rules::V0_5) => {
                counts_unless_primary_shares(self.outcome_on_primary(kind::PROGRAMS).is_some())
            }
            kind::SLOTS => Consequence::Reported,
            _ => Consequence::Ignored,
        }
    }

    /// The outcome of the primary's own probe of this kind, if the primary is steady.
    fn outcome_on_primary(&self, kind: &str) -> Option<&Outcome> {
        let node = self.steady.get(&self.set.primary()?.member)?;
        self.state.probe(*node, &Probe::of(kind, self.service))
    }

    fn failure_on_primary(&self, kind: &str) -> Option<&str> {
        self.outcome_on_primary(kind)?.failure()
    }

    /// Whether the members that pass a `replication` probe are enough to confirm the commits of its peer.
    fn is_passed_by_enough(&self, probe: &Probe) -> bool {
        let passed = self.steady.iter().filter(|(id, node)| {
            !self.set.is_read_only(**id) && self.state.probe(**node, probe) == Some(&Outcome::Passed)
        });
        let needed = self.set.active_quorum().confirmed_by.max(1);
        u32::try_from(passed.count()).is_ok_and(|count| count >= needed)
    }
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
        let mut steady = BTreeMap::new();
        let Some(primary) = set.primary() else { return steady };
        let Some(primary_report) = set.primary_report() else { return steady };
        if !primary.is_open || set.is_offline_for_upgrade() || !self.has_rules(Rules::V0_4) {
            return steady;
        }

        for (&id, member) in &set.members {
            let slot = self.slots.get(&SlotId { service: name.clone(), index: id });
            let Some(placement) = slot.and_then(|slot| slot.current()) else { continue };
            let runs = placement.generation == member.generation
                && placement.session.is_some()
                && !placement.is_revoking();

            // The standbys still count while the primary stops, because the election that follows needs their outcomes.
            let has_its_role = if id == primary.member {
                !primary.is_stopping
            } else {
                member.report.activity == Activity::Streaming
                    && member.report.timeline == set.timeline
                    && primary_report.standbys.as_ref().is_none_or(|connected| connected.contains_key(&id))
            };

            if runs && has_its_role {
                steady.insert(id, placement.node);
            }
        }
        steady
    }

    /// [`super::Directive::probed`] for one member.
    pub(crate) fn probed_members(&self, slot: &SlotId, set: &ReplicaSet) -> BTreeMap<MemberId, u64> {
        let steady = self.steady_members(&slot.service, set);
        // The replication role may not exist until the primary is a source.
        let has_source = set.primary_report().is_some_and(|report| report.is_source);
        if !steady.contains_key(&slot.index) || !has_source {
            return BTreeMap::new();
        }

        let others = steady.into_keys().filter(|id| *id != slot.index && !set.is_read_only(*id));
        others.filter_map(|id| Some((id, set.members.get(&id)?.report.run))).collect()
    }

    /// P18: whether this is a primary with a failed `write` probe, and a failover would restore commits without losing one.
    pub(crate) fn has_healthy_standbys(&self, slot: &SlotId, set: &ReplicaSet) -> bool {
        let name = &slot.service;
        let write = Probe::of(kind::WRITE, name);
        let write_outcome = |id: MemberId| self.probe(set.members.get(&id)?.node?, &write);
        if !set.is_primary(slot.index)
            || write_outcome(slot.index).is_none_or(|outcome| *outcome == Outcome::Passed)
        {
            return false;
        }

        let Some((_, context)) = self.replica_set(name, self.now) else { return false };
        let is_healthy = |id: &MemberId| {
            set.can_take_over(&context, *id)
                && write_outcome(*id) == Some(&Outcome::Passed)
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

        let mut peers = self.slots_of(&slot.service).filter(|(id, _)| *id != slot);
        peers.any(|(_, peer)| {
            let has_failed = peer.failures.last().is_some_and(|failure| is_recent(failure.at));
            let has_restarted = peer.current().is_some_and(|placement| {
                placement.observed.restarts > 0 && is_recent(placement.observed.since)
            });
            has_failed || has_restarted
        })
    }

    /// The probes of a promotable service that have recently failed.
    #[must_use]
    pub fn failed_replica_probes(&self, name: &ServiceName, set: &ReplicaSet) -> Vec<FailedProbe> {
        // Every context of a set needs this list, so the usual case returns early.
        let mut nodes = set.members.values().filter_map(|member| member.node);
        if !nodes.any(|node| self.failed_probes(node, name).next().is_some()) {
            return Vec::new();
        }

        let evaluation =
            ProbeEvaluation { state: self, service: name, set, steady: self.steady_members(name, set) };
        let mut failed = Vec::new();
        for (&member, &node) in &evaluation.steady {
            for (probe, cause) in self.failed_probes(node, name) {
                let unfit = match evaluation.consequence(member, probe, cause) {
                    Consequence::Ignored => continue,
                    Consequence::Reported => None,
                    // P14: a failover does not depend on a read-only standby.
                    Consequence::CountsAgainst(id) if set.is_read_only(member) || set.is_primary(id) => None,
                    Consequence::CountsAgainst(id) => Some(id),
                };

                let text = format!("{} has failed: {cause}", self.describe_probe(node, probe));
                failed.push(FailedProbe { member, unfit, text });
            }
        }
        failed
    }

    /// Describes the probes on which a failover depends and that have no recent outcome. For `role` commands without
    /// `probe`, that always includes the connections.
    #[must_use]
    pub fn unknown_replica_probes(&self, name: &ServiceName, set: &ReplicaSet) -> Vec<String> {
        let task = self.services.get(name).and_then(|service| service.spec.replicated_task());
        let postgres = task.and_then(|task| task.driver.as_postgres());
        let has_archive = postgres.is_some_and(|postgres| postgres.archive.is_some());

        let mut steady = self.steady_members(name, set);
        steady.retain(|id, _| !set.is_read_only(*id));

        // As the next primary, each standby would have to write, to archive, and to be reached by all other members.
        let mut needed = Vec::new();
        for (&id, &standby) in &steady {
            if set.is_primary(id) {
                continue;
            }

            needed.push((standby, Probe::of(kind::WRITE, name)));
            if has_archive {
                needed.push((standby, Probe::of(kind::ARCHIVE, name)));
            }
            for &follower in steady.values().filter(|node| **node != standby) {
                needed.push((follower, Probe::of(kind::REPLICATION, name).to(standby)));
            }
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
