"""The `muster balance` process alone, in a network namespace with small socket buffers."""

import contextlib
import json
import random
import re
import resource
import socket
from pathlib import Path

import pytest

from hosts import Namespace, require_namespaces
from support import LONG, TIMEOUT, binary, wait_for

PORT, BACKEND_PORT = 80, 8080
MAX_HELD_MIB = 32


class Balancer:
    def __init__(self, namespace: Namespace, process, listener: socket.socket, control: socket.socket) -> None:
        self.namespace, self.process, self.listener, self.control = namespace, process, listener, control
        self.replies = control.makefile()

    def call(self, message: object):
        self.control.sendall(json.dumps({"format": 1, "message": message}).encode() + b"\n")
        return json.loads(self.replies.readline())["message"]

    def connect(self) -> tuple[socket.socket, socket.socket]:
        client = self.namespace.connect("127.0.0.1", PORT, TIMEOUT)
        server, _ = self.listener.accept()
        server.settimeout(TIMEOUT)
        return client, server

    def memory_mib(self) -> float:
        return int(re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[0]) / 1024


@pytest.fixture
def balancer(tmp_path):
    require_namespaces()
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    with contextlib.ExitStack() as stack:
        namespace = stack.enter_context(contextlib.closing(Namespace()))
        namespace.ip("link set lo mtu 1500 up")
        with namespace.entered():
            Path("/proc/sys/net/ipv4/tcp_rmem").write_text("4096 262144 262144")
            Path("/proc/sys/net/ipv4/tcp_wmem").write_text("4096 16384 16384")
            listener = stack.enter_context(socket.create_server(("127.0.0.1", BACKEND_PORT)))
            listener.settimeout(TIMEOUT)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
            control = stack.enter_context(socket.socket(socket.AF_UNIX))
        command = [binary("muster"), "balance", "--socket=control", "--agent-user=0", "--label=test"]
        process = stack.enter_context(namespace.background(command, tmp_path / "balancer.log"))
        wait_for(lambda: control.connect_ex("\0control") == 0, "the control socket")
        balancer = Balancer(namespace, process, listener, control)
        backend = {"address": f"127.0.0.1:{BACKEND_PORT}", "generation": 1, "session": 1, "admission": "ready"}
        backend |= {"is_exclusive": False, "proxy_protocol": False}
        table = {"listen": ["127.0.0.1"], "connect_timeout_ms": 60_000, "wait_ms": 60_000, "sessions": [1]}
        table["ports"] = [{"number": PORT, "service": "web", "backends": [backend]}]
        assert balancer.call({"set_table": {"version": {"incarnation": 1, "revision": 1}, "table": table}}) == "done"
        yield balancer


def test_memory_is_bounded_while_receivers_stall_and_no_byte_is_lost(balancer):
    count, size, head = 1200 if LONG else 600, 300_000, 48_000
    data = random.Random(1).randbytes(size + count)
    idle, pairs = balancer.memory_mib(), []
    for number in range(count):
        client, server = balancer.connect()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, size)
        client.sendall(data[number : number + size])
        # The balancer now reads as much as it can, but the server takes no more.
        stream = server.makefile("rb")
        assert stream.read(head) == data[number : number + head]
        pairs.append((client, server, stream))
    [port] = balancer.call("report")["report"]["ports"]
    print(f"{port['counters']['received_bytes'] >> 20} MiB read, {balancer.memory_mib() - idle:.1f} MiB more memory")
    assert balancer.memory_mib() - idle < 1.5 * MAX_HELD_MIB
    for number, (client, server, stream) in reversed(list(enumerate(pairs))):
        client.close()
        with server, stream:
            assert stream.read() == data[number + head : number + size]


def descriptors(pid: int) -> set[int]:
    return {int(entry.name) for entry in Path(f"/proc/{pid}/fd").iterdir()}


def test_a_shortage_of_files_sets_no_instance_aside(balancer):
    pid = balancer.process.pid
    _, hard = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    # A first connection shows the next free numbers. The limit leaves room for a client's socket only.
    idle = descriptors(pid)
    client, server = balancer.connect()
    second = max(descriptors(pid) - idle)
    client.close()
    server.close()
    wait_for(lambda: descriptors(pid) == idle, "the connection to end")
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (second, hard))
    with balancer.namespace.connect("127.0.0.1", PORT, TIMEOUT):
        wait_for(lambda: balancer.call("report")["report"]["ports"][0]["counters"]["connect_failures"], "a failure")
        assert balancer.call("report")["report"]["ports"][0]["set_aside_backends"] == 0
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (hard, hard))
        balancer.listener.accept()[0].close()


def test_sigterm_closes_the_ports_and_ends_the_process_despite_a_connection(balancer):
    client, server = balancer.connect()
    with client, server:
        balancer.process.terminate()
        assert balancer.process.wait(TIMEOUT) == 0
        with pytest.raises(ConnectionResetError):
            client.recv(1)
    with pytest.raises(ConnectionRefusedError):
        balancer.connect()
