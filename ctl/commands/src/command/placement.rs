//! The subcommands that change or simulate placement: `move`, `failover`, `simulate` and `rebalance`.

use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use muster_view::plan::Plan;
use muster_view::state::{PlanAction, ReplicaRole};

use super::service::{data, promotion};
use super::{Run, each_once, find_service};
use crate::cli::placement::SimulateArgs;
use crate::cli::placement::{FailoverArgs, MoveArgs};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::wait;
use crate::wait::service::Instance;

/// Moves an instance gracefully.
///
/// # Errors
/// As for any call, or with the reason if the instance was placed on another node.
pub async fn move_to(run: &mut Run, args: MoveArgs) -> Result<Exit, Failure> {
    place_all(run, &args.instances, Some(&args.to), false, args.detach).await
}

/// Fails an instance over to another node, even if its host is down.
///
/// # Errors
/// As for any call.
pub async fn failover(run: &mut Run, args: FailoverArgs) -> Result<Exit, Failure> {
    place_all(run, &args.instances, args.to.as_deref(), true, args.detach).await
}

/// Moves instances one at a time, so that only one is unavailable at any moment.
async fn place_all(
    run: &mut Run,
    instances: &[String],
    to: Option<&str>,
    failover: bool,
    detach: bool,
) -> Result<Exit, Failure> {
    let detach = run.returns_at_once(detach);
    let instances = each_once(instances);
    let instances = instances.iter().map(|text| Instance::parse(text)).collect::<Result<Vec<_>, _>>()?;
    check_names(run, &instances).await?;
    let mut outcomes = Vec::new();
    for instance in &instances {
        match place(run, instance, to, failover, detach).await {
            Ok(outcome) => outcomes.push(outcome),
            Err(failure) => {
                if !outcomes.is_empty() {
                    run.print_outcomes(outcomes)?;
                }
                return Err(failure);
            }
        }
    }
    run.print_outcomes(outcomes)?;
    Ok(Exit::Done)
}

/// Checks all names before any change is made.
pub(super) async fn check_names(run: &mut Run, instances: &[Instance]) -> Result<(), Failure> {
    if instances.len() > 1 {
        let status = run.client.get_status(false).await?;
        instances.iter().try_for_each(|instance| find_service(&status, &instance.service).map(drop))?;
    }
    Ok(())
}

async fn place(
    run: &mut Run,
    instance: &Instance,
    to: Option<&str>,
    failover: bool,
    detach: bool,
) -> Result<Outcome, Failure> {
    let status = run.client.get_status(false).await?;
    let service = status.services.iter().find(|service| service.name == instance.service);
    let replication = service.and_then(|service| service.replication.as_ref());
    let id = instance.to_string();
    let is_primary = |replica: &pb::ReplicaStatus| {
        replica.instance == id && ReplicaRole::from(&*replica.role) == ReplicaRole::Primary
    };
    if failover
        && replication.is_some_and(|all| instance.index.is_none() || all.instances.iter().any(is_primary))
    {
        return promotion::switch(run, &instance.service, to, false, detach).await;
    }
    let pinned = service.filter(|service| service.pinned);
    let leave_data = pinned.map_or(Ok(false), |service| confirm_pinned_move(run, service, instance, to))?;
    let request = pb::MoveRequest {
        service: instance.service.clone(),
        index: instance.index,
        to: to.unwrap_or_default().to_owned(),
        failover,
        leave_data,
        conditions: run.client.conditions(),
        ..Default::default()
    };
    let reply = match run.client.r#move(request.clone()).await {
        Ok(reply) => reply,
        Err(failure) => {
            data::confirm_refused(run, failure)?;
            run.client.r#move(pb::MoveRequest { leave_data: true, ..request }).await?
        }
    };
    let reply = run.client.keep_plan(reply);
    let target = to.unwrap_or("another node");
    let subject = instance.to_string();
    let is_retiring = |replica: &pb::ReplicaStatus| replica.instance == id && replica.retiring;
    if !detach && replication.is_some_and(|all| reply.changed || all.instances.iter().any(is_retiring)) {
        return promotion::await_replacement(run, instance, reply).await;
    }
    // A pinned instance may have been moving already. A move to its own node only cancels an earlier one.
    let is_moving = if pinned.is_some() { leave_data } else { reply.changed };
    if detach || !is_moving {
        let message = if is_moving { "will run" } else { "runs" };
        return Ok(Outcome::new(reply, &subject, &format!("{instance} {message} on {target}")));
    }
    let revision = if reply.changed { reply.revision } else { status.revision };
    let evaluate = |status: &pb::ClusterStatus, _| wait::service::moved(status, instance, to, revision);
    let status = wait::until(run, evaluate).await?;
    let found = status.services.iter().find(|service| service.name == instance.service);
    let newest = found.and_then(|service| {
        service.instances.iter().filter(|i| i.generation > revision).max_by_key(|i| i.generation)
    });
    let place = newest.map_or(target, |instance| &instance.node);
    Ok(Outcome::awaited(reply, &subject, &format!("{instance} runs on {place}")))
}

/// Asks before a pinned instance leaves its data behind. Returns false if the target is its own node.
fn confirm_pinned_move(
    run: &Run,
    service: &pb::ServiceStatus,
    instance: &Instance,
    to: Option<&str>,
) -> Result<bool, Failure> {
    if instance.index.is_none() && service.wanted > 1 {
        let name = &service.name;
        return Err(Failure::Usage(format!(
            "service {name} has several instances; name one, such as {name}/0"
        )));
    }
    let id = format!("{}/{}", service.name, instance.index.unwrap_or(0));
    let own = service.pinned_nodes.get(&id).map(String::as_str);
    if own.is_some() && own == to {
        return Ok(false);
    }
    let stays = own.map(|node| format!(", which stays on {node}")).unwrap_or_default();
    run.confirm(format!(
        "{id} is pinned, and will start on {} without its data{stays}",
        to.unwrap_or("another node")
    ))?;
    Ok(true)
}

/// Shows the effect of losing nodes or zones. Exits with status 2 if it would cost the quorum or leave an instance without a
/// node.
///
/// # Errors
/// As for any call.
pub async fn simulate(run: &mut Run, args: SimulateArgs) -> Result<Exit, Failure> {
    let request = pb::SimulateRequest {
        lose_nodes: args.lose,
        lose_zones: args.lose_zone,
        survive: args.survive.unwrap_or(0),
        stale: run.stale,
    };
    let plan = run.client.simulate(request).await?;
    let is_outage = plan.quorum_lost
        || plan.items.iter().any(|item| PlanAction::from(item.action.as_str()) == PlanAction::Unplaced);
    run.out.show(&Plan::from(plan))?;
    Ok(if is_outage { Exit::Attention } else { Exit::Done })
}

/// Rebalances instances across nodes.
///
/// # Errors
/// As for any call, or with the reason if an instance was placed on another node.
pub async fn rebalance(run: &mut Run, dry_run: bool, detach: bool) -> Result<Exit, Failure> {
    // Every instance that the rebalance moves gets a generation above this revision.
    let before = run.client.get_status(false).await?.revision;
    let plan = run.client.rebalance(pb::RebalanceRequest { dry_run, ..Default::default() }).await?;
    let moving = |item: &&pb::PlanItem| !item.to.is_empty() && item.to != item.node;
    let target = |item: &pb::PlanItem| Ok((Instance::parse(&item.instance)?, item.to.clone()));
    let moves = plan.items.iter().filter(moving).map(target);
    let moves: Vec<(Instance, String)> = moves.collect::<Result<_, Failure>>()?;
    run.out.show(&Plan::from(plan))?;
    if dry_run || detach || moves.is_empty() {
        return Ok(Exit::Done);
    }
    wait::until(run, |status, _| wait::service::all_moved(status, &moves, before)).await?;
    run.out.note(&match moves.len() {
        1 => "1 instance has moved".to_owned(),
        more => format!("{more} instances have moved"),
    });
    Ok(Exit::Done)
}
