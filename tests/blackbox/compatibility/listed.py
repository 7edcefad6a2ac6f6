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


_SCHEMAS = ("schema", "openapi")
_DERIVED = "The key has a default now. Files that state it keep their meaning, and Muster still prints it."
_AFTER_REMOVAL = ("faulty", "paused", "crashing", "node_lost", "no_quorum")
_UNUSED_DATA = "The data of a removed database is new advice, which does not change the exit status."

LISTED: list[Listed] = [
    Listed(_AFTER_REMOVAL, "*[data_unused orders*]: absent -> *", _UNUSED_DATA),
    Listed(
        _SCHEMAS,
        '*Entry.properties.env.additionalProperties.anyOf.1.$ref: "*/SecretEntry" -> "*/VariableEntry"',
        "The new table has the key secret with the same meaning, and further optional keys.",
    ),
    Listed(_SCHEMAS, "*.DatabaseEntry.required[password]: true -> absent", _DERIVED),
    Listed(_SCHEMAS, "*.PostgresEntry.required[data]: true -> absent", _DERIVED),
    Listed(_SCHEMAS, "*.PostgresEntry.required[password]: true -> absent", _DERIVED),
    Listed(_SCHEMAS, "*.PostgresEntry.properties.tls.*", "The key also takes a Boolean. Muster still prints a table."),
    Listed(_SCHEMAS, "*.TlsEntry.required[*]: true -> absent", "The new key authority replaces both files."),
    Listed(_SCHEMAS, "*.TaskEntry.required[name]: true -> absent", _DERIVED),
    Listed(
        _SCHEMAS,
        '*.DatabaseEntry.properties.alternate_password.*$ref: "*/SecretEntry" -> "*/AlternateEntry"',
        "The new table has the same key, which is now optional.",
    ),
]


def complaints(state: str, lines: list[str], listed: list[Listed] = LISTED) -> tuple[list[str], list[Listed]]:
    """Returns the differences that are not listed for a state, and the listed ones that have not occurred."""
    expected = [entry for entry in listed if state in entry.states]
    unlisted = [line for line in lines if not any(entry.matches(line) for entry in expected)]
    return unlisted, [entry for entry in expected if not any(map(entry.matches, lines))]
