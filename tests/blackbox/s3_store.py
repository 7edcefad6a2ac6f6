"""SeaweedFS as an S3 store with TLS. It needs root.

The server has a network namespace with only loopback. Clients reach it through a TCP relay, so several networks can
share one store, and an outage begins and ends at once.
"""

import contextlib
import http.client
import json
import os
import secrets
import socket
import tempfile
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from cluster import Cluster, run
from hosts import CLIENT_IP, Hosts, Namespace, entered, require_namespaces
from support import TIMEOUT, free_port, require_tool, wait_for

BUCKET = "backups"
REGION = "us-east-1"
WEED = "/var/tmp/muster-seaweedfs/bin/weed"

_S3_PORT = 8333
_FILER_PORT = 8888
_DIRECTORY_MODE = 1 << 31
_CHUNK_BYTES = 1 << 18


@dataclass(frozen=True)
class Key:
    """An S3 key."""

    id: str = field(default_factory=lambda: secrets.token_hex(10).upper())
    secret: str = field(default_factory=lambda: secrets.token_hex(20))

    @property
    def environment(self) -> dict[str, str]:
        """The variables from which `backup enable` and restic read it."""
        return {"AWS_ACCESS_KEY_ID": self.id, "AWS_SECRET_ACCESS_KEY": self.secret}


class S3Store:
    """A store with one empty bucket, at `ip` in the network namespace with this path. It is a context manager."""

    def __init__(self, ip: str = "127.0.0.1", namespace: str | None = None) -> None:
        self.ip, self.port = ip, free_port()
        self.url = f"https://{ip}:{self.port}/{BUCKET}"
        self.key, self.second_key, self.read_only_key = Key(), Key(), Key()
        self._admin_key = Key()
        self._revoked: set[Key] = set()
        self._network = namespace
        self._listener: socket.socket | None = None
        self._connections: set[socket.socket] = set()
        self._is_responding = threading.Event()

    @classmethod
    def of(cls, cluster: Cluster) -> Self:
        """Returns a store that the nodes of a running cluster reach."""
        return cls(CLIENT_IP, cluster.client.path) if isinstance(cluster, Hosts) else cls()

    def __enter__(self) -> Self:
        require_namespaces()
        with contextlib.ExitStack() as stack:
            self.dir = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="muster-s3-", dir="/var/tmp")))
            self.dir.chmod(0o755)
            self.ca_file, self.data_dir = self.dir / "ca.pem", self.dir / "data"
            self._namespace = stack.enter_context(contextlib.closing(Namespace()))
            self._namespace.ip("link set lo up")
            self._command, self._server = self._configure(), stack.enter_context(contextlib.ExitStack())
            self._start()
            stack.callback(self.stop)
            self.resume()
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._cleanup.close()

    def enable_arguments(self, kit: Path, prefix: str = "") -> list[str]:
        """Returns the arguments of `musterctl` that enable backups. It also needs the environment of a key."""
        url = f"{self.url}/{prefix}".rstrip("/")
        return ["backup", "enable", url, "--kit", str(kit), "--region", REGION, "--ca-file", str(self.ca_file)]

    def enable(self, cluster: Cluster, kit: Path, *options: str) -> str:
        """Runs `backup enable`, which must succeed, and returns its output."""
        done = cluster.run("--yes", *self.enable_arguments(kit), *options, variables=self.key.environment)
        return done.stdout + done.stderr

    def stop(self) -> None:
        """Closes all connections, and refuses new ones."""
        listener, self._listener = self._listener, None
        for each in filter(None, [listener, *self._connections.copy()]):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        self._is_responding.set()

    def hang(self) -> None:
        """Accepts connections, but transfers nothing."""
        self._listen()
        self._is_responding.clear()

    def resume(self) -> None:
        """Reverses `stop` and `hang`."""
        self._listen()
        self._is_responding.set()

    def move(self, namespace: str) -> None:
        """Serves the same objects at the same address in another network namespace."""
        self.stop()
        self._network = namespace
        self.resume()

    def _curl(self, key: Key, bucket: str, *options: str) -> str:
        signed = ["--aws-sigv4", f"aws:amz:{REGION}:s3", "--cacert", str(self.ca_file), "--noproxy", "*", *options]
        url, user = f"https://localhost:{_S3_PORT}/{bucket}", f"user = {key.id}:{key.secret}"
        return self._namespace.run("curl", "--config", "-", *signed, url, input=user).stdout

    def accepts(self, key: Key) -> bool:
        """Tells whether a key can list the bucket."""
        return "ListBucketResult" in self._curl(key, BUCKET)

    def create_locked_bucket(self) -> str:
        """Creates a second bucket with versions and object lock, and returns its URL."""
        options = ["--fail-with-body", "-X", "PUT", "-H", "x-amz-bucket-object-lock-enabled: true"]
        self._curl(self._admin_key, f"{BUCKET}-locked", *options)
        return f"{self.url}-locked"

    def revoke(self, key: Key) -> None:
        """Restarts the server, which then refuses this key."""
        self._revoked.add(key)
        self._server.close()
        self._start()

    def objects(self, directory: str = "") -> list[str]:
        """Lists the objects below a directory. Like `read`, `write` and `delete`, it also works during an outage."""
        found: list[str] = []
        for entry in json.loads(self._request("GET", f"{directory}/?limit=100000"))["Entries"] or []:
            path = entry["FullPath"].removeprefix(f"/buckets/{BUCKET}/")
            found += self.objects(path) if entry["Mode"] & _DIRECTORY_MODE else [path]
        return found

    def read(self, path: str) -> bytes:
        """Returns an object."""
        return self._request("GET", path)

    def write(self, path: str, content: bytes) -> None:
        """Creates or replaces an object."""
        self._request("PUT", path, content)

    def delete(self, path: str) -> None:
        """Deletes an object, or a directory with its objects."""
        self._request("DELETE", f"{path}?recursive=true")

    def _start(self) -> None:
        identities = [
            {
                "name": f"user{number}",
                "credentials": [{"accessKey": key.id, "secretKey": key.secret}],
                "actions": ["Read", "List"] + ([] if key is self.read_only_key else ["Write"]),
            }
            for number, key in enumerate((self.key, self.second_key, self.read_only_key))
            if key not in self._revoked
        ]
        admin = [{"accessKey": self._admin_key.id, "secretKey": self._admin_key.secret}]
        identities.append({"name": "admin", "credentials": admin, "actions": ["Admin"]})
        (self.dir / "s3.json").write_text(json.dumps({"identities": identities}))
        self._server.enter_context(self._namespace.background(self._command, self.dir / "log", cwd=self.dir, env={}))
        wait_for(self._create_bucket, "SeaweedFS to start", 3 * TIMEOUT)

    def _configure(self) -> list[str]:
        """Writes the server's files, and returns its command line."""
        # pgBackRest 2.45 compares an IP address with the DNS names.
        names = f"subjectAltName=IP:{self.ip},DNS:{self.ip},DNS:localhost"
        request = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=store -addext {names}"
        run("openssl", *request.split(), "-keyout", self.dir / "key.pem", "-out", self.ca_file)
        self.data_dir.mkdir()
        options = f"""server -dir={self.data_dir} -ip=127.0.0.1 -master.telemetry=false -master.peers=none
            -master.volumeSizeLimitMB=500 -volume.max=200 -filer.localSocket={self.dir}/filer.sock
            -s3 -s3.localSocket={self.dir}/s3.sock -s3.config=s3.json -s3.port.iceberg=0
            -s3.cert.file=ca.pem -s3.key.file=key.pem"""
        return [require_tool(WEED), *options.split()]

    def _create_bucket(self) -> bool:
        self._namespace.connect("127.0.0.1", _S3_PORT).close()
        # The first object also allocates the bucket's storage.
        self.write("first", bytes(_CHUNK_BYTES))
        self.delete("first")
        return True

    def _request(self, method: str, path: str, body: bytes | None = None) -> bytes:
        connection = http.client.HTTPConnection("127.0.0.1", _FILER_PORT, timeout=TIMEOUT)
        with self._namespace.entered(), contextlib.closing(connection):
            connection.request(method, f"/buckets/{BUCKET}/{path.lstrip('/')}", body, {"Accept": "application/json"})
            response = connection.getresponse()
            content = response.read()
        assert response.status < 300, f"{method} {path} has failed with status {response.status}: {content!r}"
        return content

    def _listen(self) -> None:
        if not self._listener:
            with entered(self._network or f"/proc/{os.getpid()}/ns/net"):
                self._listener = socket.create_server((self.ip, self.port))
            _start_thread(self._accept, self._listener)

    def _accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError), listener, self._namespace.entered():
            while True:
                _start_thread(self._relay, listener.accept()[0])

    @contextlib.contextmanager
    def _tracked(self, connection: socket.socket) -> Iterator[socket.socket]:
        with connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._connections.add(connection)
            try:
                yield connection
            finally:
                self._connections.remove(connection)

    def _relay(self, client: socket.socket) -> None:
        with (
            contextlib.suppress(OSError),
            self._tracked(client),
            self._tracked(socket.create_connection(("127.0.0.1", _S3_PORT))) as server,
        ):
            requests = _start_thread(self._copy, client, server)
            self._copy(server, client)
            requests.join()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while (chunk := source.recv(_CHUNK_BYTES)) and self._is_responding.wait() and self._listener:
                target.sendall(chunk)
        with contextlib.suppress(OSError):
            self._is_responding.wait()
            target.shutdown(socket.SHUT_RDWR)


def _start_thread(function: Callable[..., None], *sockets: socket.socket) -> threading.Thread:
    thread = threading.Thread(target=function, args=sockets, daemon=True)
    thread.start()
    return thread
