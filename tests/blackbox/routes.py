"""Services with routes, a certificate authority, and clients for the ingress of `Hosts`."""

import contextlib
import datetime
import http.client
import json
import os
import shutil
import socket
import ssl
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from email.message import Message
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from hosts import Host, Hosts
from support import TIMEOUT, arguments_of, is_running, missing

# The value of `certificate` for plain HTTP.
PLAIN = '"none"'
HEALTH_PATH = "/.well-known/muster/health"
# The GET requests of a port that pass through the load balancer (INGRESS.md O1).
SAMPLES_PER_SECOND = 20
# The remaining validity of a new certificate.
LIFETIME = datetime.timedelta(days=30)


def require_haproxy() -> str:
    """Returns the path of HAProxy, or skips the test."""
    name = os.environ.get("MUSTER_TEST_HAPROXY") or "haproxy"
    return shutil.which(name, path="/usr/local/sbin:/usr/sbin:/usr/bin") or missing(f"{name} is not installed")


def secret(name: str) -> str:
    """Returns the value of `certificate` for a supplied certificate."""
    return f'{{ secret = "{name}" }}'


def routed_service(
    name: str,
    host: str | Sequence[str],
    *,
    port: int = 8080,
    path: str = "/",
    certificate: str = '"acme"',
    mode: str = "replicated",
    count: int = 1,
    version: str = "1",
    journal: Path = Path(os.devnull),
    extra: str = "",
    port_extra: str = "",
    check: str = "",
) -> str:
    """Returns a service that runs `route_backend.py`. `extra`, `port_extra` and `check` hold keys."""
    check = check or f'http = "http://127.0.0.1:{port}/"'
    program = Path(__file__).resolve().with_name("route_backend.py")
    command = [sys.executable, "-I", str(program), f"--port={port}", f"--version={version}", f"--journal={journal}"]
    lines = [
        f'[[service]]\nname = "{name}"\nmode = "{mode}"',
        f"count = {count}" if mode == "replicated" else "",
        extra,
        f'[[service.port]]\nname = "http"\nport = {port}',
        f'host = {json.dumps(host)}\npath = "{path}"\ncertificate = {certificate}',
        port_extra,
        f'[[service.task]]\nname = "main"\n[service.task.exec]\ncommand = {json.dumps(command)}',
        f'[service.task.health]\n{check}\ntimeout = "5s"',
    ]
    return "".join(f"{line}\n" for line in lines if line)


class Authority:
    """A certificate authority for supplied certificates."""

    def __init__(self) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Test CA")])
        self.pem = self._sign(self._name, self._key, x509.BasicConstraints(ca=True, path_length=None))

    def _sign(
        self,
        subject: x509.Name,
        key: ec.EllipticCurvePrivateKey,
        extension: x509.ExtensionType,
        remaining: datetime.timedelta = LIFETIME,
    ) -> str:
        now = datetime.datetime.now(datetime.UTC)
        start, end = now - datetime.timedelta(hours=1), now + remaining
        serial = x509.random_serial_number()
        builder = x509.CertificateBuilder(self._name, subject, key.public_key(), serial, start, end)
        certificate = builder.add_extension(extension, critical=False).sign(self._key, hashes.SHA256())
        return certificate.public_bytes(serialization.Encoding.PEM).decode()

    def issue(self, *names: str, remaining: datetime.timedelta = LIFETIME) -> str:
        """Returns a certificate and its private key, as PEM."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, names[0])])
        alternatives = x509.SubjectAlternativeName([x509.DNSName(name) for name in names])
        certificate = self._sign(subject, key, alternatives, remaining)
        encoding, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
        return certificate + key.private_bytes(encoding, form, serialization.NoEncryption()).decode()

    def context(self) -> ssl.SSLContext:
        """Returns a client context that trusts only this authority."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=self.pem)
        return context


class Connection(http.client.HTTPConnection):
    """A connection to the ingress at `ip` for the host `name`: HTTPS with `tls`, and otherwise plain HTTP."""

    def __init__(self, ip: str, name: str, tls: ssl.SSLContext | None = None, timeout: float = TIMEOUT) -> None:
        self.default_port = 443 if tls else 80
        super().__init__(name, timeout=timeout)
        self._ip, self._tls = ip, tls

    def connect(self) -> None:
        plain = socket.create_connection((self._ip, self.port), self.timeout)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock = self._tls.wrap_socket(plain, server_hostname=self.host) if self._tls else plain


@dataclass(frozen=True)
class Response:
    status: int
    headers: Message
    body: bytes

    def json(self) -> Any:
        assert self.status == 200, self
        return json.loads(self.body)

    def is_direct(self) -> bool:
        """Returns whether `route_backend.py` received the request on a connection that HAProxy keeps."""
        return "connection" not in self.json()["headers"]


def connect(hosts: Hosts, ip: str, name: str, tls: ssl.SSLContext | None = None) -> Connection:
    """Opens a connection from the client's namespace. It is not opened again once it is closed."""
    connection = Connection(ip, name, tls)
    with hosts.client.entered():
        connection.connect()
    connection.auto_open = False
    return connection


def fetch(
    hosts: Hosts,
    ip: str,
    name: str,
    path: str = "/",
    *,
    tls: ssl.SSLContext | None = None,
    method: str = "GET",
    headers: Mapping[str, str] | None = None,
    body: bytes | None = None,
) -> Response:
    """Sends one request on a new connection."""
    with contextlib.closing(connect(hosts, ip, name, tls)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


def direct_responses(
    hosts: Hosts, ip: str, name: str, path: str = "/", tls: ssl.SSLContext | None = None
) -> list[Response]:
    """Sends more GET requests in a row than the load balancer samples, and returns the responses of the direct ones."""
    responses = []
    with contextlib.closing(connect(hosts, ip, name, tls)) as connection:
        for _ in range(3 * SAMPLES_PER_SECOND):
            connection.request("GET", path)
            response = connection.getresponse()
            responses.append(Response(response.status, response.headers, response.read()))
    return [response for response in responses if response.is_direct()]


def runners(host: Host) -> list[int]:
    """Returns the processes `muster run-ingress` of a host."""
    return [pid for pid in host.namespace.pids() if arguments_of(pid)[1:2] == ["run-ingress"]]


def haproxies(host: Host) -> list[int]:
    """Returns the HAProxy workers of a host's ingress, including retiring ones."""
    masters = [pid for runner in runners(host) for pid in _children(runner)]
    return [pid for master in masters for pid in _children(master) if is_running(pid)]


def _children(pid: int) -> list[int]:
    with contextlib.suppress(OSError):
        return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    return []
