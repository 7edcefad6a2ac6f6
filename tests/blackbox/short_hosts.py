"""Hosts with the directories and scripts of the packages, on which short service files need no further key."""

import json
import shutil
from pathlib import Path

from postgres_disks import BIN, DiskHost, DiskHosts
from support import REPOSITORY, require_tool

_OWNERS = {"postgresql": "postgres", "redis": "redis", "valkey": "redis", "mariadb": "mysql"}


class ShortHosts(DiskHosts):
    """Three hosts, of which the first `members` form the cluster. The others are in `waiting` until they join."""

    def __init__(self, members: int = 3, programs: Path | None = None) -> None:
        for program in (str(BIN / "postgres"), "redis-server"):
            require_tool(program)
        super().__init__(programs)
        self._members = members
        self.waiting: list[DiskHost] = []
        shutil.copytree(REPOSITORY / "deploy/roles", self.dir / "lib/muster/roles")
        for host in self.nodes:
            for name, user in _OWNERS.items():
                (host.disks / "lib" / name).mkdir(parents=True)
                shutil.chown(host.disks / "lib" / name, user, user)
            host.further_mounts = [
                f"mount --bind {host.disks}/lib /var/lib",
                f"mount -t overlay -o lowerdir={self.dir}/lib:/usr/lib none /usr/lib",
            ]
            if programs:
                # The overlay hides the earlier mount.
                host.further_mounts.append(f"mount --bind -o ro {programs.parent} {BIN.parent}")

    def _create_network(self) -> None:
        super()._create_network()
        self.waiting = list(self.nodes[self._members :])
        self.nodes = self.nodes[: self._members]

    def join_next(self) -> DiskHost:
        """Adds a further host to the cluster."""
        host = self.waiting.pop(0)
        host.write_config()
        token = self.run("--quiet", "token", "create").stdout
        host.run(self.binary("muster"), "join", "--config", host.config, self.nodes[0].address, input=token)
        self.nodes = [*self.nodes, host]
        host.start()
        return host

    def findings(self, kind: str) -> list[str]:
        """Returns the messages of one kind in `check`."""
        health = json.loads(self.run("-o", "json", "check", check=False).stdout)["health"]
        return [each["message"] for each in health if each["kind"] == kind]
