"""A webhook receiver on loopback whose responses a test controls."""

import base64
import contextlib
import json
import os
import ssl
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self

from support import free_port, wait_for

# The part of the URL that stands for a credential.
CREDENTIAL = "T0K3N-in-the-path"


def new_key() -> str:
    """Returns a signing key in the format of Standard Webhooks."""
    return "whsec_" + base64.b64encode(os.urandom(32)).decode()


@dataclass
class Request:
    """A request, and the status of its response. The status is None if the receiver did not respond."""

    path: str
    headers: dict[str, str]
    body: bytes
    status: int | None

    @property
    def id(self) -> str:
        return self.headers["webhook-id"]

    @property
    def event(self) -> Any:
        return json.loads(self.body)


class Receiver(ThreadingHTTPServer):
    """Records each request, and responds with `status`. If that is None, it holds the connection without responding."""

    def __init__(self, status: int | None = 200, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", free_port()), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.origin = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.url = f"{self.origin}/in/{CREDENTIAL}"
        self.status = status
        self.padding = 0
        self.requests: list[Request] = []
        self.closed = threading.Event()

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.closed.set()
        self.shutdown()
        self.server_close()

    def accepted(self) -> list[Any]:
        """Returns the accepted events in the order of their first arrival."""
        return list({request.id: request.event for request in list(self.requests) if request.status == 200}.values())

    def wait_for_events(self, count: int) -> list[Any]:
        """Waits until `count` different events were accepted."""
        wait_for(lambda: len(self.accepted()) >= count, f"{count} events")
        return self.accepted()

    def wait_for_requests(self, count: int) -> list[Request]:
        """Waits until `count` requests have arrived."""
        wait_for(lambda: len(self.requests) >= count, f"{count} requests")
        return list(self.requests)


class _Handler(BaseHTTPRequestHandler):
    server: Receiver
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        # Tests kill the sender.
        with contextlib.suppress(OSError):
            super().handle()

    def do_POST(self) -> None:
        length = int(self.headers["Content-Length"])
        body, status = self.rfile.read(length), self.server.status
        if len(body) < length:
            return
        self.server.requests.append(Request(self.path, dict(self.headers), body, status))
        if status is None:
            self.server.closed.wait()
            return
        response = f"\x1b[2Jreceived at {self.path}{' ' * self.server.padding}".encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(response)))
        self.send_header("Location", f"{self.server.origin}/redirected")
        self.end_headers()
        self.wfile.write(response)

    def log_message(self, format: str, *args: object) -> None:
        """Logs nothing."""
