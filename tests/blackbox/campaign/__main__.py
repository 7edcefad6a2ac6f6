"""Runs the product campaign. The exit status is 1 after a violation or an error."""

import argparse
import collections
import contextlib
import math
import os
import random
import shlex
import signal
import sys
import time
import traceback
from pathlib import Path

from campaign import backups, evidence
from campaign.assertions import CheckMonitor
from campaign.latent.faults import select
from campaign.latent.trial import try_all
from campaign.machines import Site, make_mounts_private
from campaign.rounds import play
from campaign.schedule import ROUNDS_PER_SEED, plans
from campaign.story import KINDS, Story, Violation
from campaign.world import World
from s3_store import S3Store
from support import BIN_DIR, REPOSITORY, TARGET_DIR


def parse_arguments() -> argparse.Namespace:
    """Reads the command line."""
    parser = argparse.ArgumentParser(prog="tests/blackbox/run campaign", description=__doc__)
    add = parser.add_argument
    add("minutes", nargs="?", type=float, help="start rounds for so many minutes (default: run one seed)")
    add("--seed", type=int, default=random.randrange(1_000_000), help="seed of the first cluster (default: random)")
    add("--rounds", type=int, default=ROUNDS_PER_SEED, help="rounds for each seed (default and maximum: %(default)s)")
    add("--only", action="append", default=[], metavar="WORD[:ENGINE][+WORD]", help="select operations; repeatable")
    add("--latent", action="store_true", help="instead of rounds, try each latent fault once; --only selects faults")
    add("--ignore", action="append", default=[], choices=KINDS, help="continue after such a violation; repeatable")
    add("--no-backups", action="store_true", help="for versions without 'backup enable'")
    add("--story", action="store_true", help="print every step")
    add("--list", action="store_true", help="print the rounds of the seed, and exit")
    add("--evidence", type=Path, default=TARGET_DIR / "campaign", help="output directory (default: %(default)s)")
    add("--deploy", type=Path, default=REPOSITORY / "deploy", help="scripts of the tested version (default: deploy)")
    options = parser.parse_args()
    try:
        if options.latent:
            select(options.only)
        else:
            plans(options.seed, options.only)
    except ValueError as error:
        parser.error(str(error))
    return options


def reproduction(options: argparse.Namespace, seed: int, rounds: int) -> str:
    """Returns the command that repeats the first rounds of a seed."""
    words = [f"MUSTER_BIN_DIR={BIN_DIR}", "tests/blackbox/run", "campaign", f"--seed={seed}", f"--rounds={rounds}"]
    words += [f"--only={pattern}" for pattern in options.only] + [f"--ignore={kind}" for kind in options.ignore]
    words += [f"--deploy={options.deploy}"] if options.deploy != REPOSITORY / "deploy" else []
    words += ["--no-backups"] if options.no_backups else []
    return shlex.join([*words, "--story"])


def create_world(options: argparse.Namespace, seed: int, story: Story, stack: contextlib.ExitStack) -> World:
    """Starts a cluster and its store, and chooses the kind of PostgreSQL that the rounds of the seed need."""
    rounds, site = plans(seed, options.only), stack.enter_context(Site(options.deploy))
    store = None if options.no_backups else stack.enter_context(S3Store.of(site))
    # Debian's pgBackRest refuses PostgreSQL 18.
    needs_pgbackrest = any(plan.takes_backup or plan.needs_store for plan in rounds)
    logical_bin = os.environ.get("MUSTER_TEST_PG18") if seed % 2 == 0 and not needs_pgbackrest else None
    old_bin = os.environ.get("MUSTER_TEST_PG15") if any(plan.upgrades for plan in rounds) else None
    has_own_archive = bool(logical_bin) or any(plan.needs_own_archive for plan in rounds)
    world = World(site, story, store, logical_bin, old_bin, has_own_archive)
    world.postgres.has_stanza = any(plan.takes_backup for plan in rounds)
    return stack.enter_context(contextlib.closing(world))


def run_seed(options: argparse.Namespace, seed: int, deadline: float, story: Story) -> str | None:
    """Plays the rounds of a seed on a new cluster. Returns the report of the violation that ended it, if any."""
    directory = options.evidence / f"{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}-seed-{seed}"
    directory.mkdir(parents=True)
    number, name, world, report = 0, "setup", None, None
    with contextlib.ExitStack() as stack:
        stack.callback(lambda: (directory / "story.txt").write_text("".join(f"{line}\n" for line in story.lines)))
        try:
            world = create_world(options, seed, story, stack)
            healing = stack.enter_context(contextlib.ExitStack())
            world.start()
            world.repeat(CheckMonitor(world).step, 2)
            for number, plan in enumerate(plans(seed, options.only)[: options.rounds], 1):
                started, name = time.monotonic(), str(plan)
                if started > deadline:
                    break
                if plan.needs_store and not world.store:
                    continue
                story.tell(f"=== seed {seed}, round {number}: {name}")
                play(world, plan, healing)
                story.counts["rounds passed"] += 1
                print(f"seed {seed}, round {number}: {name}: passed in {time.monotonic() - started:.0f} s", flush=True)
            if world.store:
                name = "final restore"
                story.tell(f"=== seed {seed}: {name}")
                backups.restore_all(world)
        except Exception as error:
            cause = f"VIOLATION {error}" if isinstance(error, Violation) else f"ERROR {traceback.format_exc()}"
            command = reproduction(options, seed, number)
            report = f"seed {seed}, round {number}: {name}: {cause}\n  reproduce: {command}\n  evidence: {directory}"
            report += f"\n  load average: {os.getloadavg()[0]:.1f} with {os.cpu_count()} CPUs"
            print(report, flush=True)
            (directory / "report.txt").write_text(f"{report}\n")
            if world:
                evidence.save(world, directory)
        if world:
            story.counts["acknowledged writes"] += sum(len(writer.acknowledged) for writer in world.writers.values())
    return report


def main() -> int:
    """Runs consecutive seeds until the time is over, and prints a summary."""
    options = parse_arguments()
    if options.list:
        names = [fault.name for fault in select(options.only)] if options.latent else []
        print(*(names or plans(options.seed, options.only)[: options.rounds]), sep="\n")
        return 0
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # The databases' users must be able to enter the cluster's directories.
    os.umask(0o022)
    make_mounts_private()
    if options.latent:
        started = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        return try_all(select(options.only), options.evidence / f"{started}-latent")
    deadline = time.monotonic() + options.minutes * 60 if options.minutes else math.inf
    seed, reports, counts = options.seed, [], collections.Counter[str]()
    while seed == options.seed or (options.minutes and time.monotonic() < deadline):
        story = Story(options.story, options.ignore)
        try:
            report = run_seed(options, seed, deadline, story)
        except Exception:
            report = f"seed {seed}: ERROR while saving the evidence or removing the cluster: {traceback.format_exc()}"
            print(report, flush=True)
        reports += [report] if report else []
        counts += story.counts
        seed += 1
    print(f"\nproduct campaign, seeds {options.seed} to {seed - 1}")
    for name, count in [*sorted(counts.items()), ("violations and errors", len(reports))]:
        print(f"{count:8}  {name}")
    print(*reports, sep="\n")
    return 1 if reports else 0


if __name__ == "__main__":
    sys.exit(main())
