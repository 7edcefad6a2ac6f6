//! Assesses a promotable service: whether it commits now, and whether it would after a further failure.

use std::collections::BTreeSet;

use crate::id::{NodeId, ServiceName, SlotId};
use crate::promotion::rules::{Rules, Sound};
use crate::promotion::{Activity, Context, MemberId, Quorum, ReplicaSet, Report};
use crate::scheduler::keeps_quorum;
use crate::spec::WhenAlone;
use crate::state::State;
use crate::state::slot::InstanceState;
use crate::time::Timestamp;

/// The condition of one promotable service at one moment.
pub struct Assessment<'a> {
    /// The replicated state of the service.
    pub set: &'a ReplicaSet,
    /// Its inputs.
    pub context: Context,
    /// The members whose tasks have stopped or failed since their last report.
    ended: BTreeSet<MemberId>,
    /// The members whose tasks have been restarted and do not run normally again.
    restarting: BTreeSet<MemberId>,
    /// The members whose agents forward no reports.
    stale: BTreeSet<MemberId>,
    /// Whether the cluster would keep its quorum without the primary's host. An election needs it.
    pub has_voter_margin: bool,
    /// Whether the service should run, but a disaster recovery suspends its elections.
    is_held: bool,
}

impl<'a> Assessment<'a> {
    /// Returns `None` if the service is not promotable.
    #[must_use]
    pub fn of(state: &'a State, name: &ServiceName, now: Timestamp) -> Option<Self> {
        let (set, context) = state.replica_set(name, now)?;
        let observed = |index: &MemberId| {
            let slot = state.slots.get(&SlotId { service: name.clone(), index: *index })?;
            Some(&slot.current()?.observed)
        };
        let has_ended = |index: &MemberId| {
            observed(index)
                .is_none_or(|it| matches!(it.state, InstanceState::Failed | InstanceState::Stopped))
        };
        let is_restarting = |index: &MemberId| {
            observed(index).is_some_and(|it| it.restarts > 0 && it.state != InstanceState::Running)
                && !state.runs_with_problem(&SlotId { service: name.clone(), index: *index })
        };
        let restarting = set.members.keys().copied().filter(is_restarting).collect();
        let ended = set.members.keys().copied().filter(has_ended).collect();
        let is_gone = |node| state.session_of(node).is_some_and(|session| session.agent_gone.is_some());
        let host = set.primary().and_then(|primary| set.members.get(&primary.member)?.node);
        let is_held = state.is_held() && state.services.get(name).is_some_and(|service| service.wanted);
        let has_voter_margin = keeps_quorum(state, host.as_slice());
        Some(
            Self { set, context, ended, restarting, stale: BTreeSet::new(), has_voter_margin, is_held }
                .with_silent_nodes(is_gone),
        )
    }

    /// Marks the reports from these nodes as possibly out of date.
    #[must_use]
    pub fn with_silent_nodes(mut self, is_silent: impl Fn(NodeId) -> bool) -> Self {
        let silent = self.set.members.iter().filter(|(_, member)| member.node.is_some_and(&is_silent));
        self.stale.extend(silent.map(|(id, _)| *id));
        self
    }

    /// The report of a member that is running.
    #[must_use]
    pub fn report(&self, id: MemberId) -> Option<&'a Report> {
        if self.ended.contains(&id) {
            return None;
        }
        self.set.live_report(&self.context, id)
    }

    /// Whether a running member's report may be out of date.
    #[must_use]
    pub fn is_stale(&self, id: MemberId) -> bool {
        self.stale.contains(&id) && self.report(id).is_some()
    }

    /// The primary, while clients may be sent to it.
    #[must_use]
    pub fn open_primary(&self) -> Option<MemberId> {
        let primary = self.set.primary().filter(|primary| primary.is_open && !primary.is_stopping)?;
        self.report(primary.member).and(self.set.primary_report()).map(|_| primary.member)
    }

    /// Whether a standby replicates from the primary.
    #[must_use]
    pub fn is_streaming(&self, id: MemberId) -> bool {
        self.report(id).is_some() && self.set.is_streaming(&self.context, id)
    }

    /// Whether a member's database runs and counts in elections. The report of a task that has exited is no evidence.
    #[must_use]
    pub fn is_in_sync(&self, id: MemberId) -> bool {
        !self.restarting.contains(&id)
            && self.report(id).is_some_and(|report| report.activity != Activity::Starting)
            && self.set.is_in_sync(&self.context, id)
    }

    /// The number of standbys that have every acknowledged write. During a change, the lower of both quorums.
    #[must_use]
    pub fn confirmed_by(&self) -> u32 {
        self.set.quorum.confirmed_by.min(self.set.active_quorum().confirmed_by)
    }

    /// The number of standbys whose confirmations count.
    #[must_use]
    pub fn confirming(&self) -> u32 {
        self.set.active_quorum().members.iter().map(|id| u32::from(self.is_streaming(*id))).sum()
    }

    /// Whether the primary has fewer standbys than a commit waits for.
    #[must_use]
    pub fn are_commits_blocked(&self) -> bool {
        self.open_primary().is_some() && self.confirming() < self.set.active_quorum().confirmed_by
    }

    /// For each standby that should not become the primary, a failed probe. An election may choose any standby.
    pub fn failed_probes(&self) -> impl Iterator<Item = &str> {
        self.context.hosts.values().filter_map(|host| host.failed_probe.as_deref())
    }

    /// Whether a working standby would be promoted if the primary's host failed now, disregarding a pause of automatic failover.
    #[must_use]
    pub fn can_fail_over(&self) -> bool {
        self.has_voter_margin
            && self.failed_probes().next().is_none()
            && self.open_primary().is_some_and(|primary| self.can_elect_without(&[primary].into()))
    }

    /// Why writes would not resume if the primary's host failed now; `None` if they would.
    #[must_use]
    pub fn failover_obstacle(&self) -> Option<String> {
        let host = self.set.members.get(&self.open_primary()?)?.node?;
        if !self.has_voter_margin {
            return Some("the cluster would lose its quorum with the host of the primary".to_owned());
        }
        let probe = self.failed_probes().next().map(str::to_owned);
        probe.or_else(|| self.outage_after_loss(|node| node == host))
    }

    /// Why clients cannot be sent to a primary; `None` if they can.
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        if self.is_held && self.set.primary().is_none() {
            return Some("elections are suspended until the disaster recovery is finished".to_owned());
        }
        let Some(primary) = self.set.primary() else { return self.set.obstacle(&self.context) };
        let name = self.context.name(primary.member);
        let needed = self.set.active_quorum().confirmed_by;
        if self.open_primary().is_some() {
            None
        } else if self.set.is_offline_for_upgrade() {
            Some(format!("the primary ({name}) is stopped for a major upgrade or its rollback"))
        } else if primary.is_stopping || self.report(primary.member).is_none() {
            Some(format!("the primary ({name}) is stopping"))
        } else if self.set.primary_report().is_none() {
            let problem = self.report(primary.member).and_then(|report| report.problem.as_ref());
            let problem = problem.map(|problem| format!(": {problem}")).unwrap_or_default();
            Some(format!("{name} is being promoted{problem}"))
        } else {
            Some(format!("{name} was promoted, and waits until {needed} of its standbys have caught up"))
        }
    }

    /// Why the service would not accept writes after the loss of these nodes; `None` if it would.
    #[must_use]
    pub fn outage_after_loss(&self, is_lost: impl Fn(NodeId) -> bool) -> Option<String> {
        let lost = self.set.members.iter().filter(|(_, member)| member.node.is_some_and(&is_lost));
        let lost: BTreeSet<MemberId> = lost.map(|(id, _)| *id).collect();
        let Some(primary) = self.set.primary().map(|primary| primary.member) else {
            return Some("the service has no primary".to_owned());
        };
        let is_failover = lost.contains(&primary);
        if is_failover && self.set.is_paused {
            return Some("no standby is promoted, because automatic failover is paused".to_owned());
        } else if is_failover && !self.can_elect_without(&lost) {
            return Some("too few standbys are running and in sync to elect a primary".to_owned());
        }
        let quorum = self.set.active_quorum();
        let left = quorum.members.iter().filter(|id| !lost.contains(id) && self.is_streaming(**id));
        // After a failover, one of the standbys is the primary.
        let left = left.map(|_| 1_u32).sum::<u32>().saturating_sub(u32::from(is_failover));
        let needed = quorum.confirmed_by;
        (left < needed && self.context.policy.when_alone == WhenAlone::Wait).then(|| match left {
            0 => "no standby would be left to confirm commits".to_owned(),
            _ => format!("commits need {needed} standbys to confirm them, and only {left} would be left"),
        })
    }

    /// P5, P10: whether the members other than `lost` could give the responses that an election needs.
    fn can_elect_without(&self, lost: &BTreeSet<MemberId>) -> bool {
        let set = self.set;
        let context = &self.context;
        let responds = |id: &&MemberId| {
            !lost.contains(id)
                && !self.stale.contains(id)
                && context.hosts.get(id).is_some_and(|host| !host.is_stopping)
                && self.is_in_sync(**id)
        };
        if context.policy.confirmed_by() == 0 && set.active_quorum().confirmed_by == 0 {
            let is_close =
                |id: &MemberId| set.lag(context, *id).is_some_and(|lag| lag <= context.policy.max_lag);
            return set.active_quorum().members.iter().filter(responds).any(is_close);
        }
        let is_met = |quorum: &Quorum| {
            quorum.members.iter().filter(responds).count() >= Sound::responses_needed(quorum).max(1)
        };
        is_met(&set.quorum) && is_met(set.active_quorum())
    }
}
