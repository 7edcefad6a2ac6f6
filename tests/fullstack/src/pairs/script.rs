//! The course of a pair's run, and the invariants that only an operator can observe.

use std::time::Duration;

use muster_proto::v1;
use muster_proto::v1::act_on_node_request::Act as NodeAct;
use muster_view::health::Check;
use muster_view::status::Status;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Pair;
use super::operations::Operation;
use super::operator::{HostAction, Operator, POLL_INTERVAL, service};
use super::set_up::{DATABASE, has_instances_in_sync};
use crate::process::Exit;

/// The time from the start of the second operation to the healing.
const OVERLAP_TIME: Duration = Duration::from_secs(40);
/// Invariant 11: the longest time without a commit. A drained standby starts after 10 s, and may need a copy.
const OUTAGE_LIMIT: Duration = Duration::from_secs(30);
/// Invariant 12: `check` may take this long to notice that commits have stopped.
const NOTICE_TIME: Duration = Duration::from_secs(5);
/// Invariant 14: the time limit after the healing.
const RECOVERY_TIME: Duration = Duration::from_secs(120);

pub(super) async fn run(pair: Pair, operator: Operator) -> Exit {
    if let Err(cause) = play(pair, &operator).await {
        operator.report("the run is valid", cause);
    }
    operator.act_on_host(HostAction::EndRun).await;
    std::future::pending().await
}

async fn play(pair: Pair, operator: &Operator) -> Result<(), String> {
    operator.set_up(if pair.has(Operation::Grow) { 1 } else { 3 }).await?;
    // Invariant 12 would hold trivially if `check` always failed.
    if !pair.has(Operation::Grow) {
        let problems = problems(operator.status().await.ok_or("there is no status")?);
        if !problems.is_empty() {
            return Err(format!("check fails before the first operation: {problems:?}"));
        }
    }

    let mut operations = JoinSet::new();
    operations.spawn(pair.first.play(operator.clone()));
    sleep(Duration::from_millis(pair.delay_ms)).await;
    operations.spawn(pair.second.play(operator.clone()));
    watch_commits(pair, operator).await;
    operations.shutdown().await;

    let is_reboot = |operation| matches!(operation, Operation::Reboot(_));
    if (is_reboot(pair.first) || is_reboot(pair.second)) && operator.database.interrupted_statements() > 0 {
        operator.report("13 one migration at a time", "a reboot has interrupted a migration".to_owned());
    }
    heal(pair, operator).await;
    await_redundancy(operator).await;
    Ok(())
}

/// The messages for which `check` fails.
fn problems(mut status: v1::ClusterStatus) -> Vec<String> {
    // Simulated agents store no events, and warn of that.
    status.warnings.clear();
    let check = Check::new(&Status::from(status), None);
    check.plan.items.into_iter().filter_map(|item| item.reason).collect()
}

/// Whether two hosts with usable copies remain, or Muster could have kept them by waiting.
fn must_serve(pair: Pair) -> bool {
    // These leave too few copies for a while, and nothing protects them from a fault in that time.
    let removes_a_copy =
        |operation| matches!(operation, Operation::BadUpdate | Operation::Reinit | Operation::Reboot(_));
    let is_loss = |operation| matches!(operation, Operation::Crash(_) | Operation::Isolate(_));
    let Pair { first, second, delay_ms } = pair;

    if first.is_fault() && second.is_fault() {
        return false;
    }
    // One instance has no failover, and neither has restored data before its first standby.
    if pair.has(Operation::Grow) && (first.is_fault() || (second.is_fault() && delay_ms < 12_000)) {
        return false;
    }
    if pair.has(Operation::Grow) && pair.has(Operation::BadUpdate) {
        return false;
    }
    if first == Operation::Restore && is_loss(second) && delay_ms >= 2000 {
        return false;
    }
    // The cluster learns of a fault only after a lease.
    let is_undetected = first.is_fault() && delay_ms < 2000 && removes_a_copy(second);
    !(is_undetected || (removes_a_copy(first) && second.is_fault()))
}

/// Invariants 11 and 12.
async fn watch_commits(pair: Pair, operator: &Operator) {
    let end = Instant::now() + OVERLAP_TIME;
    while Instant::now() < end {
        sleep(POLL_INTERVAL).await;
        let outage = Duration::from_nanos(operator.database.outage_ns());
        if outage < NOTICE_TIME {
            continue;
        }

        let problems = operator.status().await.map(problems);
        let is_still_stopped = Duration::from_nanos(operator.database.outage_ns()) >= outage;
        if is_still_stopped && problems.as_ref().is_some_and(Vec::is_empty) {
            operator
                .report("12 check notices an outage", "check passes while commits are stopped".to_owned());
        }
        if outage > OUTAGE_LIMIT && must_serve(pair) {
            return operator.report("11 commits resume", format!("no commit for {outage:?}: {problems:?}"));
        }
    }
}

/// Ends the faults, and withdraws the operator's own changes.
async fn heal(pair: Pair, operator: &Operator) {
    let hosts = 0..operator.places.len();
    for host in hosts.clone() {
        operator.act_on_host(HostAction::Repair(host)).await;
    }
    for host in hosts {
        operator.act_on_node(host, NodeAct::Undrain(true)).await;
        operator.act_on_node(host, NodeAct::Maintenance(false)).await;
    }
    if pair.has(Operation::Grow) {
        operator.grow().await;
    }
    if pair.has(Operation::BadUpdate) {
        operator.update(false).await;
    }
}

/// Invariant 14.
async fn await_redundancy(operator: &Operator) {
    let is_redundant = |status: &v1::ClusterStatus| {
        let Some(database) = service(status, DATABASE) else { return false };
        let can_fail_over = database.replication.as_ref().is_some_and(|it| it.can_fail_over);
        let is_committing = Duration::from_nanos(operator.database.outage_ns()) < POLL_INTERVAL;
        has_instances_in_sync(status, 3) && can_fail_over && is_committing
    };
    // A restore or an update that has waited begins only now.
    sleep(NOTICE_TIME).await;
    if !operator.wait_for(RECOVERY_TIME, is_redundant).await {
        let problems = operator.status().await.map(problems);
        operator.report("14 redundant again", format!("{RECOVERY_TIME:?} after the healing: {problems:?}"));
    }
}
