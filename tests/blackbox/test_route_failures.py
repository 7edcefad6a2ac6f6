"""Routed requests during updates, drains, upgrades and crashes. The clients keep their connections and never retry."""

import contextlib
import re
from collections import Counter
from collections.abc import Iterator

import pytest

from hosts import Hosts
from load import Load
from routes import (
    HEALTH_PATH,
    Authority,
    Connection,
    direct_responses,
    fetch,
    haproxies,
    require_haproxy,
    routed_service,
    secret,
)
from support import LONG, arguments_of, binary, require_tool, wait_for

CA = Authority()
TLS = CA.context()
WEB, SINGLE = "web.example.test", "single.example.test"
# The clients connect to n1, which runs no instance.
ELSEWHERE = 'placement = { require = ["node != n1"] }\nupdate = { min_healthy = "200ms" }'


def service(hosts, name, host, port, **options) -> str:
    journal = hosts.dir / "journal"
    return routed_service(name, host, port=port, certificate=secret("tls"), journal=journal, extra=ELSEWHERE, **options)


@pytest.fixture(scope="module")
def hosts():
    require_haproxy()
    with Hosts(nodes=3) as hosts:
        hosts.ctl("cluster", "set", "ingress.require=node == n1")
        hosts.ctl("secret", "create", "tls", input=CA.issue("*.example.test"))
        single = service(hosts, "single", SINGLE, 8081, mode="exclusive")
        hosts.apply(service(hosts, "web", WEB, 8080, mode="everywhere") + single)
        wait_for(lambda: fetch(hosts, hosts.nodes[0].ip, SINGLE, tls=TLS).json(), "the routes")
        yield hosts


def arrivals(hosts) -> Counter[str]:
    return Counter((hosts.dir / "journal").read_text().splitlines())


def is_direct(hosts, name: str) -> bool:
    return bool(direct_responses(hosts, hosts.nodes[0].ip, name, tls=TLS))


def has_drain_timed_out(hosts) -> bool:
    return any("draining timed out" in node.log.read_text() for node in hosts.nodes)


@contextlib.contextmanager
def traffic(hosts, *names: str, may_lose_posts: bool = False) -> Iterator[list[Load]]:
    """Sends GET and POST requests to each host. Checks that none fails, and that no POST arrives twice."""
    wait_for(lambda: all(is_direct(hosts, name) for name in names), "the direct path")
    (hosts.dir / "journal").write_text("")
    options = {"namespace": hosts.client, "clients": 2, "rate": 40, "keep_alive": True}
    with contextlib.ExitStack() as stack:
        loads = {
            (name, method): stack.enter_context(
                Load(
                    hosts.nodes[0].ip,
                    f"/?seconds=0.04&id={name}-{{n}}",
                    method=method,
                    connect=lambda ip, name=name: Connection(ip, name, TLS),
                    **options,
                )
            )
            for name in names
            for method in ("GET", "POST")
        }
        for load in loads.values():
            load.wait_for_successes(4)
        yield list(loads.values())
        for load in loads.values():
            load.wait_for_successes(4)
    for (name, method), load in loads.items():
        print(f"{method} {name}: {load.summary()}")
        # Each client has at most one request in flight.
        allowed = options["clients"] if may_lose_posts and method == "POST" else 0
        assert len(load.failures) <= allowed, f"{method} {name}: {load.summary()}"
        assert {failure.reason for failure in load.failures} <= {"HTTP 502"}, load.summary()
    posts = {line: count for line, count in arrivals(hosts).items() if line.startswith("POST")}
    assert set(posts.values()) == {1}


def test_only_idempotent_requests_without_a_response_are_retried(hosts):
    def send(method: str, query: str) -> tuple[int, int]:
        body = b"x" * 1000 if method in ("PUT", "POST", "PATCH") else None
        # A GET is direct only at a high rate.
        assert method not in ("GET", "HEAD") or is_direct(hosts, WEB)
        response = fetch(hosts, hosts.nodes[0].ip, WEB, f"/?{query}=503&id={query}", tls=TLS, method=method, body=body)
        return response.status, arrivals(hosts)[f"{method} {query}"]

    wait_for(lambda: is_direct(hosts, WEB), "the direct path")
    for method in ("GET", "HEAD", "OPTIONS", "PUT", "DELETE"):
        assert (send(method, "drop"), send(method, "status")) == ((502, 2), (503, 1)), method
    for method in ("POST", "PATCH"):
        assert (send(method, "drop"), send(method, "status")) == ((502, 1), (503, 1)), method


@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
@pytest.mark.parametrize("drop", ["all", "head"])
def test_a_client_is_not_invited_to_send_a_post_again(hosts, version, drop):
    """curl repeats any request after its reused connection was closed, or its stream was refused."""
    authority = hosts.dir / "ca.pem"
    authority.write_text(CA.pem)
    options = [version, "--noproxy", "*", "--cacert", authority, "--resolve", f"{WEB}:443:{hosts.nodes[0].ip}"]
    urls = [f"https://{WEB}/", f"https://{WEB}/?drop={drop}&id={drop}{version}"]
    output = hosts.client.run(require_tool("curl"), "-sS", *options, "-d", "x", "-w", "%{http_code}", *urls).stdout
    assert (output[-3:], arrivals(hosts)[f"POST {drop}{version}"]) == ("502", 1)


def test_a_rolling_update_fails_no_request(hosts):
    with traffic(hosts, WEB) as loads:
        before = haproxies(hosts.nodes[0])
        hosts.apply(service(hosts, "web", WEB, 8080, mode="everywhere", version="2"))
        assert haproxies(hosts.nodes[0]) == before
    assert all(load.results[-1].body["version"] == "2" for load in loads)
    assert not has_drain_timed_out(hosts)


def test_a_drain_fails_no_request(hosts):
    [node] = hosts.running_on("single")
    with traffic(hosts, WEB, SINGLE):
        hosts.ctl("drain", node.name)
    hosts.ctl("undrain", node.name)
    assert not has_drain_timed_out(hosts)


def test_a_route_moves_to_another_service_without_a_failed_request(hosts):
    name = "moving.example.test"
    blue, green = (
        service(hosts, color, name, port, port_extra='drain = "0s"')
        for color, port in (("blue", 8082), ("green", 8083))
    )

    def without_route(text: str) -> str:
        return re.sub(r"(?m)^(host|path|certificate) = .*\n", "", text)

    hosts.apply(blue + without_route(green))
    with traffic(hosts, name) as loads:
        hosts.apply(without_route(blue) + green)
        wait_for(lambda: all(load.results[-1].body.get("service") == "green" for load in loads), "the other service")


def test_a_restart_and_an_upgrade_of_the_agent_fail_no_request(hosts):
    host = hosts.nodes[0]

    def balancers() -> list[int]:
        return [pid for pid in host.namespace.pids() if arguments_of(pid)[1:2] == ["balance"]]

    def is_found() -> bool:
        return "muster_ingress_up 1" in host.get("/metrics")

    before = wait_for(lambda: len(found := haproxies(host)) == 1 and found, "one HAProxy")
    [balancer] = balancers()
    with traffic(hosts, WEB) as loads:
        host.kill_agent()
        wait_for(lambda: not is_direct(hosts, WEB), "the direct path to be withdrawn")
        loads[0].wait_for_successes(4)
        assert fetch(hosts, host.ip, host.ip, HEALTH_PATH).status == 200
        host.start()
        wait_for(is_found, "the agent to find the ingress")
        host.run(binary("muster"), "guard", "--upgrade", "--run-dir", host.socket.parent)
        host.kill_agent()
        with hosts.upgraded():
            host.start()
        wait_for(lambda: balancer not in balancers() and is_found(), "the hand-over of the load balancer")
    assert haproxies(host) == before
    wait_for(lambda: is_direct(hosts, WEB), "the direct path")


@pytest.mark.parametrize("round", range(3 if LONG else 1))
def test_a_crash_of_an_instances_host_fails_no_get(hosts, round):
    hosts.wait_healthy()
    wait_for(lambda: len(hosts.running_on("web")) == 2, "both instances")
    [victim] = hosts.running_on("single")
    with traffic(hosts, WEB, SINGLE, may_lose_posts=True) as loads:
        victim.kill()
    assert victim.name not in {load.successes[-1].body["node"] for load in loads}
    if LONG:
        victim.start()


def test_the_health_url_fails_on_a_host_that_reaches_no_instance(hosts):
    host = hosts.nodes[0]

    def status() -> int:
        with host.namespace.entered(), contextlib.closing(Connection(host.ip, host.ip)) as connection:
            connection.request("GET", HEALTH_PATH)
            return connection.getresponse().status

    wait_for(lambda: status() == 200, "a healthy host")
    host.cut()
    wait_for(lambda: status() == 503, "the health check to fail")
    host.heal()
