//! Attributes findings to their cause: a host that has failed, or a database that accepts no writes.
//!
//! A finding is attributed only on evidence in the status. In doubt it stays on its own, with its remedy.

use std::collections::BTreeMap;

use muster_core::problem::kind;
use schemars::JsonSchema;
use serde::Serialize;

use super::{Finding, Severity, distinct, is_voter};
use crate::service::Service;
use crate::state::{InstanceState, SiteState};
use crate::status::Status;

/// The findings of a service that follow when one of its hosts fails.
const LOST_REDUNDANCY: [&str; 5] = [
    kind::SERVICE_DEGRADED,
    kind::SERVICE_STARTING,
    kind::CANNOT_FAIL_OVER,
    kind::CONFIRMATIONS_REDUCED,
    kind::NO_FAILOVER_TARGET,
];
/// The findings that follow when no further voter may fail.
const LOST_MARGIN: [&str; 3] = [kind::QUORUM_AT_RISK, kind::CANNOT_FAIL_OVER, kind::NO_FAILOVER_TARGET];
/// The findings of a site that follow when its database accepts no writes.
const FAILING_SITE: [&str; 4] =
    [kind::SERVICE_DEGRADED, kind::SERVICE_CRASHING, kind::RESTART_LOOP, kind::ROUTE_FAILING];

/// Identifies another finding in the same list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
pub struct Cause {
    /// Its kind.
    pub kind: String,
    /// Its node.
    pub node: Option<String>,
    /// Its service.
    pub service: Option<String>,
}

impl From<&Finding> for Cause {
    fn from(finding: &Finding) -> Self {
        Self { kind: finding.kind.clone(), node: finding.node.clone(), service: finding.service.clone() }
    }
}

/// A finding, and those that follow from it.
#[derive(Debug)]
pub struct Group<'a> {
    /// The cause.
    pub finding: &'a Finding,
    /// The consequences, worst first.
    pub consequences: Vec<&'a Finding>,
}

/// The findings to display: one group for each fault, worst first.
pub fn grouped(findings: &[Finding]) -> Vec<Group<'_>> {
    let mut consequences = BTreeMap::<&Cause, Vec<&Finding>>::new();
    let mut causes = Vec::new();
    for finding in distinct(findings) {
        match &finding.caused_by {
            Some(cause) => consequences.entry(cause).or_default().push(finding),
            None => causes.push(finding),
        }
    }

    let group = |finding| Group {
        finding,
        consequences: consequences.remove(&Cause::from(finding)).unwrap_or_default(),
    };
    causes.into_iter().map(group).collect()
}

/// Sets the cause of each consequence, and the effect of the first lost node.
pub(super) fn attribute(status: &Status, findings: &mut [Finding]) {
    let of_kinds = |kinds: [&str; 2]| {
        let matching = findings.iter().filter(|finding| kinds.contains(&finding.kind.as_str()));
        matching.map(Cause::from).collect::<Vec<_>>()
    };
    let hosts = FailedHosts::new(status, of_kinds([kind::NODE_LOST, kind::NODE_SUSPECT]));
    let databases = of_kinds([kind::NO_PRIMARY, kind::COMMITS_BLOCKED]);

    for finding in findings.iter_mut() {
        let cause = failed_database(status, &databases, finding).or_else(|| hosts.cause_of(status, finding));
        finding.caused_by = cause.cloned();
    }
    if let Some(lost) = findings.iter_mut().find(|finding| finding.kind == kind::NODE_LOST) {
        lost.effect = effect_of_loss(status);
    }
}

/// The findings of lost and suspect nodes.
struct FailedHosts {
    by_node: BTreeMap<String, Cause>,
    /// That of a voter, if no further voter may fail.
    last_spare_voter: Option<Cause>,
}

impl FailedHosts {
    fn new(status: &Status, causes: Vec<Cause>) -> Self {
        let by_node: BTreeMap<String, Cause> =
            causes.into_iter().filter_map(|cause| Some((cause.node.clone()?, cause))).collect();
        let quorum = status.cluster.quorum;
        let mut last_spare_voter = None;
        if quorum.margin == 0 && quorum.alive < quorum.voters {
            let mut voters = status.nodes.iter().filter(|node| is_voter(node));
            last_spare_voter = voters.find_map(|node| by_node.get(&node.name)).cloned();
        }
        Self { by_node, last_spare_voter }
    }

    fn cause_of(&self, status: &Status, finding: &Finding) -> Option<&Cause> {
        // An outage must not be listed below a warning, and advice holds with or without the host.
        if finding.severity != Severity::Warning || self.by_node.is_empty() {
            return None;
        }
        let kind = finding.kind.as_str();
        if LOST_MARGIN.contains(&kind) && self.last_spare_voter.is_some() {
            return self.last_spare_voter.as_ref();
        }
        if [kind::REPLICA_STALE, kind::REPLICA_FAULT, kind::VOLUME_DEGRADED].contains(&kind) {
            return self.by_node.get(finding.node.as_ref()?);
        }
        if !LOST_REDUNDANCY.contains(&kind) {
            return None;
        }

        let name = finding.service.as_ref()?;
        let position = status.services.binary_search_by(|service| service.name.cmp(name)).ok()?;
        let service = status.services.get(position)?;
        if self.fails_elsewhere(service) {
            return None;
        }
        hosts_of(service).find_map(|node| self.by_node.get(node))
    }

    /// Whether the service has a fault that no failed host explains.
    fn fails_elsewhere(&self, service: &Service) -> bool {
        if service.replication.as_ref().is_some_and(|replication| !replication.failed_probes.is_empty()) {
            return true;
        }
        service.instances.iter().any(|instance| {
            let is_failing = instance.crash_loop
                || matches!(instance.state, InstanceState::Failed | InstanceState::Unhealthy);
            is_failing && instance.node.as_ref().is_none_or(|node| !self.by_node.contains_key(node))
        })
    }
}

/// The nodes that have an instance of a service, or its data.
fn hosts_of(service: &Service) -> impl Iterator<Item = &String> {
    let instances = service.instances.iter().filter_map(|instance| instance.node.as_ref());
    let replicas = service.replication.iter().flat_map(|replication| &replication.instances);
    instances.chain(service.pinned_nodes.values()).chain(replicas.filter_map(|replica| replica.node.as_ref()))
}

fn failed_database<'a>(status: &Status, databases: &'a [Cause], finding: &Finding) -> Option<&'a Cause> {
    if !FAILING_SITE.contains(&finding.kind.as_str()) {
        return None;
    }
    let site = status.sites.iter().find(|site| finding.service.as_ref() == Some(&site.service))?;
    let needed = || site.data.iter().map(|data| &data.service).filter(|name| **name != site.service);
    databases.iter().find(|cause| needed().any(|name| cause.service.as_ref() == Some(name)))
}

/// Whether the sites serve, and whether another failure would stop them.
fn effect_of_loss(status: &Status) -> Option<String> {
    let sites: Vec<_> = status.sites.iter().filter(|site| site.state != SiteState::Stopped).collect();
    let mut parts = Vec::new();
    let mut at_risk = "the cluster";

    if let Some(site) = sites.iter().find(|site| site.state != SiteState::Serving) {
        parts.push(format!("{} is {}", site.url, site.state));
    } else if !sites.is_empty() && status.unlisted_sites == 0 {
        let is_single = sites.len() == 1;
        parts.push(if is_single { "the site serves" } else { "all sites serve" }.to_owned());
        // Without a quorum, databases and volumes stop, but other services may continue.
        if sites.iter().all(|site| !site.data.is_empty()) {
            at_risk = if is_single { "it" } else { "them" };
        }
    }

    if status.cluster.quorum.margin == 0 {
        parts.push(format!("one more failure would stop {at_risk}"));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

#[cfg(test)]
mod tests {
    use muster_proto::v1 as pb;

    use super::*;

    /// A site and its database on three voters, after the loss of n2.
    fn after_a_crash() -> pb::ClusterStatus {
        let node = |name: &str| pb::NodeStatus {
            name: name.into(),
            role: "voter".into(),
            state: if name == "n2" { "lost" } else { "alive" }.into(),
            agent: "up".into(),
            ..Default::default()
        };
        let service = |name: &str, state: &str, node: &str| pb::ServiceStatus {
            name: name.into(),
            state: state.into(),
            wanted: 2,
            healthy: 1,
            instances: vec![pb::InstanceStatus { node: node.into(), ..Default::default() }],
            ..Default::default()
        };
        let site = pb::SiteStatus {
            service: "web".into(),
            url: "https://www.example.com/".into(),
            state: "serving".into(),
            data: vec![pb::SiteData { service: "db".into(), ..Default::default() }],
            ..Default::default()
        };
        pb::ClusterStatus {
            leader: "n1".into(),
            voters: 3,
            voters_alive: 2,
            nodes: ["n1", "n2", "n3"].map(node).into(),
            services: vec![service("db", "degraded", "n2"), service("web", "running", "n1")],
            problems: vec![problem(kind::CANNOT_FAIL_OVER, "db")],
            sites: vec![site],
            ..Default::default()
        }
    }

    fn problem(kind: &str, service: &str) -> pb::Problem {
        pb::Problem { kind: kind.into(), service: service.into(), ..Default::default() }
    }

    /// The kind of each cause, followed by those of its consequences.
    fn outline(status: pb::ClusterStatus) -> Vec<String> {
        let health = Status::from(status).cluster.health;
        let line = |group: Group<'_>| {
            let kinds = std::iter::once(group.finding).chain(group.consequences).map(|it| it.kind.as_str());
            kinds.collect::<Vec<_>>().join(" ")
        };
        grouped(&health).into_iter().map(line).collect()
    }

    fn message(status: pb::ClusterStatus) -> String {
        let health = Status::from(status).cluster.health;
        health.iter().find(|finding| finding.kind == kind::NODE_LOST).unwrap().text()
    }

    #[test]
    fn a_lost_host_is_one_problem() {
        assert_eq!(outline(after_a_crash()), ["node_lost quorum_at_risk service_degraded cannot_fail_over"]);
        assert_eq!(
            message(after_a_crash()),
            "node n2 is lost; the site serves; one more failure would stop it"
        );
    }

    #[test]
    fn the_sites_are_said_to_serve_only_if_all_are_known_to() {
        let mut status = after_a_crash();
        status.unlisted_sites = 1;
        assert_eq!(message(status.clone()), "node n2 is lost; one more failure would stop the cluster");

        status.sites[0].state = "down".into();
        assert!(message(status).contains("; https://www.example.com/ is down; "));
    }

    #[test]
    fn faults_that_the_host_does_not_explain_stay_on_their_own() {
        let mut status = after_a_crash();
        let unhealthy =
            pb::InstanceStatus { node: "n3".into(), state: "unhealthy".into(), ..Default::default() };
        status.services[0].instances.push(unhealthy);
        status.services[1].state = "degraded".into();
        status.problems.push(problem(kind::BACKUP_FAILING, "db"));

        let expected = [
            "node_lost quorum_at_risk cannot_fail_over",
            "service_degraded",
            "service_degraded",
            "backup_failing",
        ];
        assert_eq!(outline(status), expected);
    }

    #[test]
    fn an_outage_comes_first_with_the_errors_of_its_site() {
        let mut status = after_a_crash();
        status.problems = vec![problem(kind::NO_PRIMARY, "db"), problem(kind::ROUTE_FAILING, "web")];
        assert_eq!(outline(status.clone()), ["no_primary route_failing", "node_lost quorum_at_risk"]);

        status.sites[0].data.clear();
        assert!(outline(status).contains(&"route_failing".to_owned()));
    }
}
