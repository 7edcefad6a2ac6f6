"""A route with `http2`, between a real gRPC client and real servers."""

import concurrent.futures
import contextlib
import itertools
import json
import sys
import threading

import grpc
import pytest

from hosts import Hosts
from routes import Authority, require_haproxy
from support import require_tool, wait_for

CA = Authority()
NAME = "rpc.example.test"
SERVER = r"""
import concurrent.futures, os, sys, time
import grpc
journal, identity = open(sys.argv[1], "ab", buffering=0), f"{os.environ['MUSTER_NODE']} {sys.argv[2]}".encode()
def unary(request, context):
    journal.write(request + b"\n")
    if request == b"missing":
        context.abort(grpc.StatusCode.NOT_FOUND, "as asked")
    return identity
def ticks(request, context):
    for _ in range(int(request)):
        yield identity
        time.sleep(0.5)
methods = {
    "Unary": grpc.unary_unary_rpc_method_handler(unary),
    "Ticks": grpc.unary_stream_rpc_method_handler(ticks),
    "Echo": grpc.stream_stream_rpc_method_handler(lambda requests, _: requests),
}
server = grpc.server(concurrent.futures.ThreadPoolExecutor(16), [grpc.method_handlers_generic_handler("T", methods)])
server.add_insecure_port("0.0.0.0:8080")
server.start()
server.wait_for_termination()
"""


def service(hosts, version):
    command = [sys.executable, "-I", str(hosts.dir / "server.py"), str(hosts.dir / "journal"), version]
    return f"""[[service]]
name = "rpc"
mode = "replicated"
count = 2
placement.require = ["node != n1"]
port = [{{ name = "grpc", port = 8080, host = "{NAME}", certificate = {{ secret = "tls" }}, http2 = true }}]
task = [{{ name = "main", exec.command = {json.dumps(command)}, health.tcp = "127.0.0.1:8080" }}]
"""


@pytest.fixture(scope="module")
def hosts():
    require_haproxy()
    with Hosts() as hosts:
        (hosts.dir / "server.py").write_text(SERVER)
        hosts.ctl("cluster", "set", "ingress.require=node == n1")
        hosts.ctl("secret", "create", "tls", input=CA.issue(NAME))
        hosts.apply(service(hosts, "1"))
        yield hosts


@pytest.fixture(scope="module")
def channel(hosts):
    """gRPC connects from its own threads, which are not in the client's namespace, so it needs a relay."""
    path = hosts.dir / "relay.sock"
    relay = [require_tool("socat"), f"UNIX-LISTEN:{path},fork", f"TCP:{hosts.nodes[0].ip}:443,nodelay"]
    options = [("grpc.ssl_target_name_override", NAME), ("grpc.default_authority", NAME), ("grpc.enable_retries", 0)]
    with (
        hosts.client.background(relay, hosts.dir / "relay.log"),
        grpc.secure_channel(f"unix:{path}", grpc.ssl_channel_credentials(CA.pem.encode()), options) as channel,
    ):

        def responds():
            with contextlib.suppress(grpc.RpcError):
                return call(channel, "first")

        wait_for(responds, "the route")
        yield channel


def call(channel, text="any"):
    return channel.unary_unary("/T/Unary")(text.encode(), timeout=30).decode()


@contextlib.contextmanager
def steady_calls(channel, prefix):
    """Makes one numbered call after the other. Yields the list of the errors."""
    stop, errors = threading.Event(), []

    def repeat():
        for number in itertools.count():
            if stop.wait(0.05):
                return
            try:
                call(channel, f"{prefix}-{number}")
            except grpc.RpcError as error:
                errors.append(error)

    with concurrent.futures.ThreadPoolExecutor() as threads:
        calling = threads.submit(repeat)
        try:
            yield errors
        finally:
            stop.set()
        calling.result()


def test_calls_are_balanced_and_statuses_and_streams_pass(channel):
    wait_for(lambda: {call(channel) for _ in range(10)} == {"n2 1", "n3 1"}, "both instances on one channel")
    with pytest.raises(grpc.RpcError) as failure:
        call(channel, "missing")
    assert failure.value.code() == grpc.StatusCode.NOT_FOUND

    # Each message is sent only after the response to the previous one.
    turn, messages = threading.Semaphore(), [b"a", bytes(3 << 20), b"c"]
    replies = channel.stream_stream("/T/Echo")((turn.acquire() and each for each in messages), timeout=30)
    assert [turn.release() or reply for reply in replies] == messages


def test_an_update_fails_no_call_and_lets_a_stream_finish(hosts, channel):
    streams = [channel.unary_stream("/T/Ticks")(b"12", timeout=60) for _ in range(4)]
    with steady_calls(channel, "update") as errors:
        hosts.apply(service(hosts, "2"))
    assert not errors
    assert [len(list(stream)) for stream in streams] == [12] * 4
    assert call(channel).endswith(" 2")


def test_a_crash_ends_its_streams_and_repeats_no_call(hosts, channel):
    stream = channel.unary_stream("/T/Ticks")(b"1000", timeout=60)
    victim = next(stream).decode().split()[0]
    with steady_calls(channel, "crash") as errors:
        hosts.node(victim).kill()
        with pytest.raises(grpc.RpcError) as failure:
            list(stream)
        assert failure.value.code() != grpc.StatusCode.DEADLINE_EXCEEDED
        assert not any(call(channel).startswith(victim) for _ in range(10))
    assert len(errors) <= 1

    numbered = [line for line in (hosts.dir / "journal").read_text().split() if "-" in line]
    assert len(numbered) == len(set(numbered))
