"""Records the data that a release stores, with what that release shows about it. See tests/stored/README.md.

tests/blackbox/run exec python record_stored.py COMMIT|all-releases|recovered...
"""

import json
import os
import shutil
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import Cluster, Node, run, service_file
from support import REPOSITORY, wait_for

STORED = REPOSITORY / "tests/stored"
SECRET = "a recorded password"
# The number of entries after which every release writes a snapshot.
SNAPSHOT_ENTRIES = 10_000
# The history is written to its disk twice a second.
HISTORY_FLUSH_SECONDS = 2

NOWHERE = 'placement = { require = ["rack == none"] }'
JOB = service_file("nightly", mode="job", script="true")
ROUTE = '\n[[service.port]]\nname = "http"\nport = 8080\nhost = "shop.example.com"\ncertificate = "none"\n'
DATABASE = """
[[service]]
name = "db"
mode = "promotable"
count = 1

[[service.task]]
name = "server"

[service.task.postgres]
version = 15
data = "{data}"
port = {port}
password = {{ secret = "password" }}
"""


@dataclass(frozen=True)
class Release:
    version: str
    commit: str

    @property
    def programs(self) -> Path:
        """Returns the directory with its `muster` and `musterctl`."""
        return Path(os.environ["MUSTER_RELEASED"]) / self.commit

    def is_at_least(self, minor: int) -> bool:
        """Tells whether it is 0.MINOR.0 or newer."""
        return tuple(map(int, self.version.split("."))) >= (0, minor, 0)

    def has_command(self, *words: str) -> bool:
        """Tells whether its `musterctl` has a subcommand."""
        return run(self.programs / "musterctl", *words, "--help", check=False).returncode == 0


def releases() -> list[Release]:
    """Returns all releases, oldest first."""
    lines = (REPOSITORY / "tests/releases.txt").read_text().splitlines()
    return [Release(*line.split()[:2]) for line in lines if not line.startswith("#")]


class RecordedCluster(Cluster):
    """A cluster of any release."""

    def _enroll(self) -> None:
        """The first release takes the token only as an option."""
        first, *others = self.nodes
        first.run(self.binary("muster"), "init", "--config", first.config, "--name", self.name)
        first.start()
        token = self.run("--quiet", "token", "create", "--uses", str(len(self.nodes)), node=first).stdout.strip()
        for node in others:
            node.run(self.binary("muster"), "join", "--config", node.config, "--token", token, first.address)

    def wait_healthy(self, through: Node | None = None) -> None:
        """Waits until every node votes. The first release shows nothing more."""

        def is_healthy() -> bool:
            quorum = self.ctl("status", node=through)["cluster"]["quorum"]
            return bool(quorum["alive"] == quorum["voters"] == len(self.nodes))

        wait_for(is_healthy, "all nodes to vote")


def version_of(name: str, number: int, extra: str = "") -> str:
    """Returns a service file that differs for each number."""
    return service_file(name, script=f"exec sleep {86400 + number}", extra=extra)


def operate(cluster: Cluster, release: Release) -> None:
    """Runs the operations whose rules have changed between releases, and declares each kind of service."""
    cluster.run("secret", "create", "password", input=SECRET)
    cluster.create_user("reader", "viewer")
    cluster.ctl("node", "label", "n1", "rack=4")

    for number in (1, 2, 3):
        cluster.apply(version_of("api", number))
    for _ in range(2):
        cluster.run("--yes", "service", "rollback", "api", check=False)

    cluster.apply(version_of("again", 1))
    cluster.ctl("service", "remove", "again")
    cluster.apply(version_of("again", 2))
    cluster.ctl("service", "annotate", "again", "owner=shop")

    after = 'placement = { after = ["web"] }'
    cluster.apply(version_of("web", 1) + version_of("worker", 1, after))
    if release.has_command("service", "rollout", "revert"):
        cluster.apply(service_file("web", script="exit 1") + version_of("worker", 2, after), "--detach")
        wait_for(lambda: not cluster.running_on("web"), "the failure of the new version")
        cluster.run("--yes", "service", "rollout", "revert", "web", "--detach", check=False)
        wait_for(lambda: cluster.running_on("web"), "the previous version")

    if release.is_at_least(2):
        data = cluster.dir / "postgres"
        data.mkdir()
        cluster.dir.chmod(0o755)
        shutil.chown(data, "postgres")
        cluster.apply(JOB + DATABASE.format(data=data / "db", port=20000 + os.getpid() % 10000))
        cluster.ctl("job", "run", "nightly", "--wait")
    if release.is_at_least(3):
        cluster.apply(service_file("shop", extra=NOWHERE) + ROUTE, "--detach")


def show(cluster: Cluster, node: Node) -> dict[str, Any]:
    """Returns what the cluster shows, once nothing changes during the queries."""

    def unchanged() -> dict[str, Any] | None:
        status = cluster.ctl("status", node=node)
        shown = {
            "status": status,
            "services": [cluster.ctl("service", "show", each["name"], node=node) for each in status["services"]],
            "secrets": {each["name"]: SECRET for each in cluster.ctl("secret", "list", node=node)["secrets"]},
            "users": cluster.ctl("user", "list", node=node),
            "events": cluster.ctl_lines("events", "--limit", "1000", node=node),
        }
        time.sleep(HISTORY_FLUSH_SECONDS)
        is_unchanged = cluster.ctl("status", node=node)["cluster"]["revision"] == status["cluster"]["revision"]
        return shown if is_unchanged else None

    result: dict[str, Any] = wait_for(unchanged, "a cluster at rest")
    return result


@contextmanager
def archive(path: Path) -> Iterator[Path]:
    """Yields a directory whose content becomes the archive. An existing recording is never replaced."""
    assert not path.exists(), f"{path} is already recorded"
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory)
        path.parent.mkdir(parents=True, exist_ok=True)
        with tarfile.open(path, "w:xz") as tar:
            for entry in sorted(Path(directory).iterdir()):
                tar.add(entry, entry.name)


def keep(content: Path, nodes: list[Node], shown: dict[str, Any]) -> None:
    """Kills the hosts, and copies their data directories without the output of the tasks."""
    (content / "shown.json").write_text(json.dumps(shown, indent=1))
    for node in nodes:
        node.kill()
    for node in nodes:
        shutil.copytree(node.data_dir, content / node.name, ignore=shutil.ignore_patterns("logs"))


def is_updated(cluster: Cluster, name: str) -> bool:
    """Tells whether all instances of a service run its current spec."""
    service = cluster.ctl("service", "show", name)
    return all(
        each["state"] == "running" and each["generation"] >= service["revision"] for each in service["instances"]
    )


def record_log(release: Release, content: Path) -> None:
    """One agent that has no snapshot, with a backup and a kit if the release has them."""
    with RecordedCluster(1, bin_dir=release.programs) as cluster:
        [node] = cluster.nodes
        operate(cluster, release)
        if release.is_at_least(5):
            store = cluster.dir / "store"
            store.mkdir(mode=0o777)
            store.chmod(0o777)
            cluster.run("--yes", "backup", "enable", store, "--kit", content / "kit", "--detach")
            cluster.run("--yes", "backup", "disable")
            wait_for(lambda: is_updated(cluster, "db"), "the restart of the database for these two commands")
        if release.is_at_least(2):
            recipient = cluster.ctl("snapshot", "keygen", content / "backup.key")["recipient"]
            cluster.run("snapshot", "save", content / "backup.age", "--recipient", recipient)
        keep(content, [node], show(cluster, node))


def record_snapshot(release: Release, content: Path) -> None:
    """One agent with a snapshot, and further entries."""
    with RecordedCluster(1, bin_dir=release.programs) as cluster:
        [node] = cluster.nodes
        operate(cluster, release)
        labels = [f"key{number}=value" for number in range(30)]
        # A request that changes nothing is an entry too.
        while cluster.ctl("status")["cluster"]["revision"] <= SNAPSHOT_ENTRIES:
            cluster.run("node", "label", node.name, *labels, node=node)
        wait_for(lambda: list(node.data_dir.glob("raft/snapshot*/*")), "the snapshot")
        cluster.apply(version_of("api", 4))
        keep(content, [node], show(cluster, node))


def record_members(release: Release, content: Path) -> None:
    """Three members after a failover. Only the leader has the last entry, which sets an annotation."""
    with RecordedCluster(3, bin_dir=release.programs) as cluster:
        cluster.apply(version_of("web", 1))
        [old] = cluster.running_on("web")
        old.kill()
        wait_for(lambda: cluster.running_on("web") not in ([], [old]), "the failover")
        old.start()
        cluster.wait_healthy()

        leader = cluster.leader()
        shown = show(cluster, leader)
        for node in cluster.nodes:
            if node is not leader:
                node.freeze()
        cluster.run("--timeout", "300ms", "service", "annotate", "web", "uncommitted=yes", node=leader, check=False)
        assert any(b"uncommitted" in path.read_bytes() for path in leader.data_dir.glob("raft/log/*"))
        keep(content, list(cluster.nodes), shown | {"uncommitted_on": leader.name})


def record_all_releases(content: Path) -> None:
    """One agent that each release has run in turn, with an update under each."""
    first, *later = releases()
    with RecordedCluster(1, bin_dir=first.programs) as cluster:
        [node] = cluster.nodes
        operate(cluster, first)
        for number, release in enumerate(later, 10):
            node.kill()
            cluster.bin_dir = release.programs
            node.start()
            # This also waits until the release has raised the feature level.
            show(cluster, node)
            cluster.apply(version_of("api", number))
        keep(content, [node], show(cluster, node))


def record_recovered(content: Path) -> None:
    """An agent of the first release, which the first release with `muster recover` has recovered."""
    first = releases()[0]
    recovering = next(release for release in releases() if release.is_at_least(2))
    with RecordedCluster(1, bin_dir=first.programs) as cluster:
        [node] = cluster.nodes
        operate(cluster, first)
        node.kill()
        cluster.bin_dir = recovering.programs
        node.run(cluster.binary("muster"), "recover", "--config", node.config, "--confirm", cluster.name)
        node.start()
        cluster.ctl("recover", "finish", node=node)
        cluster.ctl("service", "apply", "-f", "-", input=version_of("api", 10), node=node)
        keep(content, [node], show(cluster, node))


def main(arguments: list[str]) -> None:
    """Records each release or history that is named."""
    histories: dict[str, Callable[[Path], None]] = {"all-releases": record_all_releases, "recovered": record_recovered}
    for argument in arguments:
        if argument in histories:
            with archive(STORED / f"histories/{argument}.tar.xz") as content:
                histories[argument](content)
            continue

        [release] = [each for each in releases() if each.commit == argument]
        for name, record in {"log": record_log, "snapshot": record_snapshot, "members": record_members}.items():
            path = STORED / f"{release.version}-{release.commit}/{name}.tar.xz"
            if not path.exists():
                with archive(path) as content:
                    record(release, content)


if __name__ == "__main__":
    main(sys.argv[1:])
