//! `status`: shows an overview of the cluster.

use std::time::Duration;

use muster_core::problem::kind;
use muster_proto::v1 as pb;
use muster_view::health::Severity;
use muster_view::status::Status;

use super::Run;
use crate::exit::Exit;
use crate::failure::Failure;

/// The status matters most during an outage. After this long without a response from the cluster, one agent's own copy is shown.
/// An election completes within this time.
const PATIENCE: Duration = Duration::from_secs(3);

/// Shows an overview of the cluster.
///
/// # Errors
/// If no agent responds, or there is no quorum. In the latter case the known status is printed first.
pub async fn status(run: &mut Run, check: bool) -> Result<Exit, Failure> {
    let (status, unanswered) = fetch_or_local(run).await?;
    let status = Status::from(status);
    if check {
        run.out.show_outcome(&status)?;
    } else {
        run.out.show(&status)?;
    }
    match unanswered {
        Some(failure) if failure.exit() == Exit::NoQuorum => Err(failure),
        Some(failure) => Err(Failure::NoQuorum(format!("the cluster is not responding: {failure}"))),
        None if !status.has_quorum() => {
            Err(Failure::NoQuorum(format!("the quorum is lost: {}", status.cluster.quorum.shortfall())))
        }
        None if check && needs_attention(&status) => Ok(Exit::Attention),
        None => Ok(Exit::Done),
    }
}

/// Returns the status of the cluster, or else the contacted agent's own copy and the error that caused the fallback.
pub(super) async fn fetch_or_local(run: &mut Run) -> Result<(pb::ClusterStatus, Option<Failure>), Failure> {
    let all = run.timeout.unwrap_or(super::TIMEOUT);
    run.client.set_limit(all);
    if run.stale {
        return Ok((run.client.get_overview(true).await?, None));
    }
    run.client.log_in().await?;
    run.client.set_limit(all.min(PATIENCE));
    match run.client.get_overview(false).await {
        Ok(status) => Ok((status, None)),
        Err(failure) if failure.is_unanswered() && failure.exit() != Exit::NoAgent => {
            run.client.set_limit(all);
            let own = run.client.get_overview(true).await;
            match own {
                Ok(own) => Ok((own, Some(failure))),
                Err(_) => Err(failure),
            }
        }
        Err(failure) => Err(failure),
    }
}

/// Whether there is a problem, other than the risks and the blocked drains that only `check` fails on.
fn needs_attention(status: &Status) -> bool {
    let mut problems = status.cluster.health.iter().filter(|finding| finding.severity != Severity::Advice);
    problems.any(|finding| match finding.kind.as_str() {
        kind::NO_FAILOVER_TARGET | kind::ZONE_LOSS | kind::LEASE_SHORT | kind::DRAIN_BLOCKED => false,
        kind::SINGLE_VOTER => status.nodes.len() > 1,
        _ => true,
    })
}
