//! The part of `node remove` that concerns instances which wait for a fence of the node.

use muster_proto::v1 as pb;
use muster_view::state::{HasState, NodeState};

use super::node::confirm_off;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::run::Run;

/// The code of the cluster's refusal to remove a node on which instances may still run.
const MAY_STILL_RUN: &str = "MU1034";

/// Releases the instances that wait for a fence of a lost node, if an admin states that its host is off. Returns whether there
/// were any, in which case the user has also confirmed the removal.
///
/// # Errors
/// A refusal that names the instances, or the failure of the confirmation.
pub async fn release_for_removal(run: &mut Run, node: &str, host_is_off: bool) -> Result<bool, Failure> {
    let held = held_by(run, node).await?;
    if held.is_empty() {
        return Ok(false);
    }
    let risk = format!(
        "these instances wait for the fence of node {node}: {}; if its host is not off, starting them elsewhere can \
         corrupt shared data",
        held.join(", ")
    );
    if !host_is_off {
        return Err(Failure::Remote {
            code: MAY_STILL_RUN.to_owned(),
            message: format!("node {node} cannot be removed, because {risk}"),
            hint: Some(
                "fence the node; or power off its host, and have an admin add --host-is-off".to_owned(),
            ),
            exit: Exit::Refused,
            reason: None,
        });
    }
    run.confirm(format!(
        "{risk}. You state that the host is off: they will start, and the node will be permanently removed"
    ))?;
    if run.yes {
        run.out.warn(&risk);
    }
    // An idempotency key identifies the removal, because a retry finds no holds and skips the confirmation.
    let key = run.client.set_idempotency(None);
    let confirmed = confirm_off(run, node).await;
    run.client.set_idempotency(key);
    match confirmed {
        Ok(_) => Ok(true),
        Err(Failure::Remote { code, message, hint, exit: Exit::Denied, reason }) => Err(Failure::Remote {
            code,
            message: format!("{message}, because {risk}"),
            hint,
            exit: Exit::Denied,
            reason,
        }),
        Err(other) => Err(other),
    }
}

/// Returns the instances that wait for a fence of a lost node. The cluster refuses to remove any other node, whose host must
/// therefore not be confirmed as off.
async fn held_by(run: &mut Run, node: &str) -> Result<Vec<String>, Failure> {
    let status = run.client.get_status(false).await?;
    if !status.nodes.iter().any(|known| known.name == node && known.state() == NodeState::Lost) {
        return Ok(Vec::new());
    }
    let holds = match run.client.get_fencing(pb::GetFencingRequest::default()).await {
        Ok(fencing) => fencing.holds,
        Err(failure) if failure.is_unanswered() => return Err(failure),
        // The removal itself reports any other refusal.
        Err(_) => Vec::new(),
    };
    Ok(holds.into_iter().filter(|hold| hold.node == node).map(|hold| hold.instance).collect())
}
