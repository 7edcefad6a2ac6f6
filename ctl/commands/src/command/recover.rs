//! `recover status` and `recover finish`.

use std::time::Duration;

use muster_core::problem::runbook::Runbook;
use muster_proto::v1 as pb;
use muster_view::cause::waits_for_hosts;
use muster_view::outcome::Outcome;
use muster_view::restore::RestoreStatus;
use muster_view::state::{HasState, InstanceState, ReplicaState, ServiceState};
use tokio::time::Instant;

use super::{Run, each_once};
use crate::cli::recover::RecoverVerb;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::wait::service::Running;
use crate::wait::{Verdict, until};

/// The default time limit for the services to run.
const WAIT: Duration = Duration::from_secs(120);
/// How long an obstacle must last before the wait ends. The scheduler and elections react within about a second.
const STALLED_FOR: Duration = Duration::from_secs(3);

/// Shows or finishes a disaster recovery.
///
/// # Errors
/// If a call fails, the cluster refuses, or the services do not run in time.
pub async fn recover(run: &mut Run, verb: RecoverVerb) -> Result<Exit, Failure> {
    match verb {
        RecoverVerb::Status => {
            let view = run.client.get_restore(pb::GetRestoreRequest { stale: run.stale }).await?;
            run.out.show(&RestoreStatus::from(view))?;
        }
        RecoverVerb::Finish { confirm_off, detach } => finish(run, &confirm_off, detach).await?,
    }
    Ok(Exit::Done)
}

async fn finish(run: &mut Run, confirm_off: &[String], detach: bool) -> Result<(), Failure> {
    let confirm_off = each_once(confirm_off);
    if !confirm_off.is_empty() {
        let hosts = confirm_off.join(", ");
        run.confirm(format!(
            "this confirms that {hosts} cannot run; otherwise exclusive services can run twice"
        ))?;
    }
    run.wait_at_most(WAIT);
    let request = pb::FinishRestoreRequest { confirm_off, ..Default::default() };
    let mut outcome =
        Outcome::new(run.client.finish_restore(request).await?, "cluster", "the recovery is finished");
    if detach {
        return run.print_outcomes(vec![outcome]);
    }
    let before = run.client.get_status(false).await?;
    let (awaited, databases): (Vec<_>, Vec<_>) = before
        .services
        .iter()
        .filter(|service| service.state() != ServiceState::Stopped && service.job.is_none())
        .partition(|service| absent_hosts(&before, service).is_empty());
    outcome.warnings.extend(databases.iter().map(|service| {
        let hosts = absent_hosts(&before, service).join(", ");
        database_warning(service, &format!("it has data on hosts that have not returned ({hosts})"))
    }));
    // The wait can fail, and the warnings must be shown in that case too.
    outcome.warnings.iter().for_each(|warning| run.out.warn(warning));
    run.out.note("the hold is lifted; waiting for the services");
    let mut wait =
        Recovery { names: awaited.iter().map(|service| service.name.clone()).collect(), stalled_since: None };
    let status = until(run, |status, now| wait.evaluate(status, now)).await?;
    let awaited = status.services.iter().filter(|service| wait.names.contains(&service.name));
    for warning in awaited.clone().filter_map(obstacle) {
        run.out.warn(&warning);
        outcome.warnings.push(warning);
    }
    let count = awaited.filter(|service| service.running > 0 && !lacks_primary(service)).count();
    outcome.message = format!("{}; services running: {count}", outcome.message);
    run.out.show_outcome(&outcome)
}

/// Waits for the instances that the remaining hosts can run.
struct Recovery {
    names: Vec<String>,
    /// Since when only services with an [`obstacle`] have been left.
    stalled_since: Option<Instant>,
}

impl Recovery {
    fn evaluate(&mut self, status: &pb::ClusterStatus, now: Instant) -> Verdict {
        let awaited = status.services.iter().filter(|service| self.names.contains(&service.name));
        let (stalled, others): (Vec<_>, Vec<_>) = awaited.partition(|service| obstacle(service).is_some());
        let others = others.iter().map(|service| service.name.clone()).collect();
        let verdict = Running::new(others).or_stopped().evaluate(status, now);
        if stalled.is_empty() || !matches!(verdict, Verdict::Done) {
            self.stalled_since = None;
            return verdict;
        }
        if now.saturating_duration_since(*self.stalled_since.get_or_insert(now)) >= STALLED_FOR {
            return Verdict::Done;
        }
        Verdict::Waiting(stalled.iter().map(|service| format!("service {}", service.name)).collect())
    }
}

/// Returns a warning if the service is incomplete and none of its instances is still starting.
fn obstacle(service: &pb::ServiceStatus) -> Option<String> {
    if let Some(replication) = &service.replication
        && lacks_primary(service)
    {
        let replicas = &replication.instances;
        if !replicas.is_empty() && replicas.iter().all(|replica| replica.state() == ReplicaState::Detached) {
            return Some(database_warning(service, &replication.obstacle));
        }
    }

    let wanted = service.instances.iter().filter(|instance| !instance.superseded && !instance.unwanted);
    let (stalled, placed): (Vec<&pb::InstanceStatus>, Vec<_>) =
        wanted.partition(|instance| instance.node.is_empty());
    let first = stalled.first()?;
    let is_up =
        |instance: &&pb::InstanceStatus| instance.state() == InstanceState::Running && !instance.settling;
    (placed.iter().all(is_up) && !waits_for_hosts(service)).then(|| {
        let cause = if first.message.is_empty() { &service.reason } else { &first.message };
        format!(
            "service {0} runs {1} of {2} instances, and {3} cannot start: {cause}; see 'musterctl service explain {0}'",
            service.name, service.running, service.wanted, first.id
        )
    })
}

fn lacks_primary(service: &pb::ServiceStatus) -> bool {
    service.replication.as_ref().is_some_and(|replication| replication.primary.is_empty())
}

fn database_warning(service: &pb::ServiceStatus, cause: &str) -> String {
    format!(
        "service {0} stays without a primary: {cause}. Bring back any missing hosts, or choose a copy with 'musterctl service \
         show {0}' and run 'musterctl service promote {0} --node NODE --accept-loss'; see {1}",
        service.name,
        Runbook::StaleCopy
    )
}

/// The hosts without a session whose instances the election of a promotable service needs.
fn absent_hosts<'a>(status: &pb::ClusterStatus, service: &'a pb::ServiceStatus) -> Vec<&'a str> {
    let is_present = |name: &str| status.nodes.iter().any(|node| node.name == name && node.session.is_some());
    let hosts = service
        .replication
        .iter()
        .flat_map(|all| &all.instances)
        .filter(|replica| !replica.read_only)
        .map(|replica| replica.node.as_str());
    hosts.filter(|host| !host.is_empty() && !is_present(host)).collect()
}
