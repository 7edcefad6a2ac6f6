#!/usr/bin/env python3
"""Measures what other cluster managers do when a host crashes or is cut off, as 'just bench' measures Muster.

  tests/peers/bench.py [keepalived|pacemaker|swarm]... [--runs 5] [--settings default,tuned]

It needs root and prints rows of the comparison table in docs/reference/benchmarks.md. See README.md beside it.
"""
import argparse
import os
import random
import shutil
import signal
import sys
import time
from statistics import median

sys.dont_write_bytecode = True
os.environ["PATH"] += ":/usr/sbin:/sbin"

from keepalived import Keepalived  # noqa: E402
from lab import Failed, Lab, say, wait  # noqa: E402
from pacemaker import Pacemaker  # noqa: E402
from swarm import Swarm  # noqa: E402
from ticks import Ticks  # noqa: E402

PEERS = {"pacemaker": Pacemaker, "keepalived": Keepalived, "swarm": Swarm}
NEEDS = {"ip": "iproute2", "gcc": "gcc", "setpriv": "util-linux"}
# A cut lasts so long after the service has come up elsewhere.
CUT_S = 10


class Scene:
    """One peer with one setting, on hosts that are all up."""

    def __init__(self, lab, peer):
        self.lab, self.peer, self.ticks = lab, peer, Ticks(lab.ticks)
        for host in lab.hosts:
            peer.boot(host)
        peer.create()

    def place(self, leads):
        """Brings the service to a host that leads, or to one that does not."""
        self.peer.whole()
        leader = self.peer.leader()
        host = next(h for h in self.lab.hosts if (h == leader) == leads)
        self.peer.move(host)
        self.wait_for_one(host)
        # Any phase of the heartbeats.
        time.sleep(1 + random.random())
        self.ticks.clear()
        time.sleep(0.3)
        return host

    def wait_for_one(self, host=None):
        """Until one host alone runs the service, that one if it is named."""
        def is_alone():
            running = self.ticks.running(within_s=1)
            return len(running) == 1 and (host is None or running == {f"h{host}"})
        wait("the service on one host", is_alone)

    def crash(self, leads):
        """For how long the service was away, in seconds."""
        host = self.place(leads)
        at = self.lab.crash(host)
        new = wait("the service elsewhere", lambda: self.ticks.takeover(host, at))
        outage_s = (new - self.ticks.last(host, new)) / 1e9
        self.lab.cable(host)
        self.peer.boot(host)
        return outage_s

    def cut(self):
        """For how long the service ran twice, in seconds: in all, and after the cut; and whether it did when that ended."""
        host = self.place(False)
        at = self.lab.cut(host)
        wait("the service elsewhere", lambda: self.ticks.takeover(host, at))
        time.sleep(CUT_S)
        still = f"h{host}" in self.ticks.running()
        healed = self.lab.cut(host, False)
        self.wait_for_one()
        return self.ticks.twice_s(at), self.ticks.twice_s(healed), still


def measure(kind, setting, runs):
    """The outages of hosts that did not lead and of those that did, and what came of the cuts."""
    followers, leaders, cuts = [], [], []
    with Lab() as lab:
        peer = kind(lab, setting)
        try:
            scene = Scene(lab, peer)
            for run in range(1, runs + 1):
                followers.append(scene.crash(False))
                say(f"  {setting} {run}/{runs}: a host crashed: {followers[-1]:.2f} s")
                if kind.LEADER:
                    leaders.append(scene.crash(True))
                    say(f"  {setting} {run}/{runs}: {kind.LEADER} crashed: {leaders[-1]:.2f} s")
                cuts.append(scene.cut())
                say(f"  {setting} {run}/{runs}: a host was cut off: up twice for {cuts[-1][0]:.2f} s")
        finally:
            for host in list(lab.power):
                lab.off(host)
            getattr(peer, "clean", lambda: None)()
    return followers, leaders, cuts


def seconds(value):
    return f"{value:.{0 if value >= 10 else 1 if value >= 1 else 2}f}"


def row(kind, results):
    """A line of the table: medians of the first setting, and from the fastest to the slowest of the others."""
    (_, (followers, leaders, cuts)), *others = results.items()
    outage = f"{seconds(median(followers))} s"
    if leaders:
        outage += f"; {seconds(median(leaders))} s if it was {kind.LEADER}"
    for setting, (some, more, _) in others:
        ends = sorted({seconds(min(some + more)), seconds(max(some + more))}, key=float)
        outage += f" ({setting}: {'–'.join(ends)} s)"
    doubled = [all_s for all_s, _, _ in cuts if all_s > 0]
    longer_s = median(after_s for _, after_s, _ in cuts)
    if not doubled:
        twice = f"no, in {len(cuts)} runs"
    elif all(still for _, _, still in cuts):
        twice = "yes, for as long as the cut lasts" + (f" and {seconds(longer_s)} s longer" if longer_s >= 1 else "")
    else:
        twice = f"yes, for {seconds(median(doubled))} s, in {len(doubled)} of {len(cuts)} runs"
    return f"| {kind.NAME} | {outage} | {twice} |"


def missing(kind):
    """The packages that are not installed."""
    needs = {**NEEDS, **kind.NEEDS}
    return sorted({package for command, package in needs.items() if not shutil.which(command)})


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("peers", nargs="*", metavar="PEER", help=f"{', '.join(PEERS)}; all unless named")
    parser.add_argument("--runs", type=int, default=5, help="how often each event is repeated (5)")
    parser.add_argument("--settings", default="default,tuned", help="which settings, by commas (default,tuned)")
    asked = parser.parse_args()
    settings = asked.settings.split(",")
    if unknown := [p for p in asked.peers if p not in PEERS] + [s for s in settings if s not in ("default", "tuned")]:
        parser.error(f"not known: {', '.join(unknown)}")
    if asked.runs < 1:
        parser.error("--runs needs a number above 0")
    if os.geteuid() != 0:
        say("cannot measure here: network namespaces need root")
        return 77
    # Both leave nothing behind.
    for name in (signal.SIGTERM, signal.SIGINT):
        signal.signal(name, lambda *_: sys.exit(130))
    rows, failed = [], False
    for name in asked.peers or PEERS:
        kind = PEERS[name]
        if packages := missing(kind):
            say(f"{name}: NOT MEASURED, not installed: apt-get install {' '.join(packages)}")
            continue
        say(f"{name} ...")
        try:
            rows.append(row(kind, {setting: measure(kind, setting, asked.runs) for setting in settings}))
        except Failed as why:
            failed = True
            say(f"{name}: {why}")
    if rows:
        print("| | a host crashes: outage | a host is cut off: is the service up twice? |\n|---|---|---|")
        print("\n".join(rows))
    return 1 if failed else 0 if rows else 77


if __name__ == "__main__":
    sys.exit(main())
