"""Runs the rounds of the PostgreSQL benchmark on one cluster."""

import itertools
import os
import random
import shutil
import time
from collections.abc import Callable
from datetime import datetime, timezone
from pathlib import Path

from lab import Failed, Lab, now, wait
from pg_client import SCHEMA, Load, enter_network, query
from pg_clusters import Cluster, Hosts
from pg_judge import longest_gap_s, outage_s, overlapping, takeover
from pg_report import Round

CREATE_S = 240
TAKEOVER_S = 90
RECOVERY_S = 90
# A fault lasts this long after the new primary's first commit, and the load at least this long after the fault.
HOLD_S = 1.0
LOG_FILES = ("log/h*", "h*/etcd.log", "h*/muster/logs/**/*.log")


class Trial:
    """A new cluster, and the rows that it has acknowledged."""

    def __init__(self, lab: Hosts, cluster: Cluster) -> None:
        self.lab, self.cluster = lab, cluster
        self.numbers = itertools.count()
        self.acknowledged: set[int] = set()
        lab.connect_client()
        enter_network(lab.switch)
        cluster.create()
        if query(self.wait_until_healthy(CREATE_S), SCHEMA) is None:
            raise Failed("cannot create the tables")

    def wait_until_healthy(self, timeout_s: float) -> int:
        """Returns the primary once both PostgreSQL and its manager report two standbys."""

        def healthy_primary() -> int | None:
            statement = "select count(*) from pg_stat_replication where state = 'streaming'"
            hosts = [host for host in self.lab.hosts if query(host, statement) == [(2,)]]
            return hosts[0] if hosts and hosts == [self.cluster.primary()] else None

        return wait("a primary with two standbys in sync", healthy_primary, timeout_s, 0.5)

    def inject(self, fault: str, host: int) -> int:
        """Starts a fault and returns its time."""
        if fault == "switchover":
            at = now()
            self.cluster.switchover(host)
            return at
        faults: dict[str, Callable[[int], int]] = {
            "killed": self.lab.crash,
            "cut": self.lab.cut,
            "frozen": self.lab.freeze,
        }
        return faults[fault](host)

    def repair(self, fault: str, host: int) -> None:
        if fault == "killed":
            self.lab.cable(host)
            self.cluster.boot(host)
        elif fault == "cut":
            self.lab.cut(host, False)
        elif fault == "frozen":
            self.lab.freeze(host, False)

    def measure(self, result: Round) -> None:
        """Runs one round. Rows are checked even if the cluster does not recover."""
        old = result.old_primary = self.wait_until_healthy(RECOVERY_S)
        load = Load(self.lab, self.numbers)
        try:
            wait("the first commits", lambda: len(load.remote) >= 20 and load.local and load.unconfirmed, TAKEOVER_S)
            # The fault occurs at any phase of the heartbeats and of Patroni's loop.
            time.sleep(random.random())
            result.time = datetime.now(timezone.utc).isoformat(timespec="milliseconds")
            at = self.inject(result.fault, old)
            first = wait("a commit on a new primary", lambda: takeover(load.remote, old, at), TAKEOVER_S)
            result.new_primary, result.outage_s = first.host, outage_s(load.remote, old, at)
            time.sleep(HOLD_S)
            self.repair(result.fault, old)
            repaired = time.monotonic()
            time.sleep(HOLD_S)
            self.wait_until_healthy(RECOVERY_S)
            result.recovery_s = time.monotonic() - repaired
            result.longest_gap_s = longest_gap_s(load.remote)
        except Failed as error:
            result.error = str(error)
        finally:
            load.stop()
        confirmed = load.remote + load.local
        result.acknowledged, result.load_average = len(confirmed), os.getloadavg()[0]
        result.overlapping_rows = overlapping(confirmed)
        result.overlapping_local = overlapping(confirmed + load.unconfirmed) - result.overlapping_rows
        self.acknowledged.update(write.row for write in confirmed)
        result.lost = self.count_lost()

    def count_lost(self) -> int:
        """The acknowledged rows of this and all earlier rounds that the primary lacks. Each is counted once."""
        primaries = [host for host in self.lab.hosts if query(host, "select pg_is_in_recovery()") == [(False,)]]
        rows = query(primaries[0], "select id from confirmed") if len(primaries) == 1 else None
        if rows is None:
            raise Failed(f"cannot check the rows: {len(primaries)} primaries respond")
        lost = self.acknowledged.difference(row for (row,) in rows)
        self.acknowledged -= lost
        return len(lost)


def save_logs(lab: Lab, directory: Path) -> None:
    for pattern in LOG_FILES:
        for log in Path(lab.dir).glob(pattern):
            directory.mkdir(parents=True, exist_ok=True)
            shutil.copy(log, directory / "-".join(log.relative_to(lab.dir).parts))


def run_rounds(
    lab: Hosts, cluster: Cluster, rounds: list[Round], deadline: float, logs: Path, report: Callable[[Round], None]
) -> None:
    """Runs the rounds in order until the deadline. After a failed round, the cluster is created again."""
    for attempt in itertools.count(1):
        if not rounds or time.monotonic() >= deadline:
            return
        with lab:
            try:
                trial = Trial(lab, cluster)
                while rounds and time.monotonic() < deadline:
                    result = rounds.pop(0)
                    try:
                        trial.measure(result)
                    except Failed as error:
                        result.error = f"{result.error}; {error}" if result.error else str(error)
                    report(result)
                    if result.error:
                        break
            finally:
                save_logs(lab, logs / f"{lab.name}-{attempt}")
