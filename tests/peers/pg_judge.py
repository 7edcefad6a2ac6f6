"""Evaluates one change of primary from the client's records. It does not depend on the cluster manager."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise, permutations


@dataclass(frozen=True)
class Write:
    """A commit that a server acknowledged. Times are nanoseconds of CLOCK_MONOTONIC."""

    row: int
    host: int
    begin: int
    end: int


def takeover(writes: Sequence[Write], old: int, fault: int) -> Write | None:
    """The first write after the fault that a host other than the old primary acknowledged."""
    return min((w for w in writes if w.host != old and w.end >= fault), key=lambda w: w.end, default=None)


def outage_s(writes: Sequence[Write], old: int, fault: int) -> float:
    """The time from the old primary's last acknowledgement to the new primary's first."""
    first = takeover(writes, old, fault)
    if first is None:
        raise ValueError("no new primary acknowledged a write")
    before = [w.end for w in writes if w.host == old and w.end <= first.end]
    if not before:
        raise ValueError("the old primary acknowledged no write")
    return (first.end - max(before)) / 1e9


def longest_gap_s(writes: Sequence[Write]) -> float:
    """The longest time without any acknowledgement. It exceeds the outage if, for example, a rejoin blocks commits."""
    ends = sorted(w.end for w in writes)
    return max(later - earlier for earlier, later in pairwise(ends)) / 1e9


def overlapping(writes: Sequence[Write]) -> int:
    """The number of writes that an earlier primary executed entirely between two writes of a later primary.

    A delayed acknowledgement does not count, and neither does a role that moves to another host and back.
    """
    by_host = {host: [w for w in writes if w.host == host] for host in {w.host for w in writes}}
    count = 0
    for earlier, later in permutations(by_host.values(), 2):
        since, until = min(w.end for w in later), max(w.begin for w in later)
        if min(w.end for w in earlier) < since:
            count += sum(since < w.begin and w.end < until for w in earlier)
    return count
