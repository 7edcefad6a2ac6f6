"""The faults of survival.py, and the steps of a round."""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from lab import now, run, wait
from pg_client import Load, enter_network
from pg_hosts import APPLICATION
from pg_judge import longest_gap_s
from pg_rounds import TAKEOVER_S
from survival_report import Result
from survival_systems import Identity, System

# The clients continue for this long after they have recovered, because a manager may react late.
HOLD_S = 3.0
# The first voter is off for at least this long before the second is cut off.
SETTLE_S = 8.0
PROBE_INTERVAL_S = 0.05
# Attempts overlap, so that the result does not include the timeout of an earlier attempt.
MAX_PROBES = 60


def first_response(system: System, target: str) -> tuple[int, Identity]:
    """Opens new connections from the application's host until one is served. Returns the time and the process."""
    served: list[tuple[int, Identity]] = []
    slots = threading.Semaphore(MAX_PROBES)

    def attempt() -> None:
        enter_network(system.lab.namespace(APPLICATION))
        if identity := system.probe(target):
            served.append((now(), identity))
        slots.release()

    def poll() -> tuple[int, Identity] | None:
        if not served and slots.acquire(blocking=False):
            threading.Thread(target=attempt, daemon=True).start()
        return served[0] if served else None

    return wait(f"a new connection to {target}", poll, TAKEOVER_S, PROBE_INTERVAL_S)


def identify(system: System) -> Identity:
    system.wait_until_healthy()
    return first_response(system, next(iter(system.targets.values())))[1]


def wait_for_clients(load: Load) -> None:
    since = now()
    logs = load.clients.values()
    wait("a response to every client", lambda: all(log and log[-1].begin > since for log in logs), TAKEOVER_S)


def inject(system: System, kind: str, seconds: int, host: int) -> int | None:
    """Runs a fault to its end. Returns the time from which new connections are awaited, if any."""
    lab = system.lab
    if kind == "crash":
        return lab.crash(host)
    if kind == "isolation":
        return lab.cut(host)
    if kind == "disks":
        system.fill_disks(seconds)
        return None
    if kind == "agents":
        lab.kill(system.is_agent)
        time.sleep(seconds)
        for each in lab.power:
            system.start_agent(each)
        return None
    if kind == "voter":
        lab.cut(host)
        time.sleep(seconds)
        return lab.cut(host, False)
    # The ports of a bridge that is down keep their carrier. The default group also contains the ports.
    links = ("ip", "-n", lab.switch, "link", "set", *(("br0",) if kind == "blackout" else ("group", "default")))
    run(*links, "down")
    time.sleep(seconds)
    end = now()
    run(*links, "up")
    return end


def measure(system: System, result: Result) -> None:
    """Runs one round, and leaves the cluster healthy."""
    lab, (kind, _, seconds) = system.lab, result.fault.partition(":")
    before = identify(system)
    host, load = before.host, system.load()
    try:
        wait_for_clients(load)
        if kind == "voter":
            off, host = random.sample([other for other in lab.hosts if other != before.host], 2)
            lab.crash(off)
            time.sleep(SETTLE_S)
            wait_for_clients(load)
        starts = {name: len(log) - 1 for name, log in load.clients.items()}
        # The fault occurs at any phase of the heartbeats.
        time.sleep(1 + random.random())
        if end := inject(system, kind, int(seconds or 0), host):
            with ThreadPoolExecutor() as pool:
                firsts = pool.map(partial(first_response, system), system.targets.values())
                result.reconnects_s = {n: (at - end) / 1e9 for n, (at, _) in zip(system.targets, firsts, strict=True)}
        if kind in ("agents", "disks"):
            system.wait_until_healthy()
        wait_for_clients(load)
        time.sleep(HOLD_S)
        wait_for_clients(load)
        result.outages_s = {name: longest_gap_s(log[starts[name] :]) for name, log in load.clients.items()}
    finally:
        load.stop()
    if kind == "isolation":
        lab.cut(host, False)
    for crashed in set(lab.hosts) - set(lab.power):
        lab.cable(crashed)
        system.boot(crashed)
    after = identify(system)
    result.same_process = (after.host, after.run) == (before.host, before.run)
    result.same_timeline = after.timeline == before.timeline if before.timeline else None
    result.lost = system.lost(load)
