//! `cluster pause`, `cluster resume`, and the wait until every host holds a changed lease.

use std::time::Duration;

use muster_core::problem::kind;
use muster_proto::v1 as pb;
use muster_view::state::LeaseState;
use muster_view::status::Pause;
use tokio::time::Instant;

use super::Run;
use crate::failure::Failure;
use crate::wait::{self, Verdict};

/// A host that is reachable takes a new lease within a few heartbeats. This covers an election under any profile.
const LEASE_WAIT: Duration = Duration::from_secs(8);

pub(super) async fn pause(run: &mut Run, length: Duration, reason: String) -> Result<(), Failure> {
    let length_ms = u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
    let mut reply = run.client.pause(pb::PauseRequest { length_ms, reason, ..Default::default() }).await?;
    let status = wait::until(run, |status, _| {
        let missing =
            without_lease(status).map(|node| format!("{} to hold the lease of the pause", node.name));
        match missing.collect::<Vec<_>>() {
            missing if missing.is_empty() || status.pause.is_none() => Verdict::Done,
            missing => Verdict::Waiting(missing),
        }
    })
    .await?;
    let Some(pause) = status.pause.clone().map(Pause::from) else {
        return Err(Failure::Usage(
            "the pause ended before every host held its lease; use a longer --for".to_owned(),
        ));
    };
    reply.message = format!(
        "paused until {}; {} hosts covered; a host that fails is not replaced before {}",
        pause.until,
        share(&status),
        pause.replace_after
    );
    let lost = status.nodes.iter().filter(|node| node.session.is_none());
    reply.warnings.extend(
        lost.map(|node| {
            format!("{} is {}, and is covered only once it has a session", node.name, node.state)
        }),
    );
    run.acted(reply, "cluster", "")
}

pub(super) async fn resume(run: &mut Run) -> Result<(), Failure> {
    let mut reply = run.client.resume().await?;
    report_new_lease(run, &mut reply).await?;
    run.acted(reply, "cluster", "")
}

/// Waits briefly until every host holds the configured lease, and adds the result to the reply. The change is committed in any
/// case, so hosts that lag behind yield warnings.
pub(super) async fn report_new_lease(run: &mut Run, reply: &mut pb::ActReply) -> Result<(), Failure> {
    let patience = LEASE_WAIT.min(run.client.deadline().saturating_duration_since(Instant::now()) / 2);
    let give_up = Instant::now() + patience;
    let status = wait::until(run, |status, now| {
        let pending =
            without_lease(status).filter(|node| LeaseState::from(&*node.lease_state) == LeaseState::Pending);
        let missing: Vec<String> =
            pending.map(|node| format!("{} to hold the new lease", node.name)).collect();
        if missing.is_empty() || now >= give_up { Verdict::Done } else { Verdict::Waiting(missing) }
    })
    .await?;
    reply.message += &format!("; {} hosts hold the new lease", share(&status));
    let pending = status.problems.into_iter().filter(|problem| problem.kind == kind::LEASE_PENDING);
    reply.warnings.extend(pending.map(|problem| problem.message));
    Ok(())
}

/// The nodes with a session whose guards are not known to hold the configured lease.
fn without_lease(status: &pb::ClusterStatus) -> impl Iterator<Item = &pb::NodeStatus> {
    status
        .nodes
        .iter()
        .filter(|node| node.session.is_some() && LeaseState::from(&*node.lease_state) != LeaseState::Current)
}

fn share(status: &pb::ClusterStatus) -> String {
    let current = status
        .nodes
        .iter()
        .filter(|node| LeaseState::from(&*node.lease_state) == LeaseState::Current)
        .count();
    format!("{current} of {}", status.nodes.len())
}
