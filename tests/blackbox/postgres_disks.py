"""PostgreSQL on hosts that each have their own file systems at the same paths."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from cluster import environment, run
from hosts import Host, Hosts
from support import binary, wait_for

BIN = Path("/usr/lib/postgresql/15/bin")
DISKS = ("data", "wal", "fast", "local")
WORK = "pgsql_tmp.muster"
AS_POSTGRES = ("setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups", "env", "--chdir=/")


def make_directory(path: Path) -> Path:
    """Creates a directory that belongs to `postgres`."""
    path.mkdir(parents=True)
    shutil.chown(path, "postgres", "postgres")
    return path


class DiskHost(Host):
    """A host with its own mount namespace. `disks/NAME` is mounted at `mounts/NAME`, unless it is in `unmounted`."""

    cluster: "DiskHosts"

    def __init__(self, cluster: "DiskHosts", number: int) -> None:
        super().__init__(cluster, number)
        self.disks = cluster.memory / self.name
        self.unmounted: set[str] = set()
        # Further shell commands that prepare its mount namespace.
        self.further_mounts: list[str] = []
        for name in DISKS:
            (make_directory(self.disks / name) / "lost+found").mkdir(mode=0o700)

    def start(self, wait: bool = True) -> None:
        if self._is_off:
            self._is_off = False
            self.heal()
        mounts = self.cluster.mounts
        steps = [f"mount --bind {self.disks / name} {mounts / name}" for name in DISKS if name not in self.unmounted]
        if programs := self.cluster.programs:
            steps.append(f"mount --bind -o ro {programs.parent} {BIN.parent}")
        steps += [
            *self.further_mounts,
            f"mount -t tmpfs -o size=4M,uid=postgres none {mounts / 'small'}",
            "mount --make-rshared /",
            'exec "$@"',
        ]
        agent = [binary("muster"), "agent", "--config", str(self.config), "--start-guard", "always"]
        command = self.namespace.command("unshare", "--mount", "--ipc", "sh", "-c", " && ".join(steps), "sh", *agent)
        with self.log.open("ab") as log:
            self._agent = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment(), cwd="/"
            )
        if wait:
            self.wait_ready()

    def inside(self, *command: str | Path, check: bool = True) -> str:
        """Runs a program as root with the host's mounts, and returns its output."""
        enter = ["nsenter", f"--target={self.agent_pid()}", "--mount", "--net", "--ipc"]
        return run(*enter, *command, check=check).stdout.strip()

    def as_postgres(self, *command: str | Path) -> str:
        """The same as `postgres`."""
        return self.inside(*AS_POSTGRES, *command)

    def mount(self, name: str) -> None:
        """Mounts a disk that was left out at the start."""
        self.unmounted.remove(name)
        self.inside("mount", "--bind", self.disks / name, self.cluster.mounts / name)

    def sql(self, *statements: str) -> str:
        """Runs statements on the host's server, and returns their output."""
        target = f"host={self.ip} user=postgres connect_timeout=3"
        options = [word for statement in statements for word in ("-c", statement)]
        return self.run(BIN / "psql", "-XAtqw", "-v", "ON_ERROR_STOP=1", target, *options).stdout.strip()

    def old_directories(self) -> list[str]:
        """Returns the suffixes of the directories with old data."""
        return sorted(path.suffix[1:] for path in (self.disks / "data").glob("db.old-*"))


class DiskHosts(Hosts):
    """Three `DiskHost`s, and the means to observe their service `db`.

    `programs` is the directory `bin` of another installation of PostgreSQL 15, which replaces Debian's on the hosts.
    """

    nodes: Sequence[DiskHost]

    def __init__(self, programs: Path | None = None) -> None:
        super().__init__(0)
        self.programs = programs
        self.memory = Path(tempfile.mkdtemp(prefix="muster-test-", dir="/dev/shm"))
        self._cleanup.callback(shutil.rmtree, self.memory)
        self.mounts = self.dir / "mnt"
        for directory in (self.dir, self.memory):
            os.chmod(directory, 0o755)  # noqa: S103
        # The bare mount points belong to the user too, so only the mount table shows that a disk is missing.
        for name in (*DISKS, "small"):
            make_directory(self.mounts / name)
        self.nodes = [DiskHost(self, number) for number in (1, 2, 3)]

    def node(self, name: str) -> DiskHost:
        return {host.name: host for host in self.nodes}[name]

    def service(self, name: str = "db") -> Any:
        """Returns a service as `status` shows it."""
        return next(each for each in self.ctl("status")["services"] if each["name"] == name)

    def replication(self, service: str = "db") -> Any:
        """Returns the object `replication` of a service."""
        return self.service(service)["replication"]

    def instance(self, host: DiskHost, service: str = "db") -> Any:
        """Returns the instance on a host."""
        found = [each for each in self.replication(service)["instances"] if each["node"] == host.name]
        assert found, f"{service} has no instance on {host.name}"
        return found[0]

    def wait_text(self, host: DiskHost, field: str, text: str, service: str = "db") -> None:
        """Waits until the `problem` or `message` of the instance on a host contains a text."""

        def has_text() -> bool:
            instance = self.instance(host, service)
            assert text in (instance[field] or ""), instance
            return True

        wait_for(has_text, f"'{text}' on {host.name}")

    def settle(self) -> tuple[DiskHost, DiskHost, DiskHost]:
        """Waits until all instances have the primary's rows, and returns the primary's host and the two others."""

        def settled() -> Any:
            service = self.service()
            # A rolling restart includes a switchover, and all instances are in sync between two of its steps.
            rollout = service["rollout_status"]
            assert not (rollout and rollout["state"] == "running" and rollout["outdated"]), rollout
            replication = service["replication"]
            for each in replication["instances"]:
                assert each["state"] in ("primary", "streaming") and each["in_sync"], each
                assert not each["reinit_pending"], each
            assert replication["confirmed_by"] == 1 and replication["primary"], replication
            rows = {host.sql("SELECT count(*), sum(id) FROM ledger") for host in self.nodes}
            assert len(rows) == 1, rows
            return replication["primary"]

        primary = self.node(wait_for(settled, "all instances to be in sync", 90))
        first, second = (host for host in self.nodes if host is not primary)
        return primary, first, second

    def task_log(self) -> str:
        """Returns the log of all instances."""
        return self.run("service", "logs", "db", "--tail", "10000").stdout

    def logs(self) -> str:
        tasks = self.run("--timeout", "5s", "service", "logs", "db", "--tail", "60", check=False).stdout
        return f"{super().logs()}\n\n==> db <==\n{tasks}"
