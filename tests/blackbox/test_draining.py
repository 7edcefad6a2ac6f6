"""Planned stops under load, through the built-in load balancer and through HAProxy at the same time.

The backend dies at once on SIGTERM, each request takes 0.3 s, and neither the clients nor HAProxy retry. A request
therefore fails if an instance is signalled while it has a connection, or while a client can still be sent to it.
"""

import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import socket
import tempfile
import time
import urllib.error
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import support
from backend import backend_service
from cluster import Cluster, redis_service_file, service_file
from hosts import CLIENT_IP, Host, Hosts
from load import Load
from support import LONG, TIMEOUT, binary, is_running, require_tool, wait_for

ROUNDS = 5 if LONG else 1
SLOW = "/slow?seconds=0.3"
DRAINING = "draining connections"
HAPROXY_CONFIG = """
resolvers muster
    nameserver n1 10.0.0.1:53
    nameserver n2 10.0.0.2:53
    nameserver n3 10.0.0.3:53
    accepted_payload_size 1232
    timeout resolve 1s
    timeout retry 1s

listen web
    bind :{port}
    mode http
    timeout connect 20s
    timeout client 60s
    timeout server 60s
    retries 0
    balance roundrobin
    default-server pool-purge-delay 250ms
    server-template web 6 _http._tcp.{name}.service.muster resolvers muster resolve-prefer ipv4 init-addr none
"""

_numbers = itertools.count(1)


def install(directory: Path, source: str) -> None:
    """Replaces a program with a new file, as a package manager does."""
    shutil.copy(source, directory / "new")
    (directory / "new").replace(directory / Path(source).name)


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    """Three hosts with DNS, which run copies of the programs so that a test can replace them."""
    with tempfile.TemporaryDirectory(prefix="muster-test-") as directory:
        programs = Path(directory)
        # The load balancer runs as another user.
        programs.chmod(0o755)
        for name in ("muster", "musterctl"):
            install(programs, binary(name))
        with Hosts(config=lambda node: f'[dns]\nlisten = ["{node.ip}:53"]', bin_dir=programs) as started:
            yield started


class Web:
    """A service with its own name and ports."""

    def __init__(self, hosts: Hosts) -> None:
        number = next(_numbers)
        self.hosts = hosts
        self.name = f"web{number}"
        self.port, self.published = 8000 + number, 9000 + number
        self.settings: dict[str, Any] = {"count": 2, "version": "1", "drain": "60s", "on_failure": "pause"}

    def file(self, **changes: Any) -> str:
        """Returns the service file, with these changes to the settings so far."""
        self.settings.update(changes)
        settings = self.settings.copy()
        drain, on_failure = settings.pop("drain"), settings.pop("on_failure")
        keys = settings.pop("keys", "")
        update = f'{keys}\n[service.update]\nmin_healthy = "1s"\non_failure = "{on_failure}"'
        return backend_service(
            self.name, port=self.port, publish=self.published, extra=update, port_extra=f'drain = "{drain}"', **settings
        )

    def apply(self, **changes: Any) -> None:
        self.hosts.apply(self.file(**changes), "--timeout", f"{2.5 * TIMEOUT:g}s")
        self.wait_settled()

    def instances(self) -> list[dict[str, Any]]:
        services = self.hosts.ctl("status")["services"]
        return [each for service in services if service["name"] == self.name for each in service["instances"]]

    def nodes(self) -> list[Host]:
        return [self.hosts.node(node.name) for node in self.hosts.running_on(self.name)]

    def wait_settled(self) -> None:
        expected = ["running"] * self.settings["count"]
        wait_for(lambda: [each["state"] for each in self.instances()] == expected, f"{self.name} to settle")

    def wait_draining(self) -> None:
        wait_for(lambda: any(each.get("message") == DRAINING for each in self.instances()), "the drain to begin")

    def events(self) -> list[str]:
        return [event["message"] for event in self.hosts.ctl_lines("events", "--service", self.name)]

    def check(self, node: Host, route: str = "ready") -> str:
        """Returns the status and the text of a health route."""
        try:
            return f"200 {node.get(f'/v1/services/{self.name}/{route}')}".strip()
        except urllib.error.HTTPError as error:
            with error:
                return f"{error.code} {error.read().decode()}".strip()

    def connect(self, node: Host, port: int | None = None) -> socket.socket:
        """Opens a connection that has served a request and stays open."""
        connection = self.hosts.client.connect(node.ip, port or self.port, TIMEOUT)
        request(connection)
        return connection

    @contextlib.contextmanager
    def under_load(self, path: str = SLOW) -> Iterator[dict[str, Load]]:
        """Sends requests through the load balancers of all nodes, and through HAProxy."""
        client, config = self.hosts.client, self.hosts.dir / f"haproxy-{self.name}.cfg"
        config.write_text(HAPROXY_CONFIG.format(name=self.name, port=self.published))
        addresses = {
            "balancer": [f"{node.ip}:{self.published}" for node in self.hosts.nodes],
            "haproxy": [f"{CLIENT_IP}:{self.published}"],
        }
        with contextlib.ExitStack() as stack:
            haproxy = [require_tool("haproxy"), "-db", "-f", config]
            stack.enter_context(client.background(haproxy, self.hosts.dir / "haproxy.log"))
            for address in itertools.chain(*addresses.values()):
                with Load(address, namespace=client, clients=1) as warm_up:
                    wait_for(lambda: len(warm_up.served_by()) == self.settings["count"], f"all instances at {address}")
            loads = {
                name: stack.enter_context(Load(each, path, namespace=client, clients=15, rate=45))
                for name, each in addresses.items()
            }
            for load in loads.values():
                load.wait_for_successes(15)
            yield loads
            for load in loads.values():
                load.wait_for_successes(15)
        for name, load in loads.items():
            print(f"{name}: {load.summary().splitlines()[0]}")

    @contextlib.contextmanager
    def without_failures(self) -> Iterator[dict[str, Load]]:
        with self.under_load() as loads:
            yield loads
        for name, load in loads.items():
            assert not load.failures, f"{name}: {load.summary()}"


@pytest.fixture
def web(hosts: Hosts) -> Iterator[Web]:
    service = Web(hosts)
    yield service
    if service.instances():
        hosts.run("service", "apply", "-f", "-", "--detach", input=service.file(drain="0s"), check=False)
        hosts.ctl("service", "remove", service.name)


def request(connection: socket.socket, path: str = "/") -> dict[str, Any]:
    """Sends a request on an open connection, and returns the backend's response."""
    connection.sendall(f"GET {path} HTTP/1.1\r\nHost: web\r\n\r\n".encode())
    response = b""
    while not response.endswith(b"}"):
        part = connection.recv(4096)
        assert part, "the connection was closed"
        response += part
    return dict(json.loads(response.partition(b"\r\n\r\n")[2]))


def assert_still_served(connection: socket.socket) -> None:
    """Sends a request that lasts longer than the fixed part of a drain, which is at most 6 s and usually 3 s."""
    request(connection, f"/slow?seconds={7 if LONG else 4}")


def balancers(node: Host) -> set[int]:
    return {pid for pid in node.namespace.pids() if support.arguments_of(pid)[1:2] == ["balance"]}


def versions(loads: dict[str, Load]) -> set[str]:
    """Returns the versions that serve the next requests."""
    now = time.monotonic()
    for load in loads.values():
        load.wait_for_successes(15)
    return {version for load in loads.values() for version in load.served_by("version", since=now)}


def test_without_draining_an_update_fails_requests(web: Web) -> None:
    web.apply(drain="0s")
    # The requests outlast the time between the stop's commit and its signal, also on a slow machine.
    with web.under_load("/slow?seconds=2") as loads:
        web.apply(version="2")
    assert all(load.failures for load in loads.values())


@pytest.mark.smoke
def test_a_rolling_update_in_place_and_a_scale_down_fail_no_request(web: Web) -> None:
    for number in range(ROUNDS):
        web.apply(count=3)
        with web.without_failures() as loads:
            web.apply(version=f"2.{number}")
            assert versions(loads) == {f"2.{number}"}
        with web.without_failures():
            web.apply(count=2)
    assert not [event for event in web.events() if "timed out" in event]


def test_the_only_instance_is_replaced_before_it_is_stopped(web: Web) -> None:
    web.apply(count=1)
    with web.without_failures() as loads:
        for number in range(ROUNDS):
            before = web.nodes()
            web.apply(version=f"2.{number}")
            assert web.nodes() != before
            assert versions(loads) == {f"2.{number}"}


def test_a_node_drain_fails_no_request(hosts: Hosts, web: Web) -> None:
    web.apply()
    with web.without_failures():
        for _ in range(ROUNDS):
            node = web.nodes()[0]
            # The command with which a host hands off its instances at shutdown.
            hosts.run("drain", node.name, "--deadline", "60s", "--while-moving")
            left = [each for each in web.instances() if each["node"] == node.name]
            hosts.run("undrain", node.name)
            assert not left
            web.wait_settled()


def test_an_agent_upgrade_fails_no_request(hosts: Hosts, web: Web) -> None:
    web.apply()
    with web.without_failures() as loads:
        for node in hosts.nodes * ROUNDS:
            install(hosts.bin_dir, binary("muster"))
            agent = node.agent_pid()
            assert agent
            old = balancers(node)
            os.kill(agent, signal.SIGTERM)
            wait_for(lambda: not is_running(agent), "the agent to exit")  # noqa: B023
            loads["haproxy"].wait_for_successes(15)
            node.run(hosts.binary("muster"), "guard", "--upgrade", "--run-dir", node.socket.parent)
            node.start()
            hosts.wait_healthy()
            wait_for(lambda: balancers(node) - old, "the new load balancer")  # noqa: B023
    assert all(len(load.served_by("pid")) == 2 for load in loads.values()), "an instance was restarted"


@pytest.mark.parametrize("on_failure", ["pause", pytest.param("revert", marks=pytest.mark.long)])
def test_a_bad_version_does_not_stop_the_good_one(hosts: Hosts, web: Web, on_failure: str) -> None:
    web.apply(on_failure=on_failure)
    bad = web.file().replace('"--version"', '"--no-such-option"')
    with web.without_failures() as loads:
        done = hosts.run("service", "apply", "-f", "-", input=bad, check=False)
        assert done.returncode == 1
        assert {"pause": "paused", "revert": "reverted"}[on_failure] in done.stderr
        if on_failure == "pause":
            hosts.run("service", "rollout", "revert", web.name)
        web.wait_settled()
    assert all(len(load.served_by("pid")) == 2 for load in loads.values()), "a good instance was replaced"


def test_a_drain_waits_for_a_connection_across_a_restart_of_the_agent(hosts: Hosts, web: Web) -> None:
    web.apply(count=1)
    [node] = web.nodes()
    other = next(each for each in hosts.nodes if each != node)
    wait_for(lambda: web.check(node) == f"200 {node.name}", "the node to be ready")
    wait_for(lambda: web.check(other) == "503 the service has no instance on this node", "the other node's answer")
    with wait_for(lambda: web.connect(other, web.published), "the load balancer") as connection:
        hosts.run("service", "stop", web.name, "--detach")
        web.wait_draining()
        wait_for(lambda: web.check(node) == "503 the instance on this node is not ready: leaving", "the node's answer")
        node.kill_agent()
        node.start()
        assert_still_served(connection)
    wait_for(lambda: f"instance {web.name}/0 stopped on {node.name}" in web.events(), "the instance to stop")
    assert sum(DRAINING in event for event in web.events()) == 1
    hosts.wait_healthy()


def test_a_timeout_reports_the_connections_that_were_left(hosts: Hosts, web: Web) -> None:
    web.apply(mode="exclusive", count=1, drain="2s")
    [node] = web.nodes()
    wait_for(lambda: web.check(node, "leader") == f"200 {node.name}", "the node to be ready")
    with web.connect(node), web.connect(node):
        hosts.run("service", "stop", web.name)
    message = "draining timed out after 2s with 2 connections still open"
    wait_for(lambda: f"instance {web.name}/0 stopped on {node.name}: {message}" in web.events(), "the stop event")
    assert message in node.log.read_text()


@pytest.mark.long
def test_a_restart_and_a_move_fail_no_request(hosts: Hosts, web: Web) -> None:
    web.apply()
    with web.without_failures():
        hosts.run("service", "restart", web.name)
        web.wait_settled()
        [free] = set(hosts.nodes) - set(web.nodes())
        hosts.run("move", f"{web.name}/0", "--to", free.name)
        web.wait_settled()
        assert free in web.nodes()


@pytest.mark.long
@pytest.mark.parametrize("cause", ["remove", "preemption", "deadline"])
def test_every_planned_stop_waits_for_a_connection(hosts: Hosts, web: Web, cause: str) -> None:
    web.apply(count=3)
    node = hosts.nodes[-1]
    keys = f'priority = 90\n[service.resources]\nports = [{web.port}]\n[service.placement]\nrequire = ["zone == n3"]'
    with contextlib.ExitStack() as cleanup:
        with web.connect(node) as connection:
            if cause == "remove":
                hosts.ctl("service", "remove", web.name, "--detach")
            elif cause == "preemption":
                hosts.apply(service_file("important", extra=keys), "--detach")
                cleanup.callback(hosts.ctl, "service", "remove", "important")
            else:
                hosts.run("drain", node.name, "--deadline", "0s", "--detach")
                cleanup.callback(hosts.run, "undrain", node.name)
            web.wait_draining()
            assert_still_served(connection)
        wait_for(lambda: any(event.endswith(" stopped on n3") for event in web.events()), "the instance to stop")


@pytest.mark.long
def test_a_drain_does_not_outlast_the_lease(hosts: Hosts, web: Web) -> None:
    web.apply(mode="exclusive", count=1, drain="1h", keys='suspend_for = "0s"')
    [node] = web.nodes()
    with web.connect(node) as connection:
        pid = next(pid for pid in node.namespace.pids() if str(web.port) in support.arguments_of(pid))
        hosts.run("service", "restart", web.name, "--detach")
        web.wait_draining()
        request(connection)
        assert web.check(node, "leader").startswith("503")
        node.cut()
        try:
            wait_for(lambda: set(web.nodes()) - {node}, "the failover")
            assert not is_running(pid)
        finally:
            node.heal()
    hosts.wait_healthy()


@pytest.mark.long
def test_a_frozen_agent_does_not_block_a_drain(hosts: Hosts, web: Web) -> None:
    for frozen in hosts.nodes:
        web.apply(count=3)
        other = next(node for node in hosts.nodes if node != frozen)
        agent = frozen.agent_pid()
        assert agent
        os.kill(agent, signal.SIGSTOP)
        try:
            hosts.run("drain", other.name, "--deadline", "0s", node=other)
        finally:
            os.kill(agent, signal.SIGCONT)
            hosts.run("undrain", other.name, node=other)
        hosts.wait_healthy()


@pytest.mark.long
def test_a_node_that_leaves_waits_for_a_connection() -> None:
    with Hosts(nodes=4) as hosts:
        web = Web(hosts)
        web.apply()
        node = web.nodes()[-1]
        leave = [binary("muster"), "leave", "--config", node.config]
        with contextlib.ExitStack() as stack:
            with web.connect(node) as connection:
                leaving = stack.enter_context(node.namespace.background(leave, hosts.dir / "leave.log"))
                web.wait_draining()
                assert_still_served(connection)
            assert leaving.wait(TIMEOUT) == 0


@pytest.mark.long
def test_a_switchover_waits_for_the_clients_of_the_primary() -> None:
    """The nodes share a network namespace, so the connections to the standbys are in the same table."""
    with Cluster(distinct_ips=True) as cluster, contextlib.ExitStack() as stack:
        service = redis_service_file(cluster, "db")
        port = int(re.findall(r"--port (\d+)", service)[0])
        # The replication connections of the standbys use the same port, so this drain ends by its timeout.
        cluster.apply(f'{service}[[service.port]]\nname = "redis"\nport = {port}\ndrain = "5s"\n')

        def primary() -> Any:
            for node in cluster.nodes:
                with contextlib.suppress(urllib.error.HTTPError):
                    node.get("/v1/services/db/leader")
                    return node
            return None

        old = wait_for(primary, "a primary")
        clients = {node: stack.enter_context(socket.create_connection((node.ip, port))) for node in cluster.nodes}
        cluster.run("service", "switchover", "db", "--detach")
        wait_for(lambda: DRAINING in cluster.run("events", "--service", "db").stdout, "the drain to begin")
        assert primary() != old
        clients[old].sendall(b"AUTH test\r\nSET key value\r\n")
        with clients[old].makefile("rb") as replies:
            assert [replies.readline(), replies.readline()] == [b"+OK\r\n"] * 2
        wait_for(lambda: primary() not in (None, old), "the new primary")
        events = cluster.run("events", "--service", "db").stdout
        assert f"stopped on {old.name}: draining timed out after 5s with 3 connections still open" in events
