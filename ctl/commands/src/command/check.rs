//! `check`: lists the problems of the cluster, and simulates the loss of each host. The status has the results for the zones.

use muster_proto::v1 as pb;
use muster_view::health::Check;
use muster_view::status::Status;

use super::Run;
use crate::exit::Exit;
use crate::failure::Failure;

/// The agents' code for a timeout.
const TIMED_OUT: &str = "MU2010";

/// Shows the problems. Without a quorum, it shows those that the contacted agent knows.
///
/// # Errors
/// If a call fails or the quorum is lost; or if the simulation timed out and nothing else needs attention.
pub async fn check(run: &mut Run) -> Result<Exit, Failure> {
    let status = match run.client.get_overview(run.stale).await {
        Ok(status) => Status::from(status),
        Err(failure) if failure.exit() == Exit::NoQuorum => {
            let local = run.client.get_status(true).await.map(Status::from);
            // An agent that has not noticed the loss yet would report a healthy cluster.
            if let Some(local) = local.ok().filter(|local| !local.has_quorum()) {
                run.out.show(&Check::new(&local, None))?;
            }
            return Err(failure);
        }
        Err(failure) => return Err(failure),
    };
    let mut worst = None;
    if status.has_quorum() && status.nodes.len() > 1 {
        let request = pb::SimulateRequest { survive: 1, stale: run.stale, ..Default::default() };
        worst = Some(run.client.simulate(request).await?);
    }
    let cut_short = worst.as_ref().filter(|worst| worst.cut_short).map(|worst| {
        format!(
            "could not determine whether the cluster survives the loss of each host: {}",
            worst.incomplete
        )
    });
    let mut check = Check::new(&status, worst);
    check.plan.summary.extend(cut_short.iter().map(|unknown| format!("; {unknown}")));
    run.out.show(&check)?;
    if !status.has_quorum() {
        return Err(Failure::NoQuorum("the quorum is lost".to_owned()));
    }
    match cut_short {
        _ if check.plan.changes => Ok(Exit::Attention),
        Some(message) => Err(Failure::Remote {
            code: TIMED_OUT.to_owned(),
            message,
            hint: None,
            exit: Exit::TimedOut,
            reason: None,
        }),
        None => Ok(Exit::Done),
    }
}
