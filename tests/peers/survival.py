#!/usr/bin/env python3
"""Measures whether a service keeps its process through failed agents and network blackouts, and the clients' outage.

The systems run one after another, each on a new cluster with its default timing. Several instances can run at once.

Examples:
  /var/tmp/patroni/bin/python tests/peers/survival.py target/dist
  /var/tmp/patroni/bin/python tests/peers/survival.py target/dist --systems pacemaker --faults blackout:5 --runs 1

Exit status: 0 if all rounds ran; 1 if a round failed or Muster lost a row; 77 if a prerequisite is missing. README.md
in this directory describes the installation and the faults.
"""

import argparse
import importlib.util
import itertools
import os
import re
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Generator
from contextlib import closing
from pathlib import Path

import pg_database
from lab import WORK, Failed, say
from pg_hosts import Hosts, can_create_cgroups
from postgres import exit_on_signal
from survival_report import Result, summary

SYSTEMS = ["muster-postgres", "patroni", "muster-process", "pacemaker"]
BLACKOUTS = [f"{kind}:{seconds}" for kind in ("blackout", "no-carrier") for seconds in (2, 5, 30)]
FAULTS = ["agents:60", *BLACKOUTS, "voter:5", "crash", "isolation"]
# The size of each agent's file system for the fault `disks`.
SMALL_DISK = "512m"


def fault(text: str) -> str:
    if not re.fullmatch(r"crash|isolation|(agents|disks|blackout|no-carrier|voter):[1-9][0-9]{0,3}", text):
        raise argparse.ArgumentTypeError(
            "use crash or isolation, or agents, disks, blackout, no-carrier or voter with :SECONDS (1-9999)"
        )
    return text


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("binaries", type=Path, help="directory that contains muster and musterctl")
    add("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS, help="default: all")
    add("--faults", nargs="+", type=fault, default=FAULTS, help=f"default: {' '.join(FAULTS)}")
    add("--runs", type=int, default=3, help="rounds for each system and fault (default: %(default)s)")
    add("--profile", default="lan", help="Muster's timing profile (default: %(default)s)")
    add("--patroni", type=Path, default=Path(sys.executable).with_name("patroni"), help="default: %(default)s")
    add("--work", type=Path, default=Path("/var/tmp"), help="disk for the hosts (default: %(default)s)")
    add("--logs", type=Path, default=Path(f"{WORK}-survival").resolve(), help="default: %(default)s")
    options = parser.parse_args()
    if not 1 <= options.runs <= 1000:
        parser.error("--runs must be between 1 and 1000")
    if not options.work.is_dir():
        parser.error(f"--work: {options.work} is not a directory")
    fills = [each.startswith("disks:") for each in options.faults]
    options.fills_disks = any(fills)
    if any(fills) and not (all(fills) and all(system.startswith("muster") for system in options.systems)):
        parser.error("the fault disks runs alone, and only with muster-postgres and muster-process")
    options.uses_muster = any(system.startswith("muster") for system in options.systems)
    return options


def missing_prerequisites(options: argparse.Namespace) -> list[str]:
    muster, postgres = [options.binaries.absolute() / name for name in ("muster", "musterctl")], pg_database.PG_BIN
    needs: dict[str, list[object]] = {
        "muster-postgres": [*muster, f"{postgres}/postgres"],
        "patroni": [options.patroni, "etcd", "haproxy", f"{postgres}/postgres"],
        "muster-process": [*muster],
        "pacemaker": ["corosync", "pacemakerd", "cibadmin", "/usr/lib/ocf/resource.d/heartbeat/IPaddr2"],
    }
    programs = {"ip", "gcc", *(str(program) for system in options.systems for program in needs[system])}
    missing = [f"{program} is missing" for program in sorted(programs) if not shutil.which(program)]
    if not importlib.util.find_spec("psycopg2"):
        missing.append(f"{sys.executable} lacks psycopg2")
    if os.geteuid() != 0:
        missing.append("network namespaces require root")
    if options.uses_muster and not can_create_cgroups():
        missing.append("suspension requires a writable cgroup v2 hierarchy")
    return missing


def run_system(options: argparse.Namespace, work: Path, name: str) -> Generator[Result, None, None]:
    """Runs the rounds of one system. After a failed round, the cluster is created again."""
    # Imported here, so that --help and the check of the prerequisites work without psycopg2.
    from pg_clusters import Muster
    from pg_rounds import running
    from survival_rounds import measure
    from survival_systems import MusterDatabase, MusterProcess, PacemakerProcess, PatroniDatabase, System

    lab = Hosts(f"survival{os.getpid()}", str(work / "hosts"))

    def create() -> System:
        muster = Muster(lab, work, options.profile)
        muster.data_size = SMALL_DISK if options.fills_disks else None
        if name == "muster-postgres":
            return MusterDatabase(muster, pg_database.template(work, 1))
        if name == "patroni":
            return PatroniDatabase(lab, options.patroni.absolute(), pg_database.template(work, 1))
        return MusterProcess(muster) if name == "muster-process" else PacemakerProcess(lab)

    rounds = [Result(name, each) for _ in range(options.runs) for each in options.faults]
    attempts = itertools.count(1)
    while rounds:
        with running(lab, options.logs / f"{name}-{os.getpid()}-{next(attempts)}"):
            system = create()
            while rounds:
                result = rounds.pop(0)
                try:
                    measure(system, result)
                except Failed as error:
                    result.error = str(error)
                yield result
                if result.error:
                    break


def main() -> int:
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    options = parse_arguments()
    if missing := missing_prerequisites(options):
        say("\n".join(f"cannot run the benchmark: {problem}; see tests/peers/README.md" for problem in missing))
        return 77
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, exit_on_signal)
    os.umask(0o022)
    results: list[Result] = []
    failed, started = False, time.monotonic()
    with tempfile.TemporaryDirectory(prefix="muster-survival-", dir=options.work.resolve()) as directory:
        work = Path(directory)
        work.chmod(0o755)
        # Other users run `muster`, and may have no access to the build directory.
        for name in ("muster", "musterctl") if options.uses_muster else ():
            shutil.copy(options.binaries / name, work)
        try:
            for system in options.systems:
                try:
                    with closing(run_system(options, work, system)) as rounds:
                        for result in rounds:
                            results.append(result)
                            say(f"[{time.monotonic() - started:.0f} s, load {os.getloadavg()[0]:.1f}] {result}")
                except Failed as error:
                    failed = True
                    say(f"error: {system}: {error}")
        finally:
            # An interrupted run also reports its finished rounds.
            print(summary(results), end="", flush=True)
    say(f"logs: {options.logs}")
    return int(failed or any(r.error or (r.lost and r.system != "patroni") for r in results))


if __name__ == "__main__":
    sys.exit(main())
