//! `node …`: manage nodes.

use muster_proto::v1 as pb;
use muster_view::node::{NodeDetail, NodeDetails, NodeList, NodeProbe};
use muster_view::outcome::{Outcome, Outcomes};
use muster_view::service::Instance;
use muster_view::state::{HasState, NodeState};
use muster_view::status::Status;
use muster_view::usage::Usage;
use pb::act_on_node_request::Act;

use super::{Run, assignments, each_once, find_node};
use crate::cli::node::NodeVerb;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::wait::{self, Verdict};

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
pub(super) async fn act(run: &mut Run, nodes: &[String], act: &Act, message: &str) -> Result<(), Failure> {
    let nodes = each_once(nodes);
    check_names(run, &nodes).await?;
    let mut outcomes = Vec::new();
    for node in nodes {
        let reply = request(run, &node, act.clone()).await?;
        outcomes.push(Outcome::new(reply, &node, &format!("{node} {message}")));
    }
    run.print_outcomes(outcomes)
}

pub(super) async fn check_names(run: &mut Run, nodes: &[String]) -> Result<(), Failure> {
    if nodes.len() > 1 {
        let status = run.client.get_status(false).await?;
        nodes.iter().try_for_each(|node| find_node(&status, node).map(drop))?;
    }
    Ok(())
}

pub(super) async fn request(run: &mut Run, node: &str, act: Act) -> Result<pb::ActReply, Failure> {
    let node = node.to_owned();
    let conditions = run.client.conditions();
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
    run.print_outcomes(outcomes)
}

/// Requests the removal, after the operator has confirmed it.
async fn remove_one(run: &mut Run, node: &str, host_is_off: bool) -> Result<pb::ActReply, Failure> {
    let status = run.status().await?;
    let volumes = only_current_copies(&status, node);
    if host_is_off {
        for service in &volumes {
            run.out.warn(&format!(
                "{node} has the only current copy of the volumes of {service}; the removal gives up their latest writes"
            ));
        }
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
            "{id} has its data on {node}, and stays down after the removal until you run 'musterctl move {id}'"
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
