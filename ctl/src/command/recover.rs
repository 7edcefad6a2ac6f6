//! `recover status` and `recover finish`.

use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use muster_view::restore::RestoreStatus;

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
    let services = run.client.get_status(false).await?.services;
    let mut running = Running::new(services.into_iter().map(|service| service.name).collect()).or_stopped();
    let status = until(run, |status, now| running.evaluate(status, now)).await?;
    let count = status.services.iter().filter(|service| service.state != "stopped").count();
    outcome.message = format!("{}; services running: {count}", outcome.message);
    run.out.show_outcome(&outcome)
}
