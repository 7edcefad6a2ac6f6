"""Tests autoscaling by real connections, real CPU usage and a real Prometheus server."""

import contextlib
import itertools
import json
import random
import re
import socket
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from backend import backend_service
from cluster import Cluster, service_file
from support import LONG, TIMEOUT, background, free_port, require_tool, wait_for

# While the file exists, short-lived orphans use about 7% of a core. The task's own process uses almost nothing.
BURNER = """
import os, sys, time
while True:
    time.sleep(0.2)
    if os.path.exists(sys.argv[1]):
        if child := os.fork():
            os.waitpid(child, 0)
        else:
            if os.fork() == 0:
                while time.process_time() < 0.015:
                    pass
            os._exit(0)
"""


class Prometheus:
    """A real server that scrapes the gauge `demand{service=NAME}` from the dictionary `demand`."""

    def __init__(self, directory):
        self.directory = directory
        self.address = f"127.0.0.1:{free_port()}"
        self.demand = {}
        self.running = contextlib.ExitStack()

    def start(self):
        options = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={self.address}"]
        command = [require_tool("prometheus"), *options]
        self.running.enter_context(background(command, self.directory / "prometheus.log", cwd=self.directory))

    def stop(self):
        self.running.close()

    def service(self, name, query=None, *, address=None, extra="", **settings):
        """Returns a service that is scaled by its demand, with a target of 100."""
        query = json.dumps(query or f'demand{{service="{name}"}}')
        source = f'query = {query}\nprometheus = "http://{address or self.address}"'
        return service_file(name, mode="replicated", extra=f"{extra}\n{scale(source, 100, **settings)}")


@pytest.fixture(scope="module")
def prometheus(tmp_path_factory):
    server = Prometheus(tmp_path_factory.mktemp("prometheus"))

    class Exporter(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/plain; version=0.0.4")
            self.end_headers()
            for name, value in list(server.demand.items()):
                self.wfile.write(f'demand{{service="{name}"}} {value}\n'.encode())

        def log_message(self, *arguments):
            pass

    with ThreadingHTTPServer(("127.0.0.1", free_port()), Exporter) as exporter, server.running:
        threading.Thread(target=exporter.serve_forever, daemon=True).start()
        job = {"job_name": "demand", "static_configs": [{"targets": [f"127.0.0.1:{exporter.server_port}"]}]}
        config = {"global": {"scrape_interval": "1s"}, "scrape_configs": [job]}
        (server.directory / "prometheus.yml").write_text(json.dumps(config))
        server.start()
        yield server
        exporter.shutdown()


@pytest.fixture(scope="module")
def shared_cluster(prometheus):
    with Cluster(distinct_ips=True) as started:
        yield started


@pytest.fixture
def cluster(shared_cluster):
    """Removes each test's services, so that their problems do not reach the next test."""
    yield shared_cluster
    if names := [service["name"] for service in shared_cluster.ctl("status")["services"]]:
        shared_cluster.ctl("service", "remove", *names)


def scale(source, target, *, minimum=1, maximum=3, down_after="1s"):
    return (
        f"[service.scale]\nmin = {minimum}\nmax = {maximum}\n{source}\ntarget = {target}\n"
        f'interval = "1s"\ndown_after = "{down_after}"\n'
    )


def status(cluster, name):
    return next(service for service in cluster.ctl("status")["services"] if service["name"] == name)


def wait_running(cluster, name, count):
    def has_count():
        service = status(cluster, name)
        assert [instance["state"] for instance in service["instances"]] == ["running"] * count, service
        return service["wanted"] == count

    wait_for(has_count, f"{count} instances of {name}", interval=0.25)


def wait_status(cluster, name, message="", **fields):
    """Waits until the autoscaling status has these fields, and a message that contains `message`."""

    def matches():
        found = status(cluster, name)["autoscaling"]
        assert message in (found["message"] or "") and fields.items() <= found.items(), found
        return found

    return wait_for(matches, f"the autoscaling status of {name}", interval=0.25)


def wait_samples(cluster, name, samples):
    seen = {status(cluster, name)["autoscaling"]["sampled"]}

    def has_enough():
        seen.add(status(cluster, name)["autoscaling"]["sampled"])
        return len(seen) > samples

    wait_for(has_enough, f"{samples} samples of {name}", timeout=TIMEOUT + 2 * samples, interval=0.25)


def decisions(cluster, name):
    """Returns the old count, the new count and the reason of each automatic change."""
    events = [event["fields"] for event in cluster.ctl_lines("events", "--service", name)]
    return [(int(e["from"]), int(e["to"]), e["reason"]) for e in events if {"from", "to", "reason"} <= e.keys()]


def steps(cluster, name):
    return [(before, after) for before, after, _ in decisions(cluster, name)]


def problems(cluster):
    found = cluster.ctl("status")["cluster"]["problems"]
    return {problem["service"]: problem["message"] for problem in found if problem["kind"] == "autoscaling"}


def metrics(node, name):
    series = re.findall(rf'^muster_autoscaling_(\w+){{service="{name}"}} (.*)$', node.get("/metrics"), re.MULTILINE)
    return {metric: float(value) for metric, value in series}


def test_connections_scale_up_and_down_and_apply_keeps_the_count(cluster):
    port, peak = free_port(), 3 if LONG else 2
    spec = backend_service("web", count=1, port=port, loopback=True, extra=scale('metric = "connections"', 2))
    cluster.apply(spec)
    [node] = cluster.running_on("web")
    with contextlib.ExitStack() as connections:
        for _ in range(2 * peak):
            connections.enter_context(socket.create_connection((node.ip, port), TIMEOUT))
        wait_running(cluster, "web", peak)
        wait_status(cluster, "web", load_milli=2000, desired=peak)
        expected = {
            "min": 1,
            "max": 3,
            "target": 2,
            "paused": 0,
            "unplaced": 0,
            "load": 2,
            "desired": peak,
            "failing": 0,
        }
        wait_for(lambda: metrics(cluster.leader(), "web") == expected, "the metrics")
        cluster.apply(spec)
        assert status(cluster, "web")["wanted"] == peak
    wait_running(cluster, "web", 1)
    assert steps(cluster, "web") == ([(1, 2), (2, 3), (3, 2), (2, 1)] if LONG else [(1, 2), (2, 1)])
    assert decisions(cluster, "web")[0][2] == f"connections {2 * peak} per instance, target 2, 1 ready, {peak} desired"


def test_the_cpu_time_of_exited_orphans_scales_up_and_down(cluster, tmp_path):
    program, switch = tmp_path / "burner.py", tmp_path / "burn"
    program.write_text(BURNER)
    # The target is 1% of a core, which an instance exceeds even on a busy machine.
    extra = "[service.resources]\ncpu_millis = 10\n" + scale('metric = "cpu"', 100, maximum=2)
    script = f"exec {sys.executable} -IS {program} {switch}"
    cluster.apply(service_file("burner", mode="replicated", script=script, extra=f"count = 1\n{extra}"))
    switch.touch()
    wait_running(cluster, "burner", 2)
    wait_status(cluster, "burner", "at scale.max")
    switch.unlink()
    wait_running(cluster, "burner", 1)
    assert re.fullmatch(r"CPU usage [\d.]+% per instance, target 100%, .*", decisions(cluster, "burner")[0][2])
    assert problems(cluster) == {}


def test_a_query_scales_and_missing_samples_only_warn(cluster, prometheus):
    prometheus.demand.update(queue=200, other=1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        cluster.apply(
            prometheus.service("queue", extra="count = 1")
            + prometheus.service("slow", address=f"127.0.0.1:{silent.getsockname()[1]}", extra="count = 1")
            + prometheus.service("several", "demand", extra="count = 1")
            + prometheus.service("invalid", "sum(", extra="count = 1")
            + prometheus.service("empty", extra="count = 1")
        )
        wait_running(cluster, "queue", 2)
        wait_status(cluster, "several", "sum()")
        wait_status(cluster, "invalid", "parse error")
        wait_status(cluster, "empty", "no series")
        wait_for(lambda: {"several", "invalid"} <= problems(cluster).keys(), "the problems of the queries")
        # A service that has just started may have no series yet.
        assert "empty" not in problems(cluster)

    prometheus.stop()
    prometheus.demand["queue"] = 0
    wait_for(lambda: prometheus.address in problems(cluster).get("queue", ""), "the problem of the server")
    check = cluster.run("check", check=False)
    assert check.returncode != 0 and "is not autoscaled" in check.stdout
    exported = metrics(cluster.leader(), "queue")
    assert exported["failing"] == 1 and "load" not in exported
    assert steps(cluster, "queue") == [(1, 2)]

    prometheus.start()
    wait_running(cluster, "queue", 1)
    wait_for(lambda: "queue" not in problems(cluster), "the problem to end")


def test_a_manual_count_pauses_scaling(cluster, prometheus):
    cluster.apply(prometheus.service("manual", "200", extra="count = 2"))
    cluster.ctl("service", "scale", "manual", "1")
    wait_status(cluster, "manual", "set manually", paused=True, desired=2)
    wait_samples(cluster, "manual", 2)
    assert steps(cluster, "manual") == []
    cluster.ctl("service", "scale", "manual", "--auto")
    wait_running(cluster, "manual", 2)


@pytest.mark.long
def test_a_cluster_pause_suspends_scaling(cluster, prometheus):
    cluster.apply(prometheus.service("frozen", "100", extra="count = 1"))
    cluster.ctl("cluster", "pause", "--for", "10m")
    try:
        cluster.apply(prometheus.service("frozen", "200", extra="count = 1"))
        wait_status(cluster, "frozen", "cluster is paused", desired=2)
        wait_samples(cluster, "frozen", 3)
        assert steps(cluster, "frozen") == []
    finally:
        cluster.ctl("cluster", "resume")
    wait_running(cluster, "frozen", 2)


@pytest.mark.long
def test_maintenance_and_an_update_prevent_scaling_down_but_a_lack_of_room_does_not(cluster, prometheus):
    resources = f"[service.resources]\nports = [{free_port()}]"
    extra = f'count = 4\n{resources}\n[service.update]\ncanary = 1\nmin_healthy = "0s"'
    busy, idle = (prometheus.service("held", load, extra=extra, maximum=4) for load in ("400", "0"))
    cluster.apply(busy, "--detach")
    wait_status(cluster, "held", unplaced=1, desired=4)
    wait_for(lambda: len(cluster.running_on("held")) == 3, "an instance on each node")
    assert metrics(cluster.leader(), "held")["unplaced"] == 1

    cluster.ctl("node", "maintenance", "on", "n1")
    try:
        cluster.apply(idle, "--detach")
        wait_status(cluster, "held", "n1 is in maintenance", desired=1)
        wait_samples(cluster, "held", 3)
        cluster.apply(idle.replace("sleep 86400", "sleep 86401"), "--detach")
    finally:
        cluster.ctl("node", "maintenance", "off", "n1")
    wait_status(cluster, "held", "an update is in progress", desired=1)
    wait_samples(cluster, "held", 3)
    assert steps(cluster, "held") == []

    cluster.ctl("service", "rollout", "resume", "held", "--detach")
    wait_running(cluster, "held", 1)
    assert steps(cluster, "held") == [(4, 3), (3, 2), (2, 1)]


def test_a_new_leader_takes_over(cluster, prometheus):
    prometheus.demand["handover"] = 100
    cluster.apply(prometheus.service("handover", extra="count = 1"))
    wait_status(cluster, "handover", desired=1)
    former = cluster.leader()
    former.kill_agent()
    try:
        prometheus.demand["handover"] = 200
        wait_for(lambda: steps(cluster, "handover") == [(1, 2)], "the new leader to scale up")
    finally:
        former.start()
    wait_running(cluster, "handover", 2)
    wait_for(
        lambda: [n for n in cluster.nodes if "load" in metrics(n, "handover")] == [cluster.leader()], "one sampler"
    )


@pytest.mark.long
def test_a_noisy_load_does_not_flap(cluster):
    """The connections vary by 30% around a mean that lies on the threshold between two and three instances."""
    port, noise, connections = free_port(), random.Random(1), []
    extra = scale('metric = "connections"', 10, down_after="20s")
    cluster.apply(backend_service("noisy", count=2, port=port, loopback=True, extra=extra))
    host = cluster.running_on("noisy")[0].ip
    desired = []
    try:
        for _ in range(60):
            wanted = noise.randint(14, 26)
            while len(connections) < wanted:
                connections.append(socket.create_connection((host, port), TIMEOUT))
            while len(connections) > wanted:
                connections.pop().close()
            time.sleep(1)
            desired.append(status(cluster, "noisy")["autoscaling"]["desired"])
        assert steps(cluster, "noisy") == [(2, 3)]
    finally:
        for connection in connections:
            connection.close()
    swings = sum(before != after for before, after in itertools.pairwise(desired))
    print(f"the desired count changed {swings} times, and the count once")
    assert swings >= 10
    wait_running(cluster, "noisy", 1)
