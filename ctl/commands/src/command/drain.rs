//! `drain` and `undrain`: move all instances off nodes.

mod reboot;

use std::time::Duration;

use muster_core::problem::kind;
use muster_proto::v1 as pb;
use muster_view::plan::Plan;
use muster_view::state::{HasState, NodeRole, NodeState};
use pb::act_on_node_request::Act;
use tokio::time::{Instant, sleep};

use super::node::{act, check_names, request};
use super::{Run, each_once, find_node, listed};
use crate::cli::node::DrainArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::time_format;
use crate::wait::{self, Verdict};

/// The timeout for a drain without a deadline.
const DRAIN_WAIT: Duration = Duration::from_secs(600);
/// The extra time after a drain's deadline, for the last instances to stop.
const BEYOND_DEADLINE: Duration = Duration::from_secs(30);
/// Waiting stops once no instance has moved for this long. The delay allows for another host that is just recovering or being
/// relieved of load.
const STILL_FOR: Duration = Duration::from_secs(3);
/// How long the cluster may be without a leader during the wait.
const ANSWER_WAIT: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Drains nodes and waits until they are empty.
///
/// # Errors
/// As for any call. A timeout lists the remaining instances with the reasons.
pub async fn drain(run: &mut Run, args: DrainArgs) -> Result<Exit, Failure> {
    let nodes = each_once(&args.nodes);
    let flag = args.if_revision.map(|_| "--if-revision").or(args.reboot.then_some("--reboot"));
    if let Some(flag) = flag
        && nodes.len() > 1
    {
        return Err(Failure::Usage(format!("{flag} applies to the drain of one node; specify exactly one")));
    }
    check_names(run, &nodes).await?;

    let kept_away = if args.dry_run { Vec::new() } else { cordon_others(run, &nodes).await? };

    let mut plan = Plan::default();
    // The warning is optional, and the agent's own copy of the state is available without a leader.
    let before = run.client.get_status(true).await.ok();
    // A reboot waits for the absent voters, so its margin is not known yet.
    let is_immediate = !args.reboot || args.force;
    if let Some(status) = &before {
        if is_immediate && let Some(warning) = quorum_warning(status, &nodes) {
            plan.warnings.push(warning);
        }
        plan.warnings.extend(slot_warnings(status, &nodes));
    }
    let moving = before.map(|status| wait::node::exclusive_services_on(&status, &nodes)).unwrap_or_default();
    plan.warnings.iter().for_each(|warning| run.out.warn(warning));

    for node in &nodes {
        let request = pb::DrainRequest {
            node: node.clone(),
            deadline_ms: args.deadline.map(time_format::as_ms),
            max_parallel: args.max_parallel.unwrap_or(0),
            force: args.force,
            dry_run: args.dry_run,
            if_revision: args.if_revision,
            reboot: args.reboot,
            ..Default::default()
        };
        let reply =
            if args.reboot { reboot::take_turn(run, request).await } else { run.client.drain(request).await };
        plan.add(Plan::from(reply?));
    }
    for node in &kept_away {
        request(run, node, Act::Cordon(false)).await?;
    }

    if args.dry_run || args.detach {
        run.out.show_outcome(&plan)?;
        return Ok(Exit::Done);
    }
    if !run.out.is_structured() {
        run.out.show_outcome(&plan)?;
    }

    run.wait_at_most(args.deadline.map_or(DRAIN_WAIT, |deadline| deadline + BEYOND_DEADLINE));
    let result = if args.while_moving {
        while_moving(run, &nodes).await
    } else {
        let verdict = |status: &pb::ClusterStatus| match all_drained(status, &nodes) {
            Verdict::Done => wait::node::running_again(status, &moving, args.deadline.is_some()),
            verdict @ (Verdict::Waiting(_) | Verdict::Over(_)) => verdict,
        };
        wait::until(run, |status, _| verdict(status)).await.map(|_| Vec::new())
    };

    if run.out.is_structured() {
        run.out.show(&plan)?;
    }
    run.out.note(&conclusion(&nodes, &result?));
    Ok(Exit::Done)
}

/// The last line of a drain, after which these instances are `left`.
fn conclusion(nodes: &[String], left: &[String]) -> String {
    if !left.is_empty() {
        return format!("no more instances can be moved; remaining: {}", left.join(", "));
    }
    let are = if nodes.len() == 1 { "is" } else { "are" };
    let undrain = nodes.join(" ");
    format!("{} {are} empty; run 'musterctl undrain {undrain}' to allow instances again", listed(nodes))
}

/// Returns a warning if shutting down these nodes, the usual purpose of a drain, would cost the quorum.
fn quorum_warning(status: &pb::ClusterStatus, nodes: &[String]) -> Option<String> {
    let votes = |node: &&pb::NodeStatus| {
        matches!(NodeRole::from(&*node.role), NodeRole::Voter | NodeRole::Witness)
            && node.state() == NodeState::Alive
    };
    let drained = status.nodes.iter().filter(|node| nodes.contains(&node.name));
    let voters: Vec<String> = drained.filter(votes).map(|node| node.name.clone()).collect();
    let is_too_many = usize::try_from(status.margin).is_ok_and(|margin| voters.len() > margin);
    (is_too_many && status.nodes.len() > nodes.len()).then(|| {
        format!(
            "shutting down or rebooting {} would break the quorum ({} of {} voters are alive), and exclusive \
             services would stop on all hosts",
            listed(&voters),
            status.voters_alive,
            status.voters
        )
    })
}

/// The logical replication slots that the switchovers away from these nodes may lose.
fn slot_warnings(status: &pb::ClusterStatus, nodes: &[String]) -> Vec<String> {
    let has_primary_there = |name: &str| {
        let service = status.services.iter().find(|service| service.name == name);
        service.and_then(|it| it.replication.as_ref()).is_some_and(|it| nodes.contains(&it.primary))
    };
    let problems = status.problems.iter().filter(|problem| problem.kind == kind::SLOT_UNPROTECTED);
    problems
        .filter(|problem| has_primary_there(&problem.service))
        .map(|problem| problem.message.clone())
        .collect()
}

fn all_drained(status: &pb::ClusterStatus, nodes: &[String]) -> Verdict {
    Verdict::all(nodes.iter().map(|node| wait::node::drained(status, node, true)))
}

/// Waits until the nodes are empty or no more instances move. Returns the remaining instances.
async fn while_moving(run: &mut Run, nodes: &[String]) -> Result<Vec<String>, Failure> {
    let limit = run.client.limit();
    let deadline = run.client.deadline();
    let mut still_since = None;
    loop {
        // When a whole site shuts down, its last nodes have no quorum.
        run.client.set_limit(ANSWER_WAIT.min(deadline - Instant::now()));
        let status = match run.client.get_status(false).await {
            Ok(status) => status,
            Err(failure) if failure.is_unanswered() => {
                return Ok(vec![format!("unknown, because the cluster is not responding ({failure})")]);
            }
            Err(failure) => return Err(failure),
        };
        let left = match all_drained(&status, nodes) {
            Verdict::Done => return Ok(Vec::new()),
            Verdict::Over(failure) => return Err(failure),
            Verdict::Waiting(left) => left,
        };
        let now = Instant::now();
        let since = *still_since.get_or_insert(now);
        if !nodes.iter().all(|node| wait::node::is_stalled(&status, node)) {
            still_since = None;
        } else if now - since >= STILL_FOR {
            return Ok(left);
        }
        if now + LOOK_EVERY >= deadline {
            return Err(Failure::TimedOut { limit, waiting_for: left, goes_on: true });
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Cordons the other nodes before the first is drained, so that no instance moves to one of them and then moves again.
async fn cordon_others(run: &mut Run, nodes: &[String]) -> Result<Vec<String>, Failure> {
    if nodes.len() < 2 {
        return Ok(Vec::new());
    }
    let status = run.client.get_status(false).await?;
    let is_open =
        |name: &&String| find_node(&status, name).is_ok_and(|node| !node.cordoned && node.drain.is_none());
    let open: Vec<String> = nodes.iter().skip(1).filter(is_open).cloned().collect();
    for node in &open {
        request(run, node, Act::Cordon(true)).await?;
    }
    Ok(open)
}

/// Cancels drains.
///
/// # Errors
/// As for any call.
pub async fn undrain(run: &mut Run, nodes: &[String]) -> Result<Exit, Failure> {
    act(run, nodes, &Act::Undrain(true), "is schedulable again").await?;
    Ok(Exit::Done)
}
