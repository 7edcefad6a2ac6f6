"""Authentication and transport of the HTTP API, with curl and Python's ssl module as clients."""

import contextlib
import json
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from cluster import Cluster, Node, run
from support import TIMEOUT, background, binary, require_tool, wait_for

PROTOCOLS = ["--http1.1", "--http2"]
CURL_CANNOT_VERIFY_SERVER = 60


@dataclass
class Answer:
    status: int
    version: str
    headers: dict[str, list[str]]
    text: str

    @property
    def json(self) -> Any:
        return json.loads(self.text)

    @property
    def refusal(self) -> tuple[int, str]:
        return self.status, self.json["error"]["code"]


def authority(cluster: Cluster) -> Path:
    path = cluster.dir / "ca.pem"
    if not path.exists():
        path.write_text(cluster.run("cert", "ca").stdout)
    return path


def curl_command(node: Node, path: str, *options: str | Path, token: str = "", host: str = "") -> list[str | Path]:
    """Returns a command line that requests `path` from a node, and verifies its certificate for `host` if given."""
    command: list[str | Path] = [require_tool("curl"), "--disable", "--silent", "--show-error", "--noproxy", "*"]
    command += ["--header", f"Authorization: Bearer {token}"] if token else []
    command += ["--connect-to", f"::{node.address}"] if host else []
    scheme = "http" if "--unix-socket" in options else "https"
    return [*command, "--cacert", authority(node.cluster), *options, f"{scheme}://{host or node.address}{path}"]


def curl(node: Node, path: str, *options: str | Path, token: str = "") -> Answer:
    report = "%{stderr}%{response_code} %{http_version} %{header_json}"
    done = run(*curl_command(node, path, "--write-out", report, *options, token=token))
    status, version, headers = done.stderr.split(" ", 2)
    return Answer(int(status), version, json.loads(headers), done.stdout)


def is_verified_as(node: Node, host: str) -> bool:
    status = run(*curl_command(node, "/v1/status", host=host), check=False).returncode
    assert status in (0, CURL_CANNOT_VERIFY_SERVER)
    return status == 0


def new_token(cluster: Cluster, user: str, role: str, *options: str) -> str:
    return cluster.run("user", "create", user, "--role", role, "--token", *options).stdout.strip()


def certificate_of(cluster: Cluster, user: str, role: str) -> list[str | Path]:
    directory = cluster.dir / f"pem-{user}"
    context = cluster.create_user(user, role)
    cluster.run("cert", "export", directory, context=context)
    assert (directory / "key.pem").stat().st_mode & 0o777 == 0o600
    options = ["--cacert", directory / "ca.pem", "--cert", directory / "cert.pem", "--key", directory / "key.pem"]
    wait_for(lambda: curl(cluster.nodes[0], "/v1/status", *options).status == 200, "the certificate to be replicated")
    return options


def strict_connection(node: Node) -> ssl.SSLSocket:
    context = ssl.create_default_context(cafile=authority(node.cluster))
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    host, port = node.address.split(":")
    return context.wrap_socket(socket.create_connection((host, int(port)), TIMEOUT), server_hostname=host)


@contextlib.contextmanager
def watching(node: Node, token: str, protocol: str) -> Iterator[subprocess.Popen[bytes]]:
    """Holds a stream open, from its first event on."""
    output = node.dir / f"watch-{time.monotonic_ns()}.txt"
    command = curl_command(node, "/v1/watch?ticks=only", "--no-buffer", "--fail", protocol, token=token)
    with background(command, output) as process:
        wait_for(lambda: "event: tick" in output.read_text(), "the stream to start")
        yield process


@contextlib.contextmanager
def joined(cluster: Cluster, name: str, role: str) -> Iterator[Node]:
    node = Node(cluster, name, "127.0.0.1")
    node.write_config()
    token = cluster.run("--quiet", "token", "create", "--role", role).stdout
    run(binary("muster"), "join", "--config", node.config, cluster.nodes[0].address, input=token)
    try:
        node.start()
        yield node
    finally:
        node.kill()


def advertise_localhost(node: Node) -> None:
    node.kill_agent()
    advertised = node.address.replace("127.0.0.1", "localhost")
    node.config.write_text(node.config.read_text().replace("[node]\n", f'[node]\nadvertise = ["{advertised}"]\n'))
    node.start()


def wait_until_served(cluster: Cluster) -> None:
    wait_for(lambda: new_token(cluster, "first", "viewer"), "bearer tokens to be available")
    for node in cluster.nodes:
        wait_for(lambda node=node: is_verified_as(node, "127.0.0.1"), f"the certificate of {node.name}")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster() as started:
        wait_until_served(started)
        yield started


@pytest.fixture(scope="module")
def operator(cluster: Cluster) -> str:
    return new_token(cluster, "olga", "operator")


@pytest.mark.parametrize(("protocol", "version"), [("--http1.1", "1.1"), ("--http2", "2")])
def test_a_new_token_works_at_once_on_every_agent(cluster: Cluster, protocol: str, version: str) -> None:
    for node in cluster.nodes:
        answer = curl(node, "/v1/status", protocol, token=new_token(cluster, "ci", "viewer"))
        assert (answer.status, answer.version, len(answer.json["nodes"])) == (200, version, 3)
        assert answer.headers["cache-control"] == ["no-store"]
        assert answer.headers["x-content-type-options"] == ["nosniff"]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_certificate_authenticates_a_user_but_not_a_node(cluster: Cluster, protocol: str) -> None:
    node, viewer = cluster.nodes[0], certificate_of(cluster, f"vera{protocol[-1]}", "viewer")
    assert curl(node, "/v1/status", protocol, *viewer).status == 200
    assert curl(node, "/v1/nodes/n3/cordon", protocol, "-X", "POST", *viewer).refusal == (403, "MU2030")
    voter = cluster.nodes[1].data_dir / "tls/node.pem"
    for path in ["/v1/status", "/v1/watch", "/v1/audit"]:
        assert curl(node, path, protocol, "--cert", voter).refusal == (403, "MU2030")


@pytest.mark.parametrize("protocol", ["--http1.1", "--http2-prior-knowledge"])
def test_the_unix_socket_needs_no_token_but_honours_one(cluster: Cluster, protocol: str) -> None:
    node = cluster.nodes[0]
    local = [protocol, "--unix-socket", node.socket]
    assert curl(node, "/v1/audit", *local).status == 200
    assert curl(node, "/v1/audit", *local, token=new_token(cluster, "ci", "viewer")).refusal == (403, "MU2030")
    assert curl(node, "/v1/audit", *local, "--user", "a:b").refusal == (401, "MU2042")


def test_requests_without_valid_credentials_are_refused(cluster: Cluster, operator: str) -> None:
    node = cluster.nodes[0]
    for token in ["", "nonsense", operator[:-1] + ("1" if operator.endswith("0") else "0")]:
        answer = curl(node, "/v1/status", token=token)
        assert answer.refusal == (401, "MU2042")
        assert answer.headers["www-authenticate"] == ['Bearer realm="muster"']
    assert curl(node, f"/v1/status?access_token={operator}").status == 401
    assert curl(node, "/v1/watch").status == 401


def test_failed_attempts_are_limited_and_counted(cluster: Cluster, operator: str) -> None:
    node = cluster.nodes[2]
    attempts = curl_command(node, "/v1/status?n=[1-70]", "--http1.1", token="wrong")
    wait_for(lambda: "MU2043" in run(*attempts).stdout, "the rate limit")
    assert curl(node, "/v1/status", token=operator).status == 200
    counter = 'muster_refused_total{reason="token"} '
    assert int(node.get("/metrics").split(counter)[1].split()[0]) >= 70


def test_the_audit_trail_names_the_user_whatever_the_headers_say(cluster: Cluster, operator: str) -> None:
    follower = next(node for node in cluster.nodes if node is not cluster.leader())
    forged = ["muster-forwarded: 1", "muster-actor: user root", "muster-role: admin", "muster-from: 192.0.2.1"]
    headers = [argument for header in forged for argument in ("--header", header)]
    for action in ["cordon", "uncordon"]:
        assert curl(follower, f"/v1/nodes/n3/{action}", "-X", "POST", *headers, token=operator).status == 200
    record = next(record for record in cluster.ctl_lines("audit") if record["verb"].endswith("uncordon"))
    assert (record["actor"], record["role"]) == ("user olga", "operator")
    assert (record["from"], record["via"]) == ("127.0.0.1", follower.name)


@pytest.mark.parametrize(
    "header",
    [
        "Origin: https://example.com",
        "Origin: null",
        "Sec-Fetch-Site: cross-site",
        "Content-Type: application/x-www-form-urlencoded",
        "Content-Type: multipart/form-data; boundary=x",
        "Content-Type: Text/Plain;charset=UTF-8",
    ],
)
def test_requests_of_web_pages_are_refused(cluster: Cluster, operator: str, header: str) -> None:
    answer = curl(cluster.nodes[0], "/v1/nodes/n3/cordon", "-X", "POST", "--header", header, token=operator)
    assert answer.refusal == (403, "MU2044")


def test_a_form_cannot_call_a_grpc_method(cluster: Cluster) -> None:
    admin = certificate_of(cluster, "ada", "admin")
    answer = curl(cluster.nodes[0], "/muster.v1.Cluster/CreateToken", "--http2", "--form-string", "a=b", *admin)
    assert answer.refusal == (403, "MU2044")


def test_large_requests_are_refused(cluster: Cluster, operator: str) -> None:
    node, body = cluster.nodes[0], cluster.dir / "large.json"
    body.write_text(" " * ((4 << 20) + 1))
    assert curl(node, "/v1/apply", "--http1.1", "--json", f"@{body}", token=operator).refusal == (413, "MU2003")
    with strict_connection(node) as connection:
        connection.sendall(b"GET /v1/status HTTP/1.1\r\nPadding: ".ljust(16 << 10, b"x"))
        assert connection.recv(12) == b"HTTP/1.1 431"


def test_a_token_never_has_more_rights_than_its_user(cluster: Cluster, operator: str) -> None:
    node = cluster.nodes[0]
    higher = cluster.run("user", "token", "create", "olga", "--role", "admin", check=False)
    assert higher.returncode != 0
    assert "has the role operator" in higher.stderr
    lower = cluster.ctl("user", "token", "create", "olga", "--role", "viewer", "--description", "status page")
    assert curl(node, "/v1/status", token=lower["token"]).status == 200
    assert curl(node, "/v1/nodes/n3/cordon", "-X", "POST", token=lower["token"]).refusal == (403, "MU2030")
    assert curl(node, "/v1/certificates/renew", "-X", "POST", token=operator).refusal == (403, "MU2030")
    listed = [(token["role"], token["description"]) for token in cluster.ctl("user", "token", "list", "olga")["tokens"]]
    assert listed == [("operator", None), ("viewer", "status page")]


@pytest.mark.parametrize("cause", ["revoked", "user-removed", "role-changed", "expired"])
def test_streams_end_with_their_token(cluster: Cluster, cause: str) -> None:
    token = new_token(cluster, cause, "operator", "--ttl", "20s" if cause == "expired" else "1h")
    with watching(cluster.nodes[0], token, "--http1.1") as first, watching(cluster.nodes[1], token, "--http2") as other:
        if cause == "revoked":
            cluster.ctl("user", "token", "revoke", token)
        elif cause == "user-removed":
            cluster.ctl("user", "remove", cause)
            new_token(cluster, cause, "operator")
        elif cause == "role-changed":
            cluster.create_user(cause, "viewer")
        first.wait(TIMEOUT)
        other.wait(TIMEOUT)
    assert curl(cluster.nodes[0], "/v1/status", token=token).refusal == (401, "MU2042")


def test_no_token_is_stored_or_logged(cluster: Cluster, operator: str) -> None:
    secret = operator.rpartition(".")[2]
    assert cluster.run("user", "token", "revoke", operator[1:], check=False).returncode != 0
    assert curl(cluster.nodes[0], "/v1/status", token=operator + "x").status == 401
    wait_for(lambda: "authenticate" in cluster.run("audit").stdout, "a refusal in the audit trail")
    for command in [["audit"], ["events"], ["user", "token", "list"]]:
        assert secret not in cluster.run("-o", "json", *command).stdout
    for path in cluster.dir.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            assert not path.is_file() or secret.encode() not in path.read_bytes(), path


@pytest.mark.usefixtures("operator")
def test_a_user_with_only_tokens_has_no_certificate(cluster: Cluster) -> None:
    assert "olga" not in cluster.run("cert", "show").stdout + cluster.run("check", check=False).stdout
    listed = next(user for user in cluster.ctl("user", "list")["certificates"] if user["name"] == "olga")
    assert (listed["role"], listed["ends"], listed["revoked"]) == ("operator", None, False)


def test_a_certificate_names_the_node_and_follows_its_addresses(cluster: Cluster) -> None:
    node = next(node for node in cluster.nodes if node is not cluster.leader())
    assert [is_verified_as(node, host) for host in (node.name, "localhost", "example.com")] == [True, False, False]
    advertise_localhost(node)
    wait_for(lambda: is_verified_as(node, "localhost"), "a certificate for the new name")


def test_workers_rotation_of_the_ca_and_loss_of_quorum() -> None:
    with Cluster() as cluster:
        wait_until_served(cluster)
        first, token = cluster.nodes[0], new_token(cluster, "ci", "viewer")
        with joined(cluster, "w1", "worker") as worker:
            assert not is_verified_as(worker, "127.0.0.1")
            assert not is_verified_as(worker, "w1")
            assert curl(worker, "/v1/status", "--unix-socket", worker.socket).status == 200

            cluster.ctl("cert", "rotate-ca", "--detach")
            wait_for(lambda: cluster.ctl("cert", "show")["old"] == ["user admin"], "all nodes to renew")
        # This client still knows only the old CA.
        strict_connection(first).close()
        cluster.ctl("cert", "renew")
        cluster.ctl("cert", "rotate-ca", "--finish")
        authority(cluster).unlink()
        wait_for(lambda: strict_connection(first).close() is None, "a certificate from the new CA")
        assert curl(first, "/v1/status", token=token).status == 200

        for node in cluster.nodes[1:]:
            node.kill()
        wait_for(lambda: curl(first, "/v1/status?stale=true", token=token).status == 503, "the loss of the quorum")
        assert curl(first, "/v1/status?stale=true", token=token).json["result"]["cluster"]["stale"]


def test_users_have_a_listener_of_their_own() -> None:
    with Cluster(nodes=1) as cluster:
        wait_until_served(cluster)
        node, token = cluster.nodes[0], new_token(cluster, "ci", "viewer")
        node.kill_agent()
        node.write_config(f'[admin]\nlisten = ["{node.spare_address}"]')
        node.start()
        assert curl(node, "/v1/watch", token=token).refusal == (403, "MU2035")
        node.address = node.spare_address
        assert curl(node, "/v1/status", token=token).status == 200


@pytest.mark.long
def test_only_connections_without_credentials_time_out(cluster: Cluster, operator: str) -> None:
    node = cluster.nodes[0]
    with contextlib.ExitStack() as stack:
        # More connections than one address may have without authenticating.
        tokens = [new_token(cluster, f"reader{number}", "viewer") for number in range(2)]
        streams = [stack.enter_context(watching(node, tokens[n % 2], PROTOCOLS[n % 2])) for n in range(70)]
        silent, slow_header, slow_body, anonymous = (stack.enter_context(strict_connection(node)) for _ in range(4))
        slow_header.sendall(b"GET /v1/status HTTP/1.1\r\n")
        slow_body.sendall(
            f"POST /v1/apply HTTP/1.1\r\nAuthorization: Bearer {operator}\r\nContent-Length: 9\r\n\r\n".encode()
        )

        def is_closed_although_busy() -> bool:
            try:
                anonymous.sendall(b"GET /v1/status HTTP/1.1\r\n\r\n")
                return not anonymous.recv(1 << 16)
            except (ConnectionError, ssl.SSLError):
                return True

        wait_for(is_closed_although_busy, "the end of the unauthenticated connection", interval=1)
        assert (silent.recv(1), slow_header.recv(1), slow_body.recv(12)) == (b"", b"", b"HTTP/1.1 408")
        assert [stream.poll() for stream in streams] == [None] * len(streams)


@pytest.mark.long
def test_nodes_outside_raft_renew_once_when_their_addresses_change() -> None:
    with Cluster(nodes=9) as cluster:
        wait_until_served(cluster)
        members = {member["name"] for member in cluster.ctl("raft", "status")["members"]}
        node = next(node for node in cluster.nodes if node.name not in members)
        advertise_localhost(node)
        wait_for(lambda: is_verified_as(node, "localhost"), "a certificate for the new name")
        assert cluster.run("events").stdout.count(f"node {node.name} has a new certificate") == 1
