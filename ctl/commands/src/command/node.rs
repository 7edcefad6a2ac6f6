//! `node …`, `drain` and `undrain`: manage nodes.

use std::time::Duration;

use muster_core::problem::kind;
use muster_proto::v1 as pb;
use muster_view::node::{NodeDetail, NodeDetails, NodeList, NodeProbe};
use muster_view::outcome::{Outcome, Outcomes};
use muster_view::plan::Plan;
use muster_view::service::Instance;
use muster_view::state::{HasState, NodeRole, NodeState};
use muster_view::status::Status;
use muster_view::usage::Usage;
use pb::act_on_node_request::Act;
use tokio::time::{Instant, sleep};

use super::{Run, assignments, each_once, find_node, listed};
use crate::cli::node::{DrainArgs, NodeVerb};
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

/// Runs a `node` subcommand.
///
/// # Errors
/// As for any call.
pub async fn node(run: &mut Run, verb: NodeVerb) -> Result<Exit, Failure> {
    match verb {
        NodeVerb::List => {
            let status = Status::from(run.status().await?);
            let leader = status.leader().to_owned();
            run.out.show(&NodeList { nodes: status.nodes, leader })?;
        }
        NodeVerb::Show(args) => show(run, &args.nodes).await?,
        NodeVerb::Label { node, labels } => label(run, &node, &labels).await?,
        NodeVerb::Cordon(args) => {
            act(
                run,
                &args.args.nodes,
                &Act::Cordon(true),
                "is cordoned: no new instances will be placed on it",
            )
            .await?;
        }
        NodeVerb::Uncordon(args) => {
            act(run, &args.args.nodes, &Act::Cordon(false), "is schedulable again").await?
        }
        NodeVerb::Maintenance { switch, nodes, .. } => maintenance(run, switch, nodes).await?,
        NodeVerb::Promote(args) => super::voting::pin(run, args, pb::VotePin::Voter).await?,
        NodeVerb::Demote(args) => super::voting::pin(run, args, pb::VotePin::NonVoter).await?,
        NodeVerb::Unpin(args) => super::voting::pin(run, args, pb::VotePin::None).await?,
        NodeVerb::Fence(args) => return super::fence::fence_node(run, args).await,
        NodeVerb::Unfence(args) => return super::fence::unfence_node(run, args).await,
        NodeVerb::Remove { nodes, host_is_off, detach } => remove(run, &nodes, host_is_off, detach).await?,
    }
    Ok(Exit::Done)
}

async fn show(run: &mut Run, names: &[String]) -> Result<(), Failure> {
    let status = run.status().await?;
    let detail = |name: &String| {
        let node = find_node(&status, name)?.clone();
        let instances = status.services.iter().flat_map(|service| &service.instances);
        let here = instances.filter(|instance| instance.node == *name).cloned();
        let placements = here.map(Instance::from).collect();
        let found = status.problems.iter().filter(|problem| problem.node == *name);
        let problems = found.cloned().map(Into::into).collect();
        Ok(NodeDetail { node: node.into(), placements, usage: None, probes: None, problems })
    };
    let mut details = each_once(names).iter().map(detail).collect::<Result<Vec<_>, Failure>>()?;
    for detail in details.iter_mut().filter(|detail| detail.node.state == NodeState::Alive) {
        add_measurements(run, detail).await;
    }
    match <[NodeDetail; 1]>::try_from(details) {
        Ok([only]) => run.out.show(&only),
        Err(all) => run.out.show(&NodeDetails(all)),
    }
}

/// The usage and the probes stay unknown if the node does not respond, or if an agent is too old to report them.
async fn add_measurements(run: &mut Run, detail: &mut NodeDetail) {
    let request = pb::ListProcessesRequest { node: detail.node.name.clone(), ..Default::default() };
    let Ok(reply) = run.client.list_processes(request).await else { return };
    detail.usage = Usage::of_host(&reply.usage);
    detail.probes = NodeProbe::of_node(&reply);
    for instance in &mut detail.placements {
        instance.usage = Usage::of_instance(&reply.usage, instance);
    }
}

/// Accepts both argument orders: the switch is the word that can only be a switch.
async fn maintenance(run: &mut Run, switch: String, mut nodes: Vec<String>) -> Result<(), Failure> {
    let is_switch = |word: &String| matches!(word.as_str(), "on" | "off");
    let switch = match (is_switch(&switch), nodes.last().cloned()) {
        (false, Some(last)) if is_switch(&last) => {
            nodes.pop();
            nodes.insert(0, switch);
            last
        }
        (true, _) => switch,
        (false, _) => return Err(Failure::Usage(format!("'{switch}' is neither on nor off"))),
    };
    let on = switch == "on";
    let state =
        if on { "in maintenance: Muster will not change its instances" } else { "out of maintenance" };
    act(run, &nodes, &Act::Maintenance(on), &format!("is {state}")).await
}

/// Applies the same operation to each node. All names are checked before any change is made.
async fn act(run: &mut Run, nodes: &[String], act: &Act, message: &str) -> Result<(), Failure> {
    let nodes = each_once(nodes);
    check_names(run, &nodes).await?;
    let mut outcomes = Vec::new();
    for node in nodes {
        let reply = request(run, &node, act.clone()).await?;
        outcomes.push(Outcome::new(reply, &node, &format!("{node} {message}")));
    }
    run.told(outcomes)
}

async fn check_names(run: &mut Run, nodes: &[String]) -> Result<(), Failure> {
    if nodes.len() > 1 {
        let status = run.client.get_status(false).await?;
        nodes.iter().try_for_each(|node| find_node(&status, node).map(drop))?;
    }
    Ok(())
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

async fn request(run: &mut Run, node: &str, act: Act) -> Result<pb::ActReply, Failure> {
    let (node, conditions) = (node.to_owned(), run.client.conditions());
    let request = pb::ActOnNodeRequest { node, act: Some(act), conditions, ..Default::default() };
    run.client.act_on_node(request).await.map(|reply| run.client.keep_plan(reply))
}

async fn label(run: &mut Run, node: &str, labels: &[String]) -> Result<(), Failure> {
    let (nodes, changes) = assignments(node, labels)?;
    check_names(run, &nodes).await?;
    let mut outcomes = Vec::new();
    for node in &nodes {
        for (key, value) in &changes {
            let message = match value {
                Some(value) => format!("{node}: label {key} is {value}"),
                None => format!("{node}: label {key} is removed"),
            };
            let change = pb::LabelChange { key: key.clone(), value: value.clone() };
            let reply = request(run, node, Act::Label(change)).await?;
            outcomes.push(Outcome::new(reply, node, &message));
        }
    }
    run.out.show_outcome(&Outcomes(outcomes))
}

async fn remove(run: &mut Run, nodes: &[String], host_is_off: bool, detach: bool) -> Result<(), Failure> {
    let nodes = each_once(nodes);
    check_names(run, &nodes).await?;
    let mut outcomes = Vec::new();
    for node in &nodes {
        let reply = remove_one(run, node, host_is_off).await?;
        outcomes.push(if detach {
            Outcome::new(reply, node, &format!("{node} is being removed"))
        } else {
            Outcome::awaited(reply, node, &format!("{node} is removed"))
        });
    }
    if !detach {
        let evaluate = |status: &_, _| Verdict::all(nodes.iter().map(|node| wait::node::gone(status, node)));
        wait::until(run, evaluate).await?;
    }
    run.told(outcomes)
}

/// Requests the removal, after the operator has confirmed it.
async fn remove_one(run: &mut Run, node: &str, host_is_off: bool) -> Result<pb::ActReply, Failure> {
    let status = run.status().await?;
    let volumes = only_current_copies(&status, node);
    for service in volumes.iter().filter(|_| host_is_off) {
        run.out.warn(&format!(
            "{node} has the only current copy of the volumes of {service}; the removal gives up their latest writes"
        ));
    }
    for service in waiting_databases(&status, node) {
        run.out.warn(&format!(
            "service {service} has no primary, and its latest writes may exist only on {node}; the removal gives up that copy"
        ));
    }
    // The confirmation below must not give up the only current copy of a volume, so the cluster refuses that removal.
    let status = (!host_is_off && volumes.is_empty()).then_some(status);
    for (id, _) in status
        .iter()
        .flat_map(|it| &it.services)
        .flat_map(|it| &it.pinned_nodes)
        .filter(|(_, own)| *own == node)
    {
        run.out.warn(&format!(
            "{id} is pinned to {node}, and stays down after the removal until you run 'musterctl move {id}'"
        ));
    }
    let left = status.map(|status| left_behind(&status, node)).unwrap_or_default();
    let is_confirmed = super::fence::release_for_removal(run, node, host_is_off).await?;
    if left.is_empty() {
        if !is_confirmed {
            run.confirm(format!("node {node} will be permanently removed from the cluster"))?;
        }
    } else {
        let left = left.join(", ");
        if run.yes {
            run.out.warn(&format!("{left} may still be running on {node} unless its host is powered off"));
        }
        run.confirm(format!(
            "node {node} is unreachable but was not stopped: {left} may still be running there alongside any \
             replacement. The node will be permanently removed as if its host were powered off"
        ))?;
    }
    let act = Some(Act::Remove(true));
    // If instances were left behind, the operator has confirmed the removal above.
    let host_is_off = host_is_off || !left.is_empty();
    let request = pb::ActOnNodeRequest { node: node.to_owned(), act, host_is_off, ..Default::default() };
    run.client.act_on_node(request).await
}

/// The services whose volumes have their only current copy on a node.
fn only_current_copies(status: &pb::ClusterStatus, node: &str) -> Vec<String> {
    let sets = status.volume_sets.iter().filter(|set| {
        let current = set.copies.iter().filter(|copy| copy.stale_since_ms.is_none());
        current.map(|copy| copy.node.as_str()).eq([node])
    });
    sets.map(|set| set.service.clone()).collect()
}

/// The promotable services that have no primary, and a copy on a node that could become one.
fn waiting_databases<'a>(status: &'a pb::ClusterStatus, node: &'a str) -> impl Iterator<Item = &'a str> {
    let waits = move |it: &pb::ReplicationStatus| {
        it.primary.is_empty() && it.instances.iter().any(|copy| copy.node == node && !copy.read_only)
    };
    status
        .services
        .iter()
        .filter(move |service| service.replication.as_ref().is_some_and(waits))
        .map(|service| service.name.as_str())
}

/// The instances that were left running on a lost node.
fn left_behind(status: &pb::ClusterStatus, node: &str) -> Vec<String> {
    let is_lost = status.nodes.iter().any(|known| known.name == node && known.state() == NodeState::Lost);
    let instances = status.services.iter().flat_map(|service| &service.instances);
    let here = instances.filter(|instance| is_lost && instance.node == node);
    here.map(|instance| instance.id.clone()).collect()
}

/// Drains nodes and waits until they are empty.
///
/// # Errors
/// As for any call. A timeout lists the remaining instances with the reasons.
pub async fn drain(run: &mut Run, args: DrainArgs) -> Result<Exit, Failure> {
    let nodes = each_once(&args.nodes);
    if args.if_revision.is_some() && nodes.len() > 1 {
        return Err(Failure::Usage(
            "--if-revision applies to the drain of one node; specify exactly one".to_owned(),
        ));
    }
    check_names(run, &nodes).await?;
    let kept_away = if args.dry_run { Vec::new() } else { keep_away(run, &nodes).await? };
    let mut plan = Plan::default();
    // The warning is optional, and the agent's own copy of the state is available without a leader.
    let before = run.client.get_status(true).await.ok();
    plan.warnings.extend(before.as_ref().and_then(|status| quorum_warning(status, &nodes)));
    plan.warnings.extend(before.iter().flat_map(|status| slot_warnings(status, &nodes)));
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
            ..Default::default()
        };
        plan.add(Plan::from(run.client.drain(request).await?));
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
    let left = result?;
    if !left.is_empty() {
        run.out.note(&format!("no more instances can be moved; remaining: {}", left.join(", ")));
        return Ok(Exit::Done);
    }
    let are = if nodes.len() == 1 { "is" } else { "are" };
    let undrain = nodes.join(" ");
    let nodes = listed(&nodes);
    run.out.note(&format!("{nodes} {are} empty; run 'musterctl undrain {undrain}' to allow instances again"));
    Ok(Exit::Done)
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
    let (limit, deadline) = (run.client.limit(), run.client.deadline());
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
        if !nodes.iter().all(|node| wait::node::stands_still(&status, node)) {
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
async fn keep_away(run: &mut Run, nodes: &[String]) -> Result<Vec<String>, Failure> {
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
