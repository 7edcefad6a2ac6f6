"""`--dry-run` and `--if-revision` of the operations on services and nodes."""

import pytest

from cluster import service_file
from support import wait_for


@pytest.fixture(scope="module")
def services(cluster):
    cluster.apply(service_file("db") + service_file("web", mode="replicated", extra="count = 2"))
    return cluster


def placements(cluster):
    status = cluster.ctl("status")
    instances = [(i["id"], i["node"], i["generation"]) for s in status["services"] for i in s["instances"]]
    return instances, [(node["name"], node["cordoned"], node["maintenance"]) for node in status["nodes"]]


@pytest.mark.parametrize(
    ("command", "actions"),
    [
        ("service scale web 3", ["start"]),
        ("service restart web", ["restart", "restart"]),
        ("service stop web db", ["stop"] * 3),
        ("service remove db", ["stop"]),
        ("failover db", ["move"]),
        ("node cordon n1", []),
        ("node maintenance on n2", []),
    ],
)
def test_a_dry_run_prints_the_plan_and_changes_nothing(services, command, actions):
    before, records = placements(services), len(services.ctl_lines("audit"))
    for node in services.nodes:
        plan = services.ctl(*command.split(), "--dry-run", node=node)
        assert ([item["action"] for item in plan["items"]], plan["changes"]) == (actions, True)
    assert placements(services) == before
    assert len(services.ctl_lines("audit")) == records


def test_a_dry_run_reports_no_change_and_refusals(services):
    assert not services.ctl("service", "scale", "web", "2", "--dry-run")["changes"]
    refused = services.run("service", "scale", "db", "2", "--dry-run", check=False)
    assert (refused.returncode, "MU1023" in refused.stderr) == (107, True)


@pytest.mark.parametrize(
    ("first", "second"),
    [("service scale web 3", "service scale web 2"), ("failover db", "failover db"), ("node cordon n3", "drain n3")],
)
def test_only_the_first_operation_with_a_revision_succeeds(services, first, second):
    revision = str(services.ctl("status")["cluster"]["revision"])
    services.run(*first.split(), "--if-revision", revision)
    before = placements(services)
    for node in services.nodes:
        refused = services.run(*second.split(), "--if-revision", revision, check=False, node=node)
        assert refused.returncode == 107
        assert f"has changed since revision {revision}" in refused.stderr
    assert placements(services) == before


def test_a_refused_dry_run_is_marked_in_the_audit_trail(services):
    services.run("service", "scale", "db", "7", "--dry-run", check=False)
    wait_for(lambda: "db 7 dry-run" in [record["target"] for record in services.ctl_lines("audit")], "the record")
