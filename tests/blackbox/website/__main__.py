"""Measures how faults and operations affect the visitors of a Wagtail site on three hosts. Needs root."""

import argparse
import contextlib
import os
import signal
import sys
import tempfile
import textwrap
import time
import traceback
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from campaign.machines import make_mounts_private
from support import RELEASES, TARGET_DIR
from website import software
from website.deployment import Deployment
from website.events import EVENTS, Event
from website.report import Row, document, table
from website.servers import Servers
from website.software import Version
from website.trial import Trial

_EPILOG = """events:
{events}

examples:
  just bench-site                          all events
  just bench-site crash --released 0.6.0   one event, beside a release

The exit status is 1 if a write was lost or an event could not be measured. A missed budget does not change it."""


def parse_arguments() -> argparse.Namespace:
    names = [event.name for event in EVENTS]
    listed = textwrap.fill(", ".join(names), 100, initial_indent="  ", subsequent_indent="  ", break_on_hyphens=False)
    parser = argparse.ArgumentParser(
        "just bench-site",
        description=__doc__,
        epilog=_EPILOG.format(events=listed),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("events", nargs="*", metavar="EVENT", help="the events to measure (default: all)")
    # The oldest release lacks keys of the site. It serves only as the start of an upgrade.
    parser.add_argument("--released", choices=list(RELEASES), help="also measure this release")
    parser.add_argument("--only-released", action="store_true", help="do not measure the programs under test")
    parser.add_argument("--out", type=Path, default=TARGET_DIR / "bench-site", help="directory for JSON and logs")
    options = parser.parse_args()
    if unknown := [name for name in options.events if name not in names]:
        parser.error(f"there is no event '{unknown[0]}'; the events are:\n{listed}")
    if options.only_released and not options.released:
        parser.error("--only-released needs --released VERSION")
    return options


def measure(events: Sequence[Event], version: Version, installed: Version, out: Path) -> Iterator[Row]:
    """Measures events of one setting. They share a cluster, which is replaced unless it has recovered."""
    with contextlib.ExitStack() as cluster:
        site = None
        for event in events:
            log = out / f"{version.name}-{event.name}.log"
            try:
                if not site or event.is_first:
                    cluster.close()
                    print(f"deploying the site on {installed.name}", flush=True)
                    site = Deployment(cluster.enter_context(Servers(installed)), event.setting == "pooled")
                    site.install()
                trial = Trial(site, version)
                event.run(trial)
                log.write_text(site.servers.logs())
                row = Row(event, version.name, trial.outcome)
            except Exception:
                log.write_text(f"{site.servers.logs() if site else ''}\n\n{traceback.format_exc()}")
                row = Row(event, version.name, None, f"see {log}")
            yield row
            if not (row.outcome and row.outcome.has_recovered):
                cluster.close()
                site = None


def measure_all(options: argparse.Namespace, scratch: Path) -> Iterator[Row]:
    """Measures the selected events with each version."""
    versions = [] if options.only_released else [software.current()]
    versions += [software.released(options.released, scratch)] if options.released else []
    selected = [event for event in EVENTS if not options.events or event.name in options.events]
    for setting in dict.fromkeys(event.setting for event in selected):
        events = [event for event in selected if event.setting == setting]
        for version in versions:
            installed = version
            if setting == "previous":
                if not version.predecessor:
                    continue
                installed = software.released(version.predecessor, scratch)
            yield from measure(events, version, installed, options.out)


def main() -> int:
    """Prints each result when it is known, and the table at the end, also after an interruption."""
    options = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # The services' users must be able to read their programs and files.
    os.umask(0o022)
    begun, rows = time.monotonic(), list[Row]()
    try:
        software.require_programs()
        software.install_python_packages()
        make_mounts_private()
        options.out.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory() as scratch:
            for row in measure_all(options, Path(scratch)):
                rows.append(row)
                print(f"{time.monotonic() - begun:4.0f} s: {' | '.join(row.cells())}", flush=True)
                (options.out / "results.json").write_text(document(rows))
    except (pytest.skip.Exception, pytest.fail.Exception) as missing:
        print(f"error: {missing}; see docs/internals/bench-site.md", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    finally:
        if rows:
            print(f"\n{table(rows)}\n\nAll figures and the logs are in {options.out}.")
    return int(any(not row.outcome or row.outcome.lost_writes for row in rows))


if __name__ == "__main__":
    sys.exit(main())
