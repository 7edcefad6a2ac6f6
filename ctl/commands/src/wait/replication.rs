//! Decides when an operation on a promotable service has finished.

use muster_proto::v1 as pb;
use muster_view::state::{HasState, ReplicaRole, ReplicaState, ReplicationState};

use super::Verdict;
use crate::failure::Failure;
use crate::run::find_service;

/// The conditions that a running promotable service does not meet yet.
pub fn missing(name: &str, replication: &pb::ReplicationStatus) -> Vec<String> {
    if replication.state() != ReplicationState::Serving {
        return vec![format!("a primary of {name}: {}", replication.obstacle)];
    }
    let mut missing = Vec::new();
    for replica in replication
        .instances
        .iter()
        .filter(|replica| ReplicaRole::from(&*replica.role) != ReplicaRole::Primary)
    {
        if replica.retiring {
            missing.push(format!("{} to be removed", place(replica)));
        } else if !is_ready(replica) {
            missing.push(progress(replica));
        }
    }
    let is_changing =
        replication.quorum_changing || replication.confirmed_by != replication.declared_confirmed_by;
    if missing.is_empty() && is_changing {
        missing.push(format!("{name} to run with confirmed_by = {}", replication.declared_confirmed_by));
    }
    missing
}

/// The error if a new database has found data that only an operator can adopt or remove.
pub fn needs_operator(service: &pb::ServiceStatus) -> Option<Failure> {
    let replication = service.replication.as_ref().filter(|replication| replication.awaits_adoption)?;
    Some(Failure::Ended {
        message: format!("service {} cannot create its data: {}", service.name, replication.obstacle),
        hint: Some("correct that, and apply the file again".to_owned()),
    })
}

/// A standby on `to`, or any standby, has taken over from the primary in `before`.
pub fn switched(
    status: &pb::ClusterStatus,
    name: &str,
    before: &pb::ReplicationStatus,
    to: Option<&str>,
) -> Verdict {
    evaluate(status, name, |now| {
        if now.state() != ReplicationState::Serving {
            Verdict::Waiting(vec![format!("a primary of {name}: {}", now.obstacle)])
        } else if !now.switchover_to.is_empty() {
            Verdict::Waiting(vec![format!("the standby on {} to catch up", now.switchover_to)])
        } else if to.map_or(now.primary != before.primary, |to| to == now.primary) {
            Verdict::Done
        } else if now.timeline == before.timeline && now.primary == before.primary {
            let cause = "was abandoned, because the standby stopped or did not catch up";
            ended(
                name,
                format!("the switchover of service {name} {cause}; the primary is still on {}", now.primary),
            )
        } else {
            let winner = &now.primary;
            ended(
                name,
                format!("the switchover of service {name} failed: the instance on {winner} won the election"),
            )
        }
    })
}

/// The instance on `node` is the primary and accepts writes.
pub fn promoted(status: &pb::ClusterStatus, name: &str, node: &str) -> Verdict {
    evaluate(status, name, |now| match now.state() {
        ReplicationState::Serving if now.primary == node => Verdict::Done,
        ReplicationState::Opening if now.primary == node => {
            Verdict::Waiting(vec![format!("the primary: {}", now.obstacle)])
        }
        _ if now.primary.is_empty() => ended(
            name,
            format!("the instance of service {name} on {node} stopped after its promotion: {}", now.obstacle),
        ),
        _ => ended(name, format!("the primary of service {name} is on {}, not on {node}", now.primary)),
    })
}

/// The standby on `node` has been copied and is in sync.
pub fn copied(status: &pb::ClusterStatus, name: &str, node: &str) -> Verdict {
    evaluate(status, name, |now| match now.instances.iter().find(|replica| replica.node == node) {
        Some(replica) if is_ready(replica) => Verdict::Done,
        Some(replica) if ReplicaRole::from(&*replica.role) == ReplicaRole::Primary => {
            ended(name, format!("{} has become the primary, so it is not copied", place(replica)))
        }
        Some(replica) => Verdict::Waiting(vec![progress(replica)]),
        None => ended(name, format!("service {name} no longer has an instance on {node}")),
    })
}

/// The instance `old` is gone, and its replacement is in sync.
pub fn replaced(status: &pb::ClusterStatus, name: &str, old: &str) -> Verdict {
    evaluate(status, name, |now| match now.instances.iter().find(|replica| replica.instance == old) {
        Some(replica) if !replica.retiring => {
            ended(name, format!("{} has become the primary, so it is not replaced", place(replica)))
        }
        Some(_) => Verdict::Waiting(missing(name, now)),
        // Instances are listed in the order of their creation.
        None => match now
            .instances
            .last()
            .filter(|new| ReplicaRole::from(&*new.role) != ReplicaRole::Primary && !is_ready(new))
        {
            Some(new) => Verdict::Waiting(vec![progress(new)]),
            None => Verdict::Done,
        },
    })
}

/// The progress messages of the copies that are named in `missing`. While they change, a wait is extended.
pub fn copy_progress(status: &pb::ClusterStatus, missing: &[String]) -> Vec<String> {
    let replicas =
        status.services.iter().flat_map(|service| &service.replication).flat_map(|all| &all.instances);
    let copying =
        replicas.filter(|replica| replica.state() == ReplicaState::Copying && replica.problem.is_empty());
    copying.map(progress).filter(|line| missing.contains(line)).collect()
}

fn evaluate(
    status: &pb::ClusterStatus,
    name: &str,
    judge: impl FnOnce(&pb::ReplicationStatus) -> Verdict,
) -> Verdict {
    match find_service(status, name).map(|service| (service.wanted, &service.replication)) {
        Ok((0, _)) => ended(name, format!("service {name} is stopped")),
        Ok((_, Some(replication))) => judge(replication),
        Ok((_, None)) => ended(name, format!("service {name} is not promotable")),
        Err(failure) => Verdict::Over(failure),
    }
}

fn ended(name: &str, message: String) -> Verdict {
    let hint = format!(
        "'musterctl service show {name}' lists the instances, and 'musterctl service history {name}' the events"
    );
    Verdict::Over(Failure::Ended { message, hint: Some(hint) })
}

fn is_ready(standby: &pb::ReplicaStatus) -> bool {
    matches!(standby.state(), ReplicaState::Streaming | ReplicaState::Replaying)
        && (standby.in_sync || standby.read_only)
        && !standby.reinit_pending
        && !standby.stale
}

fn place(replica: &pb::ReplicaStatus) -> String {
    if replica.node.is_empty() {
        replica.instance.clone()
    } else {
        format!("{} on {}", replica.instance, replica.node)
    }
}

fn progress(replica: &pb::ReplicaStatus) -> String {
    if replica.node.is_empty() {
        return format!("a node for {}", replica.instance);
    }
    if replica.stale {
        return format!("the agent of {} to report", place(replica));
    }
    let details = [&replica.state, &replica.problem, &replica.message];
    let details: Vec<&str> =
        details.into_iter().map(String::as_str).filter(|text| !text.is_empty()).collect();
    let goal = if replica.read_only { "replicate" } else { "be in sync" };
    format!("{} to {goal} ({})", place(replica), details.join(": "))
}
