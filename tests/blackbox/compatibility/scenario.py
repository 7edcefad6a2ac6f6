"""The states through which both clusters go, in order, and the requests that are compared in each.

Placement is fixed by constraints, because the scheduler's choice among equal nodes is not an interface. The node n1 is
the leader and responds to all requests.
"""

import getpass
import os
import secrets
import shutil
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from cluster import Cluster, redis_service_file, service_file
from support import free_port, wait_for

EVERY_STATE = ["status", "status --check", "check", "service list", "node list", "GET /v1/status", "GET /metrics"]
# The services of both clusters declare this port, and none opens it.
PORT = free_port()


@dataclass
class State:
    """`enter` continues from the previous state, and the commands in `changes` then run once.

    Each command maps to whether it must succeed. `is_reached` tests the release's status; this version must follow.
    """

    name: str
    enter: Callable[[Cluster], None]
    requests: list[str]
    is_reached: Callable[[Any], bool] = lambda status: True
    has_quorum: bool = True
    changes: dict[str, bool] = field(default_factory=dict)


def lead_from_n1(cluster: Cluster) -> None:
    """Reverses an election that a stall of the machine has caused."""

    def leads() -> bool:
        if cluster.ctl("raft", "status", node=cluster.nodes[0])["state"] == "leader":
            return True
        cluster.ctl("raft", "transfer-leader", "--to", "n1", node=cluster.nodes[0])
        return False

    wait_for(leads, "n1 to be the leader")


def _on(*nodes: str) -> str:
    """Returns a placement that prefers the nodes in this order."""
    wishes = [f'{{ label = "zone == {node}", weight = {100 - 50 * rank} }}' for rank, node in enumerate(nodes)]
    return f"[service.placement]\nprefer = [{', '.join(wishes)}]\n"


def _only(condition: str) -> str:
    return f'[service.placement]\nrequire = ["zone {condition}"]\n'


def _state(status: Any, service: str) -> str:
    return str(next(entry["state"] for entry in status["services"] if entry["name"] == service))


def _problems(status: Any) -> set[str]:
    return {problem["kind"] for problem in status["cluster"]["problems"]}


def _can_fail_over(status: Any) -> bool:
    return not {"cannot_fail_over", "replica_stale"} & _problems(status)


def _ctl(cluster: Cluster, line: str, **options: Any) -> Any:
    return cluster.ctl(*line.split(), node=cluster.nodes[0], **options)


def _move_primary(cluster: Cluster, service: str, node: str) -> None:
    def has_moved() -> bool:
        _ctl(cluster, f"service switchover {service} --to {node}", check=False)
        return bool(_ctl(cluster, f"service show {service}")["replication"]["primary"] == node)

    wait_for(has_moved, f"the primary of {service} to be on {node}")


def _empty(cluster: Cluster) -> None:
    # No host may start HAProxy, which would open fixed ports.
    cluster.ctl("cluster", "set", "ingress.require=zone == none")
    cluster.create_user("reader", "viewer")
    (cluster.dir / "new.toml").write_text(service_file("new", extra=_on("n2")))
    (cluster.dir / "invalid.toml").write_text(service_file("new", extra="no_such_key = 1"))


def _running(cluster: Cluster) -> None:
    _ctl(cluster, "secret create password", input="value")
    port = f'[[service.port]]\nname = "http"\nport = {PORT}\ndrain = "0s"\n'
    for text in (
        service_file("web", extra=_on("n3", "n2") + port),
        service_file("api", mode="replicated", extra="count = 2\n" + _on("n1", "n2")),
        service_file("agent", mode="everywhere"),
        service_file("report", mode="job", script="true", extra=_on("n1")),
    ):
        cluster.apply(text)
    (cluster.dir / "stopped.toml").write_text(service_file("stopped", extra=_on("n1")))
    (cluster.dir / "changed.toml").write_text(service_file("web", script="exec sleep 1000", extra=_on("n3", "n2")))


def _task_name() -> str:
    """Returns a name that no concurrent test uses."""
    return f"a{secrets.token_hex(8)}"


def _promotable(cluster: Cluster) -> None:
    _ctl(cluster, "undrain n3")
    cluster.apply(redis_service_file(cluster, "db").replace('name = "server"', f'name = "{_task_name()}"'))
    _move_primary(cluster, "db", "n3")


def _postgres(cluster: Cluster) -> None:
    user = "postgres" if os.geteuid() == 0 else getpass.getuser()
    data = cluster.dir / "orders"
    data.mkdir()
    shutil.chown(data, user)
    cluster.dir.chmod(0o711)
    cluster.apply(f"""
        [[service]]
        name = "orders"
        mode = "promotable"
        count = 3
        confirmed_by = 1
        [[service.task]]
        name = "{_task_name()}"
        [service.task.postgres]
        version = 15
        data = "{data}/${{MUSTER_NODE}}"
        port = {free_port()}
        user = "{user}"
        password = {{ secret = "password" }}
        parameters = {{ listen_addresses = "${{MUSTER_ADDRESS}}", shared_buffers = "16MB" }}
    """)
    _move_primary(cluster, "orders", "n3")


def _faulty(cluster: Cluster) -> None:
    _ctl(cluster, "service remove orders")
    route = f'[[service.port]]\nname = "http"\nport = {PORT}\nhost = "site.test"\ncertificate = "none"\n'
    cluster.apply(service_file("broken", mode="job", script="exit 3", extra=_on("n1")))
    cluster.apply(service_file("nowhere", extra=_only("== none") + route), "--detach")


def _crashing(cluster: Cluster) -> None:
    _ctl(cluster, "service remove broken nowhere")
    # The delay doubles, so the instances soon spend nearly all their time waiting for a restart.
    restart = '[service.restart]\nattempts = 100\nwindow = "1h"\nbackoff = "100ms..30s"\n'
    partly = '[ "$MUSTER_NODE" = n1 ] && exec sleep 86400'
    cluster.apply(service_file("crash", script="exit 1", extra=_on("n1") + restart), "--detach")
    cluster.apply(service_file("partly", mode="everywhere", script=partly, extra=_only("!= n3") + restart), "--detach")


def _paused(cluster: Cluster) -> None:
    _ctl(cluster, "service remove crash partly")
    _move_primary(cluster, "db", "n1")


def _node_lost(cluster: Cluster) -> None:
    _ctl(cluster, "cluster resume")

    def has_short_leases() -> bool:
        leases = [node["lease"] for node in _ctl(cluster, "status")["nodes"]]
        return all(lease["headroom_ms"] <= lease["ttl_ms"] < 60_000 for lease in leases)

    wait_for(has_short_leases, "the long leases of the pause to end")
    cluster.node("n3").kill()


def _no_quorum(cluster: Cluster) -> None:
    cluster.node("n2").kill()


STATES = [
    State(
        "empty",
        _empty,
        [
            *("cluster show", "raft status", "node show n2", "job list", "route list", "volume list", "secret list"),
            *("user list", "user show reader", "user whoami --context user-reader.toml", "cert show", "cert ca"),
            *("hook list", "fence list", "fence history", "snapshot status", "recover status", "recoveries"),
            *("service plan -f new.toml", "service apply -f new.toml --dry-run", "service validate -f new.toml"),
            *("wait cluster --for quorum", "event ClusterCreated NodeJoined NodeAlive MembershipChanged"),
            *("GET /v1/cluster", "GET /v1/nodes", "GET /v1/raft", "GET /v1/whoami", "GET /v1/users"),
            # Refusals.
            *("service show none", "node show none", "secret show none", "job history none", "volume show none"),
            *("status --no-such-option", "service apply -f invalid.toml", "service apply -f absent.toml"),
            *("cordon n2 --context user-reader.toml", "node remove n2", "cluster set no_such_key=1"),
            *("GET /v1/services/none", "GET /v1/none", "GET /v1/nodes?none=1"),
        ],
    ),
    State(
        "running",
        _running,
        [
            *("service show web", "service show api", "service show stopped", "service explain web", "node show n3"),
            *("service endpoints web", "service export", "service rollout status api", "service files web"),
            *("job list", "job history report", "secret list", "secret show password"),
            *("service plan -f changed.toml", "drain n3 --dry-run", "rebalance --dry-run"),
            *("simulate --lose n3", "simulate --lose n2 n3", "wait service/web --for running"),
            "event ServiceApplied ServiceStopped InstancePlaced InstanceRunning SecretCreated JobSucceeded",
            *("GET /v1/services", "GET /v1/services/web", "GET /v1/endpoints", "GET /v1/jobs", "GET /v1/check"),
            # Refusals and operations without an effect.
            *("service remove web", "service scale web 2", "job run web", "move web --to none"),
            *("service start web", "service stop stopped", "uncordon n2"),
        ],
        changes={"service apply -f stopped.toml": True, "service stop stopped": True, "job run report --wait": True},
    ),
    State(
        "drained",
        lambda cluster: None,
        ["node show n3", "service explain web", "move web --to n3", "event DrainStarted"],
        changes={"drain n3": True},
    ),
    State(
        "promotable",
        _promotable,
        [
            *("service show db", "service explain db", "drain n3 --dry-run", "simulate --lose n3"),
            *("drill service/web --dry-run", "service promote db --node n1 --yes", "GET /v1/simulate?lose=n3"),
        ],
        _can_fail_over,
        changes={"move web --to n3": True},
    ),
    State(
        "postgres",
        _postgres,
        ["service show orders", "service explain orders", "simulate --lose n3", "GET /v1/services/orders"],
        _can_fail_over,
    ),
    State(
        "faulty",
        _faulty,
        [
            *("service show nowhere", "service explain nowhere", "route list", "job list", "job history broken"),
            *("wait service/nowhere --for running --timeout 1s", "event JobFailed", "GET /v1/routes"),
        ],
        lambda status: _state(status, "nowhere") == "unplaced" and "job_failed" in _problems(status),
        changes={"job run broken --wait": False},
    ),
    State(
        "crashing",
        _crashing,
        ["service show crash", "service show partly"],
        lambda status: sum(problem["kind"] == "restart_loop" for problem in status["cluster"]["problems"]) == 2,
    ),
    State(
        "paused",
        _paused,
        ["cluster show", "event ClusterPaused ServiceRemoved"],
        changes={"cluster pause --for 30m --reason test": True},
    ),
    State(
        "node_lost",
        _node_lost,
        [
            *("node show n3", "service show web", "service show db", "recoveries", "simulate --lose n2"),
            "event ClusterResumed NodeLost InstanceLost InstanceRecovered",
        ],
        lambda status: status["nodes"][2]["state"] == "lost" and _state(status, "web") == "running",
    ),
    State(
        "no_quorum",
        _no_quorum,
        [
            *("status --stale", "status --check --stale", "check --stale", "service list --stale", "raft status"),
            *("service list", "cordon n1", "GET /v1/status?stale=true", "GET /metrics"),
        ],
        lambda status: _state(status, "db") == "down",
        has_quorum=False,
    ),
]
