"""The runner of the claim driver and its providers, without a cluster, in a namespace that has only loopback."""

import contextlib
import itertools
import json
import os
import signal
import socket
import subprocess
import time
import uuid

import pytest

from clouds import HETZNER_TOKEN, TSIG_SECRET, ElasticIp, Gate, Hetzner, VpcRoute, http_response, knot, moto
from hosts import Namespace, require_namespaces
from support import REPOSITORY, TIMEOUT, arguments_of, background, binary, process_tree, require_tool, wait_for

PROVIDERS = REPOSITORY / "deploy/providers"
PATH = f"/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:{os.environ['PATH']}"
CONFIRMED = "the address points at this host"


@pytest.fixture(scope="module", autouse=True)
def namespace():
    require_namespaces()
    with contextlib.closing(Namespace()) as created:
        created.ip("link set lo up")
        with created.entered():
            yield created


@pytest.fixture(scope="module")
def dns(namespace, tmp_path_factory):
    with knot(tmp_path_factory.mktemp("knot"), "127.0.0.1") as started:
        yield started


@pytest.fixture(scope="module")
def ec2(namespace, tmp_path_factory):
    with moto(tmp_path_factory.mktemp("moto")) as started:
        yield started


@pytest.fixture
def hetzner():
    require_tool("jq")
    return Hetzner()


@pytest.fixture
def eip(ec2):
    api = ElasticIp(ec2)
    yield api
    api.point_at(None)


@pytest.fixture
def route(ec2):
    return VpcRoute(ec2)


class Runner:
    """`muster run-claim` on a host."""

    def __init__(self, tmp_path, gate, host, provider=None, prefix=(), call_timeout_ms=60_000):
        self.name = uuid.uuid4().hex
        self.path = tmp_path / f"{self.name}.log"
        self.command = [*prefix, binary("muster"), "run-claim", provider or gate.api.provider, f"--socket={self.name}"]
        self.command += [f"--call-timeout-ms={call_timeout_ms}", "--start-wait-ms=240000", "--agent-user=0"]
        self.command += ["--secret=HCLOUD_TOKEN", "--secret=TSIG_KEY"]
        self.env = {"PATH": PATH, **gate.api.env(host, gate.port)}
        self.stack = contextlib.ExitStack()

    def __enter__(self):
        self.process = self.stack.enter_context(background(self.command, self.path, env=self.env))
        return self

    def __exit__(self, kind, error, traceback):
        self.stack.close()
        if error:
            error.add_note(self.log())

    def log(self):
        return self.path.read_text()

    def wait_confirmed(self):
        wait_for(lambda: CONFIRMED in self.log(), "the confirmation", interval=0.01)

    def report(self):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(TIMEOUT)
            connection.connect(f"\0{self.name}")
            with connection.makefile() as lines:
                return json.loads(lines.readline())


def call(gate, host, *arguments, **env):
    """Runs a provider's script, and returns its exit status, its output and the last line of its errors."""
    env = {"PATH": PATH, **gate.api.env(host, gate.port), **env}
    command = [PROVIDERS / gate.api.provider, *arguments]
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT)
    return done.returncode, done.stdout.strip(), done.stderr.strip().rpartition("\n")[2]


def delayed_write(tmp_path, api, index, provider=None):
    """Runs a task on host 1, and kills it while its write with this index is in flight. Returns that request."""
    writes = []

    def intercept(request):
        if api.is_write(request):
            writes.append(request)
        return None if len(writes) > index else api.send(request)

    with Gate(api) as gate:
        gate.intercept = intercept
        with Runner(tmp_path, gate, 1, provider):
            wait_for(lambda: len(writes) > index, "the old holder's write", interval=0.01)
    return writes[index]


def late_call(tmp_path, api, *, first, host=2, index=0, arrival=None, provider=None, patience=TIMEOUT):
    """Delivers a write of host 1 before request number `arrival` of the next holder, or after its confirmation.

    The address starts at host `first`, and must end at `host`. Returns "early" if the write arrived before the
    confirmation, and otherwise "harmless" or "repaired".
    """
    api.point_at(first)
    late = [delayed_write(tmp_path, api, index, provider)]
    with Gate(api) as gate:

        def intercept(request):
            if len(gate.requests) - 1 == arrival and CONFIRMED not in runner.log():
                api.send(late.pop())
            return api.send(request)

        gate.intercept = intercept
        runner = Runner(tmp_path, gate, host, provider)
        with runner:
            runner.wait_confirmed()
            with gate.lock:
                result = "early"
                if late:
                    assert api.owner() == host
                    api.send(late.pop())
                    result = "harmless" if api.owner() == host else "repaired"
            wait_for(lambda: api.owner() == host, "the repair", patience)
            if result == "repaired":
                wait_for(lambda: runner.report()["repairs"] == 1, "the report of the repair")
    return result


def every_order(tmp_path, api, **case):
    """Tries each arrival, and returns the result of the one after the confirmation."""
    results = (late_call(tmp_path, api, arrival=arrival, **case) for arrival in itertools.count())
    return next(result for result in results if result != "early")


# The address starts on another host, or has never left the host that the service returns to.
@pytest.mark.parametrize("first", [3, 2])
def test_a_late_dns_update_is_rejected(tmp_path, dns, first):
    assert late_call(tmp_path, dns, first=first) == "harmless"


def test_a_late_dns_update_before_the_own_one_causes_a_conflict_and_a_new_read(tmp_path, dns):
    assert late_call(tmp_path, dns, first=3, arrival=2) == "early"
    assert any("has changed since it was read" in log.read_text() for log in tmp_path.glob("*.log"))


def test_a_late_assignment_at_hetzner_is_repaired(tmp_path, hetzner):
    assert late_call(tmp_path, hetzner, first=2) == "repaired"


def test_a_late_association_of_an_elastic_ip_is_rejected(tmp_path, eip):
    assert late_call(tmp_path, eip, first=None) == "harmless"


@pytest.mark.long
@pytest.mark.parametrize(("first", "host"), [(None, 2), (3, 2), (2, 2), (3, 1)])
@pytest.mark.parametrize(("name", "index"), [("dns", 0), ("hetzner", 0), ("eip", 0), ("eip", 1), ("route", 0)])
def test_late_calls_in_every_order(tmp_path, request, name, index, first, host):
    first = 1 if (index, first) == (1, None) else first
    # AWS would reject a late CreateRoute, but moto does not check for duplicates if the target is an interface.
    is_conditional = name in ("dns", "eip")
    expected = "harmless" if is_conditional or host == 1 else "repaired"
    assert every_order(tmp_path, request.getfixturevalue(name), first=first, host=host, index=index) == expected


def writes_at_a_stop(tmp_path, api, prefix=lambda gate: ()):
    with Gate(api) as gate, Runner(tmp_path, gate, 1, prefix=prefix(gate)) as runner:
        runner.wait_confirmed()
        before = len(gate.requests)
        runner.process.send_signal(signal.SIGTERM)
        runner.process.wait(TIMEOUT)
        return [request for request in gate.requests[before:] if api.is_write(request)]


def test_a_stop_does_not_release_the_address(tmp_path, hetzner):
    assert writes_at_a_stop(tmp_path, hetzner) == []
    assert hetzner.owner() == 1


def mutant(tmp_path, text):
    path = tmp_path / "mutant"
    path.write_text(text)
    path.chmod(0o755)
    return str(path)


class TestTheScenariosDetectAMissingRule:
    def test_a_release_at_the_stop(self, tmp_path, hetzner):
        def releasing(gate):
            release = f"curl -s -X POST 127.0.0.1:{gate.port}/v1/floating_ips/4711/actions/unassign"
            return ["sh", "-c", f"trap 'kill $!; {release}' TERM; \"$@\" & wait", "sh"]

        assert writes_at_a_stop(tmp_path, hetzner, releasing) != []

    @pytest.mark.long
    def test_an_unconditional_take(self, tmp_path, dns):
        text = (PROVIDERS / "nsupdate").read_text().replace('"prereq $condition"', "")
        assert late_call(tmp_path, dns, first=3, provider=mutant(tmp_path, text)) == "repaired"

    @pytest.mark.long
    def test_no_write_if_the_address_is_already_here(self, tmp_path, dns):
        real = PROVIDERS / "nsupdate"
        text = f'#!/bin/sh\ncase "$1 $({real} read)" in "take mine"*) exit ;; esac\nexec {real} "$@"\n'
        assert late_call(tmp_path, dns, first=2, provider=mutant(tmp_path, text)) == "repaired"

    @pytest.mark.long
    def test_no_reads_after_the_confirmation(self, tmp_path, hetzner):
        taken, real = f"{tmp_path}/taken-$HOST_ID", PROVIDERS / "hetzner"
        text = f'#!/bin/sh\n[ ! -e {taken} ] || exec echo mine\n[ $1 = read ] || touch {taken}\nexec {real} "$@"\n'
        with pytest.raises(AssertionError, match="waiting for the repair"):
            late_call(tmp_path, hetzner, first=3, provider=mutant(tmp_path, text), patience=6)


def test_errors_a_stale_read_and_a_hung_call_are_survived(tmp_path, hetzner):
    hetzner.point_at(3)
    stale = http_response(200, {"floating_ip": {"id": 4711, "server": 103}})
    faults = {
        0: Hetzner.error(500, "server_error", f"cannot check {HETZNER_TOKEN}"),
        2: Hetzner.error(423, "locked"),
        5: stale,
    }
    with Gate(hetzner) as gate:
        gate.intercept = lambda request: faults.get(len(gate.requests) - 1) or hetzner.send(request)
        with Runner(tmp_path, gate, 1) as runner:
            runner.wait_confirmed()
            assert [hetzner.is_write(it) for it in gate.requests[:7]] == [False, False, True, False, True, False, False]
            assert "read: HTTP 500 server_error: cannot check ***" in runner.log()
            assert runner.report() == {"failure": None, "is_unclaimed": False, "repairs": 0, "recorded": 0}

    with Gate(hetzner) as gate:
        gate.intercept = lambda request: None
        with Runner(tmp_path, gate, 1, call_timeout_ms=1000) as runner:
            wait_for(lambda: gate.requests, "the first read", interval=0.01)
            hung = process_tree(runner.process.pid)[1:]
            assert not any(HETZNER_TOKEN in word for pid in hung for word in arguments_of(pid))
            gate.intercept = hetzner.send
            runner.wait_confirmed()
            assert "read: no result within 1s" in runner.log()
            assert [pid for pid in hung if arguments_of(pid)] == []


def test_retry_after_is_honoured(tmp_path, hetzner):
    times = []

    def intercept(request):
        times.append(time.monotonic())
        limited = Hetzner.error(429, "rate_limit_exceeded", headers="Retry-After: 1\r\n")
        return limited if len(times) == 1 else hetzner.send(request)

    with Gate(hetzner) as gate:
        gate.intercept = intercept
        with Runner(tmp_path, gate, 1) as runner:
            runner.wait_confirmed()
        assert times[1] - times[0] >= 1
        gate.intercept = lambda request: Hetzner.error(429, "rate_limit_exceeded")
        assert call(gate, 1, "read") == (1, "retry-after 10", "HTTP 429 rate_limit_exceeded: refused")


def test_hetzner_finds_its_server_by_name_and_waits_for_the_action(hetzner):
    hetzner.is_slow = True
    with Gate(hetzner) as gate:
        assert call(gate, 1, "take", "", HOST_ID="", MUSTER_NODE="n3") == (0, "", "")
        assert call(gate, 3, "read") == (0, "mine", "")
        assert "no server named n9" in call(gate, 1, "read", HOST_ID="", MUSTER_NODE="n9")[2]
        assert call(gate, 1, "read", HCLOUD_TOKEN="wrong") == (1, "", "HTTP 401 unauthorized: unable to authenticate")
        gate.intercept = lambda request: http_response(200, {})
        assert call(gate, 1, "read") == (1, "", "the response contains no Floating IP")


def test_the_hetzner_stub_serves_the_vendors_client(hetzner):
    with Gate(hetzner) as gate:
        command = [require_tool("hcloud"), "floating-ip", "assign", "4711", "n2"]
        subprocess.run(command, env={"HOME": "/nonexistent", **hetzner.env(2, gate.port)}, check=True, timeout=TIMEOUT)
    assert hetzner.owner() == 2


def test_nsupdate_creates_records_and_reports_errors(dns):
    with Gate(dns) as gate:
        new = {"DNS_NAME": "new.example.test.", "HOST_ID": "fd00:1::1"}
        assert call(gate, 1, "read", **new) == (0, "other", "")
        assert [call(gate, 1, "take", "", **new)[0] for _ in range(2)] == [0, 75]
        assert call(gate, 1, "read", **new)[1].startswith("mine muster-")
        assert dns.records("new.example.test", "AAAA") == ["fd00:1::1"]
        status, _, reason = call(gate, 1, "take", "", TSIG_KEY=f"hmac-sha256:other:{TSIG_SECRET}")
        assert (status, "BADKEY" in reason) == (1, True)
        assert call(gate, 1, "take", "", TSIG_KEY="hmac-sha256:muster:a!b")[2].endswith("is not valid Base64")
        assert "no authoritative answer" in call(gate, 1, "read", DNS_NAME="shop.example.org")[2]
        assert "does not respond" in call(gate, 1, "read", DNS_PORT="9")[2]


def test_a_route_is_created_and_replaced(route):
    with Gate(route) as gate:
        assert (call(gate, 1, "take", "absent")[0], route.owner()) == (0, 1)
        assert (call(gate, 2, "take", "192.168.100.1/32")[0], route.owner()) == (0, 2)
        assert call(gate, 2, "read") == (0, "mine 192.168.100.1/32", "")
        assert "the metadata service is disabled" in call(gate, 2, "read", HOST_ID="")[2]


@pytest.mark.parametrize(
    ("destination", "expected"),
    [
        ("100.68.0.18/18", "mine 100.68.0.0/18"),
        ("100.68.64.0/18", "other absent"),
        ("100.68.0.0/19", "other absent"),
        ("2001:DB8:0:0::00a1/128", "mine 2001:db8::a1/128"),
        ("2001:db8::a1:0/128", "other absent"),
        ("::1/0", "mine ::/0"),
        *((wrong, "") for wrong in ("356.68.0.0/18", "100.68.0/18", "100.68.0.0/33", "1::2::3/64", "100.068.0.0/18")),
    ],
)
def test_a_route_is_found_in_its_canonical_form(tmp_path, destination, expected):
    # moto stores a destination as it was written, so a script replaces the client.
    routes = " ".join(f"{known} active eni-1" for known in ("100.68.0.0/18", "2001:db8::a1/128", "::/0"))
    (tmp_path / "aws").symlink_to(mutant(tmp_path, f"#!/bin/sh\necho {routes}\n"))
    env = {"PATH": str(tmp_path), "ROUTE_TABLE_ID": "rtb-1", "DESTINATION": destination, "HOST_ID": "eni-1"}
    done = subprocess.run([PROVIDERS / "aws-route", "read"], env=env, capture_output=True, text=True, timeout=TIMEOUT)
    assert (done.returncode, done.stdout.strip()) == (0 if expected else 1, expected), done.stderr


def test_an_elastic_ip_does_not_displace_that_of_a_running_claim(tmp_path, eip, ec2):
    second = ElasticIp(ec2)
    with Gate(eip) as gate, Gate(second) as other, contextlib.ExitStack() as first:
        first.enter_context(Runner(tmp_path, gate, 1)).wait_confirmed()
        with Runner(tmp_path, other, 1) as runner:
            wait_for(lambda: "another claim on this host uses eni-" in runner.log(), "the refusal")
            assert not any(map(second.is_write, other.requests))
            first.close()
            wait_for(lambda: second.owner() == 1, "the second claim to take over")
    second.point_at(None)


@pytest.mark.long
@pytest.mark.parametrize("name", ["eip", "route"])
def test_aws_errors_are_not_repeated_by_the_cli(request, name):
    body = "<Response><Errors><Error><Code>RequestLimitExceeded</Code><Message/></Error></Errors></Response>"
    with Gate(request.getfixturevalue(name)) as gate:
        gate.intercept = lambda request: f"HTTP/1.1 503 No\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
        status, output, reason = call(gate, 1, "read")
        assert (status, output, "RequestLimitExceeded" in reason, len(gate.requests)) == (1, "", True, 1)


@pytest.mark.long
def test_an_elastic_ip_can_point_at_a_secondary_address(eip, ec2):
    with Gate(eip) as gate:
        assert call(gate, 1, "take", "none", HOST_ID=f"{ec2.interfaces[1]}/172.31.0.77")[0] == 0
        assert b"PrivateIpAddress=172.31.0.77" in gate.requests[0]
        assert call(gate, 1, "read", HOST_ID=f"{ec2.interfaces[1]}/172.31.0.78")[1].startswith("other eipassoc-")
