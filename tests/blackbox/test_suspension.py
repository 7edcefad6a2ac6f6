"""No client keeps waiting for a suspended task, or for a host that has lost its peers (LEASES.md R29)."""

import contextlib
import json
import sys

import pytest

from cluster import service_file
from hosts import VIRTUAL_IP, Hosts, Namespace
from routes import PLAIN, fetch, require_haproxy, routed_service
from support import TIMEOUT, require_tool, wait_for

SITE = "site.example.test"
VIRTUAL_IPV6 = "fd00:1::50"
# Responds to each line with its node and a number that identifies the process.
SERVER = """
import os, socket, sys, threading
name = (os.environ["MUSTER_NODE"] + " " + os.urandom(8).hex()).encode()
listener = socket.create_server(("::", int(sys.argv[1])), family=socket.AF_INET6, dualstack_ipv6=True)
def serve(peer):
    while peer.recv(1):
        peer.sendall(name)
while True:
    threading.Thread(target=serve, args=[listener.accept()[0]]).start()
"""
WITHOUT_PEERS = """
table ip peers {
    chain input { type filter hook input priority 0; ip saddr { 10.0.0.2, 10.0.0.3 } drop; }
    chain output { type filter hook output priority 0; ip daddr { 10.0.0.2, 10.0.0.3 } drop; }
}
"""
PORT_MAPPING = """
table ip mapping {
    chain prerouting { type nat hook prerouting priority -100; tcp dport 8003 dnat to 10.0.1.2; }
}
"""


def prefer(node):
    return f'placement = {{ prefer = [{{ label = "node == {node}", weight = 100 }}] }}'


def server(name, port, node, *, addresses=(), wrapper=()):
    command = json.dumps([*wrapper, sys.executable, "-I", "-c", SERVER, str(port)])
    return (
        f'[[service]]\nname = "{name}"\n{prefer(node)}\n'
        f'port = [{{ name = "tcp", port = {port}, publish = {port + 1000}, drain = "0s" }}]\n'
        f'[[service.task]]\nname = "main"\nexec = {{ command = {command} }}\n'
    ) + "".join(f'[[service.task]]\nname = "ip{n}"\nvip = {{ address = "{ip}" }}\n' for n, ip in enumerate(addresses))


def ask(connection):
    connection.sendall(b"\n")
    return connection.recv(100).decode()


def served(namespace, address, port):
    def attempt():
        connection = namespace.connect(address, port, 5)
        response = ask(connection)
        connection.settimeout(TIMEOUT)
        return response and connection

    return wait_for(attempt, f"a response from {address}:{port}")


def assert_reset(connections):
    """The clients send nothing and have no keepalive, so only the server's host can end their wait."""
    for connection in connections:
        print("waiting for the reset of", connection)
        with connection, pytest.raises(ConnectionResetError):
            connection.recv(1)


@pytest.fixture(scope="module")
def hosts():
    require_haproxy()
    require_tool("nft")
    with Hosts() as hosts:
        hosts.dir.chmod(0o755)
        hosts.apply(
            server("near", 8001, "n1", addresses=[VIRTUAL_IP, VIRTUAL_IPV6])
            + server("far", 8002, "n2")
            + routed_service("site", SITE, mode="exclusive", certificate=PLAIN, extra=prefer("n1"))
        )
        assert [hosts.running_on(name)[0].name for name in ("near", "site", "far")] == ["n1", "n1", "n2"]
        yield hosts


def test_resets_that_a_blackout_has_lost_are_repeated(hosts):
    n1 = hosts.node("n1")
    # The network of a container: a namespace behind a port mapping.
    with contextlib.closing(Namespace()) as inner:
        link = f"link add inner type veth peer name eth0 netns {inner.path}"
        n1.namespace.ip(link, "address add 10.0.1.1/24 dev inner", "link set inner up")
        inner.ip("address add 10.0.1.2/24 dev eth0", "link set eth0 up", "route add default via 10.0.1.1")
        n1.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward && nft -f -", input=PORT_MAPPING)
        # A task cannot see this process in its /proc.
        enter = ["unshare", "--mount", "sh", "-c", 'umount -l /proc && exec "$@"', "sh", *inner.command()]
        hosts.apply(server("mapped", 8003, "n1", wrapper=enter))
        targets = [(n1.ip, 8001), (n1.ipv6, 8001), (VIRTUAL_IP, 8001), (n1.ip, 8003)]
        clients = [served(hosts.client, *target) for target in targets]
        local = served(n1.namespace, "127.0.0.1", 8001)
        before = list(map(ask, clients))

        # The hosts keep their carrier, so no packet waits in a queue.
        drop = "table bridge blackout { chain forward { type filter hook forward priority 0; policy drop; }; }"
        hosts.switch.run("nft", drop)
        try:
            assert_reset([local])
        finally:
            hosts.switch.run("nft", "delete table bridge blackout")

        assert_reset(clients)
        assert [ask(served(hosts.client, *target)) for target in targets] == before
        hosts.wait_healthy()
        hosts.run("service", "stop", "mapped")


def test_no_warning_remains_after_a_blackout(hosts):
    n1, n2, n3 = hosts.nodes
    clients = [served(node.namespace, "127.0.0.1", port) for node, port in ((n1, 8001), (n2, 8002))]
    for node in hosts.nodes:
        node.cut()
    try:
        assert_reset(clients)
    finally:
        for node in (n3, n2, n1):
            node.heal()

    def is_clear():
        health = json.loads(hosts.run("-o", "json", "check", check=False).stdout)["health"]
        problems = [each for each in health if each["severity"] != "advice"]
        assert not [each for each in problems if each["kind"] != "no_failover_target"], problems
        return True

    hosts.wait_healthy()
    wait_for(is_clear, "the end of all warnings")


def test_a_host_without_peers_and_without_an_agent_releases_its_clients(hosts):
    n1, _, n3 = hosts.nodes
    targets = [(n1.ip, 8001), (VIRTUAL_IP, 8001), (VIRTUAL_IPV6, 8001), (n1.ip, 9001), (n1.ip, 9002)]
    clients = [served(hosts.client, *target) for target in targets]
    unaffected = [served(hosts.client, n3.ip, 9002), served(n1.namespace, "127.0.0.1", 9002)]
    wait_for(lambda: fetch(hosts, n1.ip, SITE).status == 200, "the route")

    n1.run("nft", "-f", "-", input=WITHOUT_PEERS)
    n1.kill_agent()
    assert_reset(clients)
    assert fetch(hosts, n1.ip, SITE).status == 503
    # The task's port is silent and not closed, so it was not the end of the suspension that released the clients.
    with pytest.raises(TimeoutError):
        hosts.client.connect(n1.ip, 8001, timeout=1)
    for address in (VIRTUAL_IP, VIRTUAL_IPV6):
        assert ask(served(hosts.client, address, 8001)).startswith(("n2", "n3"))

    n1.run("nft", "delete table ip peers")
    assert [ask(connection)[:2] for connection in unaffected] == ["n2", "n2"]


def test_a_run_that_no_other_host_takes_over_survives_an_outage():
    with Hosts() as hosts:
        marks, go = hosts.dir / "marks", hosts.dir / "go"
        script = f"echo begun >> {marks}; until [ -e {go} ]; do sleep 0.05; done; echo done >> {marks}"
        host, other, _ = hosts.nodes
        hosts.apply(service_file("dump", mode="job", script=script, extra='placement.require = ["node == n1"]'))
        hosts.run("job", "run", "dump")
        wait_for(marks.exists, "the run to start")

        def last_run():
            return hosts.ctl("job", "history", "dump", node=other)["last"]

        host.cut()
        wait_for(lambda: hosts.ctl("status", node=other)["nodes"][0]["state"] == "lost", "the host to be lost")
        assert last_run() is None
        go.touch()
        host.heal()

        assert wait_for(last_run, "the run to end")["state"] == "succeeded"
        assert marks.read_text().split() == ["begun", "done"]
