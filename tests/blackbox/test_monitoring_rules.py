"""Runs `promtool test rules` for every alert, with two clusters whose agents have the same addresses."""

import json
from dataclasses import dataclass, field

import pytest
import yaml

from cluster import run
from support import REPOSITORY, require_tool

RULES_FILE = REPOSITORY / "deploy/prometheus/muster.rules.yml"
RULES = {rule["alert"]: rule for group in yaml.safe_load(RULES_FILE.read_text())["groups"] for rule in group["rules"]}

DAY = 86400
# promtool's clock starts at 0, so old times are negative.
LONG_AGO = -30 * DAY
DB = '{service="db"}'
JOB = '{service="dump"}'
REPLICA = '{service="db",node="n2"}'
HEALTHY = {
    "up": 1,
    "muster_quorum_margin": 1,
    "muster_quorum_voters": 3,
    "muster_raft_committed_index": 1000,
    "muster_raft_applied_index": 1000,
    "muster_paused": 0,
    'muster_nodes{state="lost"}': 0,
    'muster_nodes{state="alive"}': 3,
    "muster_lease_duration_seconds": 1,
    "muster_lease_headroom_min_seconds": 0.95,
    "muster_voter_process": 1,
    "muster_suspended": 0,
    "muster_suspensions_total": 4,
    "muster_backup_interval_seconds": 3600,
    "muster_backup_last_success_timestamp_seconds": 2 * DAY,
    "muster_backup_last_failure_timestamp_seconds": 0,
    "muster_backup_repository_enabled": 0,
    "muster_backup_repository_state_timestamp_seconds": LONG_AGO,
    'muster_certificate_end_timestamp_seconds{of="node"}': 30 * DAY,
    "muster_recoveries_rto_missed_total": 4,
    "muster_heartbeats_rejected_total": 4,
    "muster_history_dropped_events_total": 4,
    "muster_traces_dropped_total": 4,
    "muster_fence_held_instances": 0,
    'muster_fence_plugs{kind="power",state="tested"}': 3,
    'muster_hook_failing{hook="chat"}': 0,
    **{f"muster_service_{name}{DB}": 3 for name in ("wanted", "running", "healthy")},
    **{f"muster_replication_{name}{DB}": 0 for name in ("commits_blocked", "failover_paused")},
    **{f"muster_replication_{name}{DB}": 1 for name in ("has_primary", "can_fail_over")},
    **{f"muster_replication_{name}{DB}": 1 for name in ("confirmed_by", "declared_confirmed_by")},
    **{f"muster_replica_{name}{REPLICA}": 0 for name in ("problem", "stale", "lag_bytes", "pending_restart")},
    **{f"muster_job_{name}{JOB}": 0 for name in ("failed", "unplaced", "running", "queued")},
    f"muster_job_next_tick_timestamp_seconds{JOB}": 30 * DAY,
    'muster_job_skipped_ticks_total{service="dump",reason="overlap"}': 4,
}
GROWING = "0+1000"


@dataclass
class Case:
    """A fault, and the only alert that it must raise. A value of None removes a series."""

    alert: str | None
    fault: dict[str, float | str | None]
    labels: dict[str, str] = field(default_factory=dict)
    # "leader": the follower is isolated and still reports good values, and a stale follower's fault must be ignored.
    # "one": the fault counts on any agent. "all": every agent reports it.
    seen_by: str = "leader"


def problem(alert: str | None, kind: str, *kept_labels: str) -> Case:
    labels = {"node": "n1", "kind": kind, "service": "db"}
    fault = {f'muster_problem{{node="n1",kind="{kind}",service="db"}}': 1}
    return Case(alert, fault, {name: labels[name] for name in kept_labels}, "one")


def service(alert: str, metric: str, value: int) -> Case:
    return Case(alert, {f"muster_{metric}{DB}": value}, {"service": "db"})


def replica(alert: str, metric: str, value: int) -> Case:
    return Case(alert, {f"muster_replica_{metric}{REPLICA}": value}, {"service": "db", "node": "n2"})


def volume(alert: str | None, kind: str, *kept_labels: str) -> Case:
    labels = {"node": "n2", "kind": kind, "service": "git"}
    fault = {f'muster_{metric}{{node="n2",kind="{kind}",service="git"}}': 1 for metric in ("health", "problem")}
    return Case(alert, fault, {name: labels[name] for name in ("service", *kept_labels)})


def route(alert: str, kind: str, *kept_labels: str) -> Case:
    labels = {"kind": kind, "service": "shop"}
    fault = {f'muster_{metric}{{kind="{kind}",service="shop"}}': 1 for metric in ("health", "problem")}
    return Case(alert, fault, {name: labels[name] for name in kept_labels})


AGENT = {"instance": "first:7421", "job": "muster"}
LAST_BACKUP = "muster_backup_last_success_timestamp_seconds"
LEASE, HEADROOM = "muster_lease_duration_seconds", "muster_lease_headroom_min_seconds"
CASES = [
    Case(None, {}),
    Case("MusterQuorumLost", {"muster_raft_is_leader": 0}, seen_by="all"),
    Case("MusterQuorumLost", {"muster_quorum_margin": -1}),
    Case("MusterClustersMixed", {'muster_agent_info{cluster_id="other"}': 1}, seen_by="one"),
    Case("MusterNoMargin", {"muster_quorum_margin": 0}),
    Case(None, {"muster_quorum_margin": 0, "muster_quorum_voters": 1}),
    problem("MusterLogStopped", "disk_hung", "node", "kind"),
    problem("MusterSecondCopy", "second_copy", "node", "service"),
    problem("MusterHostProblem", "clock_skew", "node", "kind", "service"),
    problem(None, "hook_failing"),
    problem(None, "library_replaced"),
    problem(None, "process_demoted"),
    problem(None, "secret_outdated"),
    problem(None, "database_repaired"),
    problem("MusterHostProblem", "database_missing", "node", "kind", "service"),
    problem(None, "containers_isolated"),
    problem(None, "restart_loop"),
    Case("MusterCrashLoop", {'muster_health{kind="restart_loop",service="db"}': 1}, {"service": "db"}),
    Case(
        "MusterNeedsAttention",
        {'muster_health{severity="warning",kind="drain_blocked",node="n1"}': 1},
        {"kind": "drain_blocked", "node": "n1"},
    ),
    Case("MusterBackupFailing", {"muster_backup_last_failure_timestamp_seconds": 5}),
    Case("MusterBackupStale", {LAST_BACKUP: LONG_AGO}, seen_by="all"),
    Case("MusterNoBackup", {LAST_BACKUP: LONG_AGO, "muster_backup_interval_seconds": 0}, seen_by="all"),
    Case("MusterBackupRepositoryStale", {"muster_backup_repository_enabled": 1}),
    *(volume("MusterBackupAtRisk", kind) for kind in ("backup_failing", "backup_stale", "archive_gap")),
    Case(None, {'muster_health{kind="backup_stale"}': 1}),
    volume("MusterRestoreFailed", "restore_failed"),
    volume(None, "no_backup"),
    Case("MusterPausedTooLong", {"muster_paused": 1}, seen_by="one"),
    Case("MusterRtoMissed", {"muster_recoveries_rto_missed_total": GROWING}, seen_by="one"),
    Case("MusterFencePending", {"muster_fence_held_instances": 1}),
    Case("MusterFenceDeviceBroken", {'muster_fence_plugs{kind="power",state="failed"}': 1}, {"state": "failed"}),
    Case("MusterFenceDeviceUntested", {'muster_fence_plugs{kind="power",state="untested"}': 1}),
    Case("MusterNodeLost", {'muster_nodes{state="lost"}': 1}, seen_by="one"),
    Case(
        "MusterCertificateEnds",
        {'muster_certificate_end_timestamp_seconds{of="node"}': 6 * DAY},
        {"instance": AGENT["instance"], "of": "node"},
        "one",
    ),
    Case("MusterAgentDown", {"up": 0}, AGENT, "one"),
    Case("MusterNoVoterProcess", {"muster_voter_process": 0}, AGENT, "one"),
    Case("MusterHostSuspended", {"muster_suspended": 1}, AGENT, "one"),
    Case("MusterHostSuspended", {"muster_suspensions_total": GROWING}, AGENT, "one"),
    Case(
        "MusterServiceDegraded", {f"muster_service_{name}{DB}": 2 for name in ("running", "healthy")}, {"service": "db"}
    ),
    service("MusterServiceUnhealthy", "service_healthy", 2),
    Case("MusterLeaseShort", {LEASE: 5, HEADROOM: 1}, seen_by="one"),
    Case(None, {LEASE: 0.25, HEADROOM: 0.22}, seen_by="one"),
    Case("MusterFollowerBehind", {"muster_raft_applied_index": 900}, AGENT, "one"),
    Case("MusterForeignDatagrams", {"muster_heartbeats_rejected_total": GROWING}, AGENT, "one"),
    Case("MusterHistoryIncomplete", {"muster_history_dropped_events_total": GROWING}, AGENT, "one"),
    Case("MusterHookFailing", {'muster_hook_failing{hook="chat"}': 1}, {"hook": "chat"}),
    Case("MusterTracesDropped", {"muster_traces_dropped_total": GROWING}, seen_by="one"),
    service("MusterNoPrimary", "replication_has_primary", 0),
    service("MusterCommitsBlocked", "replication_commits_blocked", 1),
    service("MusterConfirmationsReduced", "replication_confirmed_by", 0),
    service("MusterCannotFailOver", "replication_can_fail_over", 0),
    service("MusterFailoverPaused", "replication_failover_paused", 1),
    replica("MusterReplicaFault", "problem", 1),
    replica("MusterReplicaStale", "stale", 1),
    replica("MusterReplicaLagging", "lag_bytes", 300 << 20),
    replica("MusterRestartPending", "pending_restart", 1),
    volume("MusterVolumeUnavailable", "volume_unavailable"),
    volume("MusterVolumeSuspended", "volume_suspended"),
    volume("MusterVolumeFull", "volume_full"),
    volume("MusterVolumeDegraded", "volume_degraded"),
    volume("MusterVolumeNearlyFull", "volume_nearly_full"),
    volume("MusterVolumeFault", "volume_differs", "kind", "node"),
    volume(None, "volume_unused"),
    route("MusterRoutesNotServed", "no_ingress"),
    route("MusterRouteDown", "route_down", "service"),
    route("MusterRouteFailing", "route_failing", "service"),
    route("MusterRouteCertificateUnusable", "certificate_expired", "kind"),
    route("MusterRouteCertificateAtRisk", "certificate_order_failed", "kind"),
    route("MusterAddressUnclaimed", "address_unclaimed", "service"),
    problem("MusterHostProblem", "certificate_refused", "node", "kind", "service"),
    problem(None, "job_failed"),
    Case("MusterJobFailed", {f"muster_job_failed{JOB}": 1}, {"service": "dump"}),
    Case("MusterJobOverdue", {f"muster_job_next_tick_timestamp_seconds{JOB}": LONG_AGO}, {"service": "dump"}),
    Case("MusterJobOverdue", {f"muster_job_unplaced{JOB}": 1}, {"service": "dump"}),
    Case(
        "MusterJobSkipped",
        {'muster_job_skipped_ticks_total{service="dump",reason="overlap"}': GROWING},
        {"service": "dump", "reason": "overlap"},
        "one",
    ),
    Case(None, {'muster_job_skipped_ticks_total{service="dump",reason="stopped"}': GROWING}, seen_by="one"),
]

# Each test covers this many evaluations, of which the `for` period of its alert takes the first five.
STEPS = 8


def selector(name: str, labels: dict[str, str]) -> str:
    """Adds labels to a series that may already have some. Empty ones are left out."""
    metric, _, own = name.rstrip("}").partition("{")
    pairs = [own, *(f'{key}="{value}"' for key, value in labels.items() if value)]
    return f"{metric}{{{','.join(filter(None, pairs))}}}"


def agent_series(cluster: str, address: str, is_leader: bool, fault: dict) -> list[dict]:
    values = {**HEALTHY, "muster_raft_is_leader": int(is_leader), f'muster_agent_info{{cluster_id="id-{cluster}"}}': 1}
    labels = {"job": "muster", "cluster": cluster, "instance": f"{address}:7421"}
    return [
        {"series": selector(name, labels), "values": f"{value}{'' if value == GROWING else '+0'}x{STEPS}"}
        for name, value in {**values, **fault}.items()
        if value is not None
    ]


def faulty_cluster(name: str, case: Case) -> list[dict]:
    follower_fault = case.fault if case.seen_by == "all" else {}
    return agent_series(name, "first", True, case.fault) + agent_series(name, "second", False, follower_fault)


def healthy_cluster(name: str, case: Case) -> list[dict]:
    """Its follower has the address of the faulty cluster's leader, which exposes a join that ignores the cluster."""
    follower_fault = case.fault if case.seen_by == "leader" else {}
    return agent_series(name, "first", False, follower_fault) + agent_series(name, "second", True, {})


def firing(alert: str, labels: dict[str, str]) -> dict:
    return {
        "labels": selector("ALERTS", {"alertname": alert, "alertstate": "firing", **RULES[alert]["labels"], **labels}),
        "value": 1,
    }


def run_promtool(tmp_path, step: int, scenarios: dict[str, tuple[list[dict], list[dict]]], pending: bool) -> None:
    """Checks that exactly the expected alerts fire at the end, and none early if they are `pending`."""
    tests = []
    for name, (series, alerts) in scenarios.items():
        expectations = {STEPS: alerts, **({2: []} if pending else {})}
        checks = [
            {"expr": 'ALERTS{alertstate="firing"}', "eval_time": f"{at * step}s", "exp_samples": samples}
            for at, samples in expectations.items()
        ]
        tests.append({"name": name, "interval": f"{step}s", "input_series": series, "promql_expr_test": checks})
    file = tmp_path / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(RULES_FILE)], "evaluation_interval": f"{step}s", "tests": tests}))
    run(require_tool("promtool"), "test", "rules", file)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.alert or "no alert")
def test_a_fault_raises_its_alert_in_its_own_cluster_only(case: Case, tmp_path):
    period = RULES[case.alert].get("for") if case.alert else None
    step = int(period[:-1]) * {"s": 1, "m": 60, "h": 3600, "d": DAY}[period[-1]] // 5 if period else 120

    def alerts(*clusters: str) -> list[dict]:
        return [firing(case.alert, {**case.labels, "cluster": name}) for name in clusters if case.alert]

    scenarios = {
        "two of three clusters": (
            faulty_cluster("a", case) + healthy_cluster("b", case) + faulty_cluster("c", case),
            alerts("a", "c"),
        ),
        "no cluster label": (faulty_cluster("", case), alerts("")),
    }
    run_promtool(tmp_path, step, scenarios, pending=bool(period))


def test_a_cluster_without_any_responding_agent_has_lost_its_quorum(tmp_path):
    down = [{"series": selector("up", {**AGENT, "cluster": "a"}), "values": f"0+0x{STEPS}"}]
    scenarios = {
        "beside a healthy cluster": (
            down + healthy_cluster("b", Case(None, {})),
            [firing("MusterQuorumLost", {"cluster": "a"})],
        ),
        "no target": ([], [firing("MusterQuorumLost", {})]),
    }
    run_promtool(tmp_path, 2, scenarios, pending=True)


def test_a_repository_replaces_the_backup_schedule(tmp_path):
    values = {
        LAST_BACKUP: LONG_AGO,
        "muster_backup_interval_seconds": 0,
        "muster_backup_repository_enabled": 1,
        "muster_backup_repository_state_timestamp_seconds": 2 * DAY,
    }
    run_promtool(tmp_path, DAY // 5, {"enabled": (agent_series("a", "first", True, values), [])}, pending=False)


def test_every_alert_has_a_case():
    assert {case.alert for case in CASES} - {None} == set(RULES)


def test_the_example_configuration_is_valid():
    run(require_tool("promtool"), "check", "config", RULES_FILE.with_name("prometheus.yml"))
