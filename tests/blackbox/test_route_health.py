"""The reactions to what the visitors of a route get, and the cases in which there must be none."""

import contextlib
import time
from collections.abc import Iterator

import pytest

from hosts import Hosts
from load import Load
from routes import PLAIN, Connection, fetch, require_haproxy, routed_service
from support import wait_for

WEB = "web.example.test"
ERROR = "/page?status=500"


def service(hosts, version: str, check: str = "") -> str:
    """The visitors connect to n1, and the instances run on n2 and n3."""
    extra = 'placement = { require = ["node != n1"] }\nupdate = { min_healthy = "2s" }'
    options = {"journal": hosts.dir / "journal", "extra": extra, "check": f'path = "/ready"\n{check}'}
    return routed_service("web", WEB, certificate=PLAIN, count=2, version=version, **options)


@pytest.fixture(scope="module")
def hosts():
    require_haproxy()
    with Hosts(nodes=3) as hosts:
        hosts.ctl("cluster", "set", "ingress.require=node == n1")
        hosts.apply(service(hosts, "1"))
        wait_for(lambda: fetch(hosts, hosts.nodes[0].ip, WEB).json(), "the route")
        yield hosts


def visitors(hosts, path: str = "/page", rate: float = 30) -> Load:
    return Load(hosts.nodes[0].ip, path, namespace=hosts.client, rate=rate, connect=lambda ip: Connection(ip, WEB))


@contextlib.contextmanager
def fault(hosts, url: str, *nodes_or_versions: str) -> Iterator[None]:
    with contextlib.ExitStack() as repairs:
        for name in nodes_or_versions:
            (path := hosts.dir / f"journal.{name}").write_text(url)
            repairs.callback(path.unlink)
        yield


def problems(hosts, kind: str) -> list[str]:
    health = hosts.ctl("check", check=False, node=hosts.nodes[2])["health"]
    return [each["message"] for each in health if each["kind"] == kind]


def instances(hosts, field: str) -> list:
    [web] = hosts.ctl("status")["services"]
    return sorted(instance[field] for instance in web["instances"])


def balancer_log(hosts) -> str:
    return (hosts.nodes[0].data_dir / "logs/balancer.log").read_text()


def test_one_client_with_a_broken_url_removes_no_instance_and_stops_no_update(hosts):
    with visitors(hosts, rate=10) as good, visitors(hosts, "/broken?status=500") as bad:
        good.wait_for_successes()
        hosts.apply(service(hosts, "2"))
        good.wait_for_successes()
    assert len(bad.failures) > len(good.successes) and not good.failures, good.summary()
    assert "set aside" not in balancer_log(hosts)


def test_a_route_whose_requests_mostly_fail_is_reported_and_keeps_its_instances(hosts):
    with visitors(hosts) as load:
        wait_for(lambda: not problems(hosts, "route_failing"), "a working route")
        with fault(hosts, ERROR, "n2", "n3"):
            [problem] = wait_for(lambda: problems(hosts, "route_failing"), "the problem")
            assert WEB in problem
            [route] = hosts.ctl("route", "list")["routes"]
        load.wait_for_successes()
        wait_for(lambda: not problems(hosts, "route_failing"), "the problem to end")
    traffic = route["traffic"]
    assert traffic["requests_per_second"] > 0 and traffic["response_time_ms"] > 0 and 0 < traffic["error_ratio"] < 1
    assert "set aside" not in balancer_log(hosts)


def test_instances_that_all_fail_their_checks_keep_their_visitors_and_are_not_restarted(hosts):
    with visitors(hosts) as load, fault(hosts, "/ready?status=503", "n2"):
        wait_for(lambda: instances(hosts, "state") == ["running", "unhealthy"], "one unhealthy instance")
        with fault(hosts, "/ready?status=503", "n3"):
            wait_for(lambda: instances(hosts, "state") == ["unhealthy"] * 2, "two unhealthy instances")
            since = time.monotonic()
            wait_for(lambda: len(load.served_by(since=since)) == 2, "responses of both")
    wait_for(lambda: instances(hosts, "state") == ["running"] * 2, "the checks to pass")
    assert not load.failures, load.summary()
    assert instances(hosts, "restarts") == [0, 0]


def test_a_release_that_fails_requests_replaces_only_one_instance(hosts):
    # New instances, because the earlier errors make the comparison less sensitive.
    hosts.apply(service(hosts, "3"))
    with visitors(hosts) as load, fault(hosts, ERROR, "bad"):
        load.wait_for_successes()
        done = hosts.run("service", "apply", "-f", "-", input=service(hosts, "bad"), check=False)
        assert done.returncode == 1 and "more requests than the previous version" in done.stderr, done
        [problem] = wait_for(lambda: problems(hosts, "instance_set_aside"), "the problem")
        assert "fails requests" in problem
        since = time.monotonic()
        load.wait_for_successes()
        assert list(load.served_by("version", since)) == ["3"]
        hosts.ctl("service", "rollout", "revert", "web")
        wait_for(lambda: len(load.served_by(since=since)) == 2, "both instances")


def test_a_failing_instance_is_set_aside_until_it_works(hosts):
    with visitors(hosts, rate=100) as load:
        load.wait_for_successes()
        with fault(hosts, ERROR, "n2"):
            [problem] = wait_for(lambda: problems(hosts, "instance_set_aside"), "the problem")
            assert "on n2" in problem
            wait_for(lambda: not any(each.reason for each in load.results[-50:]), "only successes")
        since = time.monotonic()
        wait_for(lambda: load.served_by(since=since)["n2"] > 10, "the instance to return")
        wait_for(lambda: not problems(hosts, "instance_set_aside"), "the problem to end")
    assert instances(hosts, "restarts") == [0, 0]


def test_a_broken_link_is_named_and_avoided(hosts):
    first, second, _ = hosts.nodes
    assert not problems(hosts, "link_broken")
    with visitors(hosts) as load:
        first.run("nft", "add table inet t; add chain inet t i { type filter hook input priority 0; }")
        first.run("nft", f"add rule inet t i ip saddr {second.ip} drop")
        found = wait_for(lambda: problems(hosts, "link_broken"), "the problem")
        assert all("n1" in each and "n2" in each and "n3" not in each for each in found), found
        since = time.monotonic()
        load.wait_for_successes()
        assert not [each for each in load.failures if each.started > since], load.summary()
        first.run("nft", "delete table inet t")
        wait_for(lambda: not problems(hosts, "link_broken"), "the problem to end")


def test_a_busy_instance_stays_ready_and_a_hung_one_does_not(hosts):
    hosts.apply(service(hosts, "4").replace('timeout = "5s"', 'timeout = "1s"'))
    cursor = hosts.ctl_lines("events", "--limit", "1")[-1]["cursor"]
    (journal := hosts.dir / "journal").touch()
    with fault(hosts, "/ready?seconds=1.5&id=late", "n2"):
        wait_for(lambda: journal.read_text().count("late") > 6, "twice the number of failures that is allowed")
        assert not [each for each in hosts.ctl_lines("events", "--after", cursor) if each["kind"] == "InstanceChanged"]
    with fault(hosts, "/ready?seconds=60", "n2"):
        wait_for(lambda: instances(hosts, "state") == ["running", "unhealthy"], "one unhealthy instance")
