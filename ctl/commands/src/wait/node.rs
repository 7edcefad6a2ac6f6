//! Wait conditions for nodes and for the cluster.

use muster_core::reason::Cause;
use muster_proto::v1 as pb;
use muster_view::cause;
use muster_view::state::{HasState, InstanceState, NodeState, ReplicationState, ServiceState};

use super::Verdict;
use crate::failure::Failure;
use crate::run::find_node;

/// No instance is left on the node. With `ours`, a drain that no longer exists has been cancelled by another user.
pub fn drained(status: &pb::ClusterStatus, name: &str, ours: bool) -> Verdict {
    let node = match find_node(status, name) {
        Ok(node) => node,
        Err(failure) => return Verdict::Over(failure),
    };
    match &node.drain {
        None if ours => Verdict::Over(Failure::Ended {
            message: format!("the drain of {name} was canceled by another client"),
            hint: Some(format!("'musterctl events --node {name}' shows what happened")),
        }),
        None => Verdict::Waiting(vec![format!("a drain of {name}")]),
        Some(drain) if drain.remaining == 0 => Verdict::Done,
        Some(drain) => Verdict::Waiting(remaining_instances(status, name, drain)),
    }
}

/// The exclusive services that run on these nodes. A drain stops each of them before it starts elsewhere.
pub fn exclusive_services_on(status: &pb::ClusterStatus, nodes: &[String]) -> Vec<String> {
    let is_there = |service: &&pb::ServiceStatus| {
        service.mode == "exclusive"
            && service.running > 0
            && service.instances.iter().any(|it| nodes.contains(&it.node))
    };
    status.services.iter().filter(is_there).map(|service| service.name.clone()).collect()
}

/// Each of these services runs, unless it has been stopped or removed. A drain with a deadline may leave one unplaced.
pub fn running_again(status: &pb::ClusterStatus, names: &[String], has_deadline: bool) -> Verdict {
    let is_down = |service: &&pb::ServiceStatus| {
        let is_placed =
            service.instances.iter().any(|it| !it.node.is_empty() && it.state() != InstanceState::Stopped);
        service.running == 0
            && !matches!(service.state(), ServiceState::Stopped | ServiceState::Ended)
            && (is_placed || !has_deadline)
    };
    let down = status.services.iter().filter(|service| names.contains(&service.name)).filter(is_down);
    let down: Vec<String> =
        down.map(|it| format!("service {} to run again ({})", it.name, it.state)).collect();
    if down.is_empty() { Verdict::Done } else { Verdict::Waiting(down) }
}

/// Whether a drain is stalled: each remaining instance is blocked, or none may be moved.
pub fn is_stalled(status: &pb::ClusterStatus, name: &str) -> bool {
    let node = status.nodes.iter().find(|node| node.name == name);
    let is_stuck = |drain: &pb::DrainStatus| {
        u32::try_from(drain.blocked.len()).is_ok_and(|blocked| blocked >= drain.remaining)
            && !drain.blocked.iter().any(|blocked| cause::of_blocked(blocked) == Cause::MinReadyTemporary)
    };
    // The instance of a promotable service is listed as blocked until another one has taken over.
    let is_switching = status.services.iter().flat_map(|service| &service.replication).any(|replication| {
        (!replication.switchover_to.is_empty() || replication.state() == ReplicationState::Opening)
            && replication.instances.iter().any(|replica| replica.node == name)
    });
    node.is_some_and(|node| node.maintenance || (!is_switching && node.drain.as_ref().is_some_and(is_stuck)))
}

fn remaining_instances(status: &pb::ClusterStatus, node: &str, drain: &pb::DrainStatus) -> Vec<String> {
    let instances =
        status.services.iter().flat_map(|service| service.instances.iter().map(move |it| (service, it)));
    let mut left: Vec<String> = Vec::new();
    for (service, instance) in
        instances.filter(|(_, instance)| instance.node == node && !instance.state().is_over())
    {
        let blocked = drain.blocked.iter().find(|blocked| blocked.instance == instance.id);
        let run = match &service.job {
            Some(job) if instance.state() != InstanceState::Stopping => job.current.as_ref(),
            _ => None,
        };

        left.push(match (blocked, run) {
            (Some(blocked), _) if cause::of_blocked(blocked).is_min_ready() => {
                format!("{}, which is blocked: {}; --force overrides min_ready", instance.id, blocked.reason)
            }
            (Some(blocked), _) => format!("{}, which is blocked: {}", instance.id, blocked.reason),
            (None, Some(run)) if drain.deadline_ms.is_some() => {
                format!(
                    "run {} of job {} to finish, at most until the drain's deadline",
                    run.id, service.name
                )
            }
            (None, Some(run)) => {
                format!(
                    "run {} of job {1} to finish (stop it with 'musterctl job cancel {1}')",
                    run.id, service.name
                )
            }
            (None, None) => format!("{} ({})", instance.id, super::service::state_of(instance)),
        });
    }

    if left.is_empty() {
        left.push(format!("{} instances on {node}", drain.remaining));
    }
    left
}

/// The node is alive.
pub fn alive(status: &pb::ClusterStatus, name: &str) -> Verdict {
    match find_node(status, name) {
        Ok(node) if node.state() == NodeState::Alive => Verdict::Done,
        Ok(node) => Verdict::Waiting(vec![format!("{name}, which is {}", node.state)]),
        Err(failure) => Verdict::Over(failure),
    }
}

/// The node is not a member any more.
pub fn gone(status: &pb::ClusterStatus, name: &str) -> Verdict {
    match find_node(status, name) {
        Ok(node) if node.state() != NodeState::Left => Verdict::Waiting(vec![format!("{name} to leave")]),
        Ok(_) | Err(_) => Verdict::Done,
    }
}

/// There is a leader and a majority of voters.
pub fn quorum(status: &pb::ClusterStatus) -> Verdict {
    if status.margin < 0 {
        let alive = status.voters_alive;
        let all = status.voters;
        Verdict::Waiting(vec![format!("a majority of voters ({alive} of {all} are alive)")])
    } else if status.leader.is_empty() {
        Verdict::Waiting(vec!["a leader".to_owned()])
    } else {
        Verdict::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(drain: Option<pb::DrainStatus>) -> pb::ClusterStatus {
        let node = pb::NodeStatus { name: "n1".into(), state: "alive".into(), drain, ..Default::default() };
        let instance = |id: &str, state: &str| pb::InstanceStatus {
            id: id.into(),
            node: "n1".into(),
            state: state.into(),
            ..Default::default()
        };
        let instances =
            vec![instance("web/0", "stopping"), instance("web/1", "running"), instance("web/2", "stopped")];
        let service = pb::ServiceStatus { name: "web".into(), instances, ..Default::default() };
        pb::ClusterStatus { nodes: vec![node], services: vec![service], ..Default::default() }
    }

    #[test]
    fn drain_lists_remaining_and_blocked_instances() {
        let blocked = vec![pb::BlockedInstance {
            instance: "web/1".into(),
            reason: "no room".into(),
            ..Default::default()
        }];
        let drain = pb::DrainStatus { remaining: 2, blocked, ..Default::default() };
        let Verdict::Waiting(left) = drained(&status(Some(drain)), "n1", true) else {
            panic!("it is not done")
        };
        assert_eq!(left, ["web/0 (stopping)", "web/1, which is blocked: no room"]);
    }

    #[test]
    fn drain_wait_ends_when_the_node_is_empty_or_the_drain_is_cancelled() {
        assert!(matches!(drained(&status(Some(pb::DrainStatus::default())), "n1", true), Verdict::Done));
        assert!(matches!(drained(&status(None), "n1", true), Verdict::Over(Failure::Ended { .. })));
        assert!(matches!(drained(&status(None), "n1", false), Verdict::Waiting(_)));
        assert!(matches!(drained(&status(None), "n9", false), Verdict::Over(Failure::NoSuch { .. })));
    }

    #[test]
    fn drain_is_stalled_when_all_remaining_instances_are_blocked() {
        let blocked =
            |instance: &str| pb::BlockedInstance { instance: instance.into(), ..Default::default() };
        let drain =
            |remaining, blocked| status(Some(pb::DrainStatus { remaining, blocked, ..Default::default() }));
        assert!(!is_stalled(&drain(2, vec![blocked("web/0")]), "n1"));
        assert!(is_stalled(&drain(2, vec![blocked("web/0"), blocked("web/1")]), "n1"));
        let mut maintained = drain(1, Vec::new());
        assert!(!is_stalled(&maintained, "n1"));
        maintained.nodes[0].maintenance = true;
        assert!(is_stalled(&maintained, "n1"));
    }

    #[test]
    fn a_drain_waits_until_its_exclusive_services_run_again() {
        let with = |node: &str, state: &str, running| {
            let instances = vec![pb::InstanceStatus { node: node.into(), ..Default::default() }];
            let (name, mode, state) = ("db".into(), "exclusive".into(), state.into());
            let service = pb::ServiceStatus { name, mode, state, running, instances, ..Default::default() };
            pb::ClusterStatus { services: vec![service], ..Default::default() }
        };
        let moving = exclusive_services_on(&with("n1", "running", 1), &["n1".to_owned()]);
        let is_done =
            |status, has_deadline| matches!(running_again(&status, &moving, has_deadline), Verdict::Done);
        assert!(!is_done(with("n2", "starting", 0), true));
        assert!(!is_done(with("", "unplaced", 0), false));
        assert!(is_done(with("", "unplaced", 0), true));
        assert!(is_done(with("", "stopped", 0), false));
        assert!(is_done(with("n2", "running", 1), false));
    }

    #[test]
    fn a_quorum_needs_a_leader_too() {
        let with =
            |margin, leader: &str| pb::ClusterStatus { margin, leader: leader.into(), ..Default::default() };
        assert!(matches!(quorum(&with(0, "n1")), Verdict::Done));
        assert!(matches!(quorum(&with(0, "")), Verdict::Waiting(_)));
        assert!(matches!(quorum(&with(-1, "n1")), Verdict::Waiting(_)));
    }
    #[test]
    fn a_node_is_waited_for_until_it_is_alive_or_has_left() {
        let with = |state: &str| {
            let mut status = status(None);
            status.nodes[0].state = state.into();
            status
        };
        assert!(matches!(alive(&with("alive"), "n1"), Verdict::Done));
        assert!(matches!(alive(&with("lost"), "n1"), Verdict::Waiting(_)));
        assert!(matches!(alive(&with("alive"), "n9"), Verdict::Over(Failure::NoSuch { .. })));
        assert!(matches!(gone(&with("lost"), "n1"), Verdict::Waiting(_)));
        assert!(matches!(gone(&with("left"), "n1"), Verdict::Done));
        assert!(matches!(gone(&with("alive"), "n9"), Verdict::Done));
    }

    #[test]
    fn drain_reports_a_count_if_it_cannot_list_the_remaining_instances() {
        let drain = pb::DrainStatus { remaining: 2, ..Default::default() };
        let mut status = status(Some(drain));
        status.services[0].instances.retain(|instance| instance.state().is_over());
        let Verdict::Waiting(left) = drained(&status, "n1", true) else { panic!("it is not done") };
        assert_eq!(left, ["2 instances on n1"]);
        assert_eq!(
            ["stopped", "failed", "lost", "stopping"].map(|state| InstanceState::from(state).is_over()),
            [true, true, true, false]
        );
    }
}
