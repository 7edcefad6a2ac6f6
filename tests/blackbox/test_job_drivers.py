"""Jobs with units and containers: the exit status of a run is that of the program."""

import contextlib
import os
from collections.abc import Iterator
from typing import Any

import pytest

from cluster import Cluster
from engines import IMAGE, engines, private_mounts
from hosts import Hosts
from support import missing

# A status that the runners use for a failed start.
RESERVED = 241


def run_job(cluster: Cluster, name: str, driver: str, keys: str = "") -> tuple[Any, list[str]]:
    """Runs a job with one task, and returns the run and its output."""
    cluster.apply(f'[[service]]\nname = "{name}"\nmode = "job"\n{keys}\n[[service.task]]\nname = "main"\n{driver}\n')
    cluster.run("job", "run", name, "--wait", check=False)
    run = cluster.ctl("job", "history", name)["last"]
    return run, [line["line"] for line in cluster.ctl_lines("job", "logs", name, str(run["id"]))]


@pytest.fixture(scope="module")
def host() -> Iterator[Cluster]:
    if os.geteuid() != 0:
        missing("units need root")
    with Cluster(nodes=1) as cluster:
        yield cluster


@pytest.mark.parametrize(
    ("kind", "status"),
    [("oneshot", 0), ("oneshot", 7), ("oneshot", RESERVED), ("simple", 0), ("simple", 7)],
)
def test_a_unit_ends_with_the_status_of_its_program(host: Cluster, kind: str, status: int) -> None:
    name = f"{kind}-{status}"
    unit = host.dir / f"{name}.service"
    command = f"/bin/sh -c 'echo ${{MUSTER_RUN}}; exit {status}'"
    unit.write_text(f"[Service]\nType={kind}\nRemainAfterExit=yes\nExecStart={command}\n")
    run, output = run_job(host, name, f'[service.task.unit]\nname = "{unit}"')
    assert output[0] == str(run["id"])
    if status == 0:
        assert run["state"] == "succeeded"
    else:
        assert (run["exit_code"], run["message"]) == (status, f"task main exited with status {status}")


def test_a_unit_that_does_not_start_names_the_cause(host: Cluster) -> None:
    unit = host.dir / "broken.service"
    unit.write_text("[Service]\nType=oneshot\nExecStartPre=/bin/false\nExecStart=/bin/echo\n")
    run, _ = run_job(host, "broken", f'[service.task.unit]\nname = "{unit}"')
    assert run["state"] == "failed" and "ExecStartPre: /bin/false exited with status 1" in run["message"]


@pytest.mark.long
def test_a_container_ends_with_the_status_of_its_program() -> None:
    with contextlib.ExitStack() as stack:
        stack.enter_context(private_mounts())
        hosts = stack.enter_context(Hosts(nodes=1))
        (hosts.dir / "engines").mkdir()
        clients = stack.enter_context(engines(hosts.nodes[0].namespace, hosts.dir / "engines"))
        for engine, client in clients.items():
            table = f'[service.task.container]\nimage = "{IMAGE}"\nengine = "{engine}"\nnetwork = "none"\n'
            for status in (0, 7, RESERVED):
                command = f'command = ["sh", "-c", "echo $MUSTER_RUN; exit {status}"]'
                run, output = run_job(hosts, f"{engine}-{status}", table + command)
                assert output == [str(run["id"])]
                expected = ("failed", f"task main exited with status {status}") if status else ("succeeded", None)
                assert (run["state"], run["message"]) == expected
            limits = 'timeout = "5s"\nstop_timeout = "3s"'
            run, _ = run_job(hosts, f"{engine}-slow", table + 'command = ["sleep", "999"]', limits)
            assert run["state"] == "timed_out"
            assert hosts.nodes[0].namespace.run(*client, "ps", "--quiet", "--filter=label=muster.task").stdout == ""
