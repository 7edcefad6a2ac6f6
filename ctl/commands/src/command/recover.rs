//! `recover status` and `recover finish`.

use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use muster_view::restore::RestoreStatus;
use muster_view::state::{HasState, ServiceState};

use super::{Run, each_once};
use crate::cli::recover::RecoverVerb;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::wait::service::Running;
use crate::wait::until;

/// The default time limit for the services to run.
const WAIT: Duration = Duration::from_secs(120);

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
        return run.told(vec![outcome]);
    }
    // The wait can fail, and the warnings must be shown in that case too.
    outcome.warnings.iter().for_each(|warning| run.out.warn(warning));
    run.out.note("the hold is lifted; waiting for the services");
    let before = run.client.get_status(false).await?;
    let awaited = before.services.iter().filter(|service| absent_hosts(&before, service).is_empty());
    let names: Vec<String> = awaited.map(|service| service.name.clone()).collect();
    let mut running = Running::new(names.clone()).or_stopped();
    let status = until(run, |status, now| running.evaluate(status, now)).await?;
    let started = status
        .services
        .iter()
        .filter(|service| service.state() != ServiceState::Stopped && service.job.is_none());
    let count = started.clone().filter(|service| names.contains(&service.name)).count();
    for service in started.filter(|service| !names.contains(&service.name)) {
        let warning = format!(
            "service {0} was not awaited, because it has data on hosts that have not returned ({1}); an election needs \
             all of them, or 'musterctl service promote {0} --node NODE --accept-loss'",
            service.name,
            absent_hosts(&before, service).join(", ")
        );
        run.out.warn(&warning);
        outcome.warnings.push(warning);
    }
    outcome.message = format!("{}; services running: {count}", outcome.message);
    run.out.show_outcome(&outcome)
}

/// The hosts without a session to which instances of a promotable service are bound.
fn absent_hosts<'a>(status: &pb::ClusterStatus, service: &'a pb::ServiceStatus) -> Vec<&'a str> {
    let is_present = |name: &str| status.nodes.iter().any(|node| node.name == name && node.session.is_some());
    let hosts =
        service.replication.iter().flat_map(|all| &all.instances).map(|replica| replica.node.as_str());
    hosts.filter(|host| !host.is_empty() && !is_present(host)).collect()
}
