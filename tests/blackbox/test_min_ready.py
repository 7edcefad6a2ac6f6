"""`min_ready`: concurrent drains, a blocked restart, and the overrides."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from cluster import Cluster, service_file
from support import wait_for

KEYS = 'count = 3\npinned = true\nmin_ready = 2\nupdate = { min_healthy = "300ms" }'
REASON = "min_ready is 2, and the stop would leave 1 ready instance"


@pytest.fixture
def db(cluster: Cluster) -> Iterator[None]:
    """A pinned service with an instance on each node."""
    cluster.apply(service_file("db", mode="replicated", extra=KEYS))
    yield
    cluster.ctl("service", "remove", "db")
    cluster.ctl("undrain", *(node.name for node in cluster.nodes))


def running(cluster: Cluster) -> set[str]:
    return {node.name for node in cluster.running_on("db")}


def findings(cluster: Cluster, kind: str) -> list[Any]:
    return [finding for finding in cluster.ctl("check", check=False)["health"] if finding["kind"] == kind]


@pytest.mark.usefixtures("db")
def test_one_of_two_concurrent_drains_is_blocked_until_the_other_is_undone(cluster: Cluster) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda node: cluster.run("drain", node, "--deadline", "0s", "--detach"), ["n1", "n2"]))
    wait_for(lambda: len(running(cluster)) == 2, "one instance to stop")
    [blocked] = running(cluster) - {"n3"}
    [drained] = {"n1", "n2"} - {blocked}
    cluster.run("wait", f"node/{drained}", "--for", "drained")

    waited = cluster.run("--timeout", "10s", "drain", blocked, check=False)
    assert waited.returncode == 124
    assert REASON in waited.stdout
    assert REASON in waited.stderr
    assert REASON in cluster.run("status").stdout
    [finding] = findings(cluster, "drain_blocked")
    assert REASON in finding["message"]
    assert f"musterctl drain {blocked} --force" in finding["remedy"]
    assert running(cluster) == {blocked, "n3"}

    cluster.run("undrain", drained)
    cluster.run("wait", f"node/{blocked}", "--for", "drained")
    assert running(cluster) == {drained, "n3"}

    cluster.run("drain", "n3", "--force")
    assert running(cluster) == {drained}


@pytest.mark.usefixtures("db")
def test_a_restart_waits_for_a_drained_instance_and_a_stop_does_not(cluster: Cluster) -> None:
    cluster.run("drain", "n1")
    waited = cluster.run("--timeout", "10s", "service", "restart", "db", check=False)
    assert waited.returncode == 124
    assert REASON in waited.stderr
    assert REASON in cluster.run("status").stdout
    [finding] = findings(cluster, "stop_blocked")
    assert (finding["severity"], finding["service"]) == ("warning", "db")
    assert running(cluster) == {"n2", "n3"}

    refused = cluster.run("--yes", "service", "scale", "db", "2", check=False)
    assert "min_ready: 2 is not below the count of 2" in refused.stderr

    cluster.run("undrain", "n1")
    wait_for(lambda: cluster.ctl("status")["services"][0]["rollout_status"]["state"] == "done", "the restart to finish")
    assert not findings(cluster, "stop_blocked")

    cluster.ctl("service", "stop", "db")
    assert not running(cluster)
