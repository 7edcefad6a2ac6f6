#!/usr/bin/env python3
"""Counts the errors of pgbench behind PgBouncer in planned changes of a PostgreSQL primary, under Muster and Patroni.

It also compares the outage of a switchover with that of plain PostgreSQL, switched by hand.

Examples:
  /var/tmp/patroni/bin/python tests/peers/planned.py target/dist
  /var/tmp/patroni/bin/python tests/peers/planned.py target/dist --parts floor muster --operations switchover --runs 7

Exit status: 0 if all runs ended; 1 if a run failed, or Muster failed a transaction or lost a row; 77 if a prerequisite
is missing. README.md in this directory describes the installation.
"""

import argparse
import os
import shutil
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pg_database
from lab import WORK, Failed, say
from pg_clusters import LOWEST_TTL
from pg_hosts import Hosts
from planned_systems import PooledMuster, PooledPatroni
from postgres import exit_on_signal, missing_prerequisites

if TYPE_CHECKING:
    from planned_rounds import Run

PARTS = ["floor", "muster", "patroni"]
OPERATIONS = ["switchover", "failback", "drain", "restart", "reboot"]
LIMITS = {"runs": 1000, "floor_runs": 1000, "patroni_runs": 1000, "scale": 10_000, "rate": 100_000}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("binaries", type=Path, help="directory that contains muster and musterctl")
    add("--parts", nargs="+", choices=PARTS, default=PARTS, help="default: all")
    add("--operations", nargs="+", choices=OPERATIONS, default=OPERATIONS, help="default: all")
    add("--runs", type=int, default=20, help="runs of each operation under Muster (default: %(default)s)")
    add("--patroni-runs", type=int, default=2, help="the same under Patroni (default: %(default)s)")
    add("--floor-runs", type=int, default=7, help="switchovers by hand (default: %(default)s)")
    add("--scale", type=int, default=20, help="pgbench's scale factor (default: %(default)s)")
    add("--rate", type=int, default=200, help="pgbench's transactions per second (default: %(default)s)")
    add("--patroni", type=Path, default=Path(sys.executable).with_name("patroni"), help="default: %(default)s")
    add("--work", type=Path, default=Path("/var/tmp"), help="disk for the databases (default: %(default)s)")
    add("--logs", type=Path, default=Path(f"{WORK}-planned").resolve(), help="default: %(default)s")
    options = parser.parse_args()
    for name, limit in LIMITS.items():
        if not 1 <= getattr(options, name) <= limit:
            parser.error(f"--{name.replace('_', '-')} must be between 1 and {limit}")
    if not options.work.is_dir():
        parser.error(f"--work: {options.work} is not a directory")
    options.patroni, options.work = options.patroni.absolute(), options.work.resolve()
    options.uses_muster, options.uses_patroni = "muster" in options.parts, "patroni" in options.parts
    return options


def run_part(options: argparse.Namespace, work: Path, part: str) -> Iterator["Run"]:
    # Imported here, so that --help and the check of the prerequisites work without psycopg2.
    import pg_floor
    from pg_rounds import running
    from planned_rounds import Run, run_operations

    lab, template = Hosts(f"pl{os.getpid()}", str(work / "hosts")), pg_database.template(options.work, options.scale)
    shutil.rmtree(options.logs / part, ignore_errors=True)
    with running(lab, options.logs / part):
        if part == "floor":
            for outage_s in pg_floor.outages(lab, template, options.floor_runs, options.rate):
                yield Run("switchover", direct_s=outage_s)
            return
        cluster = PooledMuster(lab, work) if part == "muster" else PooledPatroni(lab, options.patroni, LOWEST_TTL)
        cluster.create(template)
        runs = options.runs if part == "muster" else options.patroni_runs
        yield from run_operations(lab, cluster, options.operations * runs, options.rate)


def report(results: dict[tuple[str, str], list["Run"]]) -> None:
    def seconds(values: list[float | None]) -> str:
        known = [value for value in values if value is not None]
        return f"{statistics.median(known):.2f} ({max(known):.2f})" if known else ""

    print("| System | Operation | Runs | Errors | Lost rows | Pause behind PgBouncer, s | Outage without it, s |")
    print("|---|---|---|---|---|---|---|")
    for (part, operation), runs in results.items():
        counts = ["", ""] if part == "floor" else [sum(it.errors for it in runs), sum(it.lost for it in runs)]
        times = [seconds([it.pooled_s for it in runs]), seconds([it.direct_s for it in runs])]
        print(f"| {' | '.join(map(str, [part, operation, len(runs), *counts, *times]))} |")
    print(f"\nTimes are medians, with the maximum in parentheses. Load average: {os.getloadavg()[0]:.1f}")
    floor, own = (results.get((part, "switchover")) for part in ("floor", "muster"))
    if floor and own:
        excess = statistics.median(it.direct_s for it in own) - statistics.median(it.direct_s for it in floor)
        print(f"Muster's switchover takes {excess:.2f} s longer than the floor.")


def main() -> int:
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    options = parse_arguments()
    missing = missing_prerequisites(options)
    missing += [] if shutil.which("pgbouncer") else ["pgbouncer is missing: apt-get install pgbouncer"]
    if missing:
        say("\n".join(f"cannot run the benchmark: {problem}" for problem in missing))
        return 77
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, exit_on_signal)
    os.umask(0o022)
    results: dict[tuple[str, str], list[Run]] = {}
    has_failed = False
    with tempfile.TemporaryDirectory(prefix="muster-pg-", dir=options.work) as directory:
        work = Path(directory)
        work.chmod(0o755)
        # The user postgres runs `muster`, and may have no access to the build directory.
        for name in ("muster", "musterctl") if options.uses_muster else ():
            shutil.copy(options.binaries / name, work)
        try:
            for part in dict.fromkeys(options.parts):
                started = time.monotonic()
                try:
                    for result in run_part(options, work, part):
                        results.setdefault((part, result.operation), []).append(result)
                        has_failed |= part == "muster" and result.errors + result.lost > 0
                        say(f"[{part}, {time.monotonic() - started:.0f} s] {result}")
                except Failed as error:
                    say(f"error: {part}: {error}; see {options.logs / part}")
                    has_failed = True
        finally:
            report(results)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
