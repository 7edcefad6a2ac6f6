"""Failovers, drains and restarts complete while the services outside the cluster accept requests and never respond.

The tests share one cluster, and run in order. Where a time limit can be configured, it exceeds the patience of the
tests, so an operation that waited for that service would fail.
"""

import contextlib
import json
import os
import signal
import socket
from pathlib import Path

import pytest

from acme_ca import Ca
from cluster import run, service_file
from engines import IMAGE, REGISTRY, engines, private_mounts
from hosts import CLIENT_IP, Hosts
from routes import fetch, routed_service
from support import is_running, require_tool, wait_for

SHOP = "shop.example.com"
REPOSITORY = f"{REGISTRY}/application"
# These keep a request open for minutes.
PATIENT = ("webhook", "command-hook", "backup", "claim", "fence")
# Their limits are fixed at 5 to 30 s, and they pause between attempts. A slow failover outlasts such a request, as it
# does one to the CA, so the tests do not detect a wait that ends with that limit.
IMPATIENT = ("identity-provider", "collector", "prometheus")
PORTS = {name: port for port, name in enumerate(PATIENT + IMPATIENT, 9000)}
LOCAL_NAMES = f"127.0.0.1 localhost {socket.gethostname()}\n"
# Each lookup takes 450 s.
RESOLV_CONF = f"nameserver {CLIENT_IP}\n" * 3 + "options timeout:30 attempts:5\n"


class SilentServer:
    """A TCP server that never sends a byte."""

    def __init__(self, stack, ip, port):
        self._stack = stack
        self._listener = stack.enter_context(socket.create_server((ip, port), backlog=1024))
        self._listener.setblocking(False)
        self._accepted = []

    def connections(self):
        with contextlib.suppress(BlockingIOError):
            while True:
                connection, (ip, _) = self._listener.accept()
                self._accepted.append((self._stack.enter_context(connection), ip))
        return self._accepted

    def waiting(self):
        """Returns the addresses of the clients that have not closed their connections."""
        established = b"\x01"
        return {ip for it, ip in self.connections() if it.getsockopt(socket.SOL_TCP, socket.TCP_INFO, 1) == established}


class SilentResolver:
    """A name server that never responds."""

    def __init__(self, stack):
        self._socket = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
        self._socket.bind((CLIENT_IP, 53))
        self._queries = []

    def clients(self, label):
        """Returns the addresses of the hosts that have asked for LABEL.test."""
        with contextlib.suppress(BlockingIOError):
            while True:
                self._queries.append(self._socket.recvfrom(512))
        return {ip for query, (ip, _) in self._queries if f"{label}\x04test".encode() in query}


def url(name, scheme="http"):
    return f"{scheme}://{CLIENT_IP}:{PORTS[name]}"


def agent_config(node):
    return (
        f'[traces]\nendpoint = "{url("collector")}/v1/traces"\n[ui]\nlisten = "127.0.0.1:7422"\n'
        f'[ui.oidc]\nissuer = "{url("identity-provider", "https")}"\nclient_id = "muster"\n'
        f'[ui.oidc.roles]\nviewer = ["staff"]\n'
    )


UPDATE = 'stop_timeout = "1s"\nupdate = { min_healthy = "0s" }'


def container_service(name, tag):
    return (
        f'[[service]]\nname = "{name}"\nmode = "exclusive"\n{UPDATE}\n[[service.task]]\nname = "main"\n'
        f'[service.task.container]\nimage = "{REPOSITORY}:{tag}"\npull = "always"\nengine = "podman"\n'
        f'network = "none"\ncommand = ["/bin/sleep", "86400"]\n'
    )


class Site(Hosts):
    """Four hosts that advertise names. They share one container engine, which runs in the client's namespace."""

    # `pinned` runs the image of its spec, and `updated` waits for a new one.
    MOVABLE = ("web", "pinned", "updated", "scaled")

    def __init__(self):
        super().__init__(4, config=agent_config, node_settings=lambda node: f'advertise = ["{node.name}.test:7420"]')
        self.silent = {}

    def _create_network(self):
        super()._create_network()
        self._cleanup.enter_context(self.client.entered())
        names = LOCAL_NAMES + "".join(f"{node.ip} {node.name}.test\n" for node in self.nodes)
        sources = "passwd: files\ngroup: files\nhosts: files dns\n"
        for name, text in {"hosts": names, "resolv.conf": RESOLV_CONF, "nsswitch.conf": sources}.items():
            (self.dir / name).write_text(text)
            # The file may be a link into the private /run.
            target = Path("/etc", name).resolve()
            if target.is_relative_to("/run"):
                run("install", "-D", os.devnull, target)
            run("mount", "--bind", self.dir / name, target)
        self.silent = {name: SilentServer(self._cleanup, CLIENT_IP, port) for name, port in PORTS.items()}

    def program(self, name):
        """Returns a program that waits for the response of a silent server."""
        path = self.dir / f"call-{name}"
        path.write_text(f"#!/bin/bash\nread -r < /dev/tcp/{CLIENT_IP}/{PORTS[name]}\n")
        path.chmod(0o755)
        return path

    @contextlib.contextmanager
    def registry(self, podman):
        storage = {"filesystem": {"rootdirectory": str(self.dir / "registry")}}
        config = self.dir / "registry.yml"
        config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}}))
        with self.client.background([require_tool("docker-registry"), "serve", config], self.dir / "registry.txt"):
            wait_for(lambda: self.client.run(*podman, "push", IMAGE, f"{REPOSITORY}:1"), "the registry")
            self.client.run(*podman, "rmi", IMAGE)
            yield

    def deploy(self, podman):
        """Starts all services on the leader, while the registry, the CA and name lookups work."""
        self.home = self.leader()
        for node in self.others():
            self.ctl("cordon", node.name)
        self.run("secret", "create", "key", input="whsec_" + "a2V5" * 11)
        device = ["--agent", self.program("fence"), "--storage", "--action-timeout=10m"]
        self.run("fence", "add", "san", *device, *(f"--node={node.name}={node.name}" for node in self.nodes))
        claim = (
            f'[[service.task]]\nname = "claim"\n[service.task.claim]\nprovider = "{self.program("claim")}"\n'
            'call_timeout = "4m"\nstart_wait = "100ms"\nenv = { TOKEN = { secret = "key" } }\n'
        )
        scale = (
            f'count = 1\nreplace_after = "1s"\n{UPDATE}\n[service.scale]\nmin = 1\nmax = 2\nquery = "1"\ntarget = 1\n'
            f'prometheus = "{url("prometheus")}"\ninterval = "1s"'
        )
        with self.registry(podman), Ca(self, self.home) as ca:
            self.tls = ca.tls
            self.apply(
                routed_service("web", SHOP, mode="exclusive", extra=UPDATE)
                + claim
                + container_service("pinned", 1)
                + container_service("updated", 1)
                + service_file("scaled", mode="replicated", extra=scale)
                + service_file("fenced", extra='fence = "storage"')
            )
            self.assert_serves()
            assert "sha256:" in self.run("service", "history", "pinned").stdout

    def hang(self):
        """Replaces the working services with silent ones, and causes a request to each."""
        self.resolver = SilentResolver(self._cleanup)
        (self.dir / "hosts").write_text(LOCAL_NAMES)
        ip, port = REGISTRY.split(":")
        self.silent["registry"] = SilentServer(self._cleanup, ip, int(port))
        self.silent["ca"] = SilentServer(self._cleanup, CLIENT_IP, 443)
        hook = ("hook", "add", "--delivery-timeout=5m", "--event=SecretCreated")
        self.ctl(*hook, "webhook", "--url", url("webhook"), "--secret=key")
        self.ctl(*hook, "named", "--url", "http://receiver.test/", "--secret=key")
        self.ctl(*hook, "command", "--", self.program("command-hook"))
        self.run("secret", "create", "event", input="value")
        recipient = self.ctl("snapshot", "keygen", self.dir / "backup.key")["recipient"]
        schedule = ("snapshot", "schedule", "--every=1d", "--keep=1", "--detach", "--recipient", recipient)
        self.ctl(*schedule, "--command", self.program("backup"))
        self.apply(container_service("updated", 2), "--detach")
        self.run("route", "renew", SHOP, "--detach")
        # Only a failover calls the fence device and the collector.
        for name in self.silent.keys() - {"fence", "collector"}:
            wait_for(self.silent[name].connections, f"a request to the {name}")
        self.assert_resolving(self.leader())

    def live(self):
        return [node for node in self.nodes if not node.is_cut]

    def others(self):
        return [node for node in self.live() if node != self.home]

    def open_next_host(self):
        """Uncordons one more host, and returns it."""
        self.ctl("uncordon", (node := self.others()[0]).name)
        return node

    def generations(self):
        services = self.ctl("status")["services"]
        return {it["name"]: [instance["generation"] for instance in it["instances"]] for it in services}

    def assert_resolving(self, node):
        wait_for(lambda: node.ip in self.resolver.clients(node.name), "the lookup of the node's own name")
        wait_for(lambda: self.leader().ip in self.resolver.clients("receiver"), "the lookup of a webhook")

    def assert_serves(self):
        for name in self.MOVABLE:
            wait_for(lambda name=name: self.running_on(name) == [self.home], f"{name} to run on {self.home.name}")
        for node in self.live():
            wait_for(lambda ip=node.ip: fetch(self, ip, SHOP, tls=self.tls).status == 200, f"the route at {node.name}")

    def assert_serves_with_pending_requests(self):
        self.assert_serves()
        live = {node.ip for node in self.live()}
        for name in PATIENT:
            wait_for(lambda name=name: self.silent[name].waiting() & live, f"a pending request to the {name}")
        assert self.running_on("fenced") == [], "a service that requires a fence must wait for it"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with private_mounts(), Site() as site, engines(site.client, tmp_path_factory.mktemp("engines")) as clients:
        site.deploy(clients["podman"])
        site.hang()
        yield site


def test_a_crash_of_the_leader_fails_over(site):
    crashed, site.home = site.home, site.open_next_host()
    crashed.kill()
    site.assert_serves_with_pending_requests()
    wait_for(site.silent["collector"].connections, "the trace of the failover")


def test_services_restart(site):
    before = site.generations()
    for name in ("web", "pinned"):
        site.ctl("service", "restart", name)
        assert site.generations()[name] > before[name]
    site.assert_serves_with_pending_requests()


def test_the_agent_of_the_leader_stops_and_starts(site):
    node = site.leader()
    site.assert_resolving(node)
    os.kill(pid := node.agent_pid(), signal.SIGTERM)
    wait_for(lambda: not is_running(pid), "the agent to exit")
    assert "did not stop in time" not in node.log.read_text()
    node.start()
    site.assert_serves_with_pending_requests()


def test_a_drain_completes(site):
    drained, site.home = site.home, site.open_next_host()
    site.ctl("drain", drained.name)
    site.ctl("undrain", drained.name)
    site.assert_serves_with_pending_requests()
