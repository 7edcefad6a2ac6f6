"""Runs `dig` in a network namespace, and parses its output."""

import re
from dataclasses import dataclass

from hosts import Namespace
from support import require_tool


@dataclass(frozen=True)
class Reply:
    """A DNS response. A record is the list of its fields: owner, TTL, class, type and data."""

    status: str
    flags: list[str]
    answer: list[list[str]]
    authority: list[list[str]]
    additional: list[list[str]]
    text: str

    @property
    def values(self) -> list[str]:
        """The sorted data of the answer, or the status if it is an error."""
        return sorted(" ".join(record[4:]) for record in self.answer) if self.status == "NOERROR" else [self.status]


def dig(namespace: Namespace, server: str, port: int, name: str, *arguments: str) -> Reply:
    """Sends one query. `arguments` are a record type and options of `dig`. Raises AssertionError without a response."""
    command = [require_tool("dig"), "-r", f"@{server}", "-p", str(port), "+time=5", "+tries=3", "-q", name]
    text = namespace.run(*command, *arguments).stdout
    header = re.search(r"status: (\w+),.*\n;; flags:([^;]*);", text)
    assert header, text

    def section(title: str) -> list[list[str]]:
        lines = text.partition(f";; {title} SECTION:\n")[2].partition("\n\n")[0]
        return [line.split() for line in lines.splitlines()]

    return Reply(header[1], header[2].split(), section("ANSWER"), section("AUTHORITY"), section("ADDITIONAL"), text)
