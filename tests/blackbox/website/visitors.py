"""Visitors who arrive at a fixed rate and never retry. Unlike the clients of `Load`, none waits for another."""

import contextlib
import http.client
import secrets
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Self

from hosts import VIRTUAL_IP, Namespace
from routes import Connection
from website.deployment import HOST

# Requests per second. Each has its own TLS connection, and each third one submits the form.
RATE = 3
POST_EVERY = 3
# Seconds without a response after which a visitor gives up.
PATIENCE = 15
# Seconds. A request that takes longer is disturbed.
SLOW = 1.0
# Seconds after which the visitors stop by themselves.
LONGEST_VISIT = 900


@dataclass
class Request:
    """One request. The times are those of `time.monotonic()`."""

    sent: float
    ended: float | None = None
    # Empty unless the request has failed.
    error: str = ""
    # The unique name in a submitted form.
    write: str | None = None

    @property
    def wait(self) -> float:
        """The seconds until the response, or so far."""
        return (time.monotonic() if self.ended is None else self.ended) - self.sent

    @property
    def is_disturbed(self) -> bool:
        return bool(self.error) or self.wait > SLOW


class Visitors:
    """Sends requests to the site's address while it is entered. On exit, it waits for those in flight."""

    def __init__(self, namespace: Namespace, tls: ssl.SSLContext) -> None:
        self.requests: list[Request] = []
        self._namespace, self._tls = namespace, tls
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._stopping.set()
        self._thread.join()

    def is_calm(self, seconds: float) -> bool:
        """Tells whether all requests of the last seconds were answered in time."""
        recent = self.requests[-round((seconds + SLOW) * RATE) :]
        return len(self.requests) > len(recent) and not any(request.is_disturbed for request in recent)

    def fetch(self, path: str, expected: bytes, form: str | None = None) -> str:
        """Sends one request, and returns the cause of its failure, if any."""
        token = secrets.token_hex(16)
        headers = {"Cookie": f"csrftoken={token}", "X-CSRFToken": token, "Origin": f"https://{HOST}"}
        headers["Content-Type"] = "application/x-www-form-urlencoded"
        connection = Connection(VIRTUAL_IP, HOST, self._tls, PATIENCE)
        try:
            with self._namespace.entered(), contextlib.closing(connection):
                connection.request("POST" if form else "GET", path, form, headers if form else {})
                response = connection.getresponse()
                body = response.read()
        except (OSError, http.client.HTTPException) as error:
            return type(error).__name__
        if response.status != 200:
            return f"status {response.status}"
        return "" if expected in body else "wrong page"

    def _run(self) -> None:
        begun = time.monotonic()
        # Connecting, the handshake and the response each have the visitor's patience.
        with ThreadPoolExecutor(3 * PATIENCE * RATE) as threads:
            for number in range(LONGEST_VISIT * RATE):
                due = begun + number / RATE
                if self._stopping.wait(due - time.monotonic()):
                    break
                request = Request(due, write=None if number % POST_EVERY else secrets.token_hex(8))
                self.requests.append(request)
                threads.submit(self._visit, request)

    def _visit(self, request: Request) -> None:
        if request.write:
            form = f"name={request.write}&message={secrets.token_urlsafe(1200)}"
            request.error = self.fetch("/contact/", b"Thank you", form)
        else:
            request.error = self.fetch("/contact/", b"</form>")
        request.ended = time.monotonic()
