"""Three PostgreSQL servers under Muster or Patroni, with the same server parameters."""

import json
import os
import shlex
import shutil
import signal
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol

from lab import NETWORK, Failed, Lab, now, run, wait

PG_BIN = "/usr/lib/postgresql/15/bin"
# Small, because up to 15 servers share one machine.
PARAMETERS = {"shared_buffers": "16MB", "wal_keep_size": "128MB", "min_wal_size": "32MB", "max_wal_size": "128MB"}
CLIENT_HBA = f"host all postgres {NETWORK}0/24 trust"
CLEAN_ENVIRONMENT = "env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8"


class Hosts(Lab):
    """A lab with a client address on its bridge, and with hosts that can be frozen."""

    def connect_client(self) -> None:
        # Without an address of its own, a bridge changes its MAC address when a port is replaced.
        run("ip", "-n", self.switch, "link", "set", "br0", "address", "02:00:00:00:00:64")
        run("ip", "-n", self.switch, "addr", "add", f"{NETWORK}100/24", "dev", "br0")

    def cable(self, host: int) -> None:
        """A host keeps its MAC address across a crash, so the ARP caches of the others remain valid."""
        super().cable(host)
        run("ip", "-n", self.namespace(host), "link", "set", "eth0", "address", f"02:00:00:00:00:{host:02x}")

    def freeze(self, host: int, frozen: bool = True) -> int:
        """Stops or continues every process of a host, and returns the time."""
        at = now()
        for pid in descendants(self.power[host].pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP if frozen else signal.SIGCONT)
        return at


def descendants(root: int) -> Iterator[int]:
    """Yields each process before it reads its children, so that a process that the caller stops cannot add any."""
    children: list[str] = []
    with suppress(FileNotFoundError, ProcessLookupError):
        for task in os.listdir(f"/proc/{root}/task"):
            with suppress(FileNotFoundError, ProcessLookupError):
                children += Path(f"/proc/{root}/task/{task}/children").read_text().split()
    for child in map(int, children):
        yield child
        yield from descendants(child)


class Cluster(Protocol):
    """A cluster manager on the hosts of a lab."""

    def create(self) -> None:
        """Boots the hosts for the first time and declares the database."""

    def boot(self, host: int) -> None:
        """Boots a host after a crash."""

    def primary(self) -> int | None:
        """The primary's host, if the manager reports all instances healthy and ready for a failover."""

    def switchover(self, primary: int) -> None:
        """Requests a switchover to a standby of the manager's choice."""


def database_home(lab: Lab, host: int) -> Path:
    """The parent of a host's data directory."""
    home = Path(lab.disk(host), "postgres")
    home.mkdir(exist_ok=True)
    shutil.chown(home, "postgres")
    return home


class Muster:
    """The default timing profile, and `confirmed_by = 1`."""

    def __init__(self, lab: Lab, binaries: Path) -> None:
        self.lab, self.binaries = lab, binaries

    def create(self) -> None:
        for host in self.lab.hosts:
            disk = Path(self.lab.disk(host))
            database_home(self.lab, host)
            (disk / "agent.toml").write_text(
                f'[node]\nname = "h{host}"\nlisten = ["{self.lab.address(host)}:7420"]\n'
                f"data_dir = {json.dumps(str(disk / 'muster'))}\n"
            )
        self.boot(1, "init")
        wait("the first agent", lambda: self.json(1, "status"))
        token = self.control(1, "-q", "token", "create", "--uses", 2).strip()
        for host in self.lab.hosts[1:]:
            self.boot(host, f"join {self.lab.address(1)}:7420 --token {shlex.quote(token)}")
        wait("three voters", lambda: "quorum 3/3" in self.control(1, "status"), every_s=0.5)
        password, service = Path(self.lab.dir, "password"), Path(self.lab.dir, "service.json")
        password.write_text(os.urandom(16).hex())
        service.write_text(json.dumps(self.service()))
        output = self.control(1, "secret", "create", "replication", "--from-file", password)
        output += self.control(1, "service", "apply", "--detach", "-f", service)
        if not self.json(1, "service", "show", "db"):
            raise Failed(f"the service was not created: {output}")

    def service(self) -> dict[str, Any]:
        postgres = {
            "bin": PG_BIN,
            "data": f"{self.lab.dir}/${{MUSTER_NODE}}/postgres/data",
            "password": {"secret": "replication"},
            "hba": [CLIENT_HBA],
            "keep_old_data": 1,
            "parameters": PARAMETERS,
        }
        task = {"name": "server", "postgres": postgres}
        return {"service": [{"name": "db", "mode": "promotable", "count": 3, "confirmed_by": 1, "task": [task]}]}

    def boot(self, host: int, first: str | None = None) -> None:
        muster = f"{CLEAN_ENVIRONMENT} {shlex.quote(str(self.binaries / 'muster'))}"
        config = f"--config {shlex.quote(self.lab.disk(host))}/agent.toml"
        prepare = f"{muster} {first} {config} >/dev/null && " if first else ""
        # The cgroups of a crashed host would remain on the machine, so the guard gets none.
        self.lab.on(host, f"cd /; mount -t tmpfs tmpfs /sys/fs/cgroup\n{prepare}{muster} agent {config} &")

    def control(self, host: int, *arguments: object) -> str:
        program = [*CLEAN_ENVIRONMENT.split(), self.binaries / "musterctl"]
        return self.lab.inside(host, *program, "--endpoint", "unix:/run/muster/api.sock", *arguments)

    def json(self, host: int, *arguments: object) -> dict[str, Any]:
        """The output of a command, or an empty object if it failed."""
        try:
            document: dict[str, Any] = json.loads(self.control(host, "-q", "-o", "json", *arguments))
        except ValueError:
            return {}
        return {} if "error" in document else document

    def primary(self) -> int | None:
        state = self.json(1, "service", "show", "db").get("replication")
        if not state or state["state"] != "serving" or not state["can_fail_over"] or state["confirmed_by"] != 1:
            return None
        if sum(instance["role"] == "standby" and instance["in_sync"] for instance in state["instances"]) != 2:
            return None
        return int(state["primary"][1:]) if "quorum 3/3" in self.control(1, "status") else None

    def switchover(self, primary: int) -> None:
        output = self.control(primary, "--yes", "service", "switchover", "db")
        if "error" in output:
            raise Failed(f"the switchover failed: {output.strip()}")


class Patroni:
    """Synchronous mode with the lowest TTL that Patroni accepts, pg_rewind, no watchdog, and etcd on each host."""

    def __init__(self, lab: Lab, program: Path) -> None:
        self.lab, self.program = lab, program

    def create(self) -> None:
        for host in self.lab.hosts:
            home = database_home(self.lab, host)
            (home / "patroni.yml").write_text(json.dumps(self.configuration(host, home)))
            self.boot(host)

    def configuration(self, host: int, home: Path) -> dict[str, Any]:
        address = self.lab.address(host)
        shared = {
            "ttl": 20,
            "loop_wait": 1,
            "retry_timeout": 3,
            "synchronous_mode": True,
            "postgresql": {"use_pg_rewind": True, "parameters": PARAMETERS},
        }
        return {
            "scope": "db",
            "name": f"h{host}",
            "restapi": {"listen": f"{address}:8008", "connect_address": f"{address}:8008"},
            "etcd3": {"hosts": [f"{self.lab.address(other)}:2379" for other in self.lab.hosts]},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": shared, "initdb": ["data-checksums"]},
            "postgresql": {
                "listen": f"{address}:5432",
                "connect_address": f"{address}:5432",
                "bin_dir": PG_BIN,
                "data_dir": str(home / "data"),
                "pgpass": str(home / "pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "parameters": {"unix_socket_directories": "/dev/shm"},
                "basebackup": {"checkpoint": "fast"},
                "pg_hba": ["local all all trust", CLIENT_HBA, f"host replication replicator {NETWORK}0/24 trust"],
            },
        }

    def boot(self, host: int) -> None:
        url = f"http://{self.lab.address(host)}"
        members = ",".join(f"h{other}=http://{self.lab.address(other)}:2380" for other in self.lab.hosts)
        etcd = (
            f"{shlex.quote(shutil.which('etcd') or 'etcd')} --name h{host} --data-dir ../etcd"
            f" --initial-cluster {members} --listen-client-urls {url}:2379 --advertise-client-urls {url}:2379"
            f" --listen-peer-urls {url}:2380 --initial-advertise-peer-urls {url}:2380"
        )
        # Process IDs repeat in a new PID namespace, so the old PID file could name a running process.
        self.lab.on(
            host,
            f"cd {shlex.quote(str(database_home(self.lab, host)))}; rm -f data/postmaster.pid\n"
            f"{CLEAN_ENVIRONMENT} {etcd} 2>>../etcd.log &\n"
            f"setpriv --reuid postgres --regid postgres --init-groups {CLEAN_ENVIRONMENT}"
            f" {shlex.quote(str(self.program))} patroni.yml &",
        )

    def request(self, host: int, path: str, body: dict[str, str] | None = None) -> bytes:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        data, timeout_s = (json.dumps(body).encode(), 60) if body else (None, 3)
        with opener.open(f"http://{self.lab.address(host)}:8008/{path}", data, timeout_s) as response:
            return bytes(response.read())

    def primary(self) -> int | None:
        try:
            members = json.loads(self.request(1, "cluster"))["members"]
        except (OSError, ValueError, KeyError):
            return None
        roles = {m["role"]: int(m["name"][1:]) for m in members if m.get("state") in ("running", "streaming")}
        return roles["leader"] if set(roles) == {"leader", "sync_standby", "replica"} else None

    def switchover(self, primary: int) -> None:
        try:
            self.request(primary, "switchover", {"leader": f"h{primary}"})
        except OSError as error:
            raise Failed(f"the switchover failed: {error}") from error
