"""An outage of most agents stops no service, and the operator is told that nothing can fail over."""

from backend import backend_service
from cluster import Cluster, service_file
from hosts import Hosts
from load import Load
from routes import PLAIN, Connection, require_haproxy, routed_service
from support import wait_for

# The task writes at most ten lines a second, so these take longer than the lease of three seconds.
LINES = 40
# At 100 a second, these take longer than a lease and the five seconds for which a load balancer's table is valid.
REQUESTS = 900
SITE = "site.example.test"


def test_an_exclusive_service_outlasts_two_of_three_agents(cluster: Cluster) -> None:
    starts, lines = cluster.dir / "starts", cluster.dir / "lines"
    script = f"echo $MUSTER_NODE >> {starts}; while :; do echo >> {lines}; sleep 0.1; done"
    cluster.apply(service_file("single", script=script))
    [host] = cluster.running_on("single")
    for node in cluster.nodes:
        wait_for(lambda node=node: "\nmuster_voter_process 1" in node.get("/metrics"), "the voter process")

    others = [node for node in cluster.nodes if node is not host]
    for node in others:
        node.kill_agent()
    before = wait_for(lambda: lines.stat().st_size, "the first line")
    wait_for(lambda: lines.stat().st_size > before + LINES, "the service to outlast a lease")

    def reports_the_outage(command: str) -> bool:
        done = cluster.run(command, node=host, check=False)
        text = " ".join(done.stdout.split())
        assert done.returncode != 0 and "nothing can fail over; services keep running" in text, text
        return True

    for command in ("status", "check"):
        wait_for(lambda command=command: reports_the_outage(command), f"'{command}' to report the outage")

    for node in others:
        node.start(wait=False)
    cluster.wait_healthy()
    assert cluster.running_on("single") == [host]
    assert starts.read_text().split() == [host.name]


def test_published_ports_and_routes_outlast_all_agents() -> None:
    require_haproxy()
    with Hosts(nodes=3) as hosts:
        hosts.dir.chmod(0o755)
        hosts.apply(
            backend_service("single", mode="exclusive", port=8081, publish=81)
            + routed_service("site", SITE, mode="exclusive", certificate=PLAIN)
        )
        for node in hosts.nodes:
            wait_for(lambda node=node: "\nmuster_voter_process 1" in node.get("/metrics"), "the voter process")
        ips = [node.ip for node in hosts.nodes]

        def loads() -> tuple[Load, Load]:
            port = Load([f"{ip}:81" for ip in ips], namespace=hosts.client)
            return port, Load(ips, namespace=hosts.client, connect=lambda ip: Connection(ip, SITE))

        for load in loads():
            with load:
                wait_for(lambda load=load: len({each.address for each in load.successes}) == 3, "every host")

        port, route = loads()
        with port, route:
            for node in hosts.nodes:
                node.kill_agent()
            port.wait_for_successes(REQUESTS)
            for node in hosts.nodes:
                node.start(wait=False)
            hosts.wait_healthy()
            route.wait_for_successes()
        for load in (port, route):
            assert not load.failures, load.summary()
        assert len(port.served_by("pid")) == 1
