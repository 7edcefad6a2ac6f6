#!/usr/bin/env python3
"""Measures PostgreSQL failovers and switchovers under Muster and Patroni, in the same run and with the same client.

Examples:
  /var/tmp/patroni/bin/python tests/peers/postgres.py target/dist
  /var/tmp/patroni/bin/python tests/peers/postgres.py target/debug --products muster --faults killed --rounds 2

Exit status: 0 if all rounds ran; 1 if Muster lost a row, had two writable primaries or did not recover, or if rounds
are missing; 77 if a prerequisite is missing. README.md in this directory describes the installation.
"""

import argparse
import importlib.util
import math
import multiprocessing
import os
import queue
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from lab import WORK, Failed, run, say
from pg_clusters import PG_BIN, Cluster, Hosts, Muster, Patroni
from pg_report import FAULTS, PRODUCTS, Results, Round

MAX_ROUNDS = 1000


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("binaries", type=Path, help="directory that contains muster and musterctl")
    add("--rounds", type=int, default=20, help="rounds for each product and fault (default: %(default)s)")
    add("--products", nargs="+", choices=PRODUCTS, default=PRODUCTS, help="default: both")
    add("--faults", nargs="+", choices=FAULTS, default=list(FAULTS), help="default: all")
    add("--minutes", type=float, default=math.inf, help="start no round after this time (default: no limit)")
    add("--patroni", type=Path, default=Path(sys.executable).with_name("patroni"), help="default: %(default)s")
    add("--work", type=Path, default=Path("/var/tmp"), help="disk for the hosts' data (default: %(default)s)")
    add("--output", type=Path, default=Path(f"{WORK}-postgres").resolve(), help="default: %(default)s")
    options = parser.parse_args()
    if not 1 <= options.rounds <= MAX_ROUNDS:
        parser.error(f"--rounds must be between 1 and {MAX_ROUNDS}")
    if not options.minutes > 0:
        parser.error("--minutes must be greater than 0")
    if not options.work.is_dir():
        parser.error(f"--work: {options.work} is not a directory")
    options.products, options.faults = list(dict.fromkeys(options.products)), list(dict.fromkeys(options.faults))
    options.patroni = options.patroni.absolute()
    return options


def missing_prerequisites(options: argparse.Namespace) -> list[str]:
    programs = {name: f"apt-get install {package}" for name, package in (("ip", "iproute2"), ("gcc", "gcc"))}
    programs[f"{PG_BIN}/postgres"] = "apt-get install postgresql-15"
    if "muster" in options.products:
        for name in ("muster", "musterctl"):
            programs[str(options.binaries.absolute() / name)] = "cargo build --profile dist -p muster -p musterctl"
    if "patroni" in options.products:
        programs["etcd"] = "apt-get install etcd-server"
        programs[str(options.patroni)] = "pip install 'patroni[etcd3]==4.1.5' in a virtual environment"
    missing = [f"{name} is missing: {remedy}" for name, remedy in programs.items() if not shutil.which(name)]
    if not importlib.util.find_spec("psycopg2"):
        missing.append(f"{sys.executable} lacks psycopg2: pip install psycopg2-binary")
    if os.geteuid() != 0:
        missing.append("network namespaces require root")
    return missing


def describe_environment(options: argparse.Namespace, work: Path) -> dict[str, str]:
    """The versions. Programs that the user postgres will run are checked as that user."""
    as_postgres = ("setpriv", "--reuid", "postgres", "--regid", "postgres", "--init-groups")
    commands: dict[str, tuple[object, ...]] = {"postgresql": (f"{PG_BIN}/postgres",)}
    if "muster" in options.products:
        commands["muster"] = (*as_postgres, work / "muster")
    if "patroni" in options.products:
        commands.update(patroni=(*as_postgres, options.patroni), etcd=("etcd",))
    versions = {name: run(*command, "--version").splitlines()[0] for name, command in commands.items()}
    return {**versions, "kernel": os.uname().release, "cores": str(os.cpu_count())}


def exit_on_signal(*_: object) -> None:
    """Unwinds the stack, which removes the hosts. Further signals must not interrupt that."""
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    sys.exit(130)


def run_cluster(
    options: argparse.Namespace, work: Path, name: str, rounds: list[Round], reports: "multiprocessing.Queue[Round]"
) -> None:
    """The main function of the process that drives one cluster."""
    # Imported here, so that --help and the check of the prerequisites work without psycopg2.
    from pg_rounds import run_rounds

    lab = Hosts(f"pg{os.getppid()}-{name}", str(work / "clusters" / name))
    cluster: Cluster = Muster(lab, work) if rounds[0].product == "muster" else Patroni(lab, options.patroni)
    try:
        run_rounds(lab, cluster, rounds, time.monotonic() + 60 * options.minutes, options.output / "logs", reports.put)
    except Failed as error:
        sys.exit(f"{name}: {error}; see {options.output / 'logs'}")


def measure(options: argparse.Namespace, work: Path, results: Results) -> int:
    """Runs all clusters at once, saves the results after each round, and returns the number of missing rounds."""
    clusters: dict[str, list[Round]] = {}
    for _ in range(options.rounds):
        for fault in options.faults:
            for product in options.products:
                # Patroni mostly waits for its TTL, so each of its faults gets a cluster.
                name = product if product == "muster" else f"{product}-{fault}"
                clusters.setdefault(name, []).append(Round(product, fault))
    total = sum(map(len, clusters.values()))
    context = multiprocessing.get_context("fork")
    reports: multiprocessing.Queue[Round] = context.Queue()
    workers = [context.Process(target=run_cluster, args=(options, work, *c, reports)) for c in clusters.items()]
    say(f"creating the clusters: {', '.join(clusters)}")
    for worker in workers:
        worker.start()
    try:
        while any(worker.is_alive() for worker in workers) or not reports.empty():
            try:
                results.rounds.append(reports.get(timeout=1))
            except queue.Empty:
                continue
            results.save(options.output)
            say(f"[{len(results.rounds)}/{total}] {results.rounds[-1]}")
    finally:
        for worker in workers:
            worker.terminate()
        for worker in workers:
            worker.join()
    return total - len(results.rounds)


def main() -> int:
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    options = parse_arguments()
    if missing := missing_prerequisites(options):
        say("\n".join(f"cannot run the benchmark: {problem}" for problem in missing))
        return 77
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, exit_on_signal)
    os.umask(0o022)
    options.output.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="muster-pg-", dir=options.work.resolve()) as directory:
        work = Path(directory)
        work.chmod(0o755)
        # The user postgres runs `muster`, and may have no access to the build directory.
        for name in ("muster", "musterctl") if "muster" in options.products else ():
            shutil.copy(options.binaries / name, work)
        try:
            results = Results(describe_environment(options, work), [])
        except Failed as error:
            say(f"cannot run the benchmark: {error}\nthe user postgres needs access to --work, Patroni and its Python")
            return 77
        results.save(options.output)
        skipped = measure(options, work, results)
    print(results.table(), end="")
    say(f"results and logs: {options.output}")
    for failure in results.failures():
        say(f"error: {failure}")
    if skipped:
        say(f"error: {skipped} rounds did not run")
    return 1 if skipped or results.failures() else 0


if __name__ == "__main__":
    sys.exit(main())
