"""The clients of a virtual IP in its planned moves, and after the crash of its host."""

import contextlib
import os
import select
import signal
import socket

from cluster import redis_service_file
from hosts import CLIENT_IP, VIRTUAL_IP, Hosts
from routes import connect, fetch, require_haproxy, routed_service
from support import TIMEOUT, require_tool, wait_for
from test_suspension import VIRTUAL_IPV6, ask, assert_reset, served, server

WEB = "web.example.test"
ADDRESS = f'[[service]]\nname = "address"\n[[service.task]]\nname = "vip"\nvip.address = "{VIRTUAL_IP}"\n'
BOTH_ADDRESSES = ADDRESS + f'[[service.task]]\nname = "vip6"\nvip.address = "{VIRTUAL_IPV6}"\n'
# Only the first SYN of each family leaves the client, so a retransmission cannot open the connection.
NO_RETRANSMISSION = """
table inet once {
    chain output {
        type filter hook output priority 0;
        meta nfproto ipv4 tcp flags == syn numgen inc mod 1000 != 0 drop
        meta nfproto ipv6 tcp flags == syn numgen inc mod 1000 != 0 drop
    }
}
"""


def test_a_move_waits_for_a_request_in_progress_but_not_for_an_idle_client():
    require_haproxy()
    with Hosts(nodes=2) as hosts:
        hosts.apply(routed_service("web", WEB, certificate='"none"') + ADDRESS)
        for node in hosts.nodes:
            wait_for(lambda node=node: fetch(hosts, node.ip, WEB).json(), "the route")
        [first] = hosts.running_on("address")
        [second] = (node for node in hosts.nodes if node is not first)

        with contextlib.closing(connect(hosts, VIRTUAL_IP, WEB)) as client:
            client.request("GET", "/?seconds=1.5", headers={"Connection": "close"})
            hosts.run("move", "address", "--to", second.name, "--detach")
            assert client.getresponse().status == 200
        wait_for(lambda: hosts.running_on("address") == [second], "the move")

        with contextlib.closing(wait_for(lambda: connect(hosts, VIRTUAL_IP, WEB), "the address")):
            hosts.run("move", "address", "--to", first.name)
        assert hosts.running_on("address") == [first]


def test_a_move_waits_longer_while_a_database_changes_its_primary():
    require_haproxy()
    with Hosts(nodes=2) as hosts:
        # This task of the primary prolongs the switchover until the file is removed.
        started, stopping = hosts.dir / "started", hosts.dir / "stopping"
        on_stop = f"touch {stopping}; while [ -e {stopping} ]; do sleep 0.1; done; exit"
        script = f"trap '{on_stop}' TERM; touch {started}; sleep 1d & wait"
        gate = f'[[service.task]]\nname = "gate"\nonly = "primary"\nexec.command = ["/bin/sh", "-c", "{script}"]\n'
        hosts.apply(routed_service("web", WEB, certificate='"none"') + ADDRESS + redis_service_file(hosts, "db") + gate)
        wait_for(lambda: fetch(hosts, VIRTUAL_IP, WEB).json() and started.exists(), "the route and the primary")
        [other] = (node for node in hosts.nodes if node not in hosts.running_on("address"))
        wait_for(lambda: hosts.run("--yes", "switchover", "db", "--detach"), "a standby for the switchover")
        wait_for(stopping.exists, "the stop of the primary")

        with contextlib.closing(connect(hosts, VIRTUAL_IP, WEB)) as client:
            client.request("GET", "/?seconds=4", headers={"Connection": "close"})
            hosts.run("move", "address", "--to", other.name, "--detach")
            assert client.getresponse().status == 200
        stopping.unlink()
        wait_for(lambda: hosts.running_on("address") == [other], "the move")


def test_a_connection_attempt_during_a_move_reaches_the_next_host():
    require_tool("nft")
    addresses = {VIRTUAL_IP: socket.AF_INET, VIRTUAL_IPV6: socket.AF_INET6}
    with Hosts() as hosts, contextlib.ExitStack() as stack:
        for node in hosts.nodes:
            with node.namespace.entered():
                stack.enter_context(socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True))
        hosts.apply(BOTH_ADDRESSES)
        [first] = hosts.running_on("address")
        second = next(node for node in hosts.nodes if node not in (first, hosts.leader()))
        for address in addresses:
            wait_for(lambda address=address: [hosts.client.connect(address, 80).close()], "the address")
        hosts.client.run("nft", "-f", "-", input=NO_RETRANSMISSION)

        # No host has the addresses while the agent of the next one is stopped.
        agent = second.agent_pid()
        hosts.run("move", "address", "--to", second.name, "--detach", node=first)
        os.kill(agent, signal.SIGSTOP)
        try:
            wait_for(lambda: not any(each in first.run("ip", "address").stdout for each in addresses), "their removal")
            with hosts.client.entered():
                clients = {address: stack.enter_context(socket.socket(family)) for address, family in addresses.items()}
            for address, client in clients.items():
                client.setblocking(False)
                client.connect_ex((address, 80))
            assert select.select([], clients.values(), [], 0)[1] == []
        finally:
            os.kill(agent, signal.SIGCONT)

        for address, client in clients.items():
            assert select.select([], [client], [], TIMEOUT)[1], address
            assert client.getpeername()[:2] == (address, 80)


def test_the_next_host_ends_the_connections_of_a_crashed_one():
    addresses = [VIRTUAL_IP, VIRTUAL_IPV6]
    with Hosts() as hosts:
        hosts.dir.chmod(0o755)
        hosts.apply(server("echo", 8001, "n1", addresses=addresses))
        clients = [served(hosts.client, address, 8001) for address in addresses]
        lists = [node.socket.with_name(f"clients-{address}") for node in hosts.nodes[1:] for address in addresses]
        wait_for(lambda: all(path.exists() and path.read_bytes() for path in lists), "the lists of the clients")

        hosts.node("n1").kill()
        assert_reset(clients)


def test_a_tickle_does_not_end_a_connection_of_the_present_host():
    with Hosts(nodes=1) as hosts:
        hosts.dir.chmod(0o755)
        [node] = hosts.nodes
        entry = (8001).to_bytes(2) + (4000).to_bytes(2) + socket.inet_pton(socket.AF_INET6, f"::ffff:{CLIENT_IP}")
        node.socket.with_name(f"clients-{VIRTUAL_IP}").write_bytes(entry)
        hosts.apply(server("echo", 8001, "n1", addresses=[VIRTUAL_IP]))
        served(hosts.client, VIRTUAL_IP, 8001).close()

        with hosts.client.entered():
            client = socket.create_connection((VIRTUAL_IP, 8001), TIMEOUT, (CLIENT_IP, 4000))
            segments = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP)
        with client, segments:
            segments.settimeout(TIMEOUT)
            while segments.recv(100)[20:28] != entry[:4] + bytes(4):
                pass
            assert ask(client).startswith("n1 ")
