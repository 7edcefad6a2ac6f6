"""Pebble, the test CA of Let's Encrypt, behind a TLS proxy that records, holds or replaces its requests.

Everything runs in the client's namespace of a `Hosts` cluster, which has no default route. The proxy adds the renewal
information of RFC 9773, which Pebble 2.4 lacks.
"""

import base64
import contextlib
import http.client
import json
import os
import select
import socketserver
import ssl
import sys
import threading
import time
from dataclasses import dataclass, field
from datetime import datetime
from http.server import BaseHTTPRequestHandler
from typing import Any, Self

from cryptography import x509

from cluster import run
from hosts import CLIENT_IP, Host, Hosts
from routes import require_haproxy
from support import TIMEOUT, require_tool, wait_for

ORIGIN = f"https://{CLIENT_IP}"
DIRECTORY = f"{ORIGIN}/dir"
# No DNS server knows this name of the CA, so agents reach it only through `PROXY`.
PROXIED_NAME = "ca.example.test"
_TUNNEL_PORT = 3128
PROXY = f"http://muster:p%40ss@{CLIENT_IP}:{_TUNNEL_PORT}"

_PEBBLE_PORT = 14000
_MANAGEMENT_PORT = 15000
_DNS_ADDRESS = "127.0.0.1:8053"
_DNS_MANAGEMENT_PORT = 8055
# By the first segment of the path.
_STEPS = {
    "dir": "directory",
    "nonce-plz": "nonce",
    "sign-me-up": "new-account",
    "my-account": "account",
    "order-plz": "new-order",
    "authZ": "authorization",
    "chalZ": "challenge",
    "my-order": "status",
    "finalize-order": "finalize",
    "certZ": "certificate",
    "renewal-info": "renewal-info",
    "rollover-account-key": "key-change",
    "revoke-cert": "revoke",
}


@dataclass
class Response:
    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)


def problem(status: int, name: str, detail: str, headers: dict[str, str] | None = None) -> Response:
    """Returns an error response of ACME."""
    body = json.dumps({"type": f"urn:ietf:params:acme:error:{name}", "detail": detail}).encode()
    return Response(status, body, {"Content-Type": "application/problem+json", **(headers or {})})


def identifier(certificate: x509.Certificate) -> str:
    """Returns the name of a certificate in `replaces` and in requests for renewal information."""
    issuer = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier or b""
    serial = certificate.serial_number.to_bytes(certificate.serial_number.bit_length() // 8 + 1)
    return ".".join(base64.urlsafe_b64encode(part).decode().rstrip("=") for part in (issuer, serial))


@dataclass(frozen=True)
class Request:
    """A request that was executed. Those with a rejected nonce are omitted."""

    step: str
    # Empty if the request does not belong to an order.
    host: str
    client: str
    payload: dict[str, Any]
    status: int
    time: float = field(default_factory=time.monotonic)


class Hold:
    """Delays the response to a request that Pebble has executed."""

    def __init__(self) -> None:
        self.reached = threading.Event()
        self.released = threading.Event()
        self.is_dropped = False

    def wait(self) -> None:
        """Waits for the request."""
        assert self.reached.wait(TIMEOUT), "the request did not arrive"

    def release(self) -> None:
        """Sends the response."""
        self.released.set()

    def drop(self) -> None:
        """Closes the connection without a response."""
        self.is_dropped = True
        self.released.set()


class Ca:
    """A context manager. All names resolve to `validated_at`. `lifetime` is that of certificates, in seconds."""

    def __init__(self, cluster: Hosts, validated_at: Host, lifetime: int = 90 * 24 * 3600) -> None:
        self.requests: list[Request] = []
        # The certificate of each host that was downloaded last.
        self.latest: dict[str, x509.Certificate] = {}
        # The suggested renewal windows by host. There is no renewal information for other hosts.
        self.windows: dict[str, tuple[datetime, datetime]] = {}
        # While it is set, every connection is closed without a response.
        self.is_down = False
        # Trusts the certificates that Pebble issues.
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._cluster = cluster
        self._validated_at = validated_at
        self._lifetime = lifetime
        self._certificate = cluster.dir / "pebble.crt"
        self._key = cluster.dir / "pebble.key"
        self._rules: dict[tuple[str, str], Hold | Response] = {}
        self._holds: list[Hold] = []
        # By the last segment of a URL.
        self._hosts: dict[str, str] = {}
        self._pebble = contextlib.ExitStack()
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        """Starts the CA, and configures the cluster for it."""
        require_haproxy()
        for tool in ("pebble", "pebble-challtestsrv", "openssl"):
            require_tool(tool)
        run(
            *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"),
            *("-subj", "/CN=pebble", "-addext", f"subjectAltName=IP:{CLIENT_IP},IP:127.0.0.1,DNS:{PROXIED_NAME}"),
            *("-addext", "basicConstraints=CA:FALSE", "-keyout", self._key, "-out", self._certificate),
        )
        self._upstream = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._upstream.load_verify_locations(self._certificate)
        with self._cleanup as cleanup:
            cleanup.callback(self._pebble.close)
            self._start_dns()
            self.restart()
            self._start_proxy()
            self._cluster.run("cluster", "set", f"acme.directory={DIRECTORY}", f"acme.ca=@{self._certificate}")
            self._cluster.run("cluster", "set", "acme.email=ops@example.com", "acme.accept_terms=true")
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *exception: object) -> None:
        for hold in self._holds:
            hold.drop()
        self._cleanup.close()

    def _start_dns(self) -> None:
        command = ["pebble-challtestsrv", "-defaultIPv4", self._validated_at.ip, "-defaultIPv6", ""]
        command += ["-dns01", _DNS_ADDRESS, "-management", f"127.0.0.1:{_DNS_MANAGEMENT_PORT}"]
        command += ["-http01", "", "-https01", "", "-tlsalpn01", ""]
        self._cleanup.enter_context(self._cluster.client.background(command, self._cluster.dir / "dns.txt"))
        wait_for(lambda: self._call(_DNS_MANAGEMENT_PORT, "GET", "/"), "the DNS server")

    def restart(self, dns: str = _DNS_ADDRESS, bindings: dict[str, str] | None = None) -> None:
        """Starts a new Pebble, with a new root certificate and no account. `bindings` are HMAC keys by ID."""
        self._pebble.close()
        settings = {
            "listenAddress": f"127.0.0.1:{_PEBBLE_PORT}",
            "managementListenAddress": f"127.0.0.1:{_MANAGEMENT_PORT}",
            "certificate": str(self._certificate),
            "privateKey": str(self._key),
            "httpPort": 80,
            "certificateValidityPeriod": self._lifetime,
            "externalAccountBindingRequired": bool(bindings),
            "externalAccountMACKeys": bindings or {},
        }
        config = self._cluster.dir / "pebble.json"
        config.write_text(json.dumps({"pebble": settings}))
        # Random rejections of nonces would now and then fail an order. Tests reject them with `respond`.
        options = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0", "PEBBLE_WFE_NONCEREJECT": "0"}
        command = ["pebble", "-config", str(config), "-dnsserver", dns]
        log = self._cluster.dir / "pebble.log"
        self._pebble.enter_context(self._cluster.client.background(command, log, env=os.environ | options))
        wait_for(lambda: self._call(_PEBBLE_PORT, "GET", "/dir"), "Pebble")
        root = wait_for(lambda: self._call(_MANAGEMENT_PORT, "GET", "/roots/0"), "the root certificate")
        self.tls.load_verify_locations(cadata=root.body.decode())

    def _start_proxy(self) -> None:
        with self._cluster.client.entered():
            server = self._cleanup.enter_context(_Server((CLIENT_IP, 443), _Handler))
            tunnel = self._cleanup.enter_context(_Tunnel((CLIENT_IP, _TUNNEL_PORT), _TunnelHandler))
        server.ca, tunnel.cluster = self, self._cluster
        server.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.context.load_cert_chain(self._certificate, self._key)
        for each in (server, tunnel):
            threading.Thread(target=each.serve_forever, args=(0.05,), daemon=True).start()
            self._cleanup.callback(each.shutdown)

    def resolve(self, host: str, ip: str) -> None:
        """Sets the address at which a host is validated."""
        self._call(_DNS_MANAGEMENT_PORT, "POST", "/clear-a", json.dumps({"host": host}).encode())
        self._call(_DNS_MANAGEMENT_PORT, "POST", "/add-a", json.dumps({"host": host, "addresses": [ip]}).encode())

    def hold(self, step: str, host: str = "") -> Hold:
        """Holds the next request of this step and host."""
        hold = self._rules[step, host] = Hold()
        self._holds.append(hold)
        return hold

    def respond(self, step: str, host: str, response: Response) -> None:
        """Responds to the next request of this step and host, without passing it to Pebble."""
        self._rules[step, host] = response

    def seen(self, step: str, host: str = "") -> list[Request]:
        """Returns the requests of this step and host."""
        return [request for request in self.requests.copy() if (request.step, request.host) == (step, host)]

    def issued(self, host: str) -> int:
        """Returns the number of certificates that were issued for a host."""
        return sum(request.status == 200 for request in self.seen("finalize", host))

    def is_revoked(self, certificate: x509.Certificate) -> bool:
        """Asks Pebble whether a certificate is revoked."""
        status = self._call(_MANAGEMENT_PORT, "GET", f"/cert-status-by-serial/{certificate.serial_number:x}")
        return bool(json.loads(status.body)["Status"] == "Revoked")

    def served(self, node: Host, host: str) -> x509.Certificate:
        """Returns the valid certificate that a node serves for a host."""
        with self.tls.wrap_socket(self._cluster.client.connect(node.ip, 443), server_hostname=host) as connection:
            return x509.load_der_x509_certificate(connection.getpeercert(binary_form=True) or b"")

    def _call(self, port: int, method: str, path: str, body: bytes = b"") -> Response:
        with contextlib.closing(http.client.HTTPConnection(CLIENT_IP)) as connection:
            connection.sock = self._cluster.client.connect("127.0.0.1", port, TIMEOUT)
            if port != _DNS_MANAGEMENT_PORT:
                connection.sock = self._upstream.wrap_socket(connection.sock, server_hostname="127.0.0.1")
            connection.request(method, path, body, {"Content-Type": "application/jose+json", "User-Agent": "test"})
            response = connection.getresponse()
            names = ("Content-Type", "Location", "Replay-Nonce", "Retry-After")
            headers = {name: value for name in names if (value := response.getheader(name))}
            return Response(response.status, response.read(), headers)

    def handle(self, client: str, method: str, path: str, body: bytes) -> Response | None:
        """Processes one request to the proxy. None closes the connection."""
        if self.is_down:
            return None
        encoded = json.loads(body)["payload"] if body else ""
        payload = json.loads(base64.urlsafe_b64decode(f"{encoded}==")) if encoded else {}
        step, name = _STEPS[path.split("/")[1]], path.rpartition("/")[2]
        host = payload["identifiers"][0]["value"] if step == "new-order" else self._hosts.get(name, "")
        rule = self._rules.pop((step, host), None)
        if isinstance(rule, Response):
            response = rule
        elif step == "renewal-info":
            response = self._renewal_info(host)
        else:
            response = self._call(_PEBBLE_PORT, method, path, body)
            if response.status < 300:
                self._amend(step, host, payload, response)
        if b"badNonce" not in response.body:
            self.requests.append(Request(step, host, client, payload, response.status))
        if isinstance(rule, Hold):
            rule.reached.set()
            rule.released.wait()
            return None if rule.is_dropped else response
        return response

    def _renewal_info(self, host: str) -> Response:
        if host not in self.windows:
            return problem(404, "malformed", "no renewal information")
        start, end = (limit.isoformat() for limit in self.windows[host])
        body = json.dumps({"suggestedWindow": {"start": start, "end": end}})
        return Response(200, body.encode(), {"Retry-After": "60"})

    def _amend(self, step: str, host: str, payload: dict[str, Any], response: Response) -> None:
        """Adds the fields of RFC 9773, and notes the host to which the URLs in a response belong."""
        if step == "certificate":
            self.latest[host] = x509.load_pem_x509_certificate(response.body)
            self._hosts[identifier(self.latest[host])] = host
        elif step == "directory":
            response.body = json.dumps(json.loads(response.body) | {"renewalInfo": f"{ORIGIN}/renewal-info"}).encode()
        elif host:
            document = json.loads(response.body)
            urls = [document.get("finalize"), document.get("certificate"), *document.get("authorizations", [])]
            urls += [challenge["url"] for challenge in document.get("challenges", [])]
            self._hosts.update((url.rpartition("/")[2], host) for url in urls if url)
            if "replaces" in payload:
                response.body = json.dumps(document | {"replaces": payload["replaces"]}).encode()


class _Tunnel(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    cluster: Hosts


class _TunnelHandler(BaseHTTPRequestHandler):
    """An HTTP proxy that needs a password, and connects only to `PROXIED_NAME`."""

    server: _Tunnel

    def do_CONNECT(self) -> None:
        password = f"Basic {base64.b64encode(b'muster:p@ss').decode()}"
        if (self.path, self.headers["Proxy-Authorization"]) != (f"{PROXIED_NAME}:443", password):
            self.send_error(407)
            return
        with contextlib.suppress(OSError), self.server.cluster.client.connect(CLIENT_IP, 443) as upstream:
            self.send_response(200)
            self.end_headers()
            peers = {self.connection: upstream, upstream: self.connection}
            while (ready := select.select(list(peers), [], [], TIMEOUT)[0]) and (data := ready[0].recv(65536)):
                peers[ready[0]].sendall(data)

    def log_message(self, format: str, *arguments: object) -> None:
        pass


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 64
    ca: Ca
    context: ssl.SSLContext

    def finish_request(self, request: Any, client_address: Any) -> None:
        with self.context.wrap_socket(request, server_side=True) as connection:
            super().finish_request(connection, client_address)

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exception(), OSError):
            super().handle_error(request, client_address)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Server

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        response = self.server.ca.handle(self.client_address[0], self.command, self.path, body)
        if response is None:
            self.close_connection = True
            return
        self.send_response(response.status)
        for name, value in {**response.headers, "Content-Length": str(len(response.body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(response.body)

    do_GET = do_HEAD = do_POST

    def log_message(self, format: str, *arguments: object) -> None:
        pass
