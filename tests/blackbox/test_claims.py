"""Addresses without layer 2 on a real cluster: a DNS name on Knot, and a route that BIRD announces."""

import contextlib
import json

import pytest

from backend import backend_service
from clouds import TSIG_KEY, TSIG_SECRET, knot
from cluster import redis_service_file, service_file
from hosts import CLIENT_IP, Hosts
from support import REPOSITORY, require_tool, wait_for

ROUTED_IP = "192.0.2.50"
ROUTER = f"""\
router id {CLIENT_IP};
protocol device {{}}
protocol kernel {{ ipv4 {{ export all; }}; }}
protocol bfd {{ interface "*" {{ interval 300 ms; multiplier 3; }}; }}
template bgp hosts {{
    local {CLIENT_IP} as 65000; passive; bfd on; error wait time 1, 2; ipv4 {{ import all; export none; }};
}}
""" + "".join(f"protocol bgp from hosts {{ neighbor 10.0.0.{number} as 65001; }}\n" for number in (1, 2, 3))


@pytest.fixture(scope="module")
def hosts():
    with Hosts() as started:
        started.run("secret", "create", "tsig", input=TSIG_KEY)
        yield started


@pytest.fixture(scope="module")
def dns(hosts):
    """The tests run in the client's namespace."""
    with hosts.client.entered(), knot(hosts.dir, CLIENT_IP) as started:
        yield started


def claim(name="shop", *, nodes=(1, 2, 3), task="", keys="", key="tsig"):
    addresses = ", ".join(f'n{number} = "10.0.0.{number}"' for number in nodes)
    return (
        f'\n[[service.task]]\nname = "claim"\n{task}\n[service.task.claim]\nprovider = "nsupdate"\n{keys}\n'
        f'env = {{ DNS_SERVER = "{CLIENT_IP}", DNS_NAME = "{name}.example.test", TSIG_KEY = {{ secret = "{key}" }} }}\n'
        f"hosts = {{ {addresses} }}\n"
    )


def problems(hosts, service):
    found = hosts.ctl("status")["cluster"]["problems"]
    return {it["kind"]: it["message"] for it in found if it["service"] == service and "claim" in it["kind"]}


def events(hosts, kind):
    return [event for event in hosts.ctl_lines("events") if event["kind"] == kind]


def test_a_failing_api_is_reported_and_stops_nothing(hosts, dns):
    wrong_key = f"hmac-sha256:unknown:{TSIG_SECRET}"
    hosts.run("secret", "create", "wrong", input=wrong_key)
    later = '[[service.task]]\nname = "later"\nexec = { command = ["/bin/sleep", "86400"] }\n'
    hosts.apply(service_file("denied") + claim("denied", keys='start_wait = "500ms"', key="wrong") + later)
    [node] = hosts.running_on("denied")
    wait_for(lambda: len(problems(hosts, "denied")) == 2, "both problems")
    found = problems(hosts, "denied")
    assert "BADKEY" in found["claim"] and f"not known to point at {node.name}" in found["address_unclaimed"]
    check = hosts.run("check", check=False)
    assert check.returncode != 0 and "BADKEY" in check.stdout and "docs/runbooks/claim.md" in check.stdout
    assert TSIG_SECRET not in check.stdout + hosts.run("service", "logs", "denied").stdout + hosts.logs()
    assert hosts.running_on("denied") == [node] and events(hosts, "InstanceFailed") == []
    hosts.ctl("service", "remove", "denied")
    wait_for(lambda: not problems(hosts, "denied"), "the problems to end")


def test_hosts_report_a_missing_provider_and_a_missing_id(hosts):
    own = '[[service.task]]\nname = "claim"\nclaim = { provider = "/opt/absent-provider" }\n'
    hosts.apply(service_file("own") + own, "--detach")
    hosts.apply(
        service_file("unlisted", extra='placement = { require = ["node != n2"] }') + claim("a", nodes=[1]), "--detach"
    )
    wait_for(lambda: "has no /opt/absent-provider" in hosts.run("service", "explain", "own").stdout, "the reports")
    wait_for(lambda: "can run on n3, but claim.hosts" in json.dumps(hosts.ctl("status")), "the problem")
    assert "can run on n2" not in json.dumps(hosts.ctl("status"))
    for name in ("own", "unlisted"):
        hosts.ctl("service", "remove", name)


def test_a_claim_follows_the_primary(hosts, dns):
    database = redis_service_file(hosts, "db")
    hosts.apply(database + claim("db", task='only = "primary"'))

    def primary():
        [service] = [it for it in hosts.ctl("status")["services"] if it["name"] == "db"]
        return next((host for host in hosts.nodes if host.name == service["replication"]["primary"]), None)

    first = wait_for(primary, "a primary")
    wait_for(lambda: dns.records("db.example.test", "A") == [first.ip], "the first record")
    second = next(host for host in hosts.nodes if host is not first)
    hosts.ctl("service", "switchover", "db", "--to", second.name)
    wait_for(lambda: dns.records("db.example.test", "A") == [second.ip], "the record to follow")
    hosts.ctl("service", "remove", "db")


@contextlib.contextmanager
def bgp(hosts):
    """Runs a router in the client's namespace, and deploy/examples/bird.conf on every host."""
    recipe = (REPOSITORY / "deploy/examples/bird.conf").read_text()
    speakers = [("router", hosts.client, ROUTER)]
    speakers += [(it.name, it.namespace, recipe.replace("HOST = 10.0.0.1;", f"HOST = {it.ip};")) for it in hosts.nodes]
    with contextlib.ExitStack() as stack:
        for name, namespace, text in speakers:
            base = hosts.dir / f"bird-{name}"
            base.write_text(text)
            command = [require_tool("bird"), "-f", "-c", base, "-s", f"{base}.sock"]
            stack.enter_context(namespace.background(command, base.with_suffix(".log")))
        yield


def test_a_dns_name_and_a_bgp_route_fail_over(hosts, dns):
    def is_served_by(host):
        routes = json.loads(hosts.client.run("ip", "-json", "route", "show", ROUTED_IP).stdout)
        assert [route["gateway"] for route in routes] == [host.ip]
        return host.name in hosts.client.run("curl", "-sf", "--noproxy", "*", "-m", "1", f"{ROUTED_IP}:8080").stdout

    address = f'\n[[service.task]]\nname = "address"\nvip = {{ address = "{ROUTED_IP}", announce = false }}\n'
    with bgp(hosts):
        hosts.apply(backend_service("shop", mode="exclusive") + address + claim())
        [old] = hosts.running_on("shop")
        assert dns.owner() == old.number
        wait_for(lambda: is_served_by(old), "the route")
        old.run("ip", "address", "flush", "to", ROUTED_IP)
        wait_for(lambda: is_served_by(old), "the address to be restored")

        # A repair that happens while the agent is down is recorded afterwards, and once.
        old.kill_agent()
        dns.point_at(9)
        wait_for(lambda: dns.owner() == old.number, "the repair")
        old.start()
        [repair] = wait_for(lambda: events(hosts, "ClaimRepaired"), "the event")
        assert (repair["node"], repair["service"]) == (old.name, "shop")

        old.kill()
        [new] = wait_for(lambda: [it for it in hosts.running_on("shop") if it is not old], "the failover")
        assert dns.owner() == new.number
        wait_for(lambda: is_served_by(new), "the new route")
        assert len(events(hosts, "ClaimRepaired")) == 1

        hosts.ctl("service", "stop", "shop")
        wait_for(lambda: not hosts.client.run("ip", "route", "show", ROUTED_IP).stdout, "the withdrawal")
        assert dns.owner() == new.number
