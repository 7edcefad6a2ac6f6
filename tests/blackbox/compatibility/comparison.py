"""Finds the differences between two observations that could break a program written for the release.

An observation is a tree. A `dict` is a record, which may gain fields. Other values must be equal, except for the types
defined here.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

# Matches every value, but not the absence of its field.
ANY = object()
# Matches nothing, not even itself.
ABSENT = object()


class Members(dict[str, Any]):
    """A collection by the identity of its elements. Unlike a record, it must not gain any."""


class Columns(tuple[str, ...]):
    """The titles of a table's columns. Further columns may only follow the last one."""


@dataclass(frozen=True, order=True)
class Difference:
    """A place in an observation, with the two values in JSON, or `absent` and `present`."""

    path: str
    released: str
    current: str

    def __str__(self) -> str:
        return f"{self.path}: {self.released} -> {self.current}"


def differences(released: Any, current: Any, path: str = "") -> Iterator[Difference]:
    """Yields the differences, except for additions."""
    if released is ABSENT or current is ABSENT:
        yield Difference(path, _text(released), _text(current))
    elif released is ANY or current is ANY:
        return
    elif type(released) is not type(current):
        yield Difference(path, _text(released), _text(current))
    elif isinstance(released, Members):
        for key in released | current:
            yield from differences(released.get(key, ABSENT), current.get(key, ABSENT), f"{path}[{key}]")
    elif isinstance(released, dict):
        for key, value in released.items():
            yield from differences(value, current.get(key, ABSENT), f"{path}.{key}")
    elif released != (current[: len(released)] if isinstance(released, Columns) else current):
        yield Difference(path, _text(released), _text(current))


def _text(value: Any) -> str:
    if value is ABSENT:
        return "absent"
    return "present" if value is ANY or isinstance(value, dict) else json.dumps(value)
