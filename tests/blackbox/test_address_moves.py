"""Planned moves of a virtual IP in front of a route."""

import contextlib

from cluster import redis_service_file
from hosts import VIRTUAL_IP, Hosts
from routes import connect, fetch, require_haproxy, routed_service
from support import wait_for

WEB = "web.example.test"
ADDRESS = f'[[service]]\nname = "address"\n[[service.task]]\nname = "vip"\nvip.address = "{VIRTUAL_IP}"\n'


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
