"""Observes the hosts' server processes and the verdicts of `musterctl check` during an event."""

import contextlib
import json
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from support import parent_of
from website.servers import Server, Servers

# The service of each process name.
PROGRAMS = {
    "gunicorn": "web",
    "celery": "worker",
    "postgres": "db",
    "redis-server": "redis",
    "pgbouncer": "pool",
    "haproxy": "ingress",
}
# Seconds between two runs of `check`, and between two scans of the processes.
CHECK_INTERVAL = 2
SCAN_INTERVAL = 0.8
# This warning stays for ten minutes, so it may describe an earlier event.
_HISTORIC = "lease_short"
# With these exit statuses, `check` reports that there is no agent, leader or quorum, or that none has responded.
_UNAVAILABLE = (69, 75, 106, 124)


@dataclass(frozen=True)
class Verdict:
    """One run of `check`. Each problem is "SEVERITY KIND SUBJECT"; there is none if the command has passed."""

    time: float
    problems: frozenset[str]


def server_processes(server: Server) -> dict[int, str]:
    """Returns the service of each process of a host that runs one of `PROGRAMS`."""
    found = {}
    with server.cluster.power_lock:
        pids = server.namespace.pids()
    for pid in pids:
        with contextlib.suppress(OSError, KeyError):
            found[pid] = PROGRAMS[Path(f"/proc/{pid}/comm").read_text().strip()]
    return found


class Monitor:
    """Takes samples while it is entered. `check` runs on `observer`."""

    def __init__(self, servers: Servers, observer: Server) -> None:
        self._servers, self._observer = servers, observer
        self.verdicts = [self._check()]
        # A worker whose parent has exited is not a new main process.
        self._known = self._processes()
        self._sightings = Counter[tuple[int, str]]()
        self._stopping = threading.Event()
        self._threads = ThreadPoolExecutor()

    def __enter__(self) -> Self:
        self._jobs = [self._threads.submit(job) for job in (self._run_checks, self._run_scans)]
        return self

    def __exit__(self, *exception: object) -> None:
        self._stopping.set()
        self._threads.shutdown()
        for job in self._jobs:
            job.result()
        self.verdicts.append(self._check())

    @property
    def restarts(self) -> dict[str, int]:
        """The new main processes of each service. One that was seen only once was a helper, such as `postgres -C`."""
        return dict(Counter(service for (_, service), count in self._sightings.items() if count > 1))

    def _run_checks(self) -> None:
        while not self._stopping.wait(CHECK_INTERVAL):
            self.verdicts.append(self._check())

    def _run_scans(self) -> None:
        while not self._stopping.wait(SCAN_INTERVAL):
            found = self._processes()
            # Process IDs are reused, so those that have exited are forgotten.
            self._known = {pid: name for pid, name in found.items() if pid in self._known or parent_of(pid) in found}
            self._sightings.update(found.items() - self._known.items())

    def _check(self) -> Verdict:
        done = self._servers.run("--timeout", "5s", "-o", "json", "check", node=self._observer, check=False)
        problems = {f"critical exit-status {done.returncode}"} if done.returncode in _UNAVAILABLE else set()
        for each in json.loads(done.stdout)["health"] if done.returncode == 2 else []:
            if each["severity"] != "advice" and each["kind"] != _HISTORIC:
                problems.add(f"{each['severity']} {each['kind']} {each.get('service') or each.get('node') or '-'}")
        return Verdict(time.monotonic(), frozenset(problems))

    def _processes(self) -> dict[int, str]:
        return {pid: name for server in self._servers.nodes for pid, name in server_processes(server).items()}
