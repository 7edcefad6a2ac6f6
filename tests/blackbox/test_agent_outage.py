"""An outage of most agents stops no service, and the operator is told that nothing can fail over."""

from cluster import Cluster, service_file
from support import wait_for

# The task writes at most ten lines a second, so these take longer than the lease of three seconds.
LINES = 40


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
