"""A cluster of the release and a cluster of this version, which go through the scenario together."""

import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from api_support import Api
from cluster import Cluster
from compatibility.client import Client
from compatibility.comparison import differences
from compatibility.listed import complaints
from compatibility.scenario import EVERY_STATE, STATES, State, lead_from_n1
from support import BIN_DIR, TIMEOUT, wait_for

# Its lease of ten seconds outlasts the stalls of a busy machine, which would cause a failover in only one cluster.
PROFILE = "wan"


class Pair:
    """The two clusters, and three clients: one of each version, and the release's `musterctl` with the new cluster."""

    def __init__(self, released: Cluster, current: Cluster, threads: ThreadPoolExecutor) -> None:
        self.clusters = (released, current)
        self.released, self.current = (Client(Api(it, "api", "admin"), it.binary("musterctl")) for it in self.clusters)
        self.mixed = Client(self.current.api, self.released.musterctl, is_mixed=True)
        self._threads = threads
        self._entered = 0
        self._differences_of_changes: dict[str, list[str]] = {}
        # For each compared state, whether each cluster reported a problem of the machine.
        self.disturbances: list[tuple[bool, bool]] = []
        self._entering: str | None = None

    def advance(self, target: State) -> None:
        """Takes both clusters through all states up to this one."""
        for state in STATES[self._entered : STATES.index(target) + 1]:
            assert self._entering is None, f"the clusters have failed to enter the state '{self._entering}'"
            self._entering = state.name
            list(self._threads.map(lead_from_n1, self.clusters))
            list(self._threads.map(state.enter, self.clusters))
            self._differences_of_changes[state.name] = list(self._change(state))
            self._wait_reached(state)
            self._entered, self._entering = self._entered + 1, None

    def _change(self, state: State) -> Iterator[str]:
        for command, succeeds in state.changes.items():
            released, current = self._threads.map(Client.change, (self.released, self.current), (command, command))
            assert (released["exit"] == 0) == succeeds, f"the release's '{command}' exited with {released['exit']}"
            yield from map(str, differences(released, current, f"'{command}'"))

    def _wait_reached(self, state: State) -> None:
        released = self.clusters[0]
        wait_for(
            lambda: state.is_reached(released.ctl("status", "--stale", node=released.nodes[0], check=False)),
            f"the release to reach the state '{state.name}'",
        )

    def compare(self, state: State) -> list[str]:
        """Returns the differences. Requests are repeated until those are the listed ones, or `TIMEOUT` has passed."""
        requests = [*(EVERY_STATE if state.has_quorum else []), *state.requests]
        found: dict[str, list[str]] = {}
        pending, deadline = requests, None
        while True:
            if state.has_quorum:
                list(self._threads.map(lead_from_n1, self.clusters))
            found |= {request: self._differences(request) for request in pending}
            lines = self._differences_of_changes[state.name] + [line for it in requests for line in found[it]]
            # The first round does not count, because on a busy machine it may take that long itself.
            deadline = deadline or time.monotonic() + TIMEOUT
            pending = [request for request in requests if complaints(state.name, found[request])[0]]
            if not pending and complaints(state.name, lines)[1]:
                pending = requests
            if not pending or time.monotonic() > deadline:
                self.disturbances.append((self.released.is_disturbed(), self.current.is_disturbed()))
                return lines
            time.sleep(0.2)

    def _differences(self, request: str) -> list[str]:
        clients = (self.released, self.current, self.mixed)
        released, current, mixed = self._threads.map(lambda client: client.observe(request), clients)
        return [
            *map(str, differences(released, current, f"'{request}'")),
            *map(str, differences(released, mixed, f"old musterctl '{request}'")),
        ]


@contextlib.contextmanager
def started(release_dir: Path) -> Iterator[Pair]:
    """Starts both clusters."""
    clusters = [Cluster(profile=PROFILE, distinct_ips=True, bin_dir=path) for path in (release_dir, BIN_DIR)]
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(3) as threads:
        released, current = threads.map(stack.enter_context, clusters)
        yield Pair(released, current, threads)
