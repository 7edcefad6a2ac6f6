"""The assertion that a fault restarts no primary and no exclusive task."""

import re
from collections.abc import Sequence

from campaign.world import World


class Survivors:
    """Remembers the process of each primary, and the runs of some holders."""

    def __init__(self, world: World, holders: Sequence[str]) -> None:
        self._world = world
        self._primaries = {name: world.primary(name).name for name in world.databases}
        self._servers = {name: self._listeners(name) for name in world.databases}
        self._runs = {name: world.holders[name].run for name in holders}
        assert all(self._servers.values()), f"a primary does not listen: {self._servers}"

    def _listeners(self, name: str) -> set[str]:
        """Returns the IDs of the processes that listen on a database's port on the remembered host."""
        machine, port = self._world.site.node(self._primaries[name]), self._world.databases[name].port
        return set(re.findall(r"pid=(\d+)", machine.run("ss", "-Hltnp", f"sport = :{port}").stdout))

    def verify(self, fault: str) -> None:
        """Asserts that they still run. It needs no agent, because it uses the latest status that was read."""
        world = self._world
        for name, node in self._primaries.items():
            if (current := world.last_primary[name]) != node:
                world.story.violate("restart", f"after {fault}, the primary of {name} is on {current}, not on {node}")
            # A child that was just forked has the server's socket too.
            elif self._servers[name].isdisjoint(self._listeners(name)):
                world.story.violate("restart", f"after {fault}, the server process of {name} on {node} is gone")
        for name, run in self._runs.items():
            if (latest := world.holders[name].run) != run:
                world.story.violate("restart", f"after {fault}, {name} has {latest} instead of {run}")
        world.story.raise_failure()
