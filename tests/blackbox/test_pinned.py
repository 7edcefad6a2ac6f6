"""Pinned instances and their member lists, on one cluster of four hosts."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from cluster import service_file
from dig import dig
from hosts import Hosts
from support import wait_for

DNS_PORT = 8600
PEERS = """
[[service.task.files]]
path = "peers"
members = ["db"]
on_change = "none"
content = '{% for m in members["db"] %}{{ m.index }}@{{ m.host }} {% endfor %}'
"""


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    with Hosts(4, config=f'[dns]\nlisten = "0.0.0.0:{DNS_PORT}"') as started:
        yield started


def database(hosts: Hosts) -> str:
    """Each start appends the index, the node and the member list to a log."""
    script = f'echo "$MUSTER_INSTANCE $MUSTER_NODE $(cat $MUSTER_FILES/peers)" >> {hosts.dir}/starts; exec sleep 86400'
    keys = 'count = 3\npinned = true\nupdate = { min_healthy = "0s" }'
    return service_file("db", mode="replicated", script=script, extra=keys) + PEERS


def status(hosts: Hosts) -> Any:
    return next(service for service in hosts.ctl("status")["services"] if service["name"] == "db")


def starts(hosts: Hosts) -> list[str]:
    log = hosts.dir / "starts"
    return [line.strip() for line in log.read_text().splitlines()] if log.exists() else []


def resolve(hosts: Hosts, index: int) -> list[str]:
    host = hosts.node("n1")
    return dig(hosts.client, host.ip, DNS_PORT, f"{index}.db.instance.muster").values


def test_members_stay_on_their_nodes_until_they_are_moved(hosts):
    hosts.ctl("cordon", "n1", "n4")
    hosts.apply(database(hosts), "--detach")
    wait_for(lambda: "2 of 3 instances of db are placed" in (status(hosts)["reason"] or ""), "the wait for members")
    assert starts(hosts) == []
    first = hosts.node(status(hosts)["pinned_nodes"]["db/0"])
    wait_for(lambda: resolve(hosts, 0) == [first.ip], "the name of an instance that has not started")

    hosts.ctl("uncordon", "n4")
    wait_for(lambda: len(starts(hosts)) == 3 and status(hosts)["healthy"] == 3, "all instances")
    hosts.ctl("uncordon", "n1")
    pins = status(hosts)["pinned_nodes"]
    nodes = [hosts.node(pins[f"db/{index}"]) for index in range(3)]
    peers = " ".join(f"{index}@{node.ip}" for index, node in enumerate(nodes))
    expected = {f"{index} {node.name} {peers}" for index, node in enumerate(nodes)}

    hosts.ctl("service", "restart", "db")
    # An instance counts as running before its shell has written to the log.
    wait_for(lambda: len(starts(hosts)) == 6, "the restarted instances")
    hosts.ctl("drain", nodes[1].name)
    assert f"its data is on {nodes[1].name}" in status(hosts)["reason"]
    assert resolve(hosts, 1) == [nodes[1].ip]
    hosts.ctl("undrain", nodes[1].name)
    wait_for(lambda: len(starts(hosts)) == 7 and status(hosts)["healthy"] == 3, "the drained instance")
    assert set(starts(hosts)) == expected

    lost = nodes[2]
    assert "it is pinned and is not replaced" in json.dumps(hosts.ctl("simulate", "--lose", lost.name))
    lost.kill()
    wait_for(lambda: f"db/2 is pinned to {lost.name}, which is lost" in (status(hosts)["reason"] or ""), "the loss")
    check = hosts.run("check", check=False)
    assert check.returncode != 0 and "musterctl move db/2" in check.stdout

    unconfirmed = hosts.run("move", "db/2", "--to", "n1", check=False)
    assert unconfirmed.returncode != 0 and "without its data" in unconfirmed.stderr
    assert status(hosts)["pinned_nodes"] == pins
    hosts.ctl("move", "db/2", "--to", "n1")
    target = hosts.node("n1")
    wait_for(lambda: starts(hosts)[7:] == [f"2 n1 {peers.replace(lost.ip, target.ip)}"], "the moved instance")
    wait_for(lambda: resolve(hosts, 2) == [target.ip], "the name of the moved instance")
    # A repeated move asks nothing and changes nothing.
    hosts.run("move", "db/2", "--to", "n1")
