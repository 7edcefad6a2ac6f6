//! Builds the status of the primary and the standbys of a promotable service.

mod problems;

use std::collections::BTreeSet;

use muster_core::id::NodeId;
use muster_core::problem::replication::Assessment;
use muster_core::promotion::{Member, MemberId, Phase, Position};
use muster_core::spec::{Driver, ServiceSpec};
use muster_core::state::service::Service;
use muster_proto::v1;
use muster_view::state::{ReplicaRole, ReplicaState, ReplicationState};

use super::View;

/// libpq options with which a client leaves a host that has crashed within seconds, instead of waiting for TCP to give up.
const CLIENT_OPTIONS: &str = "target_session_attrs=read-write connect_timeout=2 keepalives_idle=2 \
                              keepalives_interval=1 keepalives_count=3 tcp_user_timeout=5000";

impl<'a> View<'a> {
    /// Assesses a promotable service, taking into account what only this node knows about the agents.
    pub(super) fn assess(&self, service: &Service) -> Option<Assessment<'a>> {
        let assessment = Assessment::of(self.state, &service.spec.name, self.live_status.now)?;
        let is_silent = |node| self.lacks_quorum || self.is_agent_down(node) || self.outlasts_lease(node);
        Some(assessment.with_silent_nodes(is_silent))
    }

    /// The problems of the promotable services that should run.
    pub(super) fn replication_problems(&self) -> impl Iterator<Item = v1::Problem> + '_ {
        let services = self.state.replica_sets.keys().filter_map(|name| self.state.services.get(name));
        let of_service = |service: &Service| {
            let (status, has_voter_margin) =
                (self.replication(service)?, self.assess(service)?.has_voter_margin);
            Some(problems::problems(service.spec.name.as_str(), &status, has_voter_margin))
        };
        services.filter(|service| service.wanted).filter_map(move |service| of_service(service)).flatten()
    }

    /// Why the primary does not run although the log says so.
    fn primary_outage(&self, assessment: &Assessment<'_>) -> Option<String> {
        let primary = assessment.set.primary()?.member;
        if self.lacks_quorum {
            return Some("the cluster has no quorum, so the primary has stopped".to_owned());
        }
        let node = assessment.set.members.get(&primary)?.node?;
        self.outlasts_lease(node).then(|| {
            format!("the host of the primary ({}) is not responding", assessment.context.name(primary))
        })
    }

    /// Returns `None` if the service is not promotable.
    pub(super) fn replication(&self, service: &Service) -> Option<v1::ReplicationStatus> {
        let assessment = self.assess(service)?;
        let (set, outage) = (assessment.set, self.primary_outage(&assessment));
        let primary = set.primary().map(|primary| primary.member).filter(|_| outage.is_none());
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
        let hosts = addresses.iter().filter(|(id, _)| staying(id)).map(|(_, host)| host.clone());
        let replica = |(id, member)| self.replica(&service.spec, &assessment, primary, id, member);
        Some(v1::ReplicationStatus {
            state: match primary {
                Some(_) if is_serving => ReplicationState::Serving,
                Some(_) if !is_stopping => ReplicationState::Opening,
                Some(_) | None => ReplicationState::Electing,
            }
            .to_string(),
            primary: node_of(primary.filter(|_| !is_stopping)),
            timeline: set.timeline,
            confirmed_by: assessment.confirmed_by(),
            declared_confirmed_by: assessment.context.policy.confirmed_by,
            failover_paused: set.is_paused,
            can_fail_over: is_serving && assessment.can_fail_over(),
            obstacle: outage.or_else(|| assessment.obstacle()).unwrap_or_default(),
            connection_string: connection_string(&service.spec, hosts),
            vip_connection_string: connection_string(&service.spec, primary_vip(&service.spec)),
            instances: set.members.iter().map(|(id, member)| (*id, member)).map(replica).collect(),
            switchover_to: node_of(target),
            commits_blocked: is_serving && assessment.are_commits_blocked(),
            quorum_changing: set.next_quorum.is_some(),
        })
    }

    fn replica(
        &self,
        spec: &ServiceSpec,
        assessment: &Assessment<'_>,
        primary: Option<MemberId>,
        id: MemberId,
        member: &Member,
    ) -> v1::ReplicaStatus {
        let (set, context) = (assessment.set, &assessment.context);
        let has_stopped = set.is_primary(id) && primary.is_none();
        let report = assessment.report(id).filter(|_| !has_stopped);
        let is_placed = context.hosts.get(&id).is_some_and(|host| host.placement.is_some());
        let is_first_start = is_placed && member.report.run == 0;
        let is_postgres = spec.replicated_task().is_some_and(|task| task.driver.as_postgres().is_some());
        let position = |Position { timeline, offset }| v1::ReplicaLogPosition {
            timeline,
            offset,
            lsn: if is_postgres { lsn(offset) } else { String::new() },
        };
        let is_verified = set.is_verified(context, id);
        let unrecorded = member.report.position.filter(|_| !is_verified).map(|at| {
            let timeline = at.timeline;
            format!("its log ends on timeline {timeline}, which Muster did not start, so it does not count in elections")
        });
        v1::ReplicaStatus {
            instance: format!("{}/{id}", spec.name),
            node: self.optional_name(member.node),
            role: match report {
                Some(_) if primary == Some(id) => ReplicaRole::Primary,
                Some(_) => ReplicaRole::Standby,
                None => ReplicaRole::Undetermined,
            }
            .to_string(),
            state: report
                .map_or(if is_first_start { ReplicaState::Starting } else { ReplicaState::Down }, |report| {
                    report.activity.into()
                })
                .to_string(),
            position: member.report.position.filter(|at| is_verified && at.has_offset()).map(position),
            lag: set.lag(context, id).filter(|_| {
                primary.is_some_and(|primary| !assessment.is_stale(primary)) && assessment.is_streaming(id)
            }),
            in_sync: set.is_in_sync(context, id),
            pending_restart: report.map(|report| report.pending_restart.clone()).unwrap_or_default(),
            message: report.and_then(|report| report.message.clone()).unwrap_or_default(),
            problem: set
                .live_report(context, id)
                .and_then(|report| report.problem.clone().or(unrecorded))
                .unwrap_or_default(),
            stale: report.is_some() && assessment.is_stale(id),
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

fn primary_vip(spec: &ServiceSpec) -> Option<String> {
    spec.tasks.iter().filter(|task| task.only_primary).find_map(|task| {
        let Driver::Vip(vip) = &task.driver else { return None };
        Some(vip.address.to_string())
    })
}

/// A libpq connection string; empty without hosts, or if the database is not PostgreSQL.
fn connection_string(spec: &ServiceSpec, hosts: impl IntoIterator<Item = String>) -> String {
    let hosts = Vec::from_iter(hosts.into_iter().collect::<BTreeSet<_>>()).join(",");
    match spec.replicated_task().and_then(|task| task.driver.as_postgres()) {
        Some(postgres) if !hosts.is_empty() => {
            format!("host={hosts} port={} {CLIENT_OPTIONS}", postgres.port)
        }
        Some(_) | None => String::new(),
    }
}
