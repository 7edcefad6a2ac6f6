"""Deploys the example for Kafka with the commands of the manual, and drives a producer with the manual's settings."""

import contextlib
import fcntl
import hashlib
import json
import re
import socket
import struct
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, ClassVar

from cluster import run
from clustered_systems import SLOW, Example, hosts_with_disks
from hosts import Host, Hosts
from support import REPOSITORY, require_tool, wait_for

MANUAL = REPOSITORY / "docs/how-to/kafka.md"
SOURCES = Path(__file__).parent / "kafka"
# The brokers' user reads the libraries, and may have no access to the clone.
CACHE = Path("/var/tmp/muster-kafka")
BROKER_PORT = 9092
CONTROLLER_PORT = 9093
# These options minimise the CPU time of a short-lived JVM.
SMALL_JVM = ["-Xmx300m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]


def installation() -> Path:
    """Returns a directory with `libs`, as in Apache's release, and with the compiled client. Builds it once."""
    for program in ("java", "javac", "mvn"):
        require_tool(program)
    sources = b"".join(path.read_bytes() for path in sorted(SOURCES.iterdir()))
    directory = CACHE / hashlib.sha256(sources).hexdigest()[:16]
    CACHE.mkdir(exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            with tempfile.TemporaryDirectory(dir=CACHE) as temporary:
                new = Path(temporary, "new")
                download = ["dependency:copy-dependencies", f"-DoutputDirectory={new}/libs"]
                run("mvn", "--quiet", "--batch-mode", "--strict-checksums", "-f", SOURCES / "pom.xml", *download)
                [clients] = new.glob("libs/kafka-clients-*.jar")
                run("javac", "-Xlint:all", "-Werror", "-cp", clients, "-d", new / "client", SOURCES / "Client.java")
                run("chmod", "-R", "a+rX", CACHE)
                new.rename(directory)
    return directory


def manual_block(language: str, heading: str) -> str:
    """Returns the first block of code in this language that follows the heading."""
    block = re.search(rf"^{heading}\n.*?^```{language}\n(.*?)^```", MANUAL.read_text(), re.M | re.S)
    assert block, f"the manual has no {language} block after '{heading}'"
    return block[1]


class Kafka(Example):
    """The brokers and their client. A broker's node ID is its index in `members`."""

    name = "kafka"
    programs: ClassVar = ["/usr/bin/python3", "nft"]
    process = "java"

    def __init__(self, hosts: Hosts, installed: Path) -> None:
        super().__init__(hosts)
        self._installed = installed
        self.edit("/opt/kafka", str(installed))
        self.edit('user = "kafka"', 'user = "nobody"')
        self.edit("-Xms1g -Xmx1g -XX:+UseG1GC -XX:MaxGCPauseMillis=20", " ".join(SMALL_JVM))

    def set_up(self) -> None:
        self.follow_manual("# Run Kafka")

    def follow_manual(self, heading: str) -> None:
        """Runs the commands of the first transcript after the heading, and prints the new transcript."""
        for command in re.findall(r"^\$ (.*)", manual_block("console", heading), re.M):
            if instance := re.search(r"service exec (\S+)", command):
                self.wait_for_task(instance[1])
            print(f"$ {command}\n{self.shell(command)}", end="")

    def wait_for_task(self, instance: str) -> None:
        wait_for(lambda: self.hosts.run("service", "exec", instance, "--", "true"), f"the task of {instance}")

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """Runs the client, which writes to all partitions until the block ends."""
        settings = self.dir / "client.properties"
        settings.write_text(manual_block("properties", "## Configure the clients").replace("PASSWORD", self.password()))
        path = f"{self._installed}/client:{self._installed}/libs/*"
        logging = ["-Dlog4j2.level=OFF"]
        command = self.hosts.client.command("java", *SMALL_JVM, *logging, "-cp", path, "Client", settings)
        with (
            (self.hosts.dir / "client.log").open("w") as log,
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True) as client,
        ):
            self._client = client
            try:
                self.ask("start")
                self.wait_for_writes("after the start")
                yield
            finally:
                client.kill()

    def ask(self, command: str) -> Any:
        """Runs a command of Client.java."""
        assert self._client.stdin and self._client.stdout
        print(command, file=self._client.stdin, flush=True)
        response = json.loads(self._client.stdout.readline())
        assert "error" not in response, f"the client's command '{command}' failed with {response['error']}"
        return response

    def wait_for_writes(self, situation: str, count: int = 5) -> None:
        """Waits until every partition has acknowledged further records."""
        before = self.ask("progress")["acknowledged"]

        def has_written() -> bool:
            return all(
                now >= then + count for now, then in zip(self.ask("progress")["acknowledged"], before, strict=True)
            )

        wait_for(has_written, f"writes {situation}", SLOW)

    def controller(self) -> Host:
        """Returns the host of the active controller."""
        index: int = wait_for(lambda: self.ask("quorum"), "an active controller")["leader"]
        return self.members[index]

    def voters(self) -> dict[int, str]:
        """Returns the directory ID of each voter."""
        return dict(wait_for(lambda: self.ask("quorum"), "an active controller")["voters"])

    def wait_until_whole(self, situation: str) -> None:
        """Waits until all brokers are healthy and each leads a partition, so that any fault affects the writes."""

        def is_balanced() -> bool:
            self.ask("elect")
            partitions = self.ask("partitions")["partitions"]
            is_in_sync = all(partition["in_sync"] == [0, 1, 2] for partition in partitions)
            return is_in_sync and {partition["leader"] for partition in partitions} == {0, 1, 2}

        wait_for(lambda: self.ready() == self.members, f"three healthy brokers {situation}", SLOW)
        wait_for(is_balanced, f"a leader on each broker {situation}", SLOW)
        self.wait_for_writes(situation)

    def update(self) -> None:
        """Changes a setting of the brokers, and waits for the end of the rolling update."""
        self.edit("\nmin.insync.replicas=2", "\nnum.partitions=2\nmin.insync.replicas=2")
        self.ctl("service", "apply", "-f", self.file)

    def black_out(self, seconds: float) -> None:
        """Cuts all hosts off from each other and from the client."""
        for host in self.hosts.nodes:
            host.cut()
        time.sleep(seconds)
        for host in self.hosts.nodes:
            host.heal()

    def assert_nothing_failed_or_lost(self) -> None:
        assert self.ask("progress")["failed"] == 0
        records = self.ask("read")
        assert records["acknowledged"] > 0 and records["lost"] == 0, records

    def node_command(self, host: Host, command: str) -> subprocess.CompletedProcess[str]:
        """Runs the example's helper in a broker's task."""
        instance = f"kafka/{self.members.index(host)}"
        helper = ["python3", "-m", "kafka_node", command]
        return self.hosts.run("service", "exec", instance, "--", *helper, check=False, node=host)

    @contextlib.contextmanager
    def dropping(self, host: Host, match: str = "") -> Iterator[None]:
        """Drops the packets that `host` exchanges with the other hosts, or only those that it sends and that match."""
        peers = ", ".join(other.ip for other in self.hosts.nodes if other is not host)
        chains = f"chain out {{ type filter hook output priority 0; ip daddr {{ {peers} }} {match} drop; }};"
        if not match:
            chains += f"chain in {{ type filter hook input priority 0; ip saddr {{ {peers} }} drop; }};"
        host.run("nft", f"table inet test {{ {chains} }}")
        try:
            yield
        finally:
            host.run("nft", "delete table inet test")

    def admits(self, host: Host, port: int, login: tuple[str, str] | None) -> bool:
        """Tells whether a listener answers DescribeCluster, which brokers and controllers both support."""

        def is_answered(connection: socket.socket, key: int, version: int, body: bytes) -> bool:
            message = struct.pack(">hhih", key, version, 0, 0) + body
            try:
                connection.sendall(struct.pack(">i", len(message)) + message)
                size = int.from_bytes(connection.recv(4, socket.MSG_WAITALL))
                return size > 0 and len(connection.recv(size, socket.MSG_WAITALL)) == size
            except ConnectionError:
                return False

        with self.hosts.client.connect(host.ip, port) as connection:
            # MSG_WAITALL has no effect on a socket with a timeout of Python.
            connection.settimeout(None)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", SLOW, 0))
            if login:
                token = "\0".join(["", *login]).encode()
                assert is_answered(connection, 17, 1, b"\0\5PLAIN"), "the SASL handshake failed"
                is_answered(connection, 36, 0, struct.pack(">i", len(token)) + token)
            return is_answered(connection, 60, 0, b"\0\0\0")


@contextlib.contextmanager
def running_kafka(hosts: int = 3, profile: str = "cloud") -> Iterator[Kafka]:
    """Starts the hosts, the brokers and the producer."""
    installed = installation()
    with hosts_with_disks(hosts, profile) as cluster:
        kafka = Kafka(cluster, installed)
        with kafka.logs_on_failure():
            kafka.deploy()
            with kafka.writing():
                yield kafka
