//! The severity, the remedy and the runbook of each kind of problem that an agent reports.

use muster_core::problem::kind;

use super::{Finding, Severity};
use crate::some;
use crate::status::{Problem, Status};

/// The paths of the runbooks.
pub(super) mod runbook {
    pub const CLAIM: &str = "docs/runbooks/claim.md";
    pub const DEAD_HOST: &str = "docs/runbooks/dead-host.md";
    pub const FENCE: &str = "docs/runbooks/fence-failed.md";
    pub const INGRESS: &str = "docs/runbooks/ingress.md";
    pub const LOST_QUORUM: &str = "docs/runbooks/lost-quorum.md";
    pub const PAUSE: &str = "docs/runbooks/host-fails-in-pause.md";
    pub const RESTORED_HOST: &str = "docs/runbooks/restored-host.md";
    pub const STALE_COPY: &str = "docs/runbooks/stale-database-copy.md";
    pub const VOLUMES: &str = "docs/runbooks/volumes.md";
}

/// The kinds that mean an outage or a risk to data.
const CRITICAL: [&str; 16] = [
    kind::NO_PRIMARY,
    kind::COMMITS_BLOCKED,
    kind::FENCE_PENDING,
    kind::RESTORE_PENDING,
    kind::SECOND_COPY,
    kind::VIP_UNREACHABLE,
    kind::ADDRESS_UNCLAIMED,
    kind::DISK_HUNG,
    kind::DISK_FAILED,
    kind::VOLUME_UNAVAILABLE,
    kind::VOLUME_SUSPENDED,
    kind::VOLUME_FULL,
    kind::NO_INGRESS,
    kind::ROUTE_DOWN,
    kind::CERTIFICATE_MISSING,
    kind::CERTIFICATE_EXPIRED,
];

const ROUTES: [&str; 8] = [
    kind::INGRESS,
    kind::NO_INGRESS,
    kind::ROUTE_DOWN,
    kind::CERTIFICATE_PENDING,
    kind::CERTIFICATE_MISSING,
    kind::CERTIFICATE_ORDER_FAILED,
    kind::CERTIFICATE_EXPIRING,
    kind::CERTIFICATE_EXPIRED,
];

/// Whether a kind of problem concerns routes, their certificates or the ingress.
pub fn concerns_routes(kind: &str) -> bool {
    ROUTES.contains(&kind)
}

pub(super) fn finding(status: &Status, problem: &Problem) -> Finding {
    let kind = problem.kind.as_str();
    // `no_failover_target` is advisory only for `status --check`.
    let severity = if problem.advisory && kind != kind::NO_FAILOVER_TARGET {
        Severity::Advice
    } else if CRITICAL.contains(&kind) {
        Severity::Critical
    } else {
        Severity::Warning
    };
    let service = problem.service.as_deref().unwrap_or("SERVICE");
    // Most messages end with their remedy, after a semicolon.
    let remedy = match kind {
        kind::NO_PRIMARY => Some(no_primary_remedy(status, service)),
        kind::VOLUME_UNAVAILABLE => Some(format!(
            "start the missing hosts, and see 'musterctl volume show {service}' before you accept a loss of writes"
        )),
        kind::NO_INGRESS => Some("see 'musterctl route list' for the state of each ingress node".to_owned()),
        kind::VOTER_PROCESS => Some(
            "correct the cause before you stop agents, because leases may depend on the agent of this host"
                .to_owned(),
        ),
        kind::STOP_BLOCKED => Some(format!(
            "restore the other instances (see 'musterctl service show {service}'), or lower or remove min_ready"
        )),
        _ if problem.message.contains("; ") => None,
        _ => Some(remedy(kind, service)),
    };
    let runbook = match kind {
        kind::NO_PRIMARY => Some(runbook::STALE_COPY),
        kind::CLAIM | kind::ADDRESS_UNCLAIMED => Some(runbook::CLAIM),
        kind::FENCE_PENDING => Some(runbook::FENCE),
        kind::VOLUME_UNAVAILABLE
        | kind::VOLUME_SUSPENDED
        | kind::VOLUME_DEGRADED
        | kind::VOLUME_FAULT
        | kind::VOLUME_FULL
        | kind::VOLUME_DIFFERS => Some(runbook::VOLUMES),
        kind::LOG_ROLLED_BACK => Some(runbook::RESTORED_HOST),
        kind::RESTORE_PENDING => Some(runbook::LOST_QUORUM),
        kind::LEASE_PENDING if status.cluster.pause.is_some() => Some(runbook::PAUSE),
        _ if concerns_routes(kind) => Some(runbook::INGRESS),
        _ => None,
    };
    Finding {
        node: some(&problem.node),
        service: problem.service.clone(),
        remedy,
        runbook: runbook.map(str::to_owned),
        ..Finding::new(severity, kind, problem.message.clone())
    }
}

fn no_primary_remedy(status: &Status, service: &str) -> String {
    let is_held = status.cluster.problems.iter().any(|problem| problem.kind == kind::RESTORE_PENDING);
    let first = if is_held { "finish the recovery" } else { "start the hosts of its instances" };
    format!(
        "{first}, and see 'musterctl service show {service}'; only if the missing copies are lost for good, promote one \
         with 'musterctl service promote {service} --node NODE --accept-loss'"
    )
}

fn remedy(kind: &str, service: &str) -> String {
    match kind {
        kind::DISK_HUNG | kind::LOG_STALLED | kind::NOT_INSPECTED => {
            "check the disks and the kernel log".into()
        }
        kind::DISK_FAILED => "repair or remount the file system".into(),
        kind::CLOCK_SKEW => "fix the time synchronization".into(),
        kind::BACKUP_STALE => "see 'musterctl snapshot status'".into(),
        kind::RESTORE_PENDING | kind::UNKNOWN_INSTANCE => "see 'musterctl recover status'".into(),
        kind::RTO_MISSED => "see 'musterctl recoveries --missed'".into(),
        kind::FENCE_DEVICE => "repair the device, then run 'musterctl node fence NODE --test'".into(),
        kind::HOOK_FAILING => "repair the hook, then run 'musterctl hook test NAME'".into(),
        kind::VOTERS => "see 'musterctl cluster show'".into(),
        kind::DNS => "free the address, or change dns.listen".into(),
        kind::VOLUME_FAULT | kind::VOLUME_POOL => "check the pool and the kernel log of that host".into(),
        kind::FILE_FAILED => format!("see 'musterctl service files {service}'"),
        kind::RESTART_LOOP | kind::REPLICA_FAULT => format!("see 'musterctl service logs {service}'"),
        kind::ROUTE_DOWN => format!("see 'musterctl service endpoints {service} --all'"),
        kind::CERTIFICATE_PENDING => "wait for the order, or see 'musterctl route list'".into(),
        _ if concerns_routes(kind) => "see 'musterctl route list'".into(),
        _ => format!("see '{kind}' in docs/reference/problems.md"),
    }
}
