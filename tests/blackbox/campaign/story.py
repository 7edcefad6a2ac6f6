"""The record of one cluster's run, and the violations that end it."""

import collections
import time
from collections.abc import Sequence

# The assertions, by the names that `--ignore` accepts.
KINDS = (
    *("loss", "delay", "overlap", "token", "duplicate", "outage", "redundancy", "failover", "silent"),
    *("pinned", "bound", "min-ready", "near", "failback", "claim", "certificate", "prune"),
    *("restart", "interruption", "route", "hang", "archive", "lock", "backup"),
)


class Violation(Exception):
    """An assertion of the campaign does not hold."""


class Story:
    """Collects timed lines and violations from all threads."""

    def __init__(self, echo: bool, ignored: Sequence[str]) -> None:
        self.lines: list[str] = []
        self.counts: collections.Counter[str] = collections.Counter()
        self._echo = echo
        self._ignored = ignored
        self._failure: Exception | None = None

    def tell(self, text: str) -> None:
        """Adds a line. Its time is in UTC, as in the agents' logs."""
        line = f"{time.strftime('%H:%M:%S', time.gmtime())} {text}"
        self.lines.append(line)
        if self._echo:
            print(line, flush=True)

    def violate(self, kind: str, text: str) -> None:
        """Records a violation, which the next `raise_failure` raises unless its kind is ignored."""
        assert kind in KINDS
        self.tell(f"VIOLATION {kind}: {text}")
        if kind in self._ignored:
            self.counts[f"ignored violations ({kind})"] += 1
        else:
            self.fail(Violation(f"{kind}: {text}"))

    def fail(self, error: Exception) -> None:
        """Passes an error to the main thread. Only the first one is kept."""
        self._failure = self._failure or error

    def raise_failure(self) -> None:
        """Raises the first violation or error that any thread has recorded."""
        if self._failure:
            raise self._failure
