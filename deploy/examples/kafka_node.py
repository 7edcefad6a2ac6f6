"""The helper of kafka.toml. It runs in a broker's task, as: python3 -m kafka_node COMMAND

create  Format the storage as the first node of a new cluster.
join    Format the storage as a further node of the running cluster.
check   Exit with status 0 if this broker votes in the quorum and is in sync.

It speaks Kafka's protocol itself, because Kafka's tools need seconds of CPU time for each call.
"""

import binascii
import os
import socket
import struct
import sys
import time

BROKER_PORT = 9092
CONTROLLER_PORT = 9093
REQUEST_TIMEOUT_S = 4
# 'join' may directly follow 'create', when the first broker is still starting.
JOIN_TIMEOUT_S = 120
# A voter that keeps up fetches at least twice a second.
MAX_VOTER_LAG_MS = 5000

# The key and the version of each request: https://kafka.apache.org/protocol
METADATA = (3, 9)
SASL_HANDSHAKE = (17, 1)
SASL_AUTHENTICATE = (36, 2)
DESCRIBE_QUORUM = (55, 2)


class Failure(Exception):
    """The reason for which a command fails."""


class Response:
    """Reads the fields of a response in order."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.offset = 0

    def take(self, size: int) -> bytes:
        self.offset += size
        if self.offset > len(self.data):
            raise Failure("a response of the broker is incomplete")
        return self.data[self.offset - size : self.offset]

    def integer(self, size: int) -> int:
        return int.from_bytes(self.take(size), "big", signed=True)

    def varint(self) -> int:
        byte = self.take(1)[0]
        return byte if byte < 0x80 else byte - 0x80 + (self.varint() << 7)

    def length(self) -> int:
        return max(self.varint() - 1, 0)

    def text(self) -> str:
        return self.take(self.length()).decode()

    def node_ids(self) -> list[int]:
        return [self.integer(4) for _ in range(self.length())]

    def skip_tags(self) -> None:
        for _ in range(self.varint()):
            self.varint()
            self.take(self.varint())

    def expect_success(self, action: str) -> None:
        code, message = self.integer(2), self.text()
        if code != 0:
            raise Failure(f"cannot {action}: {message} (Kafka's error {code})")


def compact(data: bytes) -> bytes:
    """Prefixes the data with its length plus one, as a varint."""
    prefix, rest = b"", len(data) + 1
    while rest >= 0x80:
        prefix, rest = prefix + bytes([rest & 0x7F | 0x80]), rest >> 7
    return prefix + bytes([rest]) + data


class Broker:
    """An authenticated connection to a broker."""

    def __init__(self, host: str, password: str) -> None:
        with socket.create_connection((host.strip("[]"), BROKER_PORT), REQUEST_TIMEOUT_S) as opened:
            self.stream = opened.makefile("rwb")
        if self.exchange(SASL_HANDSHAKE, b"\0\5PLAIN").integer(2) != 0:
            raise Failure("the broker does not accept the SASL mechanism PLAIN")
        self.request(SASL_AUTHENTICATE, compact(f"\0broker\0{password}".encode())).expect_success("log in")

    def exchange(self, api: tuple[int, int], body: bytes) -> Response:
        # The correlation ID is 0, and the client ID is empty.
        message = struct.pack(">hhih", *api, 0, 0) + body
        self.stream.write(struct.pack(">i", len(message)) + message)
        self.stream.flush()
        response = Response(self.stream.read(Response(self.stream.read(4)).integer(4)))
        response.take(4)
        return response

    def request(self, api: tuple[int, int], fields: bytes) -> Response:
        """Uses the flexible encoding, in which each header and structure ends with tagged fields."""
        response = self.exchange(api, b"\0" + fields + b"\0")
        response.skip_tags()
        return response

    def metadata(self) -> tuple[str, list[int], Response]:
        """Returns the cluster ID, the brokers that are not fenced, and the response at its list of all topics."""
        response = self.request(METADATA, b"\0\0\0\0")
        response.take(4)  # The throttle time.
        brokers = []
        for _ in range(response.length()):
            node_id, _host, _port, _rack = response.integer(4), response.text(), response.take(4), response.text()
            response.skip_tags()
            brokers.append(node_id)
        cluster_id, _controller = response.text(), response.take(4)
        return cluster_id, brokers, response

    def voter_lags_ms(self) -> dict[tuple[int, bytes], int]:
        """Returns the lag of each voter by its node ID and directory ID. The broker asks the active controller."""
        # One topic with one partition, number 0.
        response = self.request(DESCRIBE_QUORUM, b"\2" + compact(b"__cluster_metadata") + b"\2\0\0\0\0\0\0")
        response.expect_success("reach the active controller")
        _topics, _name, _partitions, _index = response.length(), response.text(), response.length(), response.take(4)
        response.expect_success("describe the quorum")
        response.take(16)  # The leader, its epoch and the high watermark.
        caught_up_at = {}
        for _ in range(response.length()):
            voter, _end_offset, _fetched_at = (
                (response.integer(4), response.take(16)),
                response.take(8),
                response.take(8),
            )
            caught_up_at[voter] = response.integer(8)
            response.skip_tags()
        # All times are from the leader's clock, and its own is the present.
        return {voter: max(caught_up_at.values()) - at for voter, at in caught_up_at.items()}


def lagging_partitions(topics: Response, node_id: int) -> list[str]:
    """Returns the partitions that have this node among their replicas, but not among their in-sync replicas."""
    lagging = []
    for _ in range(topics.length()):
        _error, name, _is_internal = topics.take(2), topics.text(), topics.take(1)
        for _ in range(topics.length()):
            _error, index, _leader_and_epoch = topics.take(2), topics.integer(4), topics.take(8)
            replicas, in_sync, _offline = topics.node_ids(), topics.node_ids(), topics.node_ids()
            topics.skip_tags()
            if node_id in replicas and node_id not in in_sync:
                lagging.append(f"{name}-{index}")
        topics.take(4)  # The authorized operations.
        topics.skip_tags()
    return lagging


def read_properties(path: str) -> dict[str, str]:
    with open(path) as file:
        return dict(line.rstrip("\n").split("=", 1) for line in file if "=" in line)


class Node:
    """The Kafka node of this task."""

    def __init__(self) -> None:
        self.id = int(os.environ["MUSTER_INSTANCE"])
        self.instance = f"{os.environ['MUSTER_SERVICE']}/{self.id}"
        self.config = f"{os.environ['MUSTER_FILES']}/server.properties"
        self.storage = read_properties(self.config)["log.dirs"]
        self.identity = f"{self.storage}/meta.properties"
        settings = read_properties(f"{os.environ['MUSTER_FILES']}/node.properties")
        self.host, self.password = settings["host"], settings["password"]
        hosts = (address.rpartition(":")[0] for address in settings["controllers"].split(","))
        self.peers = [host for host in hosts if host != self.host]

    def check(self) -> None:
        if not os.path.exists(self.identity):
            join = f"musterctl service exec {self.instance} -- python3 -m kafka_node join"
            raise Failure(f"{self.storage} is not formatted; mount its disk, or run '{join}'")
        encoded = read_properties(self.identity)["directory.id"]
        directory_id = binascii.a2b_base64(encoded.replace("-", "+").replace("_", "/") + "==")
        broker = Broker(self.host, self.password)
        # This comes first, because an isolated broker still lists itself as in sync.
        lag_ms = broker.voter_lags_ms().get((self.id, directory_id))
        if lag_ms is None:
            raise Failure("this node is not a voter of the controller quorum")
        if lag_ms > MAX_VOTER_LAG_MS:
            raise Failure("this node has not caught up with the active controller")
        _, brokers, topics = broker.metadata()
        if self.id not in brokers:
            raise Failure("the controller has fenced this broker")
        if lagging := lagging_partitions(topics, self.id):
            raise Failure(f"this broker is not in sync for {len(lagging)} of its partitions, such as {lagging[0]}")

    def create(self) -> None:
        """Formats the first node of a cluster. Refuses if a peer may be running, but cannot detect a stopped one."""
        for peer in self.peers:
            try:
                socket.create_connection((peer.strip("[]"), CONTROLLER_PORT), REQUEST_TIMEOUT_S).close()
            except ConnectionRefusedError:
                continue
            except OSError as error:
                raise Failure(f"cannot tell whether {peer} runs a controller ({error}); retry when it is up") from error
            raise Failure(f"{peer} already runs a controller; use 'join' instead of 'create'")
        # A cluster ID is 16 bytes in URL-safe Base64, of which hexadecimal digits are a subset.
        self.format(os.urandom(11).hex()[:21] + "A", "--standalone")

    def join(self) -> None:
        """The storage gets a new directory ID and no voters, so the node cannot vote until the leader has added it."""
        print(f"asking {' and '.join(self.peers)} for the cluster ID", flush=True)
        deadline = time.monotonic() + JOIN_TIMEOUT_S
        errors = {}
        while time.monotonic() < deadline:
            for peer in self.peers:
                try:
                    cluster_id, _, _ = Broker(peer, self.password).metadata()
                except (OSError, Failure) as error:
                    errors[peer] = f"{peer}: {error}"
                else:
                    return self.format(cluster_id, "--no-initial-controllers")
            time.sleep(0.5)
        raise Failure(f"no broker responds ({'; '.join(errors.values())}); a new cluster needs 'create' first")

    def format(self, cluster_id: str, quorum: str) -> None:
        # The import would add to the time of every health check.
        import subprocess

        tool = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "kafka.tools.StorageTool"]
        command = [*tool, "format", "--config", self.config, f"--cluster-id={cluster_id}", quorum]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        if done.returncode != 0:
            raise Failure(f"cannot format {self.storage}:\n{done.stdout.strip()}")
        print(f"formatted {self.storage} for cluster {cluster_id}")


def main(arguments: list[str]) -> None:
    commands = {"create": Node.create, "join": Node.join, "check": Node.check}
    if len(arguments) != 1 or arguments[0] not in commands:
        sys.exit(__doc__)
    node = Node()
    try:
        if arguments != ["check"] and os.path.exists(node.identity):
            print(f"{node.storage} is already formatted")
        else:
            commands[arguments[0]](node)
    except Failure as failure:
        sys.exit(str(failure))
    except TimeoutError:
        sys.exit(f"the broker has not responded in {REQUEST_TIMEOUT_S} s: it is starting, hangs or has no quorum")
    except OSError as error:
        sys.exit(f"cannot {arguments[0]} {node.instance}: {error}")


if __name__ == "__main__":
    main(sys.argv[1:])
