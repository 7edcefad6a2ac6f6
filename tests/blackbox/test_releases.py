"""Release commands and the order of services, as `apply` shows them."""

import json
from concurrent.futures import ThreadPoolExecutor

from cluster import Cluster
from support import wait_for

MARK = 'echo "{} $VERSION $MUSTER_NODE" >> "$D/marks"; '
# The lock fails if two runs overlap, and the file `go-VERSION` has the exit status.
MIGRATE = (
    'exec 9> "$D/lock"; flock -n 9 || exit 99; '
    + MARK.format("migrating")
    + 'until [ -s "$D/go-$VERSION" ]; do sleep 0.05; done; echo "schema $VERSION for $TOKEN"; '
    + MARK.format("migrated")
    + 'exit "$(cat "$D/go-$VERSION")"'
)


def service(cluster: Cluster, name: str, version: int, keys: str = "", task: str = "") -> str:
    command = json.dumps(["/bin/sh", "-c", MARK.format(name) + f"echo output of {name}; exec sleep 86400"])
    return (
        f'[[service]]\nname = "{name}"\nmode = "replicated"\nupdate.min_healthy = "0s"\n{keys}\n'
        f'[[service.task]]\nname = "main"\n{task}\n[service.task.exec]\ncommand = {command}\n'
        f'env = {{ D = "{cluster.dir}", VERSION = "{version}", TOKEN = {{ secret = "token" }} }}\n'
    )


def application(cluster: Cluster, version: int) -> str:
    # The database starts for longer than `apply` waits for a service without a node.
    slow = f'health.exec = ["/bin/sh", "-c", "test $(date +%s) -gt $(($(stat -c %Y {cluster.dir}/born) + 5))"]'
    release = f"release = {json.dumps(['/bin/sh', '-c', MIGRATE])}"
    return (
        service(cluster, "celery", version, 'placement.after = ["web"]')
        + service(cluster, "web", version, 'placement.after = ["db"]', release)
        + service(cluster, "db", 0, task=slow)
    )


def test_a_version_starts_only_after_its_release_command(cluster: Cluster):
    def marks(version: int) -> list[tuple[str, str]]:
        lines = [line.split() for line in (cluster.dir / "marks").read_text().splitlines()]
        return [(step, node) for step, number, node in lines if number == str(version)]

    def steps(version: int) -> list[str]:
        return [step for step, _ in marks(version)]

    def apply(version: int, **options):
        text = application(cluster, version)
        return cluster.run("service", "apply", "-f", "-", "--prune", "--yes", input=text, check=False, **options)

    cluster.run("secret", "create", "token", input="shop")
    (cluster.dir / "go-1").write_text("0")
    (cluster.dir / "born").touch()
    done = apply(1)
    assert done.returncode == 0, done.stderr
    assert steps(1) == ["migrating", "migrated", "web", "celery"]

    (cluster.dir / "go-2").write_text("3")
    for _ in range(2):
        done = apply(2)
        assert done.returncode == 1 and "schema 2 for shop" in done.stderr, done.stderr
        assert "| output of" not in done.stderr and "rollout resume web" in done.stderr, done.stderr
    assert steps(2) == ["migrating", "migrated"]
    paused = [it for it in cluster.ctl("check", check=False)["items"] if "release command" in it["reason"]]
    assert {it["service"] for it in paused} == {"web", "celery"}

    cluster.apply(application(cluster, 3), "--detach")
    host = cluster.node(wait_for(lambda: marks(3), "the command to start")[0][1])
    other = next(node for node in cluster.nodes if node is not host)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(apply, 3, node=other)
        host.kill()
        done = waiting.result()
    assert done.returncode == 1 and "was lost" in done.stderr, done.stderr
    assert steps(3) == ["migrating"]

    (cluster.dir / "go-3").write_text("0")
    cluster.run("service", "rollout", "resume", "web", node=other)
    wait_for(lambda: "celery" in steps(3), "the worker to be updated")
    assert steps(3)[:3] == ["migrating", "migrating", "migrated"] and sorted(steps(3)[3:]) == ["celery", "web"]
