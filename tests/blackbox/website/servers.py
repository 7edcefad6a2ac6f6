"""Three hosts of the campaign with a web server's directories, and the faults of their network and archive."""

import contextlib
import os
import shutil
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path

from campaign.machines import Machine, Site
from cluster import run
from hosts import CLIENT_IP
from website.software import VENV, Version

# Seconds for which a rebooting host is off.
BOOT_TIME = 10

_ARCHIVE = """[db]
pg1-path=/var/lib/postgresql/db
pg1-socket-path=/var/lib/postgresql/db.muster
[global]
repo1-path=/srv/archive
repo1-retention-full=2
lock-path=/var/lib/postgresql/lock
log-level-file=off
"""
_SILENT_STORE = f"""repo1-type=s3
repo1-s3-endpoint={CLIENT_IP}
repo1-s3-uri-style=path
repo1-s3-bucket=site
repo1-s3-region=test
repo1-s3-key=key
repo1-s3-key-secret=secret
"""


class Server(Machine):
    """A host with its own /run and data directories. All hosts share /srv, which is the cluster's directory."""

    @property
    def page_cache(self) -> Path:
        """The directory of Django's cache."""
        return self.dir / "system-run/site"

    def _boot_commands(self) -> list[str]:
        return [
            f"install -d -o www-data {self.page_cache}",
            f"install -d -o redis {self.dir}/redis",
            f"mount --bind {self.page_cache.parent} /run",
            f"mount --bind {self.dir}/redis /var/lib/redis",
            f"mount --bind {self.disk}/postgres /var/lib/postgresql",
            f"mount --bind {self.cluster.dir} /srv",
            f"mount -t overlay -o lowerdir={self.cluster.dir}/lib:/usr/lib none /usr/lib",
            "mount --make-rshared /",
        ]

    def as_postgres(self, *command: str | Path) -> str:
        """Runs a program on the host, and returns its output."""
        enter = ["nsenter", f"--target={self.guard_pid()}", "--mount", "--net"]
        return run(*enter, "runuser", "-u", "postgres", "--", *command).stdout

    def reboot_and_log(self) -> None:
        """Reboots, and keeps the output of the hand-over script."""
        (self.cluster.dir / f"handoff-{self.name}.log").write_text(self.reboot(BOOT_TIME))

    @contextlib.contextmanager
    def separated_from(self, *peers: "Server") -> Iterator[None]:
        """Drops all packets between this host and these peers. Its link keeps its carrier."""
        names = "{ " + ", ".join(peer.name for peer in peers) + " }"
        rules = f"iifname {self.name} oifname {names} drop; oifname {self.name} iifname {names} drop"
        chain = f"chain links {{ type filter hook forward priority 0; {rules}; }}"
        self.cluster.switch.run("nft", f"table bridge cut {{ {chain}; }}")
        try:
            yield
        finally:
            self.cluster.switch.run("nft", "delete table bridge cut")


class Servers(Site):
    """The cluster, with the timing profile `cloud`."""

    nodes: Sequence[Server]

    def __init__(self, version: Version) -> None:
        super().__init__(version.deploy)
        self.bin_dir = version.bin_dir
        self.nodes = [Server(self, number) for number in (1, 2, 3)]

    def _create_network(self) -> None:
        super()._create_network()
        (self.dir / "lib/muster").mkdir(parents=True)
        (self.dir / "lib/muster/roles").symlink_to(self.dir / "deploy")
        (self.dir / "venv").symlink_to(VENV)
        run("install", "-d", "-o", "postgres", self.dir / "archive")
        self._configure_archive(_ARCHIVE)

    def node(self, name: str) -> Server:
        return {server.name: server for server in self.nodes}[name]

    def upgrade(self, version: Version) -> None:
        """Takes the steps of the package's upgrade on one host after the other."""
        self.bin_dir = version.bin_dir
        for script in ("roles/redis", "systemd/handoff"):
            copy = shutil.copy(version.deploy / script, self.dir / "script.new")
            os.replace(copy, self.dir / "deploy" / Path(script).name)
        for server in self.nodes:
            server.stop_agent()
            server.start()
            server.run(self.binary("muster"), "guard", "--upgrade", "--run-dir", server.socket.parent)
            self.wait_healthy()

    @contextlib.contextmanager
    def silent_archive(self) -> Iterator[None]:
        """Replaces the archive by an S3 endpoint that accepts connections and never responds."""
        with self.client.entered():
            listener = socket.create_server((CLIENT_IP, 443), backlog=500)
        with listener:
            self._configure_archive(_ARCHIVE + _SILENT_STORE)
            try:
                yield
            finally:
                self._configure_archive(_ARCHIVE)

    def _configure_archive(self, text: str) -> None:
        (self.dir / "pgbackrest.new").write_text(text)
        os.replace(self.dir / "pgbackrest.new", self.dir / "pgbackrest.conf")

    def logs(self) -> str:
        queries = [
            ["status"],
            *(["service", "logs", name, "--tail", "200"] for name in ("db", "redis", "web", "worker")),
        ]
        queries.append(["events", "--limit", "200"])
        outputs = (self.run("--timeout", "5s", *query, check=False).stdout for query in queries)
        return "\n\n".join([super().logs(), *outputs])
