"""An HTTP client for the tests of dashboard servers and their logins."""

import contextlib
import http.client
import json
import signal
import ssl
import subprocess
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Self

from playwright.sync_api import Page, sync_playwright

from cluster import Cluster, Node, environment, run
from support import TIMEOUT, background, free_port, require_tool, wait_for


@dataclass(frozen=True)
class Reply:
    """A complete response."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        """Returns the parsed body."""
        return json.loads(self.body)

    def refusal(self) -> tuple[int, str | None]:
        """Returns the status, and the error code if the request failed."""
        return self.status, self.json()["error"]["code"] if self.status >= 400 else None


@dataclass(frozen=True)
class Client:
    """Sends requests to one origin, with an optional login. It follows no redirects."""

    origin: str
    token: str | None = None
    tls: ssl.SSLContext | None = None

    @contextlib.contextmanager
    def open(self, method: str, path: str, body: Any = None, **headers: str) -> Iterator[http.client.HTTPResponse]:
        """Sends a request with a JSON body. Underscores in the names of headers stand for hyphens."""
        url = urllib.parse.urlsplit(self.origin)
        connection = (
            http.client.HTTPSConnection(url.netloc, timeout=TIMEOUT, context=self.tls)
            if url.scheme == "https"
            else http.client.HTTPConnection(url.netloc, timeout=TIMEOUT)
        )
        sent = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        sent |= {} if body is None else {"Content-Type": "application/json"}
        sent |= {name.replace("_", "-"): value for name, value in headers.items()}
        with contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body).encode(), sent)
            with connection.getresponse() as response:
                yield response

    def request(self, method: str, path: str, body: Any = None, **headers: str) -> Reply:
        """Like `open`, and reads the whole response."""
        with self.open(method, path, body, **headers) as response:
            return Reply(response.status, response.headers, response.read())

    def get(self, path: str, **headers: str) -> Reply:
        """Sends a GET request."""
        return self.request("GET", path, **headers)

    def post(self, path: str, body: Any = None, **headers: str) -> Reply:
        """Sends a POST request."""
        return self.request("POST", path, body, **headers)

    def redeem(self, link: str) -> Reply:
        """Sends the code of a link to `/login`."""
        return self.post("/login", {"code": link.partition("#code=")[2]})

    def logged_in(self, link: str) -> Self:
        """Returns a client with the login for which the link's code is exchanged."""
        reply = self.redeem(link)
        assert reply.status == 200, reply.body
        return replace(self, token=reply.json()["token"])


def origin_of(url: str) -> str:
    """Returns the scheme, host and port of a URL."""
    return "{}://{}".format(*urllib.parse.urlsplit(url)[:2])


def log_in(link: str) -> Client:
    """Logs in at the server that a link names."""
    return Client(origin_of(link)).logged_in(link)


def read_to_end(response: http.client.HTTPResponse) -> None:
    """Returns when the server ends a stream, and fails if it is still open after the usual timeout."""

    def has_ended() -> bool:
        try:
            return not response.readline()
        except (http.client.IncompleteRead, ConnectionError):
            return True

    wait_for(has_ended, "the end of the stream", interval=0)


@dataclass(frozen=True)
class LocalServer:
    """A running `musterctl ui`."""

    process: subprocess.Popen[bytes]
    log: Path

    def links(self) -> list[Any]:
        """Returns the links that it has printed."""
        return [json.loads(line) for line in self.log.read_text().split("\n")[:-1] if line.startswith("{")]

    def new_link(self) -> str:
        """Requests another link."""
        count = len(self.links())
        self.process.send_signal(signal.SIGUSR1)
        return str(wait_for(lambda: self.links()[count:], "another link")[0]["url"])


@contextlib.contextmanager
def local_server(cluster: Cluster, *arguments: str, **target: Any) -> Iterator[LocalServer]:
    """Runs `musterctl ui`. `target` holds the options of `Cluster.command`."""
    log = cluster.dir / f"ui-{free_port()}.log"
    with background(cluster.command("-o", "json", "ui", *arguments, **target), log, env=environment()) as process:
        server = LocalServer(process, log)
        wait_for(server.links, "the first link")
        yield server


@contextlib.contextmanager
def chromium_page() -> Iterator[Page]:
    """Opens a page in headless Chromium. It accepts the certificates that tests create."""
    program = require_tool("chromium", "chromium-browser", "google-chrome")
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=program) as browser:
        page = browser.new_page(ignore_https_errors=True)
        page.set_default_timeout(TIMEOUT * 1000)
        yield page


def problems(cluster: Cluster, node: Node) -> str:
    """Returns the lines of `musterctl check` about a node's dashboard."""
    report = cluster.run("-o", "json", "check", check=False).stdout
    return "\n".join(line for line in report.splitlines() if f"the dashboard of {node.name} " in line)


def create_certificate(certificate: Path, key: Path) -> ssl.SSLContext:
    """Writes a certificate for 127.0.0.1, its key, and its new CA with the suffix `.ca`. Returns a client's context."""
    create = [require_tool("openssl"), "req", "-x509", "-nodes", "-days", "2", "-newkey", "ec"]
    create += ["-pkeyopt", "ec_paramgen_curve:P-256"]
    ca, ca_key = certificate.with_suffix(".ca"), key.with_suffix(".ca-key")
    run(*create, "-subj", "/CN=test CA", "-addext", "keyUsage=keyCertSign", "-out", ca, "-keyout", ca_key)
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    run(*create, "-subj", "/CN=test", *extensions, "-CA", ca, "-CAkey", ca_key, "-out", certificate, "-keyout", key)
    return ssl.create_default_context(cafile=ca)
