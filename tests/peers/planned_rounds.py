"""Runs planned operations under load, one after another on the same cluster."""

import itertools
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass

from lab import Failed, now, wait
from pg_client import Load, Pgbench, query
from pg_hosts import Hosts
from pg_judge import longest_gap_s
from pg_rounds import CREATE_S, RECOVERY_S, count_lost
from planned_systems import POOLER, PooledMuster, PooledPatroni

CLIENTS = 32
# pgbench ends a client at its first error, so each of these lines is one failed transaction or login.
ERROR = re.compile(r"^pgbench: error: (client \d+ (script \d+ )?aborted|could not create connection)", re.MULTILINE)
# The load must have reached the new primary with this many transactions before a run ends.
TRANSACTIONS = 2 * CLIENTS


@dataclass
class Run:
    operation: str
    # The longest time without a commit, for a client without and with the pooler.
    direct_s: float
    pooled_s: float | None = None
    errors: int = 0
    lost: int = 0

    def __str__(self) -> str:
        pooled = f", pause {self.pooled_s:.2f} s, {self.errors} errors, {self.lost} lost" if self.pooled_s else ""
        return f"{self.operation}: outage {self.direct_s:.2f} s{pooled}"


class Bench:
    """pgbench runs through all operations, and is started again only after an error."""

    def __init__(self, lab: Hosts, cluster: PooledMuster | PooledPatroni, rate: int) -> None:
        self.lab, self.cluster, self.rate = lab, cluster, rate
        self.primary = wait("the cluster", cluster.primary, CREATE_S)
        self.load = Load(lab, {"pooled": POOLER, "direct": cluster.direct}, itertools.count(), locally=False)
        self.acknowledged: set[int] = set()
        self.wait_for_commits()
        self.start()

    def start(self) -> None:
        options = [f"--client={CLIENTS}", f"--rate={self.rate}", "--time=86400"]
        self.pgbench = Pgbench(self.lab, POOLER, options, repeats=False)
        self.counted = len(ERROR.findall(self.pgbench.log.read_text()))
        self.wait_for_load()

    def stop(self) -> None:
        self.pgbench.stop()
        self.load.stop()

    def errors(self) -> int:
        return len(ERROR.findall(self.pgbench.log.read_text())) - self.counted

    def wait_for_commits(self) -> None:
        since, logs = now(), self.load.clients.values()
        wait("a commit of both clients", lambda: all(log and log[-1].end > since for log in logs), RECOVERY_S, 0.02)

    def wait_for_load(self) -> None:
        def count() -> int:
            rows = query(self.primary, "select count(*) from pgbench_history")
            if not rows:
                raise Failed("the primary does not respond")
            return int(rows[0][0])

        goal = count() + TRANSACTIONS
        wait("transactions of pgbench", lambda: self.errors() or count() >= goal, every_s=0.3)

    def measure(self, operation: str) -> Run:
        old, firsts = self.primary, {name: len(log) - 1 for name, log in self.load.clients.items()}
        getattr(self.cluster, operation)(old)
        # Asking the manager meanwhile would take processor time from the change that is measured.
        pooled, direct = self.load.clients.values()
        wait("commits on a new primary", lambda: direct[-1].host != old, RECOVERY_S, 0.02)
        self.wait_for_commits()
        self.primary = wait("two standbys in sync", self.cluster.primary, RECOVERY_S, 0.2)
        self.wait_for_load()
        logs = {"pooled": pooled[firsts["pooled"] :], "direct": direct[firsts["direct"] :]}
        self.acknowledged.update(write.row for log in logs.values() for write in log)
        result = Run(operation, longest_gap_s(logs["direct"]), longest_gap_s(logs["pooled"]), self.errors())
        result.lost = count_lost(self.lab, self.acknowledged)
        if result.errors:
            self.pgbench.stop()
            self.start()
        elif self.pgbench.process.poll() is not None:
            raise Failed("pgbench has exited")
        return result


def run_operations(
    lab: Hosts, cluster: PooledMuster | PooledPatroni, operations: list[str], rate: int
) -> Iterator[Run]:
    bench = Bench(lab, cluster, rate)
    try:
        # The gate learns of the poolers from a file, which follows their start.
        time.sleep(1)
        yield from map(bench.measure, operations)
    finally:
        bench.stop()
