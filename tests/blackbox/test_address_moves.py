"""Planned moves of a virtual IP in front of a route."""

import contextlib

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
