"""The dashboard of `muster dev`, and its choice of ports."""

import contextlib
import re
import signal
import tempfile
import tomllib
from pathlib import Path

import pytest

from cluster import Cluster, environment
from support import LONG, TIMEOUT, background, binary, wait_for
from ui_client import Client, log_in


@pytest.fixture(scope="module")
def dev():
    with Cluster(dev=True) as started:
        yield started


def links(dev):
    return re.findall(r"^dashboard: +(\S+)\n", dev.dev_output(), re.MULTILINE)


def test_the_page_can_crash_and_restart_a_node(dev):
    client, node = log_in(links(dev)[0]), dev.node("n1")
    assert client.get("/login").json()["demo"] is True
    assert Client(client.origin).post("/demo/nodes/n1/crash").status == 401
    assert client.get("/demo/nodes/n1/crash").status == 405
    assert client.post("/demo/nodes/n9/crash").refusal() == (404, "MU1003")
    assert client.post("/demo/nodes/n1/restart").json()["changed"] is False

    def state():
        reply = client.get("/v1/nodes/n1")
        return reply.status == 200 and reply.json()["state"]

    for _ in range(10 if LONG else 1):
        assert [client.post("/demo/nodes/n1/crash").json()["changed"] for _ in range(2)] == [True, False]
        wait_for(lambda: state() == "lost", "n1 to be lost")
        assert node.pids() == []
        assert [client.post("/demo/nodes/n1/restart").json()["changed"] for _ in range(2)] == [True, False]
        wait_for(lambda: state() == "alive", "n1 to return")


def test_a_signal_prints_another_link(dev):
    dev.dev_process.send_signal(signal.SIGUSR1)
    link = wait_for(lambda: links(dev)[1:], "another link")[0]
    assert log_in(link).get("/v1/status").status == 200


def test_clusters_that_start_together_use_different_ports():
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="muster-test-")))
        names = [f"c{number}" for number in range(8 if LONG else 3)]
        processes = []
        for name in names:
            command = [binary("muster"), "dev", "--nodes", "1", "--timing", "cloud", "--dir", root / name]
            process = stack.enter_context(background(command, root / f"{name}.log", env=environment()))
            stack.callback(process.wait, TIMEOUT)
            processes.append(process)
        for process in processes:
            stack.callback(process.terminate)
        wait_for(lambda: all("Ctrl-C" in (root / f"{name}.log").read_text() for name in names), "all clusters to start")
        configs = [tomllib.loads((root / name / "n1/agent.toml").read_text()) for name in names]
        assert len({config[section]["listen"][0] for config in configs for section in ("node", "http")}) == 2 * len(
            names
        )
