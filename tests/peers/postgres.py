#!/usr/bin/env python3
"""Measures PostgreSQL failovers and switchovers under Muster and Patroni, as ordinary libpq clients see them.

The parts run one after another, each on a new cluster. The report combines them with those of earlier runs.

Examples:
  /var/tmp/patroni/bin/python tests/peers/postgres.py target/dist
  /var/tmp/patroni/bin/python tests/peers/postgres.py target/debug --parts muster --faults killed --rounds 2 --scale 5

Exit status: 0 if all rounds ran; 1 if Muster lost a row, had two writable primaries, did not recover or failed over
under load alone, or if rounds are missing; 77 if a prerequisite is missing. README.md in this directory describes the
installation.
"""

import argparse
import importlib.util
import math
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Generator
from contextlib import closing
from pathlib import Path

import pg_database
from lab import WORK, Failed, run, say
from pg_clusters import LOWEST_TTL, Cluster, Muster, Patroni
from pg_database import AS_POSTGRES, PG_BIN
from pg_hosts import Hosts, can_create_cgroups
from pg_report import FAULTS, OTHER_PARTS, PARTS, Round, failures, save

DEFAULT_PARTS = ["muster", "fastest", "patroni", "saturation", "migration"]
LIMITS = {"rounds": 1000, "scale": 10_000, "rate": 100_000, "saturation_seconds": 86_400}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("binaries", type=Path, help="directory that contains muster and musterctl")
    add("--parts", nargs="+", choices=PARTS, default=DEFAULT_PARTS, help=f"default: {' '.join(DEFAULT_PARTS)}")
    add("--faults", nargs="+", choices=FAULTS, default=list(FAULTS), help="default: all")
    add("--rounds", type=int, default=7, help="rounds for each part and fault (default: %(default)s)")
    add("--scale", type=int, default=137, help="pgbench's scale factor (default: %(default)s, which is 2 GB)")
    add("--rate", type=int, default=200, help="pgbench's transactions per second (default: %(default)s)")
    add("--saturation-seconds", type=int, default=600, help="duration of that part (default: %(default)s)")
    add("--minutes", type=float, default=math.inf, help="start no round after this time in a part (default: no limit)")
    add("--patroni", type=Path, default=Path(sys.executable).with_name("patroni"), help="default: %(default)s")
    add("--work", type=Path, default=Path("/var/tmp"), help="disk for the databases (default: %(default)s)")
    add("--output", type=Path, default=Path(f"{WORK}-postgres").resolve(), help="default: %(default)s")
    options = parser.parse_args()
    for name, limit in LIMITS.items():
        if not 1 <= getattr(options, name) <= limit:
            parser.error(f"--{name.replace('_', '-')} must be between 1 and {limit}")
    if not options.minutes > 0:
        parser.error("--minutes must be greater than 0")
    if not options.work.is_dir():
        parser.error(f"--work: {options.work} is not a directory")
    options.parts, options.faults = list(dict.fromkeys(options.parts)), list(dict.fromkeys(options.faults))
    options.patroni, options.work = options.patroni.absolute(), options.work.resolve()
    options.uses_muster = any(not part.startswith("patroni") for part in options.parts)
    options.uses_patroni = any(part.startswith(("patroni", "migration")) for part in options.parts)
    return options


def missing_prerequisites(options: argparse.Namespace) -> list[str]:
    programs = {name: f"apt-get install {package}" for name, package in (("ip", "iproute2"), ("gcc", "gcc"))}
    programs[f"{PG_BIN}/postgres"] = "apt-get install postgresql-15"
    if options.uses_muster:
        for name in ("muster", "musterctl"):
            programs[str(options.binaries.absolute() / name)] = "cargo build --profile dist -p muster -p musterctl"
    if options.uses_patroni:
        programs.update(etcd="apt-get install etcd-server", haproxy="apt-get install haproxy")
        programs[str(options.patroni)] = "pip install 'patroni[etcd3]==4.1.5' in a virtual environment"
    missing = [f"{name} is missing: {remedy}" for name, remedy in programs.items() if not shutil.which(name)]
    if not importlib.util.find_spec("psycopg2"):
        missing.append(f"{sys.executable} lacks psycopg2: pip install psycopg2-binary")
    if os.geteuid() != 0:
        missing.append("network namespaces require root")
    if options.uses_muster and not can_create_cgroups():
        missing.append("suspension requires a writable cgroup v2 hierarchy")
    return missing


def describe_environment(options: argparse.Namespace, work: Path) -> dict[str, str]:
    """The versions and the load. Programs that the user postgres will run are checked as that user."""
    commands: dict[str, tuple[object, ...]] = {"postgresql": (f"{PG_BIN}/postgres", "--version")}
    if options.uses_muster:
        commands["muster"] = (*AS_POSTGRES, work / "muster", "--version")
    if options.uses_patroni:
        commands["patroni"] = (*AS_POSTGRES, options.patroni, "--version")
        commands.update(etcd=("etcd", "--version"), haproxy=("haproxy", "-v"))
    versions = {name: run(*command).splitlines()[0] for name, command in commands.items()}
    load = {"scale": str(options.scale), "rate": str(options.rate)}
    return {**versions, **load, "kernel": os.uname().release, "cores": str(os.cpu_count())}


def exit_on_signal(*_: object) -> None:
    """Unwinds the stack, which removes the hosts. Further signals must not interrupt that."""
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    sys.exit(130)


def plan(options: argparse.Namespace, part: str) -> list[Round]:
    if part in OTHER_PARTS:
        return [Round(part, OTHER_PARTS[part])]
    return [Round(part, fault) for _ in range(options.rounds) for fault in options.faults]


def run_part(options: argparse.Namespace, work: Path, template: Path, part: str) -> Generator[Round, None, None]:
    # Imported here, so that --help and the check of the prerequisites work without psycopg2.
    from pg_migration import Migration
    from pg_rounds import Trial, run_rounds, running

    lab, logs, rounds = (
        Hosts(f"pg{os.getpid()}", str(work / "hosts")),
        options.output / "logs" / part,
        plan(options, part),
    )
    shutil.rmtree(logs, ignore_errors=True)
    if part.startswith("migration"):
        with running(lab, logs):
            Migration(lab, work, options.patroni, part.endswith("debian")).run(rounds[0], template, options.rate)
        yield rounds[0]
        return
    cluster: Cluster
    if part.startswith("patroni"):
        cluster = Patroni(lab, options.patroni, LOWEST_TTL if part == "patroni" else {})
    else:
        cluster = Muster(lab, work, "fastest" if part == "fastest" else "lan")

    def create() -> Trial:
        return Trial(lab, cluster, template, options.rate, options.saturation_seconds)

    yield from run_rounds(lab, create, rounds, time.monotonic() + 60 * options.minutes, logs)


def measure(options: argparse.Namespace, work: Path, environment: dict[str, str]) -> list[str]:
    """Runs the parts, saves the results after each round, prints the report, and returns the errors."""
    template, errors, report = pg_database.template(options.work, options.scale), [], ""
    for part in options.parts:
        say(f"creating the cluster of the part '{part}'")
        rounds: list[Round] = []
        total, started = len(plan(options, part)), time.monotonic()
        try:
            with closing(run_part(options, work, template, part)) as results:
                for result in results:
                    rounds.append(result)
                    report = save(options.output, part, environment, rounds)
                    say(f"[{len(rounds)}/{total}, {time.monotonic() - started:.0f} s] {result}")
        except Failed as error:
            errors.append(f"{part}: {error}")
        errors += map(str, failures(rounds))
        errors += [f"{part}: {total - len(rounds)} rounds did not run"] if len(rounds) < total else []
    print(report, end="")
    return errors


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
    with tempfile.TemporaryDirectory(prefix="muster-pg-", dir=options.work) as directory:
        work = Path(directory)
        work.chmod(0o755)
        # The user postgres runs `muster`, and may have no access to the build directory.
        for name in ("muster", "musterctl") if options.uses_muster else ():
            shutil.copy(options.binaries / name, work)
        try:
            errors = measure(options, work, describe_environment(options, work))
        except Failed as error:
            say(f"cannot run the benchmark: {error}\nthe user postgres needs access to --work, Patroni and its Python")
            return 77
    say(f"results and logs: {options.output}")
    for message in errors:
        say(f"error: {message}")
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
