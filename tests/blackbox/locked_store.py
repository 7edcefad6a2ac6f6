"""MinIO as an S3 store with TLS, whose bucket has versions and object lock. It runs in the clients' namespace."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

from cluster import run
from hosts import CLIENT_IP, Hosts
from s3_store import BUCKET, REGION, Key
from support import require_tool, wait_for

MINIO = "/var/tmp/muster-minio/bin/minio"
_PORT = 9000
# The setting of docs/how-to/backup.md.
_RETENTION = (
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    "<Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)


class LockedStore:
    """A client of the bucket."""

    def __init__(self, hosts: Hosts, ca_file: Path) -> None:
        self.url, self.key, self.ca_file = f"https://{CLIENT_IP}:{_PORT}/{BUCKET}", Key(), ca_file
        self._hosts = hosts

    def request(self, method: str, path: str, *options: str) -> str:
        """Sends a signed request, which must succeed. `path` is appended to the bucket's URL."""
        signed = ["--aws-sigv4", f"aws:amz:{REGION}:s3", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        curl = ["curl", "--config", "-", "--fail-with-body", "--cacert", str(self.ca_file), "--noproxy", "*", *signed]
        user = f"user = {self.key.id}:{self.key.secret}"
        return self._hosts.client.run(*curl, "-X", method, *options, self.url + path, input=user).stdout

    def enable(self, *options: str) -> None:
        """Runs `backup enable`, which must succeed."""
        arguments = [self.url, "--kit", self._hosts.dir / "site.kit", "--region", REGION, "--ca-file", self.ca_file]
        self._hosts.run("--yes", "backup", "enable", *map(str, arguments), *options, variables=self.key.environment)

    def objects(self, directory: str) -> list[str]:
        """Lists up to 1,000 current objects below a directory."""
        listing = self.request("GET", f"?list-type=2&prefix={directory.replace('/', '%2F')}")
        return re.findall("<Key>(.*?)</Key>", listing)


@contextlib.contextmanager
def locked_store(hosts: Hosts) -> Iterator[LockedStore]:
    """Runs the server, with one empty bucket."""
    directory = hosts.dir / "minio"
    (directory / "data").mkdir(parents=True)
    store = LockedStore(hosts, directory / "public.crt")
    # pgBackRest 2.45 compares an IP address with the DNS names.
    names = f"subjectAltName=IP:{CLIENT_IP},DNS:{CLIENT_IP}"
    request = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=store -addext {names}"
    run("openssl", *request.split(), "-keyout", directory / "private.key", "-out", store.ca_file)

    server = [require_tool(MINIO), "server", f"--address=:{_PORT}", f"--certs-dir={directory}", str(directory / "data")]
    variables = {
        "HOME": str(directory),
        "MINIO_ROOT_USER": store.key.id,
        "MINIO_ROOT_PASSWORD": store.key.secret,
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
    }
    with hosts.client.background(server, hosts.dir / "minio.log", env=variables):
        wait_for(lambda: store.request("PUT", "", "-H", "x-amz-bucket-object-lock-enabled: true") == "", "MinIO")
        store.request("PUT", "?object-lock=", "--data-binary", _RETENTION)
        yield store
