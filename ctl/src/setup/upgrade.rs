//! `--upgrade`: selects and orders the members to upgrade. `verification` checks the cluster after each of them.

mod age;
mod verification;

use muster_commands::failure::Failure;

pub use self::verification::verify;
use super::facts::{Facts, Host, Node};
use super::failed;
use super::package::{self, Relation};
use super::plan::{AGENT_UNIT, Action, Plan, Request};

const GUARD_UNIT: &str = "muster-guard.service";

/// Whether the agent and the guard are active, and run the installed program.
fn runs_installed(facts: &Facts) -> bool {
    [AGENT_UNIT, GUARD_UNIT].into_iter().all(|unit| facts.pairs("current").any(|(it, _)| it == unit))
}

/// Adds the upgrades to the plan. A host at which an earlier run has stopped comes first, so that no second one is taken down.
/// The leader comes last, so that there is only one election.
pub fn plan(plan: &mut Plan, request: &Request, hosts: &[Host]) {
    let cluster = plan.cluster.clone().map(|(_, cluster)| cluster);
    let mut steps = Vec::new();
    for (index, host) in
        hosts.iter().enumerate().filter(|(_, host)| host.is_member() && host.facts.is_debian())
    {
        let package = match package::for_upgrade(request, host) {
            Ok((_, Relation::Same)) if host.facts.has_muster() => None,
            Ok((path, _)) => Some(path.clone()),
            Err(obstacle) => {
                plan.refuse(host, &[obstacle]);
                continue;
            }
        };
        let obstacles = age::obstacles(&host.facts, cluster.as_ref());
        if package.is_some() && !obstacles.is_empty() {
            plan.refuse(host, &obstacles);
            continue;
        }
        let name = host.node_name();
        let is_up = match &cluster {
            Some(cluster) => cluster.node(&name).is_some_and(Node::is_up),
            // A failed upgrade may have cost the quorum, which only another package can restore.
            None if host.facts.has("active", AGENT_UNIT) && hosts.len() > 1 => continue,
            None => false,
        };
        let is_complete = host.facts.has_muster() && runs_installed(&host.facts);
        if package.is_some() || !is_up || !is_complete {
            let is_leader = cluster.as_ref().is_some_and(|cluster| cluster.leader == name);
            steps.push(((is_up, is_complete, is_leader), index, Action::Upgrade(package)));
        }
    }
    steps.sort_by_key(|(order, ..)| *order);
    plan.steps.extend(steps.into_iter().map(|(_, index, action)| (index, action)));
    let Some(cluster) = cluster else { return };
    if plan.upgrades_nodes() {
        plan.warnings.extend(cluster.problems.iter().map(|it| format!("before the upgrade: {}", it.message)));
    }
    for node in cluster.nodes.iter().filter(|node| hosts.iter().all(|host| host.node_name() != node.name)) {
        plan.warnings
            .push(format!("node {} is not among the hosts, and keeps Muster {}", node.name, node.version));
    }
}

/// The text to confirm if the restart of one more voter's agent loses the quorum. A single voter always has that risk.
pub fn quorum_risk(plan: &Plan, hosts: &[Host]) -> Option<String> {
    let (_, cluster) = plan.cluster.as_ref()?;
    let is_upgraded = |node: &Node| {
        plan.steps.iter().any(|(index, it)| it.is_upgrade() && hosts[*index].node_name() == node.name)
    };
    let voters: Vec<&Node> = cluster.nodes.iter().filter(|node| node.is_voter).collect();
    let down: Vec<&str> =
        voters.iter().filter(|it| !it.is_up() && !is_upgraded(it)).map(|it| it.name.as_str()).collect();
    let restarts_voter = voters.iter().any(|it| it.is_up() && is_upgraded(it));
    (!down.is_empty() && restarts_voter && 2 * (down.len() + 1) >= voters.len()).then(|| {
        format!(
            "without {}, the cluster has no quorum while an agent is upgraded, and stays without one if that upgrade fails",
            down.join(" and ")
        )
    })
}

/// Fails if the survey after the last host still finds something to upgrade.
pub fn require_finished(plan: &Plan, hosts: &[Host]) -> Result<(), Failure> {
    let cause = "it no longer runs the package's program; see 'journalctl -u muster' there";
    let unfinished = plan.steps.iter().filter(|(_, action)| action.is_upgrade());
    let errors: Vec<String> = unfinished.map(|(index, _)| hosts[*index].about(cause)).collect();
    if errors.is_empty() { Ok(()) } else { Err(failed(errors)) }
}
