"""The accepted differences from the newest release. Empty the list when tests/releases.txt grows."""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Listed:
    """A difference that must occur in each of `states`. `pattern` is a line of the report; `*` matches any text."""

    states: tuple[str, ...]
    pattern: str
    reason: str

    def matches(self, line: str) -> bool:
        """Tells whether a line of the report is this difference."""
        return bool(re.fullmatch(".*".join(map(re.escape, self.pattern.split("*"))), line))


_AFTER_REMOVAL = ("faulty", "paused", "crashing", "node_lost", "no_quorum")
_UNUSED_DATA = "The data of a removed database is new advice, which does not change the exit status."
_DURATIONS = "Files and options have one syntax for durations, with fractions, and with the units in descending order."

LISTED: list[Listed] = [
    Listed(_AFTER_REMOVAL, "*[data_unused orders*]: absent -> *", _UNUSED_DATA),
    Listed(("schema", "openapi"), '*.pattern: "^*[0-9]+*ms*" -> "^*([0-9]+d)?*"', _DURATIONS),
]


def complaints(state: str, lines: list[str], listed: list[Listed] = LISTED) -> tuple[list[str], list[Listed]]:
    """Returns the differences that are not listed for a state, and the listed ones that have not occurred."""
    expected = [entry for entry in listed if state in entry.states]
    unlisted = [line for line in lines if not any(entry.matches(line) for entry in expected)]
    return unlisted, [entry for entry in expected if not any(map(entry.matches, lines))]
