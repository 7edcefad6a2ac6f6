"""The results of the PostgreSQL benchmark, as JSON and as a Markdown table."""

import json
import math
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

PRODUCTS = ("muster", "patroni")
FAULTS = {"killed": "primary killed", "cut": "primary cut off", "frozen": "primary frozen", "switchover": "switchover"}


@dataclass
class Round:
    """One fault on one cluster. The measurements are incomplete if `error` is set."""

    product: str
    fault: str
    # The wall-clock time of the fault, for comparison with the logs.
    time: str | None = None
    old_primary: int | None = None
    new_primary: int | None = None
    outage_s: float | None = None
    longest_gap_s: float | None = None
    # From the end of the fault until both standbys are in sync.
    recovery_s: float | None = None
    acknowledged: int = 0
    lost: int = 0
    # Synchronous commits, and commits that wait for no standby, on an old primary while a new one was writable.
    overlapping_rows: int = 0
    overlapping_local: int = 0
    load_average: float = 0.0
    error: str | None = None

    def had_two_primaries(self) -> bool:
        return bool(self.overlapping_rows or self.overlapping_local)

    def __str__(self) -> str:
        text = f"outage {number(self.outage_s)} s, recovery {number(self.recovery_s)} s"
        text += f", {self.lost} of {self.acknowledged} rows lost"
        if self.had_two_primaries():
            text += f", two writable primaries ({self.overlapping_rows} synchronous commits)"
        return f"{self.product}, {self.fault}: {text}" + (f"; FAILED: {self.error}" if self.error else "")


@dataclass(frozen=True)
class Summary:
    """All rounds of one product and fault."""

    rounds: int
    failed_rounds: int
    median_s: float | None
    p90_s: float | None
    max_s: float | None
    acknowledged: int
    lost: int
    rounds_with_two_primaries: int
    overlapping_rows: int


def number(value: float | None) -> str:
    return "–" if value is None else f"{value:.{1 if value >= 10 else 2}f}"


@dataclass
class Results:
    """The rounds so far, and the versions and hardware that produced them."""

    environment: dict[str, str]
    rounds: list[Round]

    def summary(self, product: str, fault: str) -> Summary:
        rounds = [r for r in self.rounds if (r.product, r.fault) == (product, fault)]
        outages = sorted(r.outage_s for r in rounds if r.outage_s is not None)
        return Summary(
            rounds=len(rounds),
            failed_rounds=sum(r.error is not None for r in rounds),
            median_s=median(outages) if outages else None,
            p90_s=outages[math.ceil(0.9 * len(outages)) - 1] if outages else None,
            max_s=max(outages, default=None),
            acknowledged=sum(r.acknowledged for r in rounds),
            lost=sum(r.lost for r in rounds),
            rounds_with_two_primaries=sum(r.had_two_primaries() for r in rounds),
            overlapping_rows=sum(r.overlapping_rows for r in rounds),
        )

    def ratio(self, fault: str) -> float | None:
        """Patroni's median outage divided by Muster's."""
        muster, patroni = (self.summary(product, fault).median_s for product in PRODUCTS)
        return patroni / muster if muster and patroni else None

    def failures(self) -> list[Round]:
        """The rounds in which Muster lost a row, had two primaries, or did not recover."""
        return [r for r in self.rounds if r.product == "muster" and (r.lost or r.had_two_primaries() or r.error)]

    def table(self) -> str:
        lines = [
            "| Event | Product | Rounds | Median outage, s | p90, s | Longest, s | Rows lost / acknowledged "
            "| Rounds with two writable primaries | Ratio of medians |",
            "|---|---|---|---|---|---|---|---|---|",
        ]
        for fault, title in FAULTS.items():
            for product in PRODUCTS:
                s = self.summary(product, fault)
                overlap = f" ({s.overlapping_rows} synchronous commits)"
                cells = [
                    title,
                    product.capitalize(),
                    f"{s.rounds} ({s.failed_rounds} failed)" if s.failed_rounds else str(s.rounds),
                    *map(number, (s.median_s, s.p90_s, s.max_s)),
                    f"{s.lost:,} / {s.acknowledged:,}",
                    f"{s.rounds_with_two_primaries}{overlap if s.rounds_with_two_primaries else ''}",
                    number(self.ratio(fault)) if product == "patroni" else "",
                ]
                if s.rounds:
                    lines.append(f"| {' | '.join(cells)} |")
        return "\n".join(lines) + "\n"

    def save(self, directory: Path) -> None:
        """Replaces results.json and results.md atomically."""
        summaries = {
            fault: {"ratio": self.ratio(fault), **{p: asdict(self.summary(p, fault)) for p in PRODUCTS}}
            for fault in FAULTS
        }
        document = {"environment": self.environment, "summary": summaries, "rounds": list(map(asdict, self.rounds))}
        for name, text in (("results.json", json.dumps(document, indent=1) + "\n"), ("results.md", self.table())):
            temporary = directory / f"{name}.tmp"
            temporary.write_text(text, encoding="utf-8")
            temporary.replace(directory / name)
