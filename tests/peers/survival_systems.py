"""The systems of survival.py: PostgreSQL under Muster or Patroni, and a plain process under Muster or Pacemaker."""

import itertools
import json
import os
import shlex
import shutil
import socket
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

import psycopg2

import pacemaker
import pg_database
from lab import HERE, NETWORK, Failed, now, wait
from pg_client import CLIENT_PAUSES, Load, connect, enter_network
from pg_clusters import Muster, Patroni
from pg_hosts import Hosts
from pg_judge import Write
from pg_rounds import RECOVERY_S, TIMELINE, count_lost, wait_until_healthy

VIP, PORT = f"{NETWORK}50", 8000
# The client of the plain process abandons a connection after this time without a response.
TIMEOUT_S = 2.0
IDENTITY = f"select pg_read_file('/proc/sys/kernel/hostname'), pg_postmaster_start_time()::text, ({TIMELINE})"


@dataclass(frozen=True)
class Identity:
    """The process that served a request."""

    host: int
    run: str
    timeline: str | None = None


class System(ABC):
    """A running cluster with one service."""

    # The ways to connect from the application's host, by their names in the report.
    targets: dict[str, str]

    def __init__(self, lab: Hosts) -> None:
        self.lab, self.numbers = lab, itertools.count()

    @abstractmethod
    def boot(self, host: int) -> None:
        """Boots a host after a crash."""

    @abstractmethod
    def is_agent(self, command: list[str]) -> bool:
        """Whether a command line is that of Muster's agent, or of its nearest equivalent."""

    @abstractmethod
    def start_agent(self, host: int) -> None:
        """Starts those processes again."""

    @abstractmethod
    def wait_until_healthy(self) -> None:
        """Returns when all hosts are members and the service could fail over."""

    @abstractmethod
    def probe(self, target: str) -> Identity | None:
        """Makes one request on a new connection. Returns None if it failed."""

    @abstractmethod
    def load(self) -> Load:
        """Starts one client for each target."""

    def fill_disks(self, seconds: int) -> None:
        """Leaves no space in any agent's data directory for a time."""
        raise Failed("only Muster's disks can be filled")

    def lost(self, load: Load) -> int:
        """The number of acknowledged rows that are missing."""
        return 0


def fill_disks(muster: Muster, seconds: int) -> None:
    """Keeps the disks full while the state is changed once a second, so that every agent has to write."""
    fillers = {host: f"{muster.data_directory(host)}/filler" for host in muster.lab.power}
    secret = Path(muster.lab.dir, "secret")
    secret.write_text(os.urandom(6000).hex())
    muster.control(1, "secret", "create", "filler", "--from-file", secret)
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        # Agents release their reserved space when the disk is full.
        for host, filler in fillers.items():
            muster.lab.shell(host, f"cat /dev/zero >> {filler} 2>/dev/null || true")
        secret.write_text(os.urandom(6000).hex())
        muster.control(1, "--timeout", "1s", "secret", "set", "filler", "--from-file", secret)
        time.sleep(1)
    for host, filler in fillers.items():
        muster.lab.shell(host, f"rm {filler}")
        # An agent exits when it cannot write its log. On a real host, systemd starts it again.
        if not muster.lab.shell(host, "pgrep -f '^[^ ]*muster agent' || true").strip():
            muster.boot(host)


class Database(System):
    def create(self, cluster: Muster | Patroni, template: Path, clients: tuple[str, ...]) -> None:
        self.cluster = cluster
        cluster.create(template)
        self.wait_until_healthy()
        targets = cluster.connection_strings()
        self.targets = {name: targets[name] for name in clients}

    def boot(self, host: int) -> None:
        self.cluster.boot(host)

    def wait_until_healthy(self) -> None:
        wait_until_healthy(self.cluster.primary, RECOVERY_S)

    def probe(self, target: str) -> Identity | None:
        with (
            suppress(psycopg2.Error),
            closing(connect(f"connect_timeout=2 {target}")) as session,
            session.cursor() as cursor,
        ):
            cursor.execute("insert into confirmed values (%s)", (next(self.numbers),))
            cursor.execute(IDENTITY)
            name, started, timeline = cursor.fetchall()[0]
            return Identity(int(name[1:]), started, timeline)
        return None

    def load(self) -> Load:
        return Load(self.lab, self.targets, self.numbers, locally=False)

    def lost(self, load: Load) -> int:
        return count_lost(self.lab, {write.row for write in load.confirmed()})


class MusterDatabase(Database):
    def __init__(self, muster: Muster, template: Path) -> None:
        super().__init__(muster.lab)
        self.muster = muster
        self.create(muster, template, ("port", "vip"))

    def fill_disks(self, seconds: int) -> None:
        fill_disks(self.muster, seconds)

    def is_agent(self, command: list[str]) -> bool:
        return command[1:2] == ["agent"]

    def start_agent(self, host: int) -> None:
        self.boot(host)


class PatroniDatabase(Database):
    """etcd and HAProxy keep running while the agents are down."""

    def __init__(self, lab: Hosts, program: Path, template: Path) -> None:
        super().__init__(lab)
        self.patroni = Patroni(lab, program, {})
        self.create(self.patroni, template, ("haproxy", "hosts"))

    def is_agent(self, command: list[str]) -> bool:
        return "patroni.yml" in command

    def start_agent(self, host: int) -> None:
        if host in self.lab.hosts:
            home = shlex.quote(str(pg_database.home(self.lab, host)))
            self.lab.shell(host, f"cd {home}; {self.patroni.daemon()} patroni.yml &")


def responses(address: str) -> Iterator[Identity]:
    """Makes one request for each item, on one connection, until an error occurs."""
    with suppress(OSError), socket.create_connection((address, PORT), TIMEOUT_S) as peer, peer.makefile() as lines:
        while peer.send(b"\n") and (line := lines.readline()):
            name, run = line.split()
            yield Identity(int(name[1:]), run)


class Requests(Load):
    """The client of the plain process."""

    def keep_writing(self, namespace: str, target: str, log: list[Write]) -> None:
        enter_network(namespace)
        pause_s, retry_s = CLIENT_PAUSES
        while not self.stopped.wait(retry_s):
            begin = now()
            for identity in responses(target):
                log.append(Write(next(self.numbers), identity.host, begin, now()))
                if self.stopped.wait(pause_s):
                    return
                begin = now()


class Process(System):
    """survival_server.py with a virtual IP."""

    def __init__(self, lab: Hosts) -> None:
        super().__init__(lab)
        self.targets = {"vip": VIP}
        self.command = ["/usr/bin/python3", shutil.copy(f"{HERE}/survival_server.py", lab.dir), str(PORT)]

    def probe(self, target: str) -> Identity | None:
        return next(responses(target), None)

    def load(self) -> Load:
        return Requests(self.lab, self.targets, self.numbers, locally=False)


class MusterProcess(Process):
    def __init__(self, muster: Muster) -> None:
        super().__init__(muster.lab)
        self.muster, lab = muster, muster.lab
        self.muster.form(lab.hosts)
        tasks = [{"name": "server", "exec": {"command": self.command}}, {"name": "address", "vip": {"address": VIP}}]
        service = Path(lab.dir, "service.json")
        service.write_text(json.dumps({"service": [{"name": "app", "mode": "exclusive", "task": tasks}]}))
        output = self.muster.control(1, "service", "apply", "--detach", "-f", service)
        if not self.muster.json(1, "service", "show", "app"):
            raise Failed(f"the service was not created: {output}")

    def boot(self, host: int) -> None:
        self.muster.boot(host)

    def fill_disks(self, seconds: int) -> None:
        fill_disks(self.muster, seconds)

    def is_agent(self, command: list[str]) -> bool:
        return command[1:2] == ["agent"]

    def start_agent(self, host: int) -> None:
        self.boot(host)

    def wait_until_healthy(self) -> None:
        def is_healthy() -> bool:
            return all("quorum 3/3" in self.muster.control(host, "status") for host in self.lab.hosts)

        wait("three voters", is_healthy, RECOVERY_S, 0.5)


class PacemakerProcess(Process):
    """The agents are Corosync and all daemons of Pacemaker."""

    def __init__(self, lab: Hosts) -> None:
        super().__init__(lab)
        self.peer = pacemaker.Pacemaker(lab, "default", shlex.join(self.command))
        for host in lab.hosts:
            self.boot(host)
        self.peer.create()
        address = (
            '<primitive id="address" class="ocf" provider="heartbeat" type="IPaddr2">'
            f'<instance_attributes id="address-options"><nvpair id="address-ip" name="ip" value="{VIP}"/>'
            '</instance_attributes><operations><op id="address-monitor" name="monitor" interval="10s" timeout="20s"/>'
            "</operations></primitive>"
        )
        colocation = '<rsc_colocation id="together" rsc="address" with-rsc="tick" score="INFINITY"/>'
        for scope, xml in (("resources", address), ("constraints", colocation)):
            lab.shell(1, shlex.join(["cibadmin", "--create", "--scope", scope, "--xml-text", xml]))

    def boot(self, host: int) -> None:
        self.peer.boot(host)

    def is_agent(self, command: list[str]) -> bool:
        return Path(command[0]).name.startswith(("pacemaker", "corosync"))

    def start_agent(self, host: int) -> None:
        self.lab.shell(host, f"({pacemaker.START}\n) &")

    def wait_until_healthy(self) -> None:
        self.peer.whole()
