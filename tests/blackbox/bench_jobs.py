"""Measures the delay from a tick to its queued run: for one job, and for many jobs with the same tick.

    tests/blackbox/run test bench_jobs.py -s

No node is eligible for the jobs, so the result does not include their placement. MUSTER_BENCH_JOBS sets their number.
"""

import os
import statistics
import time
from datetime import datetime

from cluster import Cluster, service_file
from support import wait_for

JOBS = int(os.environ.get("MUSTER_BENCH_JOBS", "5000"))
BATCH = 250


def job(name: str, schedule: str) -> str:
    extra = f'schedule = "{schedule}"\noverlap = "queue"\nplacement.require = ["zone == none"]'
    return service_file(name, mode="job", script="true", extra=extra)


def report(title: str, runs: list[dict[str, str]]) -> None:
    delays = [
        (datetime.fromisoformat(run["queued"]) - datetime.fromisoformat(run["tick"])).total_seconds() for run in runs
    ]
    print(f"\n{title}: {len(delays)} runs, median {statistics.median(delays):.3f} s, maximum {max(delays):.3f} s")


def test_firing() -> None:
    with Cluster(profile="wan") as cluster:
        cluster.apply(job("one", "* * * * * *"), "--detach")
        wait_for(lambda: len(cluster.ctl("job", "history", "one")["history"]) >= 20, "20 ticks", interval=2)
        report(
            "one job", [entry["run"] for entry in cluster.ctl("job", "history", "one")["history"] if entry.get("run")]
        )
        cluster.ctl("service", "remove", "one")

        tick = int(time.time()) + 15 + JOBS // 100
        for start in range(0, JOBS, BATCH):
            numbers = range(start, min(start + BATCH, JOBS))
            cluster.apply(
                "".join(job(f"job-{n}", f"{tick % 60} {tick // 60 % 60} * * * *") for n in numbers), "--detach"
            )
        assert time.time() < tick, "the jobs were not created before their tick"
        time.sleep(tick + 10 - time.time())

        def queued() -> list[dict[str, str]] | None:
            runs = [each["current"] for each in cluster.ctl("job", "list")["jobs"]]
            return runs if all(runs) else None

        report("one tick", wait_for(queued, "all runs", 600, interval=10))
