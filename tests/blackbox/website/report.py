"""The results as a Markdown table and as JSON."""

import dataclasses
import json
from collections.abc import Sequence

from website.events import EVENTS, Event
from website.outcome import Outcome

_HEADER = ["Event", "Version", "Failed", "Disturbed, s", "Restarts", "Lost writes", "`check`", "Budget", "Result"]


@dataclasses.dataclass(frozen=True)
class Row:
    """One event with one version. Without an outcome, `error` says why it was not measured."""

    event: Event
    version: str
    outcome: Outcome | None
    error: str = ""

    def cells(self) -> list[str]:
        outcome, budget = self.outcome, self.event.budget
        if not outcome:
            return [self.event.name, self.version, *[""] * 5, budget.text, f"not measured: {self.error}"]
        return [
            self.event.name,
            self.version,
            f"{outcome.failed} of {outcome.requests}",
            f"{len(outcome.disturbed)}{', until repaired' if outcome.needed_repair else ''}",
            ", ".join(f"{name} {count}" for name, count in sorted(outcome.restarts.items())) or "0",
            f"{outcome.lost_writes} of {outcome.acknowledged_writes}",
            outcome.check,
            budget.text,
            "met" if budget.is_met(outcome) else ": ".join(["MISSED", *outcome.defects]),
        ]


def table(rows: Sequence[Row]) -> str:
    """Returns the table, in which the versions of an event are adjacent."""
    lines = [_HEADER, *(row.cells() for row in sorted(rows, key=lambda row: EVENTS.index(row.event)))]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    return "\n".join(f"| {' | '.join(map(str.ljust, line, widths))} |" for line in lines)


def document(rows: Sequence[Row]) -> str:
    """Returns all figures of each row."""
    entries = [
        {
            "event": row.event.name,
            "version": row.version,
            "error": row.error or None,
            "budget_met": bool(row.outcome and row.event.budget.is_met(row.outcome)),
            **(dataclasses.asdict(row.outcome) if row.outcome else {}),
        }
        for row in rows
    ]
    return json.dumps(entries, indent=2) + "\n"
