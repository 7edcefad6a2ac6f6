//! Switches over, promotes and reinitializes instances of promotable services, and waits for the result.

use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use pb::act_on_service_request::Act;
use tokio::time::Instant;

use crate::cli::promotion::{PromoteArgs, ReinitArgs, SwitchoverArgs};
use crate::command::{Run, find_service};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::wait::service::Instance;
use crate::wait::{self, replication};

/// Longer than the two minutes after which the cluster abandons a switchover, so that the command reports the result.
const PROMOTION_TIME: Duration = Duration::from_secs(180);
/// A copy of a large database takes hours.
const COPY_TIME: Duration = Duration::from_secs(24 * 3600);

/// `service switchover`.
pub async fn switchover(run: &mut Run, args: &SwitchoverArgs) -> Result<Exit, Failure> {
    let outcome = switch(run, &args.service, args.to.as_deref(), args.force, args.detach).await?;
    run.print_outcomes(vec![outcome]).map(|()| Exit::Done)
}

/// Begins a switchover, or joins the same one if it is in progress.
pub async fn switch(
    run: &mut Run,
    service: &str,
    to: Option<&str>,
    force: bool,
    detach: bool,
) -> Result<Outcome, Failure> {
    let status = run.client.get_status(false).await?;
    let before = find_service(&status, service)?.replication.clone().unwrap_or_default();
    let start = Instant::now();
    let target = &before.switchover_to;
    let mut reply = if run.client.may_skip_write() && !target.is_empty() && to.is_none_or(|to| to == target) {
        let message = format!("service {service} is already switching over to {target}");
        pb::ActReply { revision: status.revision, changed: true, message, ..Default::default() }
    } else {
        let act = pb::SwitchoverAct { to: to.unwrap_or_default().to_owned(), force };
        submit(run, service, Act::Switchover(act)).await?
    };
    if run.returns_at_once(detach) || !reply.changed {
        return Ok(Outcome::new(reply, service, "switchover"));
    }
    // The operator can still start a consumer while the switchover waits for its slot.
    if !run.out.is_structured() {
        std::mem::take(&mut reply.warnings).iter().for_each(|warning| run.out.warn(warning));
    }
    let to = to.or(Some(target.as_str()).filter(|target| !target.is_empty()));
    run.wait_at_most(PROMOTION_TIME);
    let status = wait::until(run, |status, _| replication::switched(status, service, &before, to)).await?;
    Ok(Outcome::awaited(reply, service, &new_primary(&status, service, "switchover", start)?))
}

/// `service promote`.
pub async fn promote(run: &mut Run, args: &PromoteArgs) -> Result<Exit, Failure> {
    let PromoteArgs { service, node, accept_loss, detach, .. } = args;
    if *accept_loss {
        confirm_loss(run, service, node).await?;
    }
    let start = Instant::now();
    let act = Act::Promote(pb::PromoteAct { node: node.clone(), accept_loss: *accept_loss });
    let mut reply = submit(run, service, act).await?;
    if run.returns_at_once(*detach) {
        return run.acted(reply, service, "promotion").map(|()| Exit::Done);
    }
    // The warnings are shown even if the wait fails or is interrupted.
    let warnings = std::mem::take(&mut reply.warnings);
    warnings.iter().for_each(|warning| run.out.warn(warning));
    run.wait_at_most(PROMOTION_TIME);
    let status = wait::until(run, |status, _| replication::promoted(status, service, node)).await?;
    let outcome = Outcome::awaited(reply, service, &new_primary(&status, service, "promotion", start)?);
    run.out.show_outcome(&Outcome { warnings, ..outcome }).map(|()| Exit::Done)
}

/// Asks before writes are given up. No answer is needed to repeat a promotion that has already happened.
async fn confirm_loss(run: &mut Run, service: &str, node: &str) -> Result<(), Failure> {
    let status = run.client.get_status(false).await?;
    let replication = find_service(&status, service)?.replication.clone().unwrap_or_default();
    if replication.primary == node {
        return Ok(());
    }
    let replica = replication.instances.into_iter().find(|replica| replica.node == node).unwrap_or_default();
    let separator = if replica.promotion_loss.is_empty() { "" } else { "; " };
    let after = replica.position.map(|at| {
        let offset =
            if at.lsn.is_empty() { format!("position {}", at.offset) } else { format!("LSN {}", at.lsn) };
        format!(" (all after {offset} on timeline {})", at.timeline)
    });
    run.confirm(format!(
        "service {service} will lose the acknowledged writes that {node} does not have{}{separator}{}",
        after.unwrap_or_default(),
        replica.promotion_loss
    ))?;
    // The time at the prompt does not count.
    run.client.set_limit(run.client.limit());
    Ok(())
}

/// `service reinit`.
pub async fn reinit(run: &mut Run, args: &ReinitArgs) -> Result<Exit, Failure> {
    let ReinitArgs { service, node, detach, .. } = args;
    let start = Instant::now();
    let mut reply = submit(run, service, Act::Reinit(pb::ReinitAct { node: node.clone() })).await?;
    if run.returns_at_once(*detach) {
        return run.acted(reply, service, "reinit").map(|()| Exit::Done);
    }
    let warnings = std::mem::take(&mut reply.warnings);
    warnings.iter().for_each(|warning| run.out.warn(warning));
    run.wait_at_most(COPY_TIME);
    let status = wait::until(run, |status, _| replication::copied(status, service, node)).await?;
    let is_read_only = find_service(&status, service)?
        .replication
        .as_ref()
        .is_some_and(|all| all.instances.iter().any(|replica| replica.node == *node && replica.read_only));
    let state = if is_read_only { "replicates" } else { "is in sync" };
    let message = format!(
        "the standby of service {service} on {node} was copied and {state} ({:.1} s)",
        start.elapsed().as_secs_f64()
    );
    run.out
        .show_outcome(&Outcome { message, warnings, ..Outcome::new(reply, service, "") })
        .map(|()| Exit::Done)
}

/// Waits until a standby that is being moved has been replaced.
pub async fn await_replacement(
    run: &mut Run,
    old: &Instance,
    reply: pb::ActReply,
) -> Result<Outcome, Failure> {
    let id = old.to_string();
    let start = Instant::now();
    run.wait_at_most(COPY_TIME);
    let status = wait::until(run, |status, _| replication::replaced(status, &old.service, &id)).await?;
    let newest =
        find_service(&status, &old.service)?.replication.as_ref().and_then(|all| all.instances.last());
    let new = newest.map(|new| format!(" by {} on {}", new.instance, new.node)).unwrap_or_default();
    let message = format!(
        "{id} was replaced{new} ({:.1} s); its data directory is kept",
        start.elapsed().as_secs_f64()
    );
    Ok(Outcome { message, ..Outcome::new(reply, &id, "") })
}

pub(super) async fn submit(run: &mut Run, service: &str, act: Act) -> Result<pb::ActReply, Failure> {
    let service = service.to_owned();
    let conditions = run.client.conditions();
    let request = pb::ActOnServiceRequest { service, act: Some(act), conditions, ..Default::default() };
    run.client.act_on_service(request).await.map(|reply| run.client.keep_plan(reply))
}

fn new_primary(
    status: &pb::ClusterStatus,
    service: &str,
    cause: &str,
    start: Instant,
) -> Result<String, Failure> {
    let now = find_service(status, service)?.replication.clone().unwrap_or_default();
    Ok(format!(
        "the primary of service {service} is on {}, timeline {} (the {cause} took {:.1} s)",
        now.primary,
        now.timeline,
        start.elapsed().as_secs_f64()
    ))
}
