"""The client of a routed service."""

import collections
import contextlib
import http.client
import itertools
import time

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from campaign.machines import Machine, Site
from campaign.story import Story
from routes import Authority, Connection, Response, fetch, routed_service, secret

HOST = "web.example.test"
# Seconds. A request to a host without power ends after this time.
REQUEST_TIMEOUT = 3


class Visitor:
    """Sends numbered POST requests over HTTPS through each host in turn. The instances record each arrival."""

    name = "web"

    def __init__(self, site: Site, story: Story) -> None:
        self.last_success = time.monotonic()
        self.failure_count = 0
        self.error = ""
        # Further keys of the route, which further ports may follow.
        self.route_keys = ""
        self._site = site
        self._story = story
        self._authority = Authority()
        self._tls = self._authority.context()
        self._journal = site.dir / "web.journal"
        self._numbers = itertools.count(1)
        self._entries = itertools.cycle(site.nodes)
        self._read_bytes = 0
        self._arrivals: collections.Counter[str] = collections.Counter()

    def prepare(self) -> None:
        """Stores the certificate."""
        self._site.run("secret", "create", "tls", input=self.issue())
        self._journal.touch()

    def issue(self) -> str:
        """Returns a new certificate for the route and its key, as PEM."""
        return self._authority.issue(HOST)

    def is_presented(self, pem: str, entry: Machine) -> bool:
        """Tells whether the ingress of a host presents a certificate from `issue`."""
        expected = x509.load_pem_x509_certificate(pem.encode()).public_bytes(Encoding.DER)
        with (
            contextlib.suppress(OSError),
            self._site.client.connect(entry.ip, http.client.HTTPS_PORT, REQUEST_TIMEOUT) as plain,
            self._tls.wrap_socket(plain, server_hostname=HOST) as stream,
        ):
            return stream.getpeercert(binary_form=True) == expected
        return False

    def get(self, entry: Machine, path: str, headers: dict[str, str]) -> Response:
        """Sends a request through a host, and does not record it."""
        return fetch(self._site, entry.ip, HOST, path, tls=self._tls, headers=headers)

    def service(self) -> str:
        return routed_service(
            self.name, HOST, certificate=secret("tls"), count=2, journal=self._journal, port_extra=self.route_keys
        )

    def step(self) -> None:
        """Sends one request, and reports the requests that have arrived twice."""
        started, connection = time.monotonic(), Connection(next(self._entries).ip, HOST, self._tls, REQUEST_TIMEOUT)
        try:
            with self._site.client.entered():
                connection.request("POST", f"/?seconds=0.05&id={next(self._numbers)}")
            status = connection.getresponse().status
            if status == 200:
                self.last_success = started
            else:
                self.error = f"status {status}"
                self.failure_count += 1
        except (OSError, http.client.HTTPException) as error:
            self.error = repr(error)
            self.failure_count += 1
        finally:
            connection.close()
        self._check_journal()

    def _check_journal(self) -> None:
        with self._journal.open() as journal:
            journal.seek(self._read_bytes)
            text = journal.read().rpartition("\n")[0]
        self._read_bytes += len(text) + bool(text)
        for line in text.splitlines():
            self._arrivals[line] += 1
            if self._arrivals[line] > 1:
                self._story.violate("duplicate", f"{self.name} has received the request '{line}' twice")
