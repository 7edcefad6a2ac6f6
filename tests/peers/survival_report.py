"""The results of survival.py: a line for each round, and a Markdown table."""

from dataclasses import dataclass, field
from statistics import median

from pg_report import number, table


@dataclass
class Result:
    """One fault on one system. The measurements are incomplete if `error` is set."""

    system: str
    fault: str
    same_process: bool | None = None
    same_timeline: bool | None = None
    # By client: the longest time without a response, and the time from the end of the fault to a new connection's.
    outages_s: dict[str, float] = field(default_factory=dict)
    reconnects_s: dict[str, float] = field(default_factory=dict)
    lost: int = 0
    error: str | None = None

    def __str__(self) -> str:
        kept = {"process": self.same_process, "timeline": self.same_timeline}
        facts = [f"{'same' if same else 'new'} {name}" for name, same in kept.items() if same is not None]
        for label, times in (("outage", self.outages_s), ("new connection", self.reconnects_s)):
            facts += [f"{label} ({name}) {number(time)} s" for name, time in times.items()]
        facts += [f"{self.lost} rows lost"] if self.lost else []
        facts += [f"FAILED: {self.error}"] if self.error else []
        return f"{self.system}, {self.fault}: {', '.join(facts)}"


def share(values: list[bool | None]) -> str:
    return f"{values.count(True)} of {len(values)}" if any(value is not None for value in values) else "–"


def spread(rounds: list[dict[str, float]]) -> str:
    clients = {name: [times[name] for times in rounds if name in times] for first in rounds for name in first}
    return "; ".join(f"{name} {number(median(times))} ({number(max(times))})" for name, times in clients.items()) or "–"


def summary(results: list[Result]) -> str:
    rows = []
    for fault in dict.fromkeys(r.fault for r in results):
        for system in dict.fromkeys(r.system for r in results):
            if some := [r for r in results if (r.system, r.fault) == (system, fault)]:
                kept = share([r.same_process for r in some]), share([r.same_timeline for r in some])
                times = spread([r.outages_s for r in some]), spread([r.reconnects_s for r in some])
                rows.append([fault, system, *kept, *times, str(sum(r.error is not None for r in some))])
    head = "Same process | Same timeline | Outage, s: median (longest) | New connection, s: median (longest)"
    return table(f"Fault | System | {head} | Failed rounds", rows)
