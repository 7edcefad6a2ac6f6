//! `drill`: causes a failover, waits for the recovery and reports it.

use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::recoveries::{DrillPreview, DrillReport, DrillTarget, Recovery};
use muster_view::state::{HasState, RecoveryState};
use tokio::time::{Instant, sleep};

use super::{Run, find_node, find_service, listed};
use crate::cli::drill::DrillArgs;
use crate::exit::Exit;
use crate::failure::{Failure, ObjectKind};
use crate::progress::Progress;
use crate::wait::service::Instance;
use crate::wait::service::output::with_current_output;
use crate::wait::{self, Verdict};

/// The default time limit for the recovery, unless twice the longest `rto` is more.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// The most that an `rto` raises the default time limit to.
const LONGEST_RECOVERY_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The interval between two reads of the records. It does not affect the measured times.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of instances that the confirmation names.
const NAMED_INSTANCES: usize = 5;

/// Runs a drill. Exits with status 2 if an instance missed its `rto`.
///
/// # Errors
/// The leader's refusal; a timeout if the recovery does not finish.
pub async fn drill(run: &mut Run, args: DrillArgs) -> Result<Exit, Failure> {
    let request = resolve(&run.client.get_status(false).await?, &args.target)?;
    let node = Some(request.node.clone()).filter(|node| !node.is_empty());
    // Through another client, so that an idempotency key is left for the drill itself.
    let planned = run.client.another().drill(pb::DrillRequest { dry_run: true, ..request.clone() }).await?;
    // The dry run changed nothing, and an interruption from here on must say so.
    run.client.set_editing(false);
    let instances = planned.instances.into_iter().map(DrillTarget::from).collect();
    let preview = DrillPreview { node: node.clone(), instances };
    if args.dry_run {
        return run.out.show(&preview).map(|()| Exit::Done);
    }
    run.confirm(effect(&preview))?;
    run.client.set_limit(run.client.limit());
    let revision = run.client.drill(request).await?.revision;
    let longest_rto = preview.instances.iter().filter_map(|instance| instance.rto_ms).max().unwrap_or(0);
    let limit = Duration::from_millis(longest_rto.saturating_mul(2));
    run.wait_at_most(limit.clamp(RECOVERY_TIMEOUT, LONGEST_RECOVERY_TIMEOUT));

    let mut records = Vec::new();
    let mut outcome = wait_for_instances(run, revision, &mut records).await;
    if let (Ok(()), Some(node)) = (&outcome, &node) {
        outcome = wait::until(run, |status, _| has_new_session(status, node, revision)).await.map(drop);
    }
    let outcome = outcome.and_then(|()| none_abandoned(&records));
    let report = DrillReport {
        revision,
        includes_detection: node.is_some(),
        node,
        complete: outcome.is_ok(),
        rto_missed: records.iter().any(|record| record.rto_missed),
        recoveries: records.into_iter().map(Recovery::from).collect(),
    };
    run.out.show_outcome(&report)?;
    outcome.map(|()| if report.rto_missed { Exit::Attention } else { Exit::Done })
}

/// Decides whether the target is an instance or a node.
fn resolve(status: &pb::ClusterStatus, target: &str) -> Result<pb::DrillRequest, Failure> {
    let node = |name: &str| {
        find_node(status, name).map(|node| pb::DrillRequest { node: node.name.clone(), ..Default::default() })
    };
    let instance = |text: &str| {
        let Instance { service, index } = Instance::parse(text)?;
        find_service(status, &service)?;
        Ok(pb::DrillRequest { service, index, ..Default::default() })
    };
    let as_node = node(target.strip_prefix("node/").unwrap_or(target));
    // A service may itself be named `service` or `node`.
    let as_instance: Result<_, Failure> = match target.strip_prefix("service/") {
        Some(rest) => instance(rest).or_else(|failure| instance(target).map_err(|_| failure)),
        None => instance(target),
    };
    match (as_node, as_instance) {
        (Ok(_), Ok(_)) if !target.starts_with("node/") => Err(Failure::Usage(format!(
            "'{target}' is both a service and a node; write service/{target} or node/{target}"
        ))),
        (Ok(request), _) | (_, Ok(request)) => Ok(request),
        (Err(failure), _) if target.starts_with("node/") => Err(failure),
        (
            Err(failure @ Failure::NoSuch { nearest: Some(_), .. }),
            Err(Failure::NoSuch { nearest: None, .. }),
        ) => Err(failure),
        (_, Err(Failure::NoSuch { name, nearest, .. })) if !target.contains('/') => {
            Err(Failure::NoSuch { kind: ObjectKind::ServiceOrNode, name, nearest })
        }
        (_, Err(failure)) => Err(failure),
    }
}

/// Describes the drill for the confirmation.
fn effect(preview: &DrillPreview) -> String {
    let killed = preview.instances.iter().filter(|instance| instance.killed);
    let mut names: Vec<String> = killed.map(|instance| instance.instance.clone()).collect();
    if names.len() > NAMED_INSTANCES {
        let more = names.split_off(NAMED_INSTANCES).len();
        names.push(format!("{more} more"));
    }
    match (&preview.node, listed(&names)) {
        (None, names) => format!("the drill kills {names} without a graceful stop"),
        (Some(node), names) if names.is_empty() => format!("the drill makes node {node} lose its lease"),
        (Some(node), names) => format!("the drill makes node {node} lose its lease, which kills {names}"),
    }
}

/// Waits until every failover of the drill has finished. `records` holds the latest ones, also after a failure.
async fn wait_for_instances(
    run: &mut Run,
    revision: u64,
    records: &mut Vec<pb::Recovery>,
) -> Result<(), Failure> {
    let progress = Progress::new(run.out.draws_progress());
    let request = pb::ListRecoveriesRequest { drill: Some(revision), ..Default::default() };
    loop {
        let waiting_for = match run.client.list_recoveries(request.clone()).await {
            Ok(reply) if reply.drill_pending => vec!["the lease of the node to expire".to_owned()],
            Ok(reply) => {
                *records = reply.recoveries;
                records
                    .iter()
                    .filter(|record| record.state() == RecoveryState::InProgress)
                    .map(next_phase)
                    .collect()
            }
            Err(failure) if failure.is_unanswered() => vec![format!("the cluster to respond ({failure})")],
            Err(failure) => return Err(failure),
        };
        if waiting_for.is_empty() {
            return Ok(());
        }
        progress.show(&waiting_for);
        if Instant::now() + POLL_INTERVAL >= run.client.deadline() {
            let failure = Failure::TimedOut { limit: run.client.limit(), waiting_for, goes_on: true };
            return Err(with_current_output(run, failure, &[]).await);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn next_phase(record: &pb::Recovery) -> String {
    let pb::Recovery { instance, to, .. } = record;
    match (record.placed_ms, record.started_ms) {
        (None, _) => format!("{instance} to be placed"),
        (Some(_), None) => format!("{instance} to start on {to}"),
        (Some(_), Some(_)) => format!("{instance} to become healthy on {to}"),
    }
}

fn has_new_session(status: &pb::ClusterStatus, node: &str, revision: u64) -> Verdict {
    match find_node(status, node) {
        // The ID of a session is the revision that opened it.
        Ok(found) if found.session.is_some_and(|session| session > revision) => Verdict::Done,
        Ok(_) => Verdict::Waiting(vec![format!("node {node} to open a new session")]),
        Err(failure) => Verdict::Over(failure),
    }
}

fn none_abandoned(records: &[pb::Recovery]) -> Result<(), Failure> {
    let Some(record) = records.iter().find(|record| record.state() == RecoveryState::Abandoned) else {
        return Ok(());
    };
    Err(Failure::Ended {
        message: format!("instance {} was stopped or removed during the drill", record.instance),
        hint: Some("'musterctl audit' shows who changed the service".to_owned()),
    })
}
