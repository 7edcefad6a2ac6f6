//! Derives the problems of a promotable service from its replication status.

use muster_core::problem::kind;
use muster_core::problem::replication::Assessment;
use muster_core::promotion::Restriction;

use muster_proto::v1;
use muster_view::state::{HasState, ReplicationState};

/// The problems of a service that should run.
pub(in crate::ops::view) fn problems(
    name: &str,
    replication: &v1::ReplicationStatus,
    assessment: &Assessment<'_>,
) -> Vec<v1::Problem> {
    let mut found = of_service(name, replication, assessment);
    found.extend(replication.instances.iter().flat_map(|replica| of_replica(name, replica)));
    found
}

/// Names each standby that a drain or maintenance keeps stopped. Each part ends with a semicolon and a space.
fn restricted_standbys(assessment: &Assessment<'_>) -> String {
    let Assessment { set, context, .. } = assessment;
    let mut text = String::new();
    for id in set.missing_standbys(context) {
        if context
            .hosts
            .get(&id)
            .is_some_and(|host| host.placement.is_none() && host.restriction != Restriction::None)
        {
            text.push_str(&format!("{}; ", set.describe_missing(context, id)));
        }
    }
    text
}

fn problem(kind: &str, service: &str, message: String) -> v1::Problem {
    v1::Problem { kind: kind.to_owned(), service: service.to_owned(), message, ..v1::Problem::default() }
}

fn of_service(
    name: &str,
    replication: &v1::ReplicationStatus,
    assessment: &Assessment<'_>,
) -> Vec<v1::Problem> {
    let v1::ReplicationStatus { confirmed_by, declared_confirmed_by: declared, obstacle, .. } = replication;
    let is_serving = replication.state() == ReplicationState::Serving;
    let see = format!("see 'musterctl service show {name}'");
    let mut found = Vec::new();
    if !is_serving {
        found.push(problem(kind::NO_PRIMARY, name, format!("service {name} has no primary: {obstacle}")));
    }
    if replication.commits_blocked {
        let message = format!(
            "commits of service {name} are blocked: too few standbys replicate from the primary; {}{see}",
            restricted_standbys(assessment)
        );
        found.push(problem(kind::COMMITS_BLOCKED, name, message));
    }
    if is_serving && confirmed_by < declared {
        let message = format!(
            "service {name} runs with confirmed_by = {confirmed_by} instead of {declared} until more standbys are in sync; {see}"
        );
        found.push(problem(kind::CONFIRMATIONS_REDUCED, name, message));
    }
    if is_serving && !replication.can_fail_over {
        let is_single = replication.instances.iter().filter(|replica| !replica.read_only).count() == 1;
        let cause = if is_single {
            "it has no standby that can be promoted; add one with 'musterctl service scale'".to_owned()
        } else if !assessment.has_voter_margin {
            "the cluster would lose its quorum with that host; restore or add voters".to_owned()
        } else if let Some(probe) = replication.failed_probes.first() {
            probe.clone()
        } else {
            format!("too few standbys are running and in sync; {}{see}", restricted_standbys(assessment))
        };
        let message = format!(
            "service {name} could not fail over if its primary on {} failed: {cause}",
            replication.primary
        );
        found.push(v1::Problem { advisory: is_single, ..problem(kind::CANNOT_FAIL_OVER, name, message) });
    }
    if replication.failover_paused {
        let message = format!(
            "automatic failover of service {name} is paused; run 'musterctl service resume-failover {name}'"
        );
        found.push(problem(kind::FAILOVER_PAUSED, name, message));
    }
    found
}

fn of_replica(name: &str, replica: &v1::ReplicaStatus) -> Vec<v1::Problem> {
    let v1::ReplicaStatus { instance, node, .. } = replica;
    let of = |kind, message| v1::Problem { node: node.clone(), ..problem(kind, name, message) };
    let mut found = Vec::new();
    if !replica.problem.is_empty() {
        found.push(of(kind::REPLICA_FAULT, format!("{instance} on {node}: {}", replica.problem)));
    }
    if replica.stale {
        let message =
            format!("the replication status of {instance} may be out of date; check the agent on {node}");
        found.push(of(kind::REPLICA_STALE, message));
    }
    if replica.effective_delay_ms.is_some_and(|effective| effective < replica.delay_ms) {
        let message = format!(
            "{instance} on {node} has not reached its delay since it was copied, rewound or reconfigured; see 'musterctl service show {name}'"
        );
        found.push(v1::Problem { advisory: true, ..of(kind::DELAY_REDUCED, message) });
    }
    if !replica.pending_restart.is_empty() {
        let message = format!(
            "{instance} on {node} needs a restart to apply {}; run 'musterctl service restart {name}'",
            replica.pending_restart.join(", ")
        );
        found.push(v1::Problem { advisory: true, ..of(kind::PENDING_RESTART, message) });
    }
    found
}
