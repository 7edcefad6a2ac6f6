"""DNS with real clients: dig, HAProxy, dnsmasq and Unbound. The last three use the files in deploy/examples unchanged.

All programs run in network namespaces that have no route to anything but the cluster.
"""

import contextlib
import re
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from backend import backend_service
from cluster import Node, redis_service_file, service_file
from dig import Reply, dig
from hosts import Host, Hosts
from load import Load
from support import LONG, REPOSITORY, require_tool, wait_for

EXAMPLES = REPOSITORY / "deploy/examples"
PORT = 8600
FORWARDER_PORTS = {"dnsmasq": 5301, "unbound": 5302}
HAS_IPV6 = Path("/proc/net/if_inet6").exists()
CONFIG = f'[dns]\nlisten = ["0.0.0.0:{PORT}", "[::]:{PORT}"]' if HAS_IPV6 else f'[dns]\nlisten = "0.0.0.0:{PORT}"'
# Its SRV records do not fit in 512 bytes.
LONG_NAME = "a-service-whose-name-is-nearly-as-long-as-possible.example"
EXCLUSIVE = "lock.service.muster"
REPLICATED = f"{LONG_NAME}.service.muster"


def dual_stack(node: Node) -> str:
    return f'service_address = ["{node.ip}", "fd00:1::{node.name[1:]}"]'


def basic_services(count: int = 3) -> str:
    port = f'count = {count}\n[[service.port]]\nname = "rpc"\nport = 9000'
    return service_file("lock") + service_file(LONG_NAME, mode="replicated", extra=port)


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    with Hosts(config=CONFIG, node_settings=dual_stack) as started:
        started.apply(basic_services())
        wait_until_all_answer(started)
        yield started


@pytest.fixture(scope="module")
def forwarders(hosts: Hosts) -> Iterator[None]:
    unbound = hosts.dir / "unbound.conf"
    unbound.write_text(
        f'include: "{EXAMPLES / "unbound.conf"}"\nserver:\n  interface: 127.0.0.1@{FORWARDER_PORTS["unbound"]}\n'
        f'  username: ""\n  chroot: ""\n  pidfile: ""\n  directory: "{hosts.dir}"\n  use-syslog: no\n'
        # Strict minimisation fails if the parent of a name is NXDOMAIN.
        '  qname-minimisation-strict: yes\n  local-zone: "." refuse\n  local-zone: "muster." transparent\n'
    )
    dnsmasq = ["--no-daemon", "--no-resolv", "--no-hosts", "--stop-dns-rebind", f"--port={FORWARDER_PORTS['dnsmasq']}"]
    commands = {
        "dnsmasq": [require_tool("dnsmasq"), f"--conf-file={EXAMPLES / 'dnsmasq.conf'}", *dnsmasq],
        "unbound": [require_tool("unbound"), "-d", "-c", str(unbound)],
    }
    with contextlib.ExitStack() as running:
        for name, command in commands.items():
            running.enter_context(hosts.client.background(command, hosts.dir / f"{name}.log"))
            wait_for(lambda name=name: hosts.client.connect("127.0.0.1", FORWARDER_PORTS[name]), name).close()
        yield


def ask(host: Host, name: str, *arguments: str) -> Reply:
    """Asks an agent from its own host, which works during a partition too."""
    return dig(host.namespace, host.ip, PORT, name, *arguments)


def forward(hosts: Hosts, forwarder: str, name: str, *arguments: str) -> Reply:
    return dig(hosts.client, "127.0.0.1", FORWARDER_PORTS[forwarder], name, *arguments)


def addresses(nodes: Sequence[Node]) -> list[str]:
    return sorted(node.ip for node in nodes)


def wait_for_values(query: Callable[..., Reply], *arguments: object, expected: list[str]) -> None:
    def matches() -> bool:
        reply = query(*arguments)
        assert reply.values == expected, reply.text
        return True

    wait_for(matches, f"the answer {expected}")


def wait_until_all_answer(hosts: Hosts) -> None:
    """Waits until every agent names the running instances of the basic services."""
    for name, service in [(EXCLUSIVE, "lock"), (REPLICATED, LONG_NAME)]:
        for host in hosts.nodes:
            wait_for(
                lambda host=host, name=name, service=service: (
                    ask(host, name).values == addresses(hosts.running_on(service)) != []
                ),
                f"{host.name} to resolve {name}",
            )


def metric(host: Host, series: str) -> float:
    found = re.search(rf"^{re.escape(series)} (\S+)$", host.get("/metrics"), re.MULTILINE)
    assert found, f"{host.name} does not export {series}"
    return float(found[1])


def test_dig_resolves_services_instances_and_nodes(hosts: Hosts) -> None:
    first = hosts.nodes[0]
    assert ask(first, REPLICATED, "AAAA").values == [host.ipv6 for host in hosts.nodes]
    assert ask(first, "n2.node.muster", "+tcp").values == ["10.0.0.2"]
    reply = ask(first, f"_rpc._tcp.{REPLICATED}", "SRV")
    targets = [re.sub(r"-\d+\.", "-GENERATION.", value) for value in reply.values]
    assert targets == [f"1 1 9000 {index}-GENERATION.{LONG_NAME}.instance.muster." for index in range(3)]
    attached = {record[0]: record[4] for record in reply.additional if record[3] == "A"}
    assert sorted(attached.values()) == addresses(hosts.nodes)
    assert all(ask(first, target).values == [address] for target, address in attached.items())
    assert ask(first, "N3.Node.MUSTER").answer == [["N3.Node.MUSTER.", "1", "IN", "A", "10.0.0.3"]]


def test_dig_gets_errors_and_metrics_count_them(hosts: Hosts) -> None:
    first = hosts.nodes[0]
    refused = 'muster_dns_queries_total{transport="udp",result="refused"}'
    before = metric(first, refused)
    assert ask(first, "example.org").status == "REFUSED"
    assert metric(first, refused) > before
    assert ask(first, REPLICATED, "+edns=1", "+noednsnegotiation").status == "BADVERS"
    wait_for_values(ask, first, "none.service.muster", expected=["NXDOMAIN"])
    [soa] = ask(first, REPLICATED, "TXT").authority
    assert (soa[0], soa[1], soa[3], soa[-1]) == ("muster.", "1", "SOA", "1")


def test_dig_repeats_a_truncated_query_over_tcp(hosts: Hosts) -> None:
    query = (f"_rpc._tcp.{REPLICATED}", "SRV", "+noedns")
    truncated = ask(hosts.nodes[0], *query, "+ignore")
    assert ("tc" in truncated.flags, truncated.answer) == (True, [])
    complete = ask(hosts.nodes[0], *query)
    assert (len(complete.answer), len(complete.additional), "(TCP)" in complete.text) == (3, 6, True)


def test_a_wildcard_listener_responds_from_each_address_of_its_host(hosts: Hosts) -> None:
    """dig ignores a response from another address. The kernel would choose the same source for both of a family."""
    first = hosts.nodes[0]
    first.namespace.ip("address add 10.0.0.101/24 dev eth0")
    servers = [first.ip, "10.0.0.101"]
    if HAS_IPV6:
        first.namespace.ip("address add fd00:1::101/64 dev eth0 nodad")
        servers += [first.ipv6, "fd00:1::101"]
    for server in servers:
        assert dig(hosts.client, server, PORT, "n2.node.muster").values == ["10.0.0.2"]


@pytest.mark.usefixtures("forwarders")
@pytest.mark.parametrize("forwarder", FORWARDER_PORTS)
def test_a_forwarder_resolves_all_kinds_of_names(hosts: Hosts, forwarder: str) -> None:
    # The NS record must not divert a resolver from its configured servers.
    assert forward(hosts, forwarder, "muster", "NS").values[0].endswith(".node.muster.")
    assert forward(hosts, forwarder, REPLICATED).values == addresses(hosts.nodes)
    assert len(forward(hosts, forwarder, f"_rpc._tcp.{REPLICATED}", "SRV", "+noedns").answer) == 3
    assert len(forward(hosts, forwarder, f"0.{LONG_NAME}.instance.muster", "AAAA").answer) == 1
    wait_for_values(forward, hosts, forwarder, "none.service.muster", expected=["NXDOMAIN"])


@contextlib.contextmanager
def haproxy_under_load(hosts: Hosts) -> Iterator[Load]:
    command = [require_tool("haproxy"), "-db", "-f", EXAMPLES / "haproxy-dns.cfg"]
    with hosts.client.background(command, hosts.dir / "haproxy.log"):
        with Load("127.0.0.1:80", namespace=hosts.client, clients=1, rate=20) as warm_up:
            warm_up.wait_for_successes(1)
        # With keep-alive, HAProxy also keeps its connections to the instances.
        with Load("127.0.0.1:80", "/slow?seconds=0.05", namespace=hosts.client, rate=60, keep_alive=True) as load:
            yield load


def wait_until_served_by(load: Load, nodes: Sequence[Node], version: str) -> None:
    expected = {(node.name, version) for node in nodes}
    wait_for(
        lambda: {(each.body["node"], each.body["version"]) for each in load.successes[-20:]} == expected,
        f"responses from {expected}",
    )


@pytest.mark.usefixtures("forwarders")
def test_the_names_of_a_promotable_service_follow_a_switchover(hosts: Hosts) -> None:
    service = redis_service_file(hosts, "db")
    [port] = re.findall(r"--port (\d+)", service)
    hosts.apply(f'{service}[[service.port]]\nname = "read"\nport = {port}\nrole = "replica"\n')

    def check(primary: Host) -> None:
        standbys = addresses([host for host in hosts.nodes if host != primary])
        for host in hosts.nodes:
            wait_for_values(ask, host, "db.service.muster", expected=[primary.ip])
            wait_for_values(ask, host, "replica.db.service.muster", expected=standbys)
        for forwarder in FORWARDER_PORTS:
            wait_for_values(forward, hosts, forwarder, "primary.db.service.muster", expected=[primary.ip])
        reply = ask(primary, "_read._tcp.db.service.muster", "SRV")
        assert sorted(record[4] for record in reply.additional if record[3] == "A") == standbys
        login = ["--no-auth-warning", "-a", "test"]
        assert hosts.client.run("redis-cli", "-h", primary.ip, "-p", port, *login, "role").stdout.startswith("master")

    by_address = {host.ip: host for host in hosts.nodes}
    first = wait_for(lambda: by_address.get("".join(ask(hosts.nodes[0], "db.service.muster").values)), "a primary")
    check(first)
    second = next(host for host in hosts.nodes if host != first)
    hosts.run("--yes", "service", "switchover", "db", "--to", second.name)
    check(second)


@pytest.mark.usefixtures("forwarders")
def test_clients_work_without_one_agent_and_a_bind_failure_is_reported(hosts: Hosts) -> None:
    hosts.apply(backend_service(count=1))
    first = hosts.nodes[0]
    first.kill_agent()
    with first.namespace.entered():
        occupant = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with occupant:
        occupant.bind(("0.0.0.0", PORT))
        for forwarder in FORWARDER_PORTS:
            for host in hosts.nodes:
                assert forward(hosts, forwarder, f"{host.name}.node.muster").values == [host.ip]
        with haproxy_under_load(hosts) as load:
            load.wait_for_successes()
        assert not load.failures, load.summary()
        first.start()
        message = f"the DNS server of n1 cannot listen on 0.0.0.0:{PORT}"
        wait_for(lambda: message in str(hosts.ctl("check", check=False)), "the problem to be reported")
        assert metric(first, f'muster_dns_listening{{address="0.0.0.0:{PORT}"}}') == 0
    wait_for(lambda: message not in str(hosts.ctl("check", check=False)), "the problem to be cleared")
    wait_until_all_answer(hosts)


def instances(hosts: Hosts, service: str) -> list[dict[str, str]]:
    return next(entry for entry in hosts.ctl("status")["services"] if entry["name"] == service)["instances"]


def test_haproxy_follows_scaling_and_updates_without_a_failed_request(hosts: Hosts) -> None:
    hosts.apply(backend_service(count=1))
    with haproxy_under_load(hosts) as load:
        for number in range(1, 4 if LONG else 2):
            for count in (3, 1):
                hosts.run("--yes", "service", "scale", "web", str(count))
                wait_for(lambda count=count: len(instances(hosts, "web")) == count, f"{count} instances")
                wait_for(lambda count=count: len(hosts.running_on("web")) == count, f"{count} running instances")
                wait_until_served_by(load, hosts.running_on("web"), str(number))
            # The replacement starts first, on another node. HAProxy must not keep its connections to the old instance.
            before = hosts.running_on("web")
            hosts.apply(backend_service(count=1, version=str(number + 1), extra='[service.update]\nmin_healthy = "0s"'))
            wait_for(lambda: len(instances(hosts, "web")) == 1, "the old instance to stop")
            assert hosts.running_on("web") != before
            wait_until_served_by(load, hosts.running_on("web"), str(number + 1))
    assert not load.failures, load.summary()


def assert_stale(host: Host, last_known: list[str]) -> None:
    wait_for_values(ask, host, EXCLUSIVE, expected=["SERVFAIL"])
    assert "lost contact with the cluster" in ask(host, EXCLUSIVE).text
    assert ask(host, "none.service.muster").status == "SERVFAIL"
    assert ask(host, REPLICATED).values == last_known
    assert metric(host, "muster_dns_current") == 0


def test_without_a_quorum_exclusive_services_are_not_resolved(hosts: Hosts) -> None:
    first, *others = hosts.nodes
    for host in others:
        host.kill_agent()
    assert_stale(first, addresses(hosts.nodes))
    # After a restart, the agent cannot know how old its state is.
    first.kill_agent()
    first.start(wait=False)
    wait_for(lambda: "has not caught up" in ask(first, REPLICATED).text, "a response of the restarted agent")
    assert {ask(first, name).status for name in (EXCLUSIVE, REPLICATED, "none.service.muster")} == {"SERVFAIL"}
    for host in others:
        host.start(wait=False)
    wait_until_all_answer(hosts)


@pytest.mark.long
def test_the_minority_side_of_a_partition_stops_naming_an_exclusive_service() -> None:
    """The old leader keeps sending heartbeats to the voter on its side, and a worker keeps following that voter."""
    with Hosts(6, config=CONFIG, node_settings=lambda node: 'role = "worker"' * (node.name == "n6")) as hosts:
        hosts.run("--yes", "cluster", "set", "voters=5")
        wait_for(lambda: hosts.ctl("status")["cluster"]["quorum"]["voters"] == 5, "five voters")
        hosts.apply(basic_services(count=6))
        leader, worker = hosts.node(hosts.leader().name), hosts.node("n6")
        minority = [leader, next(host for host in hosts.nodes if host != leader), worker]
        majority = [host for host in hosts.nodes if host not in minority]
        if hosts.running_on("lock") != [leader]:
            hosts.run("--yes", "move", "lock", "--to", leader.name)
        wait_until_all_answer(hosts)
        hosts.switch.ip("link add sw1 type bridge forward_delay 0", "link set sw1 up")
        hosts.switch.ip(*(f"link set {host.name} master sw1" for host in minority))
        for host in minority:
            assert_stale(host, addresses(hosts.nodes))
        wait_for(lambda: ask(majority[0], EXCLUSIVE).values in [[host.ip] for host in majority], "the failover")
        hosts.switch.ip(*(f"link set {host.name} master sw0" for host in minority))

        def have_recovered() -> bool:
            answers = [ask(host, EXCLUSIVE).values for host in minority]
            if [leader.ip] in answers:
                pytest.fail(f"the former address was given out: {answers}")
            return answers == [ask(majority[0], EXCLUSIVE).values] * len(minority)

        wait_for(have_recovered, "the minority to catch up", interval=0)


@pytest.mark.long
def test_haproxy_drops_a_dead_host_while_it_loses_one_of_its_name_servers() -> None:
    with Hosts(config=CONFIG) as hosts:
        hosts.apply(backend_service(mode="everywhere"))
        with haproxy_under_load(hosts) as load:
            for victim in hosts.nodes:
                wait_until_served_by(load, hosts.nodes, "1")
                survivors = [host for host in hosts.nodes if host != victim]
                victim.kill()
                wait_for_values(ask, survivors[0], "web.service.muster", expected=addresses(survivors))
                load.wait_for_successes(200)
                # A request that the host had accepted fails only when it times out, so compare the start times.
                settled = time.monotonic()
                load.wait_for_successes(100)
                victim.start()
                wait_until_served_by(load, hosts.nodes, "1")
                assert all(failure.started < settled for failure in load.failures), load.summary()
