//! Builds the status of the primary and the standbys of a promotable service.

mod connection;
mod problems;
pub(super) mod recovery_point;
pub(super) mod slots;
mod upgrade;

use std::time::Duration;

use muster_core::id::NodeId;
use muster_core::problem::replication::Assessment;
use muster_core::problem::{kind, zones};
use muster_core::promotion::probes::FailedProbe;
use muster_core::promotion::{Activity, Member, MemberId, Phase, Position};
use muster_core::spec::ServiceSpec;
use muster_core::state::failback::PendingFailback;
use muster_core::state::service::Service;
use muster_proto::v1;
use muster_view::state::{FailoverReadiness, ReplicaRole, ReplicaState, ReplicationState};

use super::View;
use super::local_lease::BoundTask;
use super::problems::cluster_problem;

impl<'a> View<'a> {
    /// Assesses a promotable service, including this node's live information about the agents.
    pub(super) fn assess(&self, service: &Service) -> Option<Assessment<'a>> {
        let assessment = Assessment::of(self.state, &service.spec.name, self.live_status.now)?;
        let is_silent = |node| self.lacks_quorum || self.is_agent_down(node) || self.outlasts_lease(node);
        Some(assessment.with_silent_nodes(is_silent))
    }

    /// The problems of the promotable services that should run.
    pub(super) fn replication_problems(&self) -> impl Iterator<Item = v1::Problem> + '_ {
        let services = self.state.replica_sets.keys().filter_map(|name| self.state.services.get(name));
        let of_service = |service: &Service| {
            let status = self.replication(service)?;
            let assessment = self.assess(service)?;
            let mut found = problems::problems(service.spec.name.as_str(), &status, &assessment);
            // A restored copy is temporary, and needs no standby.
            if self.state.data_backups.restores.get(&service.spec.name).is_some_and(|restore| restore.is_copy)
            {
                found.retain(|problem| !(problem.advisory && problem.kind == kind::CANNOT_FAIL_OVER));
            }

            found.extend(slots::problems(&service.spec.name, &assessment));
            found.extend(recovery_point::problems(self.state, &service.spec, &assessment));
            let outages = zones::outages(self.state, &service.spec.name, &assessment);
            found.extend(outages.into_iter().map(|message| v1::Problem {
                service: service.spec.name.to_string(),
                ..cluster_problem(kind::ZONE_LOSS, message)
            }));
            Some(found)
        };
        let all = services.filter(|service| service.wanted).filter_map(move |service| of_service(service));
        // Without a quorum no report is current and no election is possible; the lost quorum is the problem to solve.
        let effects = [kind::CANNOT_FAIL_OVER, kind::REPLICA_STALE, kind::ZONE_LOSS];
        all.flatten().filter(move |problem| !(self.lacks_quorum && effects.contains(&problem.kind.as_str())))
    }

    /// Why the primary is not known to run although the log says so.
    fn primary_outage(&self, spec: &ServiceSpec, assessment: &Assessment<'_>) -> Option<String> {
        let primary = assessment.set.primary()?.member;
        let node = assessment.set.members.get(&primary)?.node?;
        if self.lacks_quorum {
            let effect = match self.bound_task(spec, node) {
                BoundTask::Running => return None,
                BoundTask::Suspended => "the primary is suspended",
                BoundTask::Stopped => "the primary has stopped",
                BoundTask::Undetermined => "the state of the primary is unknown",
            };
            return Some(format!("the cluster has no quorum, so {effect}"));
        }
        self.outlasts_lease(node).then(|| {
            format!("the host of the primary ({}) is not responding", assessment.context.name(primary))
        })
    }

    /// Returns `None` if the service is not promotable.
    pub(super) fn replication(&self, service: &Service) -> Option<v1::ReplicationStatus> {
        let assessment = self.assess(service)?;
        let set = assessment.set;
        let outage = self.primary_outage(&service.spec, &assessment);
        let primary = if outage.is_none() { set.primary().map(|primary| primary.member) } else { None };
        let is_serving = outage.is_none() && assessment.open_primary().is_some();
        let is_stopping = set.primary().is_some_and(|primary| primary.is_stopping);
        let node_of = |id: Option<MemberId>| self.optional_name(id.and_then(|id| set.members.get(&id)?.node));
        let target = match &set.phase {
            Phase::Serving(primary) => primary.switchover.map(|(to, _)| to),
            Phase::Electing(election) => election.requested,
        };

        let staying =
            |id: &MemberId| set.members.get(id).is_some_and(|m| !m.is_retiring) || set.is_in_quorum(*id);
        let addresses = self.state.member_addresses(set);
        let hosts = addresses
            .iter()
            .filter(|(id, _)| staying(id) && !set.is_read_only(**id))
            .map(|(_, host)| host.clone());
        let replica = |(id, member)| self.replica(&service.spec, &assessment, primary, id, member);
        let strings = connection::Strings::new(self.state, &service.spec, hosts);

        let failback = if is_serving {
            self.state.pending_failback(&service.spec.name, set, &assessment.context)
        } else {
            None
        };
        let (failback_to, failback_at_ms, failback_obstacle) = match failback {
            Some(PendingFailback::Due(to, at)) => (node_of(Some(to)), at.0, String::new()),
            Some(PendingFailback::Blocked(obstacle)) => (String::new(), 0, obstacle),
            None => Default::default(),
        };
        let failover_obstacle = if is_serving { assessment.failover_obstacle() } else { None };

        let mut status = v1::ReplicationStatus {
            state: match primary {
                Some(_) if is_serving => ReplicationState::Serving,
                Some(_) if !is_stopping && !set.is_offline_for_upgrade() => ReplicationState::Opening,
                Some(_) | None => ReplicationState::Electing,
            }
            .to_string(),
            primary: node_of(if is_stopping { None } else { primary }),
            timeline: set.timeline,
            confirmed_by: assessment.confirmed_by(),
            declared_confirmed_by: assessment.context.policy.confirmed_by(),
            failover_paused: set.is_paused,
            awaits_adoption: set.awaits_adoption(&assessment.context),
            can_fail_over: is_serving && assessment.can_fail_over(),
            failover_obstacle: failover_obstacle.unwrap_or_default(),
            obstacle: outage.or_else(|| assessment.obstacle()).unwrap_or_default(),
            connection_string: strings.direct,
            published_connection_string: strings.published,
            jdbc_url: strings.jdbc,
            vip_connection_string: strings.vip,
            local_uri: strings.local_uri,
            vip_uri: strings.vip_uri,
            published_uri: strings.published_uri,
            instances: set.members.iter().map(|(id, member)| (*id, member)).map(replica).collect(),
            switchover_to: node_of(target),
            failback_to,
            failback_at_ms,
            failback_obstacle,
            commits_blocked: is_serving && assessment.are_commits_blocked(),
            quorum_changing: set.next_quorum.is_some(),
            upgrade: upgrade::status(&assessment, is_serving).map(Box::new),
            ..v1::ReplicationStatus::default()
        };
        self.add_probes(&service.spec, &assessment, is_serving, &mut status);
        Some(status)
    }

    /// Adds the readiness. A failed probe on which no failover depends is a fault of its instance.
    fn add_probes(
        &self,
        spec: &ServiceSpec,
        assessment: &Assessment<'_>,
        is_serving: bool,
        status: &mut v1::ReplicationStatus,
    ) {
        let set = assessment.set;
        if !is_serving {
            status.failover_readiness = FailoverReadiness::NotReady.to_string();
            return;
        }

        let failed = self.state.failed_replica_probes(&spec.name, set);
        for (id, replica) in set.members.keys().zip(&mut status.instances) {
            let is_fault = |probe: &&FailedProbe| probe.member == *id && probe.unfit.is_none();
            if replica.problem.is_empty()
                && let Some(probe) = failed.iter().find(is_fault)
            {
                replica.problem.clone_from(&probe.text);
            }
        }
        status.failed_probes = assessment.failed_probes().map(str::to_owned).collect();
        status.unknown_probes = self.state.unknown_replica_probes(&spec.name, set);

        let is_tested = status.unknown_probes.is_empty() && assessment.confirming() > 0;
        let readiness = if status.failover_paused || !status.failed_probes.is_empty() {
            FailoverReadiness::NotReady
        } else if status.can_fail_over && status.failover_obstacle.is_empty() {
            if is_tested { FailoverReadiness::Ready } else { FailoverReadiness::Undetermined }
        } else if !status.can_fail_over && status.instances.iter().any(|replica| replica.stale) {
            FailoverReadiness::Undetermined
        } else {
            FailoverReadiness::NotReady
        };
        status.failover_readiness = readiness.to_string();
    }

    fn replica(
        &self,
        spec: &ServiceSpec,
        assessment: &Assessment<'_>,
        primary: Option<MemberId>,
        id: MemberId,
        member: &Member,
    ) -> v1::ReplicaStatus {
        let set = assessment.set;
        let context = &assessment.context;
        let has_stopped = set.is_primary(id) && primary.is_none();
        let report = if has_stopped { None } else { assessment.report(id) };
        let is_placed = context.hosts.get(&id).is_some_and(|host| host.placement.is_some());
        let is_first_start = is_placed && member.report.run == 0;

        let is_postgres = spec.replicated_task().is_some_and(|task| task.driver.as_postgres().is_some());
        let position = |Position { timeline, offset }| v1::ReplicaLogPosition {
            timeline,
            offset,
            lsn: if is_postgres { lsn(offset) } else { String::new() },
        };
        let is_verified = set.is_verified(context, id);
        let unverified_position = if is_verified { None } else { member.report.position };
        let unrecorded = unverified_position.map(|at| {
            let timeline = at.timeline;
            format!("its log ends on timeline {timeline}, which Muster did not start, so it does not count in elections")
        });

        let delay = member.read_only.unwrap_or_default();
        let now = self.live_status.now;
        let delayed_since = match report {
            Some(report) if set.is_delayed(id) && !assessment.is_stale(id) => report.delayed_since,
            _ => None,
        };
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let is_lag_known =
            primary.is_some_and(|primary| !assessment.is_stale(primary)) && assessment.is_streaming(id);

        // The standby's own report is not enough: it can arrive before the primary's, or refer to the previous primary.
        let unconfirmed = if set.is_delayed(id) { ReplicaState::Replaying } else { ReplicaState::Connecting };
        let state = match report.map(|report| report.activity) {
            Some(Activity::Streaming) if !assessment.is_streaming(id) => unconfirmed,
            Some(activity) => activity.into(),
            None if is_first_start => ReplicaState::Starting,
            None => ReplicaState::Down,
        };

        v1::ReplicaStatus {
            instance: format!("{}/{id}", spec.name),
            node: self.optional_name(member.node),
            role: match report {
                Some(_) if primary == Some(id) => ReplicaRole::Primary,
                Some(_) => ReplicaRole::Standby,
                None => ReplicaRole::Undetermined,
            }
            .to_string(),
            state: state.to_string(),
            position: member.report.position.filter(|at| is_verified && at.has_offset()).map(position),
            lag: if is_lag_known { set.lag(context, id) } else { None },
            lag_seconds: recovery_point::lag_seconds(assessment, id),
            promotion_loss: report
                .and_then(|_| recovery_point::promotion_loss(set, id, now))
                .unwrap_or_default(),
            in_sync: report.is_some() && assessment.is_in_sync(id),
            pending_restart: report.map(|report| report.pending_restart.clone()).unwrap_or_default(),
            message: report.and_then(|report| report.message.clone()).unwrap_or_default(),
            problem: set
                .live_report(context, id)
                .and_then(|report| report.problem.clone().or(unrecorded))
                .unwrap_or_default(),
            stale: report.is_some() && assessment.is_stale(id),
            read_only: member.read_only.is_some(),
            delay_ms: millis(delay),
            effective_delay_ms: delayed_since.map(|since| millis(now.since(since).min(delay))),
            retiring: member.is_retiring,
            reinit_pending: member.reinit != 0,
            reported_ms: member.reported.0,
        }
    }

    fn optional_name(&self, node: Option<NodeId>) -> String {
        node.map(|node| self.state.name_of(node)).unwrap_or_default()
    }
}

/// Formats an offset as PostgreSQL does.
pub(in crate::ops) fn lsn(offset: u64) -> String {
    format!("{:X}/{:X}", offset >> 32, offset & 0xffff_ffff)
}
