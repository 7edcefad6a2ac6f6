"""Two applications whose host ports Muster assigns: one behind a route, the other behind a published port."""

from collections.abc import Iterator

import pytest

from backend import backend_service
from dig import dig
from hosts import Hosts
from load import Load
from routes import PLAIN, Connection, fetch, require_haproxy, routed_service
from support import wait_for

SHOP = "shop.example.test"
PUBLISHED = 9000
# Replaced by the automatic port in the files of the shared backends.
PLACEHOLDER = 54321
UPDATE = 'update = { min_healthy = "1s" }'


def automatic(file: str) -> str:
    return file.replace(f"port = {PLACEHOLDER}", 'port = "auto"').replace(str(PLACEHOLDER), "${PORT}")


def shop(version: str) -> str:
    """Its only instance can run on no other host than n2."""
    extra = f'{UPDATE}\nplacement = {{ require = ["node == n2"] }}'
    options = {"port": PLACEHOLDER, "certificate": PLAIN, "extra": extra, "check": 'path = "/ready"'}
    return automatic(routed_service("shop", SHOP, version=version, **options))


def wiki(version: str) -> str:
    extra = f'{UPDATE}\nreplace_after = "1s"\nplacement = {{ require = ["node != n1"] }}'
    return automatic(
        backend_service("wiki", count=2, port=PLACEHOLDER, publish=PUBLISHED, version=version, extra=extra)
    )


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    require_haproxy()
    with Hosts(config=lambda node: f'[dns]\nlisten = ["{node.ip}:53"]') as hosts:
        hosts.ctl("cluster", "set", "ingress.require=node == n1")
        hosts.apply(shop("1") + wiki("1"))
        wait_for(lambda: fetch(hosts, hosts.nodes[0].ip, SHOP).json(), "the route")
        yield hosts


def endpoints(hosts, name: str) -> list[tuple[str, int]]:
    [service] = hosts.ctl("service", "endpoints", name)["services"]
    assert service["ports"][0]["automatic"]
    return sorted((each["node"], each["ports"]["http"]) for each in service["endpoints"])


def test_dns_has_the_assigned_ports(hosts):
    found = endpoints(hosts, "shop") + endpoints(hosts, "wiki")
    assert [node for node, _ in found] == ["n2", "n2", "n3"] and len(set(found)) == 3
    assert all(20000 <= port <= 29999 for _, port in found)
    records = dig(hosts.client, hosts.nodes[0].ip, 53, "_http._tcp.wiki.service.muster", "SRV").values
    assert sorted(int(record.split()[2]) for record in records) == sorted(port for _, port in found[1:])


def test_an_update_without_a_spare_host_fails_no_request(hosts):
    ip, slow = hosts.nodes[0].ip, "/slow?seconds=0.3"
    with (
        Load(ip, slow, namespace=hosts.client, rate=12, connect=lambda ip: Connection(ip, SHOP)) as routed,
        Load(f"{ip}:{PUBLISHED}", slow, namespace=hosts.client, rate=12) as published,
    ):
        routed.wait_for_successes(5)
        hosts.apply(shop("2") + wiki("2"), "--timeout", "150s")
        routed.wait_for_successes(5)
    for load in (routed, published):
        assert not load.failures, load.summary()
        assert load.successes[-1].body["version"] == "2"
    assert set(routed.served_by("version")) == {"1", "2"}
    # The ingress would hide a gap by holding the requests.
    events = [event["message"] for event in hosts.ctl_lines("events", "--service", "shop")]
    steps = ("instance shop/1 is running", "instance shop/0 is restarting")
    order = [text for text in events if text.startswith(steps)]
    assert [text.split()[1] for text in order] == ["shop/1", "shop/0"], events
    instances = [each["id"] for service in hosts.ctl("status")["services"] for each in service["instances"]]
    assert instances == ["shop/0", "wiki/0", "wiki/1"]


def test_the_instance_of_a_lost_host_joins_its_sibling(hosts):
    hosts.node("n3").kill()
    wait_for(lambda: [node for node, _ in endpoints(hosts, "wiki")] == ["n2", "n2"], "the replacement")
    with Load(f"{hosts.nodes[0].ip}:{PUBLISHED}", namespace=hosts.client) as load:
        wait_for(lambda: len(load.served_by("pid")) == 2, "both instances")
