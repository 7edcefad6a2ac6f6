"""Release commands and the order of services, as `apply` shows them."""

import contextlib
import json
import shutil
from concurrent.futures import ThreadPoolExecutor

from cluster import Cluster
from engines import IMAGE, engines, private_mounts
from hosts import Hosts
from support import require_tool, wait_for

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


def release_runs(cluster: Cluster) -> list[str]:
    history = cluster.ctl("job", "history", "muster-release-web")["history"]
    return [entry["run"]["state"] for entry in history if entry["kind"] == "run"]


def test_a_container_runs_its_release_command_once_across_a_change_of_leader_and_within_its_time_limit():
    with contextlib.ExitStack() as stack:
        stack.enter_context(private_mounts())
        hosts = stack.enter_context(Hosts())
        host = hosts.nodes[0]
        (hosts.dir / "engines").mkdir()
        docker = stack.enter_context(engines(host.namespace, hosts.dir / "engines"))["docker"]

        def apply(version: int, limit: str, *options: str):
            text = f"""
                [[service]]
                name = "web"
                mode = "replicated"
                stop_timeout = "1s"
                placement.require = ["node == n1"]
                update = {{ min_healthy = "0s", release_timeout = "{limit}" }}
                [[service.task]]
                name = "main"
                release = ["sh", "-c", "echo migrating $VERSION; until [ -e /tmp/go ]; do sleep 0.1; done"]
                [service.task.container]
                image = "{IMAGE}"
                engine = "docker"
                network = "none"
                command = ["sh", "-c", "echo serving $VERSION; exec sleep 86400"]
                env.VERSION = "{version}"
            """
            return hosts.run("service", "apply", "-f", "-", *options, input=text, check=False)

        def containers() -> list[str]:
            return host.namespace.run(*docker, "ps", "--quiet", "--filter=label=muster.task").stdout.split()

        def output() -> str:
            return hosts.run("service", "logs", "web").stdout

        assert apply(1, "1h", "--detach").returncode == 0
        wait_for(lambda: "migrating 1" in hosts.run("job", "logs", "muster-release-web").stdout, "the command to start")
        leader = hosts.leader()
        leader.kill_agent()
        wait_for(lambda: hosts.leader() is not leader, "another leader")
        leader.start()

        [migration] = containers()
        host.namespace.run(*docker, "exec", migration, "touch", "/tmp/go", check=False)
        wait_for(lambda: "serving 1" in output(), "the first version")
        assert release_runs(hosts) == ["succeeded"]
        serving = containers()

        done = apply(2, "2s")
        assert done.returncode == 1 and "release command" in done.stderr, done.stderr
        assert release_runs(hosts) == ["succeeded", "timed_out"]
        assert containers() == serving and "serving 2" not in output()


def test_a_new_database_and_its_role_exist_before_the_release_command_starts():
    psql = require_tool("/usr/lib/postgresql/15/bin/psql")
    with Hosts(2) as hosts:
        hosts.dir.chmod(0o755)
        (hosts.dir / "pg").mkdir()
        shutil.chown(hosts.dir / "pg", "postgres")
        hosts.run("secret", "create", "password", input="secret")

        def deploy(*databases: str) -> None:
            declared = ", ".join(f'{name}.password = {{ secret = "password" }}' for name in databases)
            address = f"postgresql://{databases[-1]}:secret@127.0.0.1:15432/{databases[-1]}"
            hosts.apply(f"""
                [[service]]
                name = "db"
                mode = "promotable"
                count = 2
                port = [{{ name = "sql", port = 5432, publish = 15432 }}]
                [[service.task]]
                name = "server"
                [service.task.postgres]
                version = 15
                data = "{hosts.dir}/pg/${{MUSTER_NODE}}"
                password = {{ secret = "password" }}
                databases = {{ {declared} }}
                hba = ["host all all 10.0.0.0/24 scram-sha-256"]

                [[service]]
                name = "web"
                mode = "replicated"
                placement.after = ["db"]
                update.min_healthy = "0s"
                [[service.task]]
                name = "main"
                release = ["{psql}", "-X", "{address}", "-c", "CREATE TABLE orders (id int)"]
                exec.command = ["/bin/sleep", "86400"]
            """)

        deploy("shop")
        deploy("shop", "blog")
        assert release_runs(hosts) == ["succeeded", "succeeded"]
