"""Deploys the examples for etcd, MongoDB and RabbitMQ with the commands of the manual, and provides their clients.

The calling thread must be in the namespace `client` of the hosts.
"""

import abc
import base64
import contextlib
import ctypes
import itertools
import json
import os
import re
import resource
import shlex
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, ClassVar

import pika
import pika.exceptions
import pymongo
import pymongo.errors
from pika.adapters.blocking_connection import BlockingChannel
from pika.adapters.utils.connection_workflow import AMQPConnectorException

from cluster import run
from hosts import Host, Hosts
from support import REPOSITORY, TIMEOUT, arguments_of, require_tool, wait_for

MANUAL = REPOSITORY / "docs/how-to/clustered-systems.md"
# micromamba create --prefix /var/tmp/muster-mongodb --channel conda-forge mongodb pymongo
MONGODB = "/var/tmp/muster-mongodb"
RABBITMQ = "/usr/lib/rabbitmq/bin"
# Seconds for an operation that restarts members. Only a failing test waits this long.
SLOW = 170
_CLONE_NEWNS = 0x20000


class HostWithDisk(Host):
    """A host with its own `/var/lib`, which survives a crash."""

    def start(self, wait: bool = True) -> None:
        def start_in_mount_namespace() -> None:
            disk = self.dir / "var-lib"
            disk.mkdir(exist_ok=True)
            # The services' users must reach their files.
            for directory in (self.cluster.dir, self.dir, disk):
                directory.chmod(0o755)
            assert ctypes.CDLL(None).unshare(_CLONE_NEWNS) == 0, "mount namespaces need root"
            run("mount", "--make-rslave", "/")
            run("mount", "--bind", disk, "/var/lib")
            Host.start(self, wait)

        # The namespace applies only to this thread and to the programs that it starts.
        with ThreadPoolExecutor(1) as thread:
            thread.submit(start_in_mount_namespace).result()


def hosts_with_disks(count: int = 4, profile: str = "cloud") -> Hosts:
    """Returns hosts, by default for three members and a spare."""
    hosts = Hosts(0, profile=profile)
    hosts.nodes = [HostWithDisk(hosts, number) for number in range(1, count + 1)]
    return hosts


class Example:
    """One example. Its files, keys and passwords are in `dir`."""

    name: ClassVar[str]
    programs: ClassVar[list[str]]
    # The file name of the server's process.
    process: ClassVar[str]

    def __init__(self, hosts: Hosts) -> None:
        for program in ["openssl", *self.programs]:
            require_tool(program)
        self.hosts = hosts
        self.dir = hosts.dir / self.name
        self.file = self.dir / f"{self.name}.toml"
        self.members: list[Host] = []
        self.dir.mkdir()
        for example in (REPOSITORY / "deploy/examples").glob(f"{self.name}*"):
            shutil.copy(example, self.dir)
        # A test machine may not allow a higher limit than its own.
        hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        self.edit("open_files = 65536", f"open_files = {min(hard_limit, 65536)}")

    def edit(self, old: str, new: str) -> None:
        """Changes the service file."""
        assert old in self.file.read_text(), f"{self.file.name} does not contain {old}"
        self.file.write_text(self.file.read_text().replace(old, new))

    def ctl(self, *arguments: str | Path) -> str:
        return self.hosts.run("--yes", "--timeout", f"{SLOW}s", *arguments).stdout

    def shell(self, commands: str) -> str:
        """Runs commands of the manual in `dir`, and returns their output."""
        musterctl = f'musterctl() {{ {shlex.join(self.hosts.command("--timeout", f"{2 * TIMEOUT:g}s"))} "$@"; }}'
        return run("bash", "-euo", "pipefail", "-c", f"cd {self.dir}\n{musterctl}\n{commands}").stdout

    def set_up(self) -> None:
        """Runs the shell commands of the system's section in the manual."""
        section = re.search(rf"^## {self.name}\n.*?^```sh\n(.*?)^```", MANUAL.read_text(), re.I | re.M | re.S)
        assert section, f"the manual has no commands for {self.name}"
        self.shell(section[1])

    def deploy(self) -> None:
        self.set_up()
        self.members = self.ready()
        assert len(self.members) == 3

    def ready(self) -> list[Host]:
        """Returns the hosts of the ready instances, ordered by index."""
        [service] = self.hosts.ctl("service", "endpoints", self.name)["services"]
        return [self.hosts.node(each["node"]) for each in sorted(service["endpoints"], key=lambda e: e["instance"])]

    def servers(self) -> dict[Host, int]:
        """Returns the running servers' process IDs, without asking Muster."""
        return {
            host: pid
            for host in self.hosts.nodes
            for pid in host.namespace.pids()
            if [os.path.basename(program) for program in arguments_of(pid)[:1]] == [self.process]
        }

    def password(self) -> str:
        return (self.dir / f"{self.name}-password").read_text().strip()

    def print_logs(self) -> None:
        """Prints the cluster's status and the end of the tasks' logs."""
        print(self.hosts.run("--timeout", "5s", "status", check=False).stdout)
        for path in sorted(self.hosts.dir.glob("n?/data/logs/**/*.log")):
            print(f"==> {path} <==", *path.read_text(errors="replace").splitlines()[-25:], sep="\n")

    @contextlib.contextmanager
    def logs_on_failure(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self.print_logs()
            raise


class System(Example, abc.ABC):
    """An example with a client in Python."""

    # The errors of a request that was not acknowledged.
    errors: ClassVar[tuple[type[Exception], ...]]

    @abc.abstractmethod
    def write(self, numbers: Iterator[int]) -> Iterator[int]:
        """Connects, writes the numbers, and yields each one once a majority has it."""

    @abc.abstractmethod
    def read(self) -> set[int]:
        """Returns the numbers that every member has. It may remove them."""

    @abc.abstractmethod
    def leader(self) -> Host:
        """Returns the host of the member that orders the writes."""

    @abc.abstractmethod
    def admits_without_credentials(self) -> bool:
        """Tells whether a client with no credentials, or with the default ones, has access."""

    @abc.abstractmethod
    def replace(self, index: int, old: Host, new: Host) -> None:
        """Changes the system's membership after a move, as the manual describes."""


class Etcd(System):
    name = "etcd"
    programs: ClassVar = ["etcd", "etcdctl"]
    process = "etcd"
    errors = (AssertionError,)

    def etcdctl(self, *arguments: str, through: Host | None = None, certificate: bool = True) -> Any:
        endpoints = ",".join(f"https://{host.ip}:2379" for host in ([through] if through else self.members))
        options = [f"--endpoints={endpoints}", f"--cacert={self.dir}/etcd-ca.crt", "--command-timeout=2s", "-wjson"]
        if certificate:
            options += [f"--cert={self.dir}/etcd-client.crt", f"--key={self.dir}/etcd-client.key"]
        return json.loads(run("etcdctl", *options, *arguments).stdout)

    def deploy(self) -> None:
        super().deploy()
        servers = self.servers()
        self.edit("ETCD_INITIAL_CLUSTER_STATE=new", "ETCD_INITIAL_CLUSTER_STATE=existing")
        self.ctl("service", "apply", "-f", self.file)
        assert self.servers() == servers

    def write(self, numbers: Iterator[int]) -> Iterator[int]:
        for number in numbers:
            self.etcdctl("put", f"n/{number}", str(number))
            yield number

    def read(self) -> set[int]:
        # A read fails during an election. One that succeeds is linearizable.
        copies = wait_for(
            lambda: [self.etcdctl("get", "--prefix", "n/", through=host)["kvs"] for host in self.members],
            "an answer from every member",
        )
        return set.intersection(*({int(base64.b64decode(pair["value"])) for pair in copy} for copy in copies))

    def leader(self) -> Host:
        def is_leader(host: Host) -> bool:
            status = self.etcdctl("endpoint", "status", through=host)[0]["Status"]
            return bool(status.get("leader") == status["header"]["member_id"])

        return wait_for(lambda: next(filter(is_leader, self.members), None), "a leader")

    def admits_without_credentials(self) -> bool:
        with contextlib.suppress(AssertionError):
            self.etcdctl("get", "n/0", certificate=False)
            return True
        return False

    def replace(self, index: int, old: Host, new: Host) -> None:
        [member] = [each for each in self.etcdctl("member", "list")["members"] if each["name"] == f"etcd-{index}"]
        # etcd refuses these changes until its members have been connected for five seconds.
        wait_for(lambda: self.etcdctl("member", "remove", f"{member['ID']:x}"), "the removal")
        add = ("member", "add", f"etcd-{index}", "--peer-urls", f"https://{new.ip}:2380")
        wait_for(lambda: self.etcdctl(*add), "the addition")


class MongoDb(System):
    name = "mongodb"
    programs: ClassVar = [f"{MONGODB}/bin/mongod", f"{MONGODB}/bin/python"]
    process = "mongod"
    errors = (pymongo.errors.PyMongoError,)

    def connect(self, only: Host | None = None) -> pymongo.MongoClient[dict[str, Any]]:
        options: dict[str, Any] = {"directConnection": True} if only else {"replicaSet": "rs0", "w": "majority"}
        addresses = [host.ip for host in ([only] if only else self.members)]
        return pymongo.MongoClient(addresses, username="admin", password=self.password(), timeoutMS=15000, **options)

    def deploy(self) -> None:
        self.edit("/opt/mongodb", MONGODB)
        self.edit('user = "mongodb"', 'user = "nobody"')
        super().deploy()

    def write(self, numbers: Iterator[int]) -> Iterator[int]:
        with self.connect() as client:
            for number in numbers:
                client.test.numbers.insert_one({"_id": number})
                yield number

    def read(self) -> set[int]:
        with self.connect() as client:
            # All members have the earlier writes when they have this one.
            client.test.get_collection("marks", write_concern=pymongo.WriteConcern(w=3)).insert_one({})
        copies = []
        for host in self.members:
            with self.connect(host) as member:
                copies.append({document["_id"] for document in member.test.numbers.find()})
        return set.intersection(*copies)

    def leader(self) -> Host:
        with self.connect() as client:
            primary = client.admin.command("hello")["primary"]
        return next(host for host in self.members if primary == f"{host.ip}:27017")

    def admits_without_credentials(self) -> bool:
        client: pymongo.MongoClient[dict[str, Any]] = pymongo.MongoClient([host.ip for host in self.members])
        with client, contextlib.suppress(pymongo.errors.OperationFailure):
            client.test.numbers.find_one()
            return True
        return False

    def replace(self, index: int, old: Host, new: Host) -> None:
        with self.connect() as client:
            config = client.admin.command("replSetGetConfig")["config"]
            del config["term"]
            kept = [member for member in config["members"] if member["host"] != f"{old.ip}:27017"]
            for members in (kept, [*kept, {"_id": len(config["members"]), "host": f"{new.ip}:27017"}]):
                config["version"] += 1
                client.admin.command("replSetReconfig", {**config, "members": members})

        def has_three_votes(host: Host) -> bool:
            with self.connect(host) as member:
                return bool(member.admin.command("replSetGetStatus")["votingMembersCount"] == 3)

        # A new member has no vote until it has copied the data and the primary has changed the configuration again.
        wait_for(lambda: all(map(has_three_votes, self.members)), "the new member's vote", SLOW)


class RabbitMq(System):
    name = "rabbitmq"
    programs: ClassVar = [f"{RABBITMQ}/rabbitmq-server"]
    process = "beam.smp"
    errors = (pika.exceptions.AMQPError, AMQPConnectorException, OSError)

    @contextlib.contextmanager
    def channel(self, credentials: pika.PlainCredentials | None = None) -> Iterator[BlockingChannel]:
        login = credentials or pika.PlainCredentials("admin", self.password())
        brokers = [
            pika.ConnectionParameters(h.ip, credentials=login, heartbeat=5, socket_timeout=2) for h in self.members
        ]
        with pika.BlockingConnection(brokers) as connection:
            yield connection.channel()

    def tool(self, program: str, *arguments: str, index: int = 0) -> str:
        command = [f"{RABBITMQ}/{program}", *arguments]
        return self.ctl("service", "exec", f"rabbitmq/{index}", "--task", "broker", "--", *command)

    def queue(self) -> Any:
        [queue] = json.loads(self.tool("rabbitmqctl", "list_queues", "leader", "members", "--formatter", "json"))
        return queue

    def deploy(self) -> None:
        super().deploy()
        with self.channel() as channel:
            channel.queue_declare("numbers", durable=True, arguments={"x-queue-type": "quorum"})

    def write(self, numbers: Iterator[int]) -> Iterator[int]:
        with self.channel() as channel:
            channel.confirm_delivery()
            for number in numbers:
                channel.basic_publish("", "numbers", str(number), pika.BasicProperties(delivery_mode=2), mandatory=True)
                yield number

    def read(self) -> set[int]:
        # A replica cannot be read by itself.
        assert sorted(self.queue()["members"]) == sorted(f"rabbit@{host.ip}" for host in self.members)
        numbers = set()
        with self.channel() as channel:
            while body := channel.basic_get("numbers", auto_ack=True)[2]:
                numbers.add(int(body))
        return numbers

    def leader(self) -> Host:
        leader = self.queue()["leader"]
        return next(host for host in self.members if leader == f"rabbit@{host.ip}")

    def admits_without_credentials(self) -> bool:
        guest = pika.PlainCredentials("guest", "guest")
        with contextlib.suppress(pika.exceptions.ProbableAuthenticationError), self.channel(guest):
            return True
        return False

    def replace(self, index: int, old: Host, new: Host) -> None:
        wait_for(lambda: new in self.ready(), "the new broker", SLOW)
        self.tool("rabbitmq-queues", "grow", f"rabbit@{new.ip}", "all", index=index)
        self.tool("rabbitmq-queues", "shrink", f"rabbit@{old.ip}", index=index)
        self.tool("rabbitmqctl", "forget_cluster_node", f"rabbit@{old.ip}", index=index)


class Writer:
    """Writes consecutive numbers in a thread, and reconnects after errors."""

    PAUSE = 0.05

    def __init__(self, system: System) -> None:
        self.system = system
        self.acknowledged: list[int] = []
        self._error: Exception | None = None
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)

    def __enter__(self) -> "Writer":
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._stop.set()
        self._thread.join(TIMEOUT)

    def _write(self) -> None:
        numbers = itertools.takewhile(lambda _: not self._stop.wait(self.PAUSE), itertools.count())
        while not self._stop.wait(self.PAUSE):
            try:
                for number in self.system.write(numbers):
                    self.acknowledged.append(number)
            except self.system.errors as error:
                self._error = error

    def wait_for_writes(self, situation: str, count: int = 5) -> None:
        """Waits until further writes have been acknowledged."""
        target = len(self.acknowledged) + count

        def has_written() -> bool:
            assert len(self.acknowledged) >= target, f"the last error was {self._error!r}"
            return True

        wait_for(has_written, f"writes {situation}", SLOW)
