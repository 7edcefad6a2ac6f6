"""The load balancer, on hosts that are network namespaces. The tests of this file share one cluster."""

import contextlib
import http.client
import json
import os
import pwd
import re
import signal
import socket
import subprocess
import time
from pathlib import Path

import pytest

import cluster as cluster_module
from backend import backend_service
from hosts import CLIENT_IP, Host, Hosts
from load import Load
from support import LONG, TIMEOUT, arguments_of, binary, is_running, require_tool, wait_for

WEB, SINGLE, PROXIED, PRIMARY, REPLICAS = range(80, 85)
CLIENTS = 4
# Seconds: two leases of the timing profile.
WAIT = 6


@pytest.fixture(scope="module")
def hosts():
    with Hosts(nodes=3) as hosts:
        assert not any(map(balancers, hosts.nodes)), "no port is published yet"
        hosts.apply(
            backend_service("web", mode="everywhere", publish=WEB, port_extra='drain = "0s"')
            + backend_service("single", mode="exclusive", port=8081, publish=SINGLE)
        )
        wait_until_routed(hosts)
        yield hosts


def metric(host: Host, name: str, **labels: object) -> float | None:
    for found, text, value in re.findall(r"^muster_balancer_(\w+)(\S*) (\S+)$", host.get("/metrics"), re.MULTILINE):
        if found == name and all(f'{key}="{label}"' in text for key, label in labels.items()):
            return float(value)
    return None


def wait_until_routed(hosts: Hosts) -> None:
    def is_routed(host: Host) -> bool:
        return [metric(host, "ready_instances", port=port) for port in (WEB, SINGLE)] == [len(hosts.nodes), 1]

    wait_for(lambda: all(map(is_routed, hosts.nodes)), "every balancer to know all instances")


def balancers(host: Host) -> list[int]:
    return [pid for pid in host.namespace.pids() if arguments_of(pid)[1:2] == ["balance"]]


def problems(host: Host) -> str:
    items = host.cluster.ctl("check", check=False, node=host)["items"]
    return "\n".join(item["reason"] for item in items if "load balancer" in item["reason"])


def connect(hosts: Hosts, address: str, port: int) -> http.client.HTTPConnection:
    connection = http.client.HTTPConnection(address, port)
    connection.sock = hosts.client.connect(address, port, TIMEOUT)
    connection.auto_open = False
    return connection


def ask(connection: http.client.HTTPConnection) -> dict:
    connection.request("GET", "/")
    return json.load(connection.getresponse())


def ask_once(hosts: Hosts, address: str, port: int) -> dict:
    with contextlib.closing(connect(hosts, address, port)) as connection:
        return ask(connection)


def test_every_node_spreads_connections_over_all_instances(hosts):
    for host in hosts.nodes:
        with Load(f"{host.ip}:{WEB}", namespace=hosts.client) as load:
            wait_for(lambda: len(load.served_by()) == 3, "a response from each instance")
        assert not load.failures, load.summary()
    wait_for(lambda: metric(host, "accepted_total", service="web", port=WEB) == len(load.results), "the metric")
    assert (metric(host, "up"), metric(host, "listening", port=WEB)) == (1, 1)
    assert f"listening on 0.0.0.0:{WEB}" in (host.data_dir / "logs/balancer.log").read_text()


def test_ipv6_and_addresses_that_are_added_later_are_served(hosts):
    host = hosts.nodes[0]
    host.namespace.ip("address add 10.0.0.60/24 dev eth0")
    for address in ["10.0.0.60", *([host.ipv6] if Path("/proc/net/if_inet6").exists() else [])]:
        assert ask_once(hosts, address, WEB)["peer"] == host.ip


def test_the_process_keeps_only_the_capability_to_bind_low_ports(hosts):
    nobody = pwd.getpwnam("nobody")
    [pid] = balancers(hosts.nodes[0])
    status = dict(line.split(":\t") for line in Path(f"/proc/{pid}/status").read_text().splitlines() if ":\t" in line)
    as_nobody = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
    if subprocess.run(["test", "-x", binary("muster")], **as_nobody).returncode == 0:
        assert (set(status["Uid"].split()), int(status["CapPrm"], 16)) == ({str(nobody.pw_uid)}, 1 << 10)
    else:
        assert "the balancer runs as root" in hosts.nodes[0].log.read_text()


def test_other_users_cannot_use_the_control_socket(hosts):
    host = hosts.nodes[0]
    [name] = set(re.findall(r"@(muster-balancer-\w+)", host.run("cat", "/proc/net/unix").stdout))

    def report_as(user: int) -> bytes:
        with host.namespace.entered(), socket.socket(socket.AF_UNIX) as control:
            os.seteuid(user)
            try:
                control.connect(f"\0{name}")
            finally:
                os.seteuid(0)
            with contextlib.suppress(ConnectionError):
                control.sendall(b'{"format":1,"message":"report"}\n')
                return control.recv(1 << 16)
        return b""

    assert report_as(pwd.getpwnam("nobody").pw_uid) == b""
    assert b"connection_limit" in report_as(0)


def test_an_unreachable_instance_is_set_aside_and_fails_no_request(hosts):
    host, target, _ = hosts.nodes
    rule = f"to {target.ip} ipproto tcp dport 8080 prohibit"
    host.namespace.ip(f"rule add {rule}")
    with Load(f"{host.ip}:{WEB}", namespace=hosts.client) as load:
        wait_for(lambda: metric(host, "connect_failures_total", port=WEB), "a failed connect")
        assert target.name not in load.served_by()
        host.namespace.ip(f"rule delete {rule}")
        wait_for(lambda: target.name in load.served_by(), "the instance to be used again")
    assert not load.failures, load.summary()


def test_a_port_in_use_is_reported_and_nginx_sees_the_client_through_the_proxy_protocol(hosts):
    host = hosts.nodes[0]
    config = hosts.dir / "nginx.conf"
    temporary = "".join(
        f"{kind}_temp_path {hosts.dir}/nginx; " for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    config.write_text(
        f"daemon off; master_process off; pid {hosts.dir}/nginx.pid; events {{}}\n"
        f"http {{ access_log off; {temporary} server {{ listen 8082 proxy_protocol; "
        """return 200 '{"client": "$proxy_protocol_addr", "port": $proxy_protocol_server_port}'; } }\n"""
    )
    command = json.dumps([require_tool("nginx"), "-e", "stderr", "-c", str(config)])
    with host.namespace.entered(), socket.create_server(("", PROXIED)):
        hosts.apply(
            '[[service]]\nname = "proxied"\nmode = "replicated"\ncount = 1\n'
            f'[[service.port]]\nname = "http"\nport = 8082\npublish = {PROXIED}\nproxy_protocol = true\ndrain = "0s"\n'
            f'[[service.task]]\nname = "main"\n[service.task.exec]\ncommand = {command}\n'
        )
        wait_for(lambda: f"{host.name} cannot listen on 0.0.0.0:{PROXIED}" in problems(host), "the problem")
        assert metric(host, "listening", port=PROXIED) == 0
        assert ask_once(hosts, host.ip, WEB)
    assert wait_for(lambda: ask_once(hosts, host.ip, PROXIED), "the port") == {"client": CLIENT_IP, "port": PROXIED}
    wait_for(lambda: not problems(host), "the problem to be resolved")
    hosts.ctl("service", "remove", "proxied")
    wait_for(lambda: metric(host, "listening", port=PROXIED) is None, "the port to be closed")
    with pytest.raises(ConnectionRefusedError):
        connect(hosts, host.ip, PROXIED)


def test_a_port_of_the_agent_is_left_out_and_reported(hosts):
    host = hosts.nodes[0]
    clash = backend_service("clash", count=1, port=8083, publish=7421, port_extra='drain = "0s"')
    hosts.apply(clash)
    wait_for(lambda: f"{host.name} does not open port 7421 of clash" in problems(host), "the problem")
    wait_for(lambda: "does not open port 7421" in str(hosts.apply(clash)["warnings"]), "the warning of apply")
    assert "7421" not in (host.data_dir / "logs/balancer.log").read_text()
    hosts.ctl("service", "remove", "clash")
    wait_for(lambda: not problems(host), "the problem to be resolved")


def redis_role(connection: socket.socket) -> str:
    connection.sendall(b"AUTH test\r\nINFO replication\r\n")
    with connection.makefile() as lines:
        return next(line for line in lines if line.startswith("role:")).strip().removeprefix("role:")


def test_the_ports_of_a_promotable_service_follow_a_switchover(hosts):
    host = hosts.nodes[0]
    service = cluster_module.redis_service_file(hosts, "cache")
    [port] = re.findall(r"--port (\d+)", service)
    for name, publish in (("primary", PRIMARY), ("replica", REPLICAS)):
        service += f'[[service.port]]\nname = "{name}"\nport = {port}\npublish = {publish}\nrole = "{name}"\n'
    hosts.apply(service)

    def is_routed() -> bool:
        return [metric(host, "ready_instances", port=port) for port in (PRIMARY, REPLICAS)] == [1, 2]

    def role_behind(port: int) -> str:
        with hosts.client.connect(host.ip, port, TIMEOUT) as connection:
            return redis_role(connection)

    wait_for(is_routed, "a primary and two standbys")
    with hosts.client.connect(host.ip, PRIMARY, TIMEOUT) as established:
        assert (redis_role(established), role_behind(REPLICAS)) == ("master", "slave")
        hosts.ctl("service", "switchover", "cache")
        with contextlib.suppress(ConnectionResetError):
            while established.recv(4096):
                pass
    wait_for(lambda: is_routed() and role_behind(PRIMARY) == "master", "the new primary")
    assert {(role_behind(PRIMARY), role_behind(REPLICAS)) for _ in range(10)} == {("master", "slave")}
    hosts.ctl("service", "remove", "cache")


def test_a_balancer_that_exits_is_restarted(hosts):
    host = hosts.nodes[1]
    [pid] = balancers(host)
    os.kill(pid, signal.SIGKILL)
    wait_for(lambda: balancers(host) not in ([], [pid]) and ask_once(hosts, host.ip, WEB), "a new balancer")


def test_an_agent_restart_and_upgrades_fail_no_request(hosts):
    host = next(host for host in hosts.nodes if host is not hosts.leader())
    [first] = balancers(host)
    established = connect(hosts, host.ip, WEB)
    instance = ask(established)["pid"]
    with Load(f"{host.ip}:{WEB}", "/slow?seconds=0.02", namespace=hosts.client, clients=CLIENTS) as load:
        host.kill_agent()
        load.wait_for_successes()
        host.start()
        wait_until_routed(hosts)
        host.run(binary("muster"), "guard", "--upgrade", "--run-dir", host.socket.parent)
        load.wait_for_successes()
        assert balancers(host) == [first]

        for _ in range(5 if LONG else 1):
            before = set(balancers(host))
            host.kill_agent()
            with hosts.upgraded():
                host.start()
            wait_for(lambda old=before: set(balancers(host)) - old, "a new process")
            wait_for(lambda: metric(host, "retiring_processes") == 1 and len(balancers(host)) == 2, "the hand-over")
            load.wait_for_successes()
        assert ask(established)["pid"] == instance
        established.close()
        wait_for(lambda: not is_running(first), "the first process to exit")
        load.wait_for_successes()
    assert not load.failures, load.summary()
    wait_for(lambda: not problems(host), "no problem")


@pytest.mark.parametrize("round", range(3 if LONG else 1))
def test_after_a_host_crash_only_requests_in_flight_fail(hosts, round):
    hosts.wait_healthy()
    wait_until_routed(hosts)
    [victim] = hosts.running_on("single")
    entry = next(host for host in hosts.nodes if host is not victim)
    idle = [connect(hosts, entry.ip, SINGLE)]
    assert ask(idle[0])["node"] == victim.name
    idle.append(wait_for(lambda: connection_to(hosts, entry, victim), "a connection to the instance"))
    options = {"namespace": hosts.client, "clients": CLIENTS}
    with Load(f"{entry.ip}:{WEB}", **options) as web, Load(f"{entry.ip}:{SINGLE}", **options) as single:
        single.wait_for_successes()
        victim.cut()
        crashed = time.monotonic()
        victim.kill()
        single.wait_for_successes()
        web.wait_for_successes()
        for connection in idle:
            with contextlib.closing(connection), pytest.raises(ConnectionResetError):
                connection.sock.recv(1)
    print(f"replicated: {web.summary()}\nexclusive: {single.summary()}")
    assert all(failure.started < crashed for failure in web.failures), web.summary()
    # On a slow machine the failover may outlast the wait.
    assert all(each.started < crashed or each.ended - each.started >= WAIT for each in single.failures), (
        single.summary()
    )
    assert victim.name not in single.served_by(since=crashed)
    victim.start()
    wait_until_routed(hosts)


def connection_to(hosts: Hosts, entry: Host, target: Host) -> http.client.HTTPConnection | None:
    connection = connect(hosts, entry.ip, WEB)
    return connection if ask(connection)["node"] == target.name else connection.close()


@pytest.mark.long
def test_a_superseded_host_stops_its_balancer():
    with Hosts(nodes=3) as hosts:
        hosts.apply(backend_service("web", mode="everywhere", publish=WEB))
        survivor, old, other = hosts.nodes
        wait_for(lambda: ask_once(hosts, old.ip, WEB), "the balancer")
        for host in hosts.nodes:
            host.kill_agent()
        other.kill()
        survivor.run(binary("muster"), "recover", "--config", survivor.config, "--confirm", hosts.name)
        survivor.start()
        old.start(wait=False)
        wait_for(lambda: not balancers(old), "the balancer of the superseded host to exit")
        wait_for(lambda: ask_once(hosts, survivor.ip, WEB), "the balancer of the recovered cluster")


@pytest.mark.long
def test_a_hung_balancer_is_reported_and_replaced(hosts):
    host = hosts.nodes[0]
    [pid] = balancers(host)
    os.kill(pid, signal.SIGSTOP)
    wait_for(lambda: metric(host, "up") == 0 and problems(host), "the problem")
    wait_for(lambda: not is_running(pid) and ask_once(hosts, host.ip, WEB), "a new balancer")


@pytest.mark.long
def test_a_drained_node_keeps_balancing_until_its_balancer_is_disabled(hosts):
    host = hosts.nodes[2]
    hosts.ctl("drain", host.name)
    assert ask_once(hosts, host.ip, SINGLE)["node"] != host.name
    host.kill_agent()
    host.write_config("[balancer]\nenabled = false")
    host.start()
    wait_for(lambda: not balancers(host), "the balancer to exit")
    assert metric(host, "up") is None


@pytest.mark.long
def test_the_balancers_exit_with_the_last_published_port(hosts):
    for service in ("web", "single"):
        hosts.ctl("service", "remove", service)
    wait_for(lambda: not any(map(balancers, hosts.nodes)), "the balancers to exit")
